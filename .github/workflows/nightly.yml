# The tests that take too long for each push: see docs/internals/testing.md.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml
    with:
      level: nightly
