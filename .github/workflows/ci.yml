name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # Debian, because Ubuntu has Chromium only as a snap. Privileged, because the full-disk tests mount filesystems.
    container:
      image: rust:1.95-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # conda-forge has fewer programs for arm64, so the tests that need them run only on x86-64.
      - if: runner.arch == 'X64'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run ${{ runner.arch != 'X64' && '--allow-skips' || '' }}

  artifacts:
    if: github.event_name != 'pull_request'
    needs: check
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The program runs on the C library of this image and on later ones.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The chart is the same for both architectures.
      - if: runner.arch == 'X64'
        uses: azure/setup-helm@v4
      - run: deploy/release
      - uses: actions/upload-artifact@v4
        with:
          name: cairn-${{ runner.arch }}
          path: target/dist
          if-no-files-found: error
