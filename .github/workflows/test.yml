# This workflow has not run on a hosted service. See docs/develop/releasing.md.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the version and the upgrade tests need the history
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
      # The tests need root for loop devices and network namespaces.
      - run: sudo env "PATH=$PATH" .ci/run
