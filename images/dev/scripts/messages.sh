# shellcheck shell=bash
# Messages that begin with the name under which the script was called.

tool=${0##*/}
tool=${tool%.sh}

note() {
  printf '%s: %s\n' "$tool" "$*" >&2
}

fail() {
  note "$@"
  exit 1
}
