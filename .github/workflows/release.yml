# This workflow has not run on a hosted service. See docs/develop/releasing.md.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the version needs the history
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
      - run: make release
      - uses: actions/upload-artifact@v4
        with:
          name: localsnap-${{ github.ref_name }}
          path: dist/
          if-no-files-found: error
