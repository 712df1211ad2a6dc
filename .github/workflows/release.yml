# Publishes the contents of dist/ as a release when a tag such as v1.2.3 is pushed, all of ci.yml
# passes, and the latency targets are met. A tag with a suffix, such as v1.3.0-rc1, becomes a
# prerelease. deploy/release refuses a tag that the binary does not report.
name: release
on:
  push:
    tags: ['v*']
permissions:
  contents: read
jobs:
  ci:
    uses: ./.github/workflows/ci.yml
  release:
    needs: ci
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # Go derives the version from the git history
      - uses: actions/setup-go@v6
        with:
          go-version: '1.27' # go-version-file would select 1.27.0, without the security fixes
          check-latest: true
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./...
      - run: go test -run '^$' -bench Targets # without -short, a missed target fails
      - run: deploy/release
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes --prerelease="$PRERELEASE" dist/*
        env:
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
          GH_TOKEN: ${{ github.token }}
