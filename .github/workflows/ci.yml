# The checks of `cargo xtask test`: see docs/internals/testing.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      # A test that skips itself has not passed.
      CHRONIK_E2E: required
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Make room for the builds
        run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet
      - name: Install the Rust of rust-toolchain.toml
        run: rustup toolchain install
      # Faults of disks and networks need root. The step e2e needs cgroups v1, which these runners do not have.
      - name: Test
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask test --install --skip e2e
