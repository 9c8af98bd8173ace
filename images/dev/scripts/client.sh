# shellcheck shell=bash
# How the health checks connect to a broker.

connection=()
options=()
wait_seconds=60

# read_options ARGUMENT... - takes those for the connection, and leaves the others in `options`, with --NAME=VALUE split.
read_options() {
  local timeout_ms
  while (($#)); do
    [[ $1 != -[a-z][a-z]* ]] || set -- "-$1" "${@:2}"
    [[ $1 != --*=* ]] || set -- "${1%%=*}" "${1#*=}" "${@:2}"
    case $1 in
      -b | --bootstrap-server | --bootstrap-servers | --bootstrap | --bootstrap_broker_list)
        (($# > 1)) || fail "$1 needs HOST:PORT"
        connection+=(--bootstrap "$2")
        shift
        ;;
      --command-config)
        [[ -f ${2-} ]] || fail "$1 needs a file"
        connection+=(--command-config "$2")
        timeout_ms=$(sed -nE 's/^\s*default\.api\.timeout\.ms\s*[=:]\s*([0-9]+)\s*$/\1/p' "$2" | tail -n 1)
        wait_seconds=$((10#${timeout_ms:-60000} / 1000))
        shift
        ;;
      -z | --zookeeper) fail "there is no ZooKeeper; use --bootstrap-server" ;;
      --bootstrap-controller) fail "controllers have no port for clients; use --bootstrap-server" ;;
      --version) exec chronik --version ;;
      *) options+=("$1") ;;
    esac
    shift
  done
}

# ask ARGUMENT... - runs a command of chronik. Like Kafka's tools, it waits for the broker, which init containers rely on.
ask() {
  local error
  until error=$(chronik "$1" "${connection[@]}" "${@:2}" 2>&1 >&3); do
    [[ ${error##*$'\n'} == *"cannot connect to"* && $SECONDS -lt $wait_seconds ]] || fail "${error#chronik: }"
    sleep 0.1
  done 3>&1
}
