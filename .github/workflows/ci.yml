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
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: actions/setup-python@v6
        with:
          # The last is the default. The first is for cluster-tests/kafka/python.
          python-version: |
            3.14
            3.15
      - uses: mamba-org/setup-micromamba@v3
      - name: Install GCC and Maven
        working-directory: ${{ runner.temp }}
        run: |
          micromamba create -y -p "$PWD/gcc" -c conda-forge gcc=16 sysroot_linux-64=2.34
          mvn --batch-mode dependency:copy -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DoutputDirectory=.
          tar -xzf apache-maven-*.tar.gz
          printf '%s\n' "$PWD"/{gcc,apache-maven-*}/bin >>"$GITHUB_PATH"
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
