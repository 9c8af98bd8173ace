#!/usr/bin/env bash
# Pushes the images and charts of a release, and collects its files for download. Needs skopeo, jq and helm.
#
# BUILDS has a directory for each architecture, such as amd64, written by `cargo xtask release --registry REGISTRY`. Only one of
# them needs the charts. With LATEST=true, the images also get the tag `latest`.
set -euo pipefail
shopt -s nullglob

fail() {
  echo "$1" >&2
  exit 1
}

[ $# = 4 ] || fail "usage: $0 REGISTRY VERSION BUILDS OUT"
registry=$1 version=$2 builds=$3 out=$4
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$out" "$work/images"

# Nothing is pushed before all is checked and collected.
for build in "$builds"/*/; do
  (cd "$build" && sha256sum --check --quiet SHA256SUMS)
  suffix=$version-linux-$(basename "$build")
  for archive in "$build"chronik-*.tar; do
    image=$(basename "$archive" .tar)
    layout=$work/images/$image
    mkdir -p "$layout"
    tar --extract --file "$archive" --directory "$layout"
    # The charts of a build name the same images.
    built=$(jq --raw-output '.manifests[0].annotations["io.containerd.image.name"]' "$layout/index.json")
    [ "$built" = "$registry/$image:$version" ] || fail "$archive was built as $built, not as $registry/$image:$version"
    jq '.manifests[0] | del(.annotations)' "$layout/index.json" >> "$work/$image.manifests"
    cp "$archive" "$out/$image-$suffix.tar"
  done
  # Artifacts of workflows lose their permissions.
  install -D --mode 755 --target-directory "$work/chronik-$suffix" "$build"chronik "$build"kubectl-chronik
  install --mode 644 "$(dirname "$0")/../LICENSE" "$work/chronik-$suffix"
  tar --create --gzip --owner 0 --group 0 --file "$out/chronik-$suffix.tar.gz" --directory "$work" "chronik-$suffix"
  cp "$build"chronik.cdx.json "$out/chronik-$suffix.cdx.json"
  for chart in "$build"*.tgz; do
    cp "$chart" "$out"
  done
done
charts=("$out"/*.tgz)
[ ${#charts[@]} -gt 0 ] || fail "no directory in $builds has the charts"

# Each layout has the blobs of all architectures. It gets one entry: an index of their manifests.
index_type=application/vnd.oci.image.index.v1+json
for layout in "$work"/images/*; do
  image=$(basename "$layout")
  jq --slurp --arg type $index_type '{schemaVersion: 2, mediaType: $type, manifests: .}' "$work/$image.manifests" > "$work/index"
  digest=$(sha256sum "$work/index" | cut -d ' ' -f 1)
  cp "$work/index" "$layout/blobs/sha256/$digest"
  jq --null-input --arg type $index_type --arg digest "sha256:$digest" --argjson size "$(stat --format %s "$work/index")" \
    '{schemaVersion: 2, manifests: [{mediaType: $type, digest: $digest, size: $size}]}' > "$layout/index.json"
  jq --raw-output --arg index "sha256:$digest" '"s/\(.digest)/\($index)/"' "$work/$image.manifests" >> "$work/digests.sed"
done

# The charts name the images of one architecture by their digests, and get those of the indexes instead.
mkdir "$work/charts"
for chart in "${charts[@]}"; do
  tar --extract --file "$chart" --directory "$work/charts"
done
sed --in-place --file "$work/digests.sed" "$work"/charts/*/{values.yaml,README.md}
helm package --destination "$out" "$work"/charts/*
(cd "$out" && sha256sum -- *) > "$work/SHA256SUMS"
cp "$work/SHA256SUMS" "$out"

tags=("$version")
if [ "${LATEST:-}" = true ]; then
  tags+=(latest)
fi
for layout in "$work"/images/*; do
  for tag in "${tags[@]}"; do
    skopeo copy --all --preserve-digests --retry-times 3 "oci:$layout" "docker://$registry/$(basename "$layout"):$tag"
  done
done
# Below a path of their own, since the operator's chart has the name of its image.
for chart in "${charts[@]}"; do
  helm push "$chart" "oci://$registry/charts"
done
