name: CI

on:
  push:
    branches: [main]
  pull_request:
  # These two run the long stages.
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ contains(fromJSON('["push", "pull_request"]'), github.event_name) && 90 || 360 }}
    env:
      STAGES: ${{ !contains(fromJSON('["push", "pull_request"]'), github.event_name) && 'long' || '' }}
    steps:
      - uses: actions/checkout@v7
        with:
          # The compatibility checks read the releases from history.
          fetch-depth: 0
      - name: Free disk space for the builds
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/cache@v6
        with:
          path: ~/.cache/imprint/target
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
      - run: rustup toolchain install
      - run: sudo env "PATH=$PATH" "HOME=$HOME" CI=true PULL_IMAGES=1 .ci/run ${STAGES:+"$STAGES"}
      - name: Make the cache readable
        run: sudo chown -R "$USER" ~/.cache/imprint

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup toolchain install
      - run: .ci/run advisories
