#!/bin/sh
# skeleton.sh DIR - reduces a copy of the workspace to its manifests and empty crates. An image's build compiles these first, so
# that its layer with the dependencies is kept until a manifest changes.
set -eu
cd "${1:?name the copy of the workspace}"
find . -type f ! -name '*.toml' ! -name Cargo.lock ! -name lib.rs ! -name main.rs ! -path ./broker/build.rs -delete
find . -type d -empty -delete
find . -name lib.rs -exec truncate --size 0 {} +
find . -name main.rs | while read -r file; do echo 'fn main() {}' > "$file"; done
