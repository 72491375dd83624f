name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks read the last release from history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v4
        with:
          path: ~/.cache/imprint/target
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
      - run: rustup toolchain install
      - run: sudo env "PATH=$PATH" "HOME=$HOME" CI=true PULL_IMAGES=1 .ci/run
      - name: Make the cache readable
        run: sudo chown -R "$USER" ~/.cache/imprint
