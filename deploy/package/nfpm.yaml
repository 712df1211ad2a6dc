# Defines the deb and rpm packages. deploy/release sets the variables and stages the files.
name: confman
arch: ${MACHINE}
version: ${VERSION}
maintainer: The Confman Authors <https://github.com/ancrist/confman>
description: Self-hosted configuration and secrets service, replicated with Raft.
homepage: https://github.com/ancrist/confman
license: MIT
section: admin
contents:
  - {src: confman, dst: /usr/bin/confman}
  - {src: confman.service, dst: /usr/lib/systemd/system/confman.service}
  - {src: confman.json, dst: /usr/share/confman/confman.json}
  - {src: confman.1.gz, dst: /usr/share/man/man1/confman.1.gz}
  - {src: LICENSE, dst: /usr/share/doc/confman/copyright}
  - {src: completion.bash, dst: /usr/share/bash-completion/completions/confman}
  - {src: completion.fish, dst: /usr/share/fish/vendor_completions.d/confman.fish}
  - {src: completion.zsh, dst: /usr/share/zsh/vendor-completions/_confman, packager: deb}
  - {src: completion.zsh, dst: /usr/share/zsh/site-functions/_confman, packager: rpm}
scripts:
  postinstall: postinstall
  preremove: preremove
  postremove: postremove
rpm:
  buildhost: localhost
