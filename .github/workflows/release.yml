# Publishes a release when its tag is pushed: see docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  names:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      version: ${{ steps.names.outputs.version }}
      registry: ${{ steps.names.outputs.registry }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        id: names
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version."
            exit 1
          fi
          echo "version=$version" >> "$GITHUB_OUTPUT"
          # Registries accept only lower case.
          echo "registry=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_OUTPUT"

  test:
    needs: names
    uses: ./.github/workflows/ci.yml
    with:
      level: full

  # An image gets the shared libraries of the machine that builds it, so each architecture has its own.
  build:
    needs: names
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04, options: ""}
          - {architecture: arm64, runner: ubuntu-24.04-arm, options: --no-charts}
    runs-on: ${{ matrix.runner }}
    # With the runner's newer glibc, the programs would not start on older distributions.
    container: rust:1-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Install the tools, and update the libraries
        run: |
          apt-get update -qq
          apt-get upgrade -y -qq
          apt-get install -y -qq --no-install-recommends python3
          rustup toolchain install
        env:
          DEBIAN_FRONTEND: noninteractive
      - name: Build
        run: cargo xtask release dist --registry "$REGISTRY" ${{ matrix.options }}
        env:
          # In the container, git refuses the checkout, which belongs to another user.
          GIT_COMMIT: ${{ github.sha }}
          REGISTRY: ${{ needs.names.outputs.registry }}
      - name: Test the broker, since CI runs only on amd64
        if: matrix.architecture == 'arm64'
        run: cargo xtask arm64 --program dist/chronik
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.architecture }}
          path: dist
          if-no-files-found: error
          retention-days: 7

  # The builds run in containers, which cannot start others.
  start:
    needs: [names, build]
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: ${{ matrix.architecture }}
          path: dist
      - name: Start the images
        run: .github/start-images.sh dist

  publish:
    needs: [names, test, start]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.names.outputs.version }}
      REGISTRY: ${{ needs.names.outputs.registry }}
    steps:
      - uses: actions/checkout@v6
        with:
          # With all tags.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          path: builds
      - name: Find out whether this is the latest version
        run: |
          # Neither a pre-release nor the fix of an older version is.
          highest=$(git tag --list 'v[0-9]*' | sed '/-/d' | sort --version-sort | tail -n 1)
          if [ "$highest" = "v$VERSION" ]; then echo LATEST=true; else echo LATEST=false; fi >> "$GITHUB_ENV"
      - name: Push the images and charts
        run: |
          echo "$TOKEN" | skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          echo "$TOKEN" | helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          .github/publish.sh "$REGISTRY" "$VERSION" builds files
        env:
          TOKEN: ${{ github.token }}
          # Its default is below /run, which the runner's user may not write to.
          REGISTRY_AUTH_FILE: ${{ runner.temp }}/registry-auth.json
      - name: Create the release
        run: |
          cat > notes.md <<END
          See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/v$VERSION/CHANGELOG.md).

          - Images for amd64 and arm64: \`$REGISTRY/chronik-broker:$VERSION\`, and likewise \`chronik-dev\` and \`chronik-operator\`
          - Charts: \`oci://$REGISTRY/charts/chronik-operator\` and \`chronik-cluster\`, version $VERSION
          END
          if [[ $VERSION == *-* ]]; then prerelease=true; else prerelease=false; fi
          gh release create "v$VERSION" files/* --verify-tag --title "Chronik $VERSION" --notes-file notes.md \
            --latest="$LATEST" --prerelease="$prerelease"
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
