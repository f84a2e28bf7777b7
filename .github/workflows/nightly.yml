# The runs that are too long for each change. Both use the optimized build. See docs/testing.md.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Another user owns the checkout, and the run asks Git for the commit.
      - run: git config --global --add safe.directory "$PWD"
      - run: CAIRN_DURATION=180m cargo verify --release --features jemalloc -p cairn --test sim features_work -- --nocapture
      - if: always()
        run: cat target/tmp/reports/{seeds.txt,simulation-coverage.md} >>"$GITHUB_STEP_SUMMARY"

  ordinary-month:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      # The test mounts small filesystems.
      options: --init --privileged
    env:
      # Release 0.3.0.
      EARLIER_COMMIT: 1ca4b0d3
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the applications
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends docker-registry haproxy python3-venv skopeo
          micromamba create -y -q -p /tmp/conda -c conda-forge restic
          python3 -m venv /tmp/venv
          /tmp/venv/bin/pip install -q -r tests/s3/tables/requirements.txt
      - name: Build both releases
        run: |
          git config --global --add safe.directory "$PWD"
          git worktree add /tmp/earlier "$EARLIER_COMMIT"
          for directory in /tmp/earlier .; do
            (cd "$directory" && cargo build --release --locked --bin cairn)
          done
      - run: |
          export PATH="$PATH:/tmp/conda/bin"
          unshare --mount /tmp/venv/bin/python tests/durability/ordinary_month.py target/release/cairn /tmp/earlier/target/release/cairn
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: /tmp/cairn-month-*/**/*.log
