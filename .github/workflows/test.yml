# The steps only call the Makefile, so that each can be repeated without GitHub.
name: test
on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
permissions: {contents: read}
concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true
jobs:
  node:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with: {fetch-depth: 0, persist-credentials: false}  # tests run earlier releases from the history
      - uses: actions/setup-python@v6  # reads .python-version
      - run: sudo env "PATH=$PATH" .ci/run
  client:
    runs-on: macos-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}  # the client does not need orjson
      - run: make test-client
