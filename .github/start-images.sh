#!/usr/bin/env bash
# Starts each image in a directory that `cargo xtask release` has written, and sends a record through both brokers. Needs Docker.
set -euo pipefail

[ $# = 1 ] || { echo "usage: $0 DIR" >&2; exit 1; }
dir=$1
containers=()
trap '[ ${#containers[@]} = 0 ] || docker rm --force --volumes "${containers[@]}" > /dev/null' EXIT

load() {
  docker load --quiet --input "$dir/chronik-$1.tar" | sed -n '1s/^Loaded image: //p'
}

docker run --rm "$(load operator)" --help > /dev/null

for image in broker dev; do
  container=$(docker run --detach "$(load $image)")
  containers+=("$container")
  until docker exec "$container" chronik topics create first --if-not-exists; do
    [ $SECONDS -lt 300 ] || { docker logs "$container"; exit 1; }
    sleep 1
  done
  echo hello | docker exec --interactive "$container" chronik produce --topic first
  docker exec "$container" chronik consume --topic first | grep -x hello
done
