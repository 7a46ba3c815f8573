# This workflow has not run on a hosted service. See docs/develop/releasing.md.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    name: ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 355 # chaos takes up to 330
    strategy:
      fail-fast: false
      matrix:
        target: [chaos, fuzz, test-arm64, test-containers, test-kernel, test-kubernetes, test-kubernetes-suite, test-long, test-release, test-s3, vulncheck]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the version and the upgrade tests need the history
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
      # The tests need root for loop devices and network namespaces. Consecutive seeds rotate through all targets of chaos.
      - run: sudo env "PATH=$PATH" CI=true make deps ${{ matrix.target }} SEED=${{ github.run_number }}
      - uses: actions/upload-artifact@v4
        if: failure() && matrix.target == 'chaos'
        with:
          name: chaos-logs
          path: bin/chaos/*.log
