# Runs one level of `cargo xtask test`: see docs/internals/testing.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      level:
        description: Level of the tests
        type: choice
        options: [push, full, nightly]
  workflow_call:
    inputs:
      level:
        description: push, full or nightly
        type: string
        required: true

permissions:
  contents: read

concurrency:
  group: ci-${{ inputs.level || 'push' }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    # Pull requests have no level, and so never get a runner of the repository's own.
    runs-on: ${{ inputs.level && vars.KUBERNETES_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: ${{ inputs.level && 360 || 90 }}
    env:
      LEVEL: ${{ inputs.level || 'push' }}
      # A test that skips itself has not passed.
      CHRONIK_E2E: required
      CHRONIK_ADVISORIES: required
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests of upgrades build older commits.
          fetch-depth: ${{ inputs.level == 'nightly' && '0' || '1' }}
          persist-credentials: false
      - name: Make room for the builds
        if: runner.environment == 'github-hosted'
        run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet
      - name: Install the Rust of rust-toolchain.toml
        run: rustup toolchain install
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-go@v6
        with:
          go-version-file: e2e/clients/go/go.mod
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version-file: e2e/clients/node/package.json
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Keep compiled dependencies between pushes
        if: env.LEVEL == 'push'
        uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - name: Test
        run: |
          # The expected instruction counts hold only for the machine on which they were taken.
          options=(--install --skip counts)
          if [ "$LEVEL" != full ]; then options+=("--$LEVEL"); fi
          if [ "$RUNNER_ENVIRONMENT" = github-hosted ]; then options+=(--skip e2e); fi
          # Faults of disks and networks need root.
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask test "${options[@]}"
      # Its nodes have never run with cgroups v2, which these runners have, so a failure does not block a release.
      - name: Test the operator on Kubernetes
        if: runner.environment == 'github-hosted'
        continue-on-error: true
        timeout-minutes: ${{ inputs.level && 90 || 15 }}
        run: |
          options=(--install e2e)
          if [ "$LEVEL" != full ]; then options+=("--$LEVEL"); fi
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask test "${options[@]}"
      - name: Take back root's files, for the cache and the next checkout
        if: always()
        run: sudo chown -R "$(id -u):$(id -g)" . ~/.cargo
