# shellcheck shell=bash
# Turns the variables and files with which Kafka's images configure TLS and SASL into settings. A variable that is not taken here is
# named by the broker as ignored.

# Secures the listeners that need it.
apply_security() {
  local tls=() sasl=() listeners map listener protocol
  setting LISTENER_SECURITY_PROTOCOL_MAP || true
  map=,${REPLY//[[:space:]]/}
  setting LISTENERS || true
  IFS=, read -r -a listeners <<<"${REPLY//[[:space:]]/}"
  for listener in "${listeners[@]%%://*}"; do
    protocol=${listener^^}
    if [[ ${map^^} =~ ,"$protocol":([^,]*) ]]; then protocol=${BASH_REMATCH[1]}; fi
    [[ $protocol != *SSL ]] || tls+=("$listener")
    [[ $protocol != SASL_* ]] || sasl+=("$listener")
  done
  if ((${#tls[@]})); then
    apply_secrets
    apply_bitnami_certificates "${tls[@]}"
  fi
  if ((${#sasl[@]})); then
    apply_jaas_file "${sasl[@]}"
    apply_bitnami_users
  fi
}

# Apache's and Confluent's variables name files in /etc/kafka/secrets.
apply_secrets() {
  local store
  for store in KEYSTORE TRUSTSTORE; do
    if take "KAFKA_SSL_${store}_FILENAME"; then put "SSL_${store}_LOCATION" "/etc/kafka/secrets/$REPLY"; fi
  done
  for store in KEY KEYSTORE TRUSTSTORE; do
    take "KAFKA_SSL_${store}_CREDENTIALS" || continue
    REPLY=$(cat "/etc/kafka/secrets/$REPLY") || fail "cannot read the file of KAFKA_SSL_${store}_CREDENTIALS"
    put "SSL_${store}_PASSWORD" "$REPLY"
  done
}

# apply_bitnami_certificates LISTENER...
apply_bitnami_certificates() {
  local type=JKS listener name store certs
  if take KAFKA_TLS_TYPE; then type=$REPLY; fi
  for certs in "${KAFKA_MOUNTED_CONF_DIR:-/bitnami/kafka/config}/certs" /opt/bitnami/kafka/config/certs ''; do
    [[ ! -e $certs/kafka.keystore.${type,,} ]] || break
  done
  if [[ -n $certs ]]; then
    if [[ $type == PEM ]]; then
      put SSL_CERTIFICATE_LOCATION "$certs/kafka.keystore.pem"
      put SSL_KEY_LOCATION "$certs/kafka.keystore.key"
    else
      put SSL_KEYSTORE_LOCATION "$certs/kafka.keystore.jks"
    fi
    default SSL_TRUSTSTORE_LOCATION "$certs/kafka.truststore.${type,,}"
    # Unlike Kafka, Bitnami's image asks for the certificates of clients by default.
    default SSL_CLIENT_AUTH required
  fi
  if [[ -n ${KAFKA_TLS_TRUSTSTORE_FILE-} ]]; then
    put SSL_TRUSTSTORE_LOCATION "$KAFKA_TLS_TRUSTSTORE_FILE"
    unset KAFKA_TLS_TRUSTSTORE_FILE
  fi
  if take KAFKA_CERTIFICATE_PASSWORD; then
    put SSL_KEY_PASSWORD "$REPLY"
    [[ $type == PEM ]] || for store in KEYSTORE TRUSTSTORE; do put "SSL_${store}_PASSWORD" "$REPLY"; done
  fi
  if take KAFKA_TLS_CLIENT_AUTH; then put SSL_CLIENT_AUTH "$REPLY"; fi
  for listener; do
    name_of "$listener"
    name=$REPLY
    if take "KAFKA_TLS_${listener//[.-]/_}_CLIENT_AUTH"; then put "LISTENER_NAME_${name}_SSL_CLIENT_AUTH" "$REPLY"; fi
  done
}

# apply_jaas_file LISTENER... - takes the login module of each listener from the JAAS file in KAFKA_OPTS.
apply_jaas_file() {
  local quoted='"([^"\\]|\\.)*"' text listener section module
  [[ ${KAFKA_OPTS-} =~ -Djava\.security\.auth\.login\.config=+\"?([^[:space:]\"]+)\"? ]] || return 0
  local file=${BASH_REMATCH[1]}
  KAFKA_OPTS=${KAFKA_OPTS/"${BASH_REMATCH[0]}"/}
  [[ $KAFKA_OPTS == *[![:space:]]* ]] || unset KAFKA_OPTS
  # Comments go first, so that a section which is commented out grants nothing.
  text=$(sed -zE "s#($quoted)|//[^\n]*|/\*([^*]|\*+[^*/])*\*+/#\1#g" "$file") || fail "cannot read the JAAS file of KAFKA_OPTS"
  for listener; do
    for section in "${listener,,}.KafkaServer" KafkaServer; do
      [[ " $text" =~ [[:space:]\;]"$section"[[:space:]]*\{(([^\}\"]|$quoted)*)\} ]] || continue
      module=${BASH_REMATCH[1]}
      # Of several modules, only the one for PLAIN has users.
      if [[ $module =~ [[:alnum:].]*\.PlainLoginModule([^\;\"]|$quoted)*\; || $module =~ ([^\;\"]|$quoted)*\; ]]; then
        module=${BASH_REMATCH[0]}
      fi
      name_of "$listener"
      default "LISTENER_NAME_${REPLY}_SASL_JAAS_CONFIG" "$module"
      break
    done
  done
}

# Bitnami's image has a public default password. It is not set here.
apply_bitnami_users() {
  local users=(user) passwords=() has_users='' at
  if is_for_bitnami; then default SASL_ENABLED_MECHANISMS PLAIN,SCRAM-SHA-256,SCRAM-SHA-512; fi
  if take KAFKA_CLIENT_USERS; then
    read -r -a users <<<"${REPLY//[,;]/ }"
    has_users=yes
  fi
  if take KAFKA_CLIENT_PASSWORDS || [[ -n $has_users ]]; then
    read -r -a passwords <<<"${REPLY//[,;]/ }"
    ((${#users[@]} == ${#passwords[@]})) || fail "KAFKA_CLIENT_PASSWORDS must have one password for each of KAFKA_CLIENT_USERS"
  elif is_for_bitnami; then
    note "there is no default user; KAFKA_CLIENT_USERS and KAFKA_CLIENT_PASSWORDS add users"
  fi
  for at in "${!passwords[@]}"; do add_user "${users[at]}" "${passwords[at]}"; done
  # Brokers do not log in to each other, but administrators use this account.
  if [[ -n ${KAFKA_INTER_BROKER_USER-} ]] && take KAFKA_INTER_BROKER_PASSWORD; then
    add_user "$KAFKA_INTER_BROKER_USER" "$REPLY"
    unset KAFKA_INTER_BROKER_USER
  fi
}
