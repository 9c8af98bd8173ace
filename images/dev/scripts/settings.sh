# shellcheck shell=bash
# Looks up the broker's settings, to derive others from them. The broker itself reads and checks all of them.
# A setting is named like its variable, without the prefix: LOG_DIRS is log.dirs.

declare -A in_file in_arguments
config_file=

# name_of KEY - sets REPLY to the name of a key.
name_of() {
  REPLY=${1//_/__}
  REPLY=${REPLY//-/___}
  REPLY=${REPLY//./_}
  REPLY=${REPLY^^}
}

# read_config_file [FILE] - reads this file, or else the one that is mounted for one of Kafka's images.
read_config_file() {
  local file line value
  for file in "${1-}" \
    {/mnt/shared/config,"${KAFKA_MOUNTED_CONF_DIR:-/bitnami/kafka/config}",/opt/bitnami/kafka/config}/server.properties \
    {/etc/kafka/docker,/opt/kafka/config}/server.properties; do
    [[ -e $file ]] || continue
    if [[ -z $config_file ]]; then
      config_file=$file
    elif [[ ! $file -ef $config_file ]]; then
      note "$file is ignored, because $config_file is used"
    fi
  done
  [[ -n $config_file ]] || return 0
  [[ -f $config_file && -r $config_file ]] || fail "$config_file is not a file that user $UID can read"
  # shellcheck disable=SC2162 # As in Java's properties, a backslash continues the line.
  while read line || [[ -n $line ]]; do
    [[ ${line%$'\r'} =~ ^([[:alnum:]._-]+)[[:space:]]*[=:]?[[:space:]]*(.*)$ ]] || continue
    value=${BASH_REMATCH[2]}
    name_of "${BASH_REMATCH[1]}"
    in_file[$REPLY]=$value
  done <"$config_file"
}

# setting NAME... - sets REPLY to the value of one of these settings, by the broker's precedence. Fails if none is set.
setting() {
  local name variable values=()
  for name; do values+=("${in_arguments[$name]-}"); done
  for name; do
    for variable in "CHRONIK_${name#CHRONIK_}" "KAFKA_CFG_$name" "KAFKA_$name"; do values+=("${!variable-}"); done
  done
  for name; do values+=("${in_file[$name]-}"); done
  for REPLY in "${values[@]}"; do
    [[ -z $REPLY ]] || return 0
  done
  return 1
}

# put NAME VALUE - sets a setting, in place of any variable of Kafka's images for it.
put() {
  unset "KAFKA_CFG_$1"
  export "KAFKA_$1=$2"
}

# default NAME VALUE
default() {
  setting "$1" || put "$1" "$2"
}

# take VARIABLE - sets REPLY to the value of a variable, or to the content of the file that VARIABLE_FILE names. Removes both, since
# the broker would name them as ignored. Fails if there is no value.
take() {
  local file=$1_FILE
  REPLY=${!1-}
  if [[ -n ${!file-} ]]; then
    REPLY=$(cat "${!file}") || fail "cannot read $file"
  fi
  unset "$1" "$file"
  [[ -n $REPLY ]]
}

is_for_bitnami() {
  [[ -n ${!KAFKA_CFG_*} || $config_file == *bitnami* ]]
}

# Sets data_dir. Without a setting, it is the directory of one of Kafka's images that has data, or else the one on a volume.
choose_data_dir() {
  local directories=(/var/lib/kafka/data /bitnami/kafka/data /var/lib/chronik /tmp/kraft-combined-logs /tmp/kafka-logs)
  local used=() mounted=() directory mounts mount
  if setting CHRONIK_DATA_DIR LOG_DIRS LOG_DIR; then
    data_dir=$REPLY
    return
  fi
  mapfile -t mounts < <(cut -d ' ' -f 5 /proc/self/mountinfo)
  for directory in "${directories[@]}"; do
    [[ ! -e $directory/chronik.identity.json ]] || used+=("$directory")
    for mount in "${mounts[@]}"; do
      [[ $directory/ != "$mount"/* ]] || mounted+=("$directory")
    done
  done
  ((${#used[@]} < 2)) || fail "there is data in each of ${used[*]}; choose one with KAFKA_LOG_DIRS"
  data_dir=${used[0]:-${mounted[0]:-${directories[0]}}}
  put LOG_DIRS "$data_dir"
}

# add_user NAME PASSWORD [OPTION...] - the broker imports the user when it starts.
add_user() {
  chronik users set --data-dir "$data_dir" "${@:3}" -- "$1" <<<"$2" >/dev/null || fail "cannot set the password of $1"
}
