#!/bin/sh
# install.sh ROOT - adds the scripts, links and directories of Apache's, Confluent's and Bitnami's images to a root file system.
# Both the Containerfile and `cargo xtask images` run it.
set -eu
umask 022
scripts=$(cd "$(dirname "$0")/scripts" && pwd)
cd "$1"

mkdir -p etc/confluent/docker opt/bitnami/scripts/kafka opt/chronik usr/bin usr/sbin
install -m 755 "$scripts"/* opt/chronik
ln -s usr/bin bin
ln -s bash usr/bin/sh

# Bind mounts that were made for Apache's or Confluent's image belong to this user.
printf '%s\n' 'root:x:0:0:root:/:/bin/bash' 'appuser:x:1000:1000:appuser:/home/appuser:/bin/bash' > etc/passwd
printf '%s\n' 'root:x:0:' 'appuser:x:1000:' > etc/group

# A container may run as any user, and a new volume gets the mode of the directory that it covers.
for directory in bitnami/kafka bitnami/kafka/data etc/confluent/docker etc/kafka etc/kafka/secrets home/appuser \
  mnt/shared/config opt/bitnami/kafka/config opt/kafka opt/kafka/config tmp/kafka-logs tmp/kraft-combined-logs var/lib/chronik \
  var/lib/kafka var/lib/kafka/data; do
  mkdir -p "$directory"
  chmod 777 "$directory"
done
chmod 1777 tmp

# Testcontainers and compose files read, overwrite and extend these steps.
for step in bash-config configure configureDefaults ensure; do
  printf '%s\n' '#!/bin/bash' '# Chronik needs nothing here.' > "etc/confluent/docker/$step"
  chmod 777 "etc/confluent/docker/$step"
done
ln -s /opt/chronik/run etc/confluent/docker/run
ln -s /opt/chronik/launch etc/confluent/docker/launch
ln -s ../confluent/docker etc/kafka/docker

printf '%s\n' '#!/bin/sh' 'exec "$@"' > opt/bitnami/scripts/kafka/entrypoint.sh
chmod 755 opt/bitnami/scripts/kafka/entrypoint.sh
ln -s /etc/confluent/docker/configure opt/bitnami/scripts/kafka/setup.sh
ln -s /opt/chronik/launch opt/bitnami/scripts/kafka/run.sh
ln -s /opt/bitnami/scripts/kafka/entrypoint.sh entrypoint.sh
ln -s /opt/bitnami/scripts/kafka/run.sh run.sh

# tool PROGRAM NAME... - Apache's and Bitnami's names end in .sh, Confluent's do not.
tool() {
  program=$1
  shift
  for name; do
    ln -s "$program" "usr/bin/$name"
    ln -s "$program" "usr/bin/$name.sh"
  done
}
tool /usr/bin/chronik kafka-acls kafka-configs kafka-console-consumer kafka-console-producer kafka-consumer-groups \
  kafka-get-offsets kafka-topics
tool /opt/chronik/launch kafka-server-start
tool /opt/chronik/storage kafka-storage
tool /opt/chronik/health kafka-broker-api-versions kafka-cluster kafka-metadata-quorum
tool /opt/chronik/zookeeper zookeeper-server-start
tool /opt/chronik/replaced kafka-console-share-consumer kafka-consumer-perf-test kafka-delete-records kafka-dump-log kafka-features \
  kafka-groups kafka-log-dirs kafka-producer-perf-test kafka-reassign-partitions kafka-run-class kafka-share-groups kafka-transactions
ln -s /opt/chronik/health usr/bin/cub
ln -s /opt/chronik/health usr/bin/ub
ln -s /opt/chronik/nc usr/bin/nc
ln -s /usr/bin opt/kafka/bin
ln -s /usr/bin opt/bitnami/kafka/bin
