# Runs the stages of .ci/run as parallel jobs, on pushes and pull requests, and before a release.
# Only a release runs the stage long. Otherwise, it also runs the default tests on macOS.
name: ci
on:
  push:
    branches: ['**']
  pull_request:
  workflow_call:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        stage: [test, lint, race, release, integration, compatibility, long]
        exclude:
          - stage: ${{ github.ref_type != 'tag' && 'long' || 'none' }}
    # The script needs root on Debian. Its tests create namespaces, cgroups and loop devices.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
      volumes: ['/dev:/dev']
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests and calls.py build the current release
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # The checkout belongs to the runner's user.
      - run: git config --system --add safe.directory '*'
      - run: .ci/run ${{ matrix.stage }}
  macos:
    if: github.ref_type != 'tag' # release.yml waits for every job that runs here
    runs-on: macos-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: '1.27'
          check-latest: true
      - run: go test -timeout 30m ./...
      - run: go test -run '^$' -bench Targets -benchtime 1x -short
