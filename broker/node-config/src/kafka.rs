//! What the broker keys of Apache Kafka mean here, as far as [`KEYS`](super::KEYS) lacks them: those of Kafka 4.4, and those of
//! 2.x and 3.x that configuration files still contain.

use super::keys::find;

/// How Chronik treats a key of Kafka.
#[derive(Clone, Copy, Debug)]
pub(super) enum Meaning {
    /// It sets this key, to a value that is made from the given one.
    Sets(&'static str, fn(&str) -> Result<String, String>),
    /// It is accepted with any value: it concerns something that Chronik does by itself, or that a single broker does not
    /// have.
    NoEffect,
    /// It asks for a feature that Chronik lacks, and is accepted only if it is empty or has a `harmless` value. Otherwise
    /// `instead` says what to do.
    Unsupported { harmless: &'static [&'static str], instead: &'static str },
}

use Meaning::{NoEffect, Sets, Unsupported};

/// The meaning of a key; `None` if Kafka does not have it, either.
pub(super) fn meaning(name: &str) -> Option<Meaning> {
    if let Some((_, meaning)) = TABLE.iter().find(|(names, _)| names.split_whitespace().any(|n| n == name)) {
        return Some(*meaning);
    }
    if PLUGINS.iter().any(|prefix| name.starts_with(prefix)) || is_client_key(name) {
        return Some(NoEffect);
    }
    let (_, key) = of_listener(name)?;
    match meaning(key) {
        Some(NoEffect) => Some(NoEffect),
        Some(unsupported @ Unsupported { .. }) => Some(unsupported),
        _ if key == "max.connection.creation.rate" => {
            Some(Unsupported { harmless: &["2147483647"], instead: "set it for all listeners together" })
        }
        _ if find(key).is_some() => Some(PER_LISTENER),
        // A SASL mechanism may precede the key.
        _ => {
            key.split_once('.').filter(|(_, key)| key.starts_with("sasl.")).and_then(|(_, key)| meaning(key))
        }
    }
}

pub(super) fn is_client_key(name: &str) -> bool {
    CLIENT_KEYS.split_whitespace().any(|key| key == name)
}

/// Splits `listener.name.NAME.KEY`, which sets a key for one listener, before the key.
pub(super) fn of_listener(name: &str) -> Option<(&str, &str)> {
    let prefix = "listener.name.";
    let end = name.strip_prefix(prefix)?.find('.')? + prefix.len() + 1;
    Some(name.split_at(end))
}

/// Where a key stands among those of one file that set the same: the later wins.
pub(super) fn precedence(name: &str) -> usize {
    TABLE.iter().position(|(names, _)| *names == name).unwrap_or(TABLE.len())
}

/// A value of a key that Chronik has, too, in the form that it accepts.
pub(super) fn adapted(name: &str, value: String) -> String {
    match name {
        // In Kafka, it may be a fraction.
        "log.cleaner.io.max.bytes.per.second" => {
            value.trim().parse::<f64>().map_or(value, |rate| (rate as i64).to_string())
        }
        "group.consumer.migration.policy" => value.to_lowercase(),
        _ => value,
    }
}

/// All names in the table.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    TABLE.iter().flat_map(|(names, _)| names.split_whitespace())
}

const PER_LISTENER: Meaning =
    Unsupported { harmless: &[], instead: "set the key for all listeners, without listener.name" };

/// The beginnings of keys that belong to plug-ins of Kafka and to programs around it.
const PLUGINS: [&str; 7] = [
    "confluent.",
    "config.providers.",
    "cruise.control.",
    "kafka.rest.",
    "rlmm.config.",
    "rsm.config.",
    "strimzi.",
];

/// Keys of producers, consumers and admin clients. Kafka's brokers ignore them, and so some images write them into their files.
/// They are not in [`TABLE`], so that none is proposed for a mistyped key.
const CLIENT_KEYS: &str = "
    acks allow.auto.create.topics auto.commit.interval.ms auto.offset.reset batch.size bootstrap.controllers
    bootstrap.resolve.timeout.ms bootstrap.servers buffer.memory buffer.memory.allocation.strategy check.crcs
    client.dns.lookup client.id client.rack default.api.timeout.ms delivery.timeout.ms enable.auto.commit
    enable.idempotence enable.metrics.push exclude.internal.topics fetch.max.wait.ms fetch.min.bytes group.id
    group.instance.id group.protocol group.remote.assignor heartbeat.interval.ms interceptor.classes isolation.level
    key.deserializer key.serializer linger.ms max.block.ms max.in.flight.requests.per.connection
    max.partition.fetch.bytes max.poll.interval.ms max.poll.records max.request.size metadata.cluster.check.enable
    metadata.max.age.ms metadata.max.idle.ms metadata.recovery.rebootstrap.trigger.ms metadata.recovery.strategy
    partition.assignment.strategy partitioner.adaptive.partitioning.enable partitioner.availability.timeout.ms
    partitioner.class partitioner.ignore.keys partitioner.rack.aware receive.buffer.bytes reconnect.backoff.max.ms
    reconnect.backoff.ms retries retry.backoff.max.ms retry.backoff.ms sasl.mechanism security.protocol
    send.buffer.bytes session.timeout.ms share.acknowledgement.mode share.acquire.mode transaction.timeout.ms
    transactional.id value.deserializer value.serializer
";

const MAX: &str = "9223372036854775807";

/// The keys, separated by white space, and their meaning. Of those that set the same key, the last one in a file counts.
const TABLE: &[(&str, Meaning)] = &[
    ("log.dir", Sets("chronik.data.dir", one_directory)),
    ("log.dirs", Sets("chronik.data.dir", one_directory)),
    ("metadata.log.dir", Sets("chronik.metadata.dir", metadata_directory)),
    ("log.retention.hours", Sets("log.retention.ms", |hours| milliseconds(hours, 3_600_000))),
    ("log.retention.minutes", Sets("log.retention.ms", |minutes| milliseconds(minutes, 60_000))),
    ("log.roll.hours", Sets("log.roll.ms", |hours| milliseconds(hours, 3_600_000))),
    (
        "process.roles",
        Unsupported {
            harmless: &["broker", "broker,controller", "controller,broker"],
            instead: "there are no dedicated controllers, since brokers have that role, too: start \
                      brokers only",
        },
    ),
    (
        "advertised.host.name advertised.port host.name port",
        Unsupported {
            harmless: &[],
            instead: "write listeners=PLAINTEXT://HOST:PORT, and advertised.listeners if clients need \
                      another address",
        },
    ),
    (
        "control.plane.listener.name",
        Unsupported {
            harmless: &[],
            instead: "remove the key, and its listener from listeners and advertised.listeners",
        },
    ),
    (
        "alter.config.policy.class.name create.topic.policy.class.name",
        Unsupported {
            harmless: &[],
            instead: "there are no policies for topics and settings; remove the key",
        },
    ),
    (
        "client.quota.callback.class quota.consumer.default quota.producer.default",
        Unsupported { harmless: &[MAX], instead: "remove the key, and set quotas with chronik quotas" },
    ),
    (
        "max.connections.per.ip.overrides",
        Unsupported {
            harmless: &[],
            instead: "max.connections.per.ip applies to all addresses; remove the key",
        },
    ),
    (
        "delete.topic.enable",
        Unsupported {
            harmless: &["true"],
            instead: "remove the key, and protect topics with their setting chronik.deletion.protection, \
                      or with ACLs",
        },
    ),
    (
        "log.cleaner.enable",
        Unsupported {
            harmless: &["true"],
            instead: "topics with cleanup.policy=compact are always compacted; remove the key",
        },
    ),
    (
        "log.message.timestamp.difference.max.ms",
        Unsupported {
            harmless: &[MAX],
            instead: "set log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms instead",
        },
    ),
    (
        "sasl.oauthbearer.allow.unverified.audience sasl.oauthbearer.allow.unverified.issuer",
        Unsupported {
            harmless: &["false"],
            instead: "tokens are always checked; set sasl.oauthbearer.expected.issuer and \
                      sasl.oauthbearer.expected.audience",
        },
    ),
    (
        "transaction.two.phase.commit.enable",
        Unsupported { harmless: &["false"], instead: "there is no two-phase commit; remove the key" },
    ),
    (
        "zookeeper.metadata.migration.enable",
        Unsupported {
            harmless: &["false"],
            instead: "metadata is not read from ZooKeeper; remove the key, and copy the topics with \
                      MirrorMaker 2",
        },
    ),
    // Brokers do not use SASL with each other. Keys of TLS and SASL that a listener uses never get here.
    (
        "
        sasl.client.callback.handler.class sasl.enabled.mechanisms sasl.jaas.config sasl.kerberos.kinit.cmd
        sasl.kerberos.min.time.before.relogin sasl.kerberos.principal.to.local.rules
        sasl.kerberos.service.name sasl.kerberos.ticket.renew.jitter sasl.kerberos.ticket.renew.window.factor
        sasl.login.callback.handler.class sasl.login.class sasl.login.connect.timeout.ms
        sasl.login.read.timeout.ms sasl.login.refresh.buffer.seconds sasl.login.refresh.min.period.seconds
        sasl.login.refresh.window.factor sasl.login.refresh.window.jitter sasl.login.retry.backoff.max.ms
        sasl.login.retry.backoff.ms sasl.mechanism.controller.protocol sasl.mechanism.inter.broker.protocol
        sasl.oauthbearer.assertion.algorithm sasl.oauthbearer.assertion.claim.aud
        sasl.oauthbearer.assertion.claim.exp.seconds sasl.oauthbearer.assertion.claim.iss
        sasl.oauthbearer.assertion.claim.jti.include sasl.oauthbearer.assertion.claim.nbf.seconds
        sasl.oauthbearer.assertion.claim.sub sasl.oauthbearer.assertion.file
        sasl.oauthbearer.assertion.private.key.file sasl.oauthbearer.assertion.private.key.passphrase
        sasl.oauthbearer.assertion.template.file sasl.oauthbearer.client.credentials.client.id
        sasl.oauthbearer.client.credentials.client.secret sasl.oauthbearer.clock.skew.seconds
        sasl.oauthbearer.expected.audience sasl.oauthbearer.expected.issuer
        sasl.oauthbearer.jwks.endpoint.refresh.ms sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms
        sasl.oauthbearer.jwks.endpoint.retry.backoff.ms sasl.oauthbearer.jwks.endpoint.url
        sasl.oauthbearer.jwt.retriever.class sasl.oauthbearer.jwt.validator.class sasl.oauthbearer.scope
        sasl.oauthbearer.scope.claim.name sasl.oauthbearer.sub.claim.name sasl.oauthbearer.token.endpoint.url
        sasl.server.callback.handler.class sasl.server.max.receive.size ssl.allow.dn.changes
        ssl.allow.san.changes ssl.cipher.suites ssl.client.auth ssl.enabled.protocols
        ssl.endpoint.identification.algorithm ssl.engine.factory.class ssl.key.password
        ssl.keymanager.algorithm ssl.keystore.certificate.chain ssl.keystore.key ssl.keystore.location
        ssl.keystore.password ssl.keystore.type ssl.principal.mapping.rules ssl.protocol ssl.provider
        ssl.secure.random.implementation ssl.trustmanager.algorithm ssl.truststore.certificates
        ssl.truststore.location ssl.truststore.password ssl.truststore.type
        ",
        NoEffect,
    ),
    // The metadata is in the cluster itself.
    (
        "
        zookeeper.clientCnxnSocket zookeeper.connect zookeeper.connection.timeout.ms zookeeper.max.in.flight.requests
        zookeeper.metadata.migration.min.batch.size zookeeper.session.timeout.ms zookeeper.set.acl
        zookeeper.ssl.cipher.suites zookeeper.ssl.client.enable zookeeper.ssl.crl.enable
        zookeeper.ssl.enabled.protocols zookeeper.ssl.endpoint.identification.algorithm
        zookeeper.ssl.keystore.location zookeeper.ssl.keystore.password zookeeper.ssl.keystore.type
        zookeeper.ssl.ocsp.enable zookeeper.ssl.protocol zookeeper.ssl.truststore.location
        zookeeper.ssl.truststore.password zookeeper.ssl.truststore.type zookeeper.sync.time.ms
        ",
        NoEffect,
    ),
    // Share groups are always on. They and streams groups have neither plugins nor threads of their own, and no task warms up.
    (
        "
        group.share.assignor.offload.enable group.share.assignors group.share.dlq.manager.class.name
        group.share.enable group.share.initialize.retry.interval.ms group.share.max.groups
        group.share.persister.class.name group.streams.assignor.offload.enable group.streams.assignors
        group.streams.max.warmup.replicas group.streams.num.warmup.replicas group.streams.rack.aware.assignment.tags
        group.streams.topology.description.plugin.class share.coordinator.append.linger.ms
        share.coordinator.cached.buffer.max.bytes share.coordinator.cold.partition.snapshot.interval.ms
        share.coordinator.load.buffer.size share.coordinator.snapshot.update.records.per.snapshot
        share.coordinator.state.topic.compression.codec share.coordinator.state.topic.min.isr
        share.coordinator.state.topic.prune.interval.ms share.coordinator.threads share.fetch.max.fetch.records
        share.fetch.purgatory.purge.interval.requests
        ",
        NoEffect,
    ),
    // The tier needs neither plugins nor pools of threads.
    (
        "
        remote.fetch.max.wait.ms remote.list.offsets.request.timeout.ms
        remote.log.index.file.cache.total.size.bytes remote.log.index.file.cache.ttl.ms
        remote.log.manager.copier.thread.pool.size
        remote.log.manager.copy.quota.window.num remote.log.manager.copy.quota.window.size.seconds
        remote.log.manager.expiration.thread.pool.size
        remote.log.manager.fetch.quota.window.num remote.log.manager.fetch.quota.window.size.seconds
        remote.log.manager.follower.thread.pool.size remote.log.manager.task.interval.ms
        remote.log.manager.task.retry.backoff.max.ms remote.log.manager.task.retry.backoff.ms
        remote.log.manager.task.retry.jitter remote.log.manager.thread.pool.size
        remote.log.metadata.custom.metadata.max.bytes remote.log.metadata.manager.class.name
        remote.log.metadata.manager.class.path remote.log.metadata.manager.impl.prefix
        remote.log.metadata.manager.listener.name remote.log.reader.max.pending.tasks
        remote.log.reader.threads remote.log.storage.manager.class.name remote.log.storage.manager.class.path
        remote.log.storage.manager.impl.prefix
        ",
        NoEffect,
    ),
    // What a single broker does not need, or does by itself.
    (
        "
        add.partitions.to.txn.retry.backoff.max.ms add.partitions.to.txn.retry.backoff.ms
        alter.log.dirs.replication.quota.window.num
        alter.log.dirs.replication.quota.window.size.seconds auto.include.jmx.reporter
        background.threads broker.heartbeat.interval.ms
        broker.id.generation.enable config.providers
        connection.failed.authentication.delay.ms connections.max.reauth.ms controlled.shutdown.enable
        controlled.shutdown.max.retries controlled.shutdown.retry.backoff.ms controller.listener.names
        controller.performance.always.log.threshold.ms controller.performance.sample.period.ms
        controller.quorum.append.linger.ms controller.quorum.auto.join.enable
        controller.quorum.election.backoff.max.ms controller.quorum.election.timeout.ms
        controller.quorum.fetch.max.bytes
        controller.quorum.fetch.snapshot.max.bytes controller.quorum.fetch.timeout.ms
        controller.quorum.request.timeout.ms controller.quorum.retry.backoff.ms controller.quorum.voters
        controller.socket.timeout.ms
        delegation.token.expiry.check.interval.ms delegation.token.expiry.time.ms delegation.token.master.key
        delegation.token.max.lifetime.ms delegation.token.secret.key
        delete.records.purgatory.purge.interval.requests early.start.listeners eligible.leader.replicas.enable
        group.consumer.assignor.offload.enable
        fetch.purgatory.purge.interval.requests follower.fetch.last.tiered.offset.enable
        group.coordinator.append.linger.ms group.coordinator.background.threads
        group.coordinator.cached.buffer.max.bytes group.coordinator.new.enable group.coordinator.threads
        initial.broker.registration.timeout.ms inter.broker.protocol.version
        internal.metadata.delete.delay.millis internal.metadata.log.segment.bytes
        internal.metadata.max.batch.size.in.bytes kafka.metrics.polling.interval.secs kafka.metrics.reporters
        leader.imbalance.check.interval.seconds leader.imbalance.per.broker.percentage
        log.cleaner.io.buffer.load.factor log.cleaner.io.buffer.size log.cleaner.threads
        log.dir.failure.timeout.ms log.flush.offset.checkpoint.interval.ms log.flush.scheduler.interval.ms
        log.flush.start.offset.checkpoint.interval.ms log.initial.task.delay.ms
        log.message.downconversion.enable log.message.format.version log.roll.jitter.hours
        max.request.partition.size.limit metadata.log.max.record.bytes.between.snapshots
        metadata.log.max.snapshot.interval.ms metadata.log.segment.bytes metadata.log.segment.min.bytes
        metadata.log.segment.ms metadata.max.idle.interval.ms metadata.max.retention.bytes
        metadata.max.retention.ms metric.reporters metrics.num.samples metrics.recording.level
        metrics.sample.window.ms num.io.threads num.network.threads num.recovery.threads.per.data.dir
        num.replica.alter.log.dirs.threads offsets.commit.required.acks
        offsets.load.buffer.size offsets.topic.compression.codec
        password.encoder.cipher.algorithm password.encoder.iterations password.encoder.key.length
        password.encoder.keyfactory.algorithm password.encoder.old.secret password.encoder.secret
        principal.builder.class
        producer.purgatory.purge.interval.requests queued.max.request.bytes queued.max.requests
        replica.fetch.backoff.ms replica.fetch.max.bytes
        replica.fetch.min.bytes replica.fetch.response.max.bytes replica.fetch.wait.max.ms
        replica.high.watermark.checkpoint.interval.ms
        replica.socket.receive.buffer.bytes replica.socket.timeout.ms replication.quota.window.num
        replication.quota.window.size.seconds request.timeout.ms reserved.broker.max.id
        security.inter.broker.protocol security.providers server.max.startup.time.ms
        socket.connection.setup.timeout.max.ms socket.connection.setup.timeout.ms
        socket.receive.buffer.bytes socket.send.buffer.bytes
        transaction.partition.verification.enable transaction.state.log.load.buffer.size
        transaction.state.log.min.isr unclean.leader.election.interval.ms unstable.api.versions.enable
        unstable.feature.versions.enable unstable.metadata.versions.enable
        ",
        NoEffect,
    ),
];

fn one_directory(value: &str) -> Result<String, String> {
    let mut directories = value.split(',').map(str::trim).filter(|dir| !dir.is_empty());
    match (directories.next(), directories.count()) {
        (first, 0) => Ok(first.unwrap_or_default().to_string()),
        (_, more) => Err(format!(
            "names {} directories, but all data is in one; name one, and combine the disks into one \
             volume (LVM, RAID). The write-ahead log may have a disk of its own: chronik.wal.dir",
            more + 1
        )),
    }
}

/// Uses a subdirectory of `metadata.log.dir`, as Kafka does.
fn metadata_directory(value: &str) -> Result<String, String> {
    Ok(if value.trim().is_empty() {
        String::new()
    } else {
        format!("{}/metadata", value.trim().trim_end_matches('/'))
    })
}

/// A time without a limit is negative in every unit.
fn milliseconds(value: &str, unit_ms: i64) -> Result<String, String> {
    let number = value.trim().parse::<i64>().ok().and_then(|n| n.checked_mul(unit_ms));
    let ms = number.ok_or_else(|| "must be a whole number".to_string())?;
    Ok(if ms < 0 { "-1".to_string() } else { ms.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_lead_to_keys() {
        let mut seen = std::collections::BTreeSet::new();
        assert!(names().all(|name| seen.insert(name)));
        assert_eq!(
            names().find(|name| find(name).is_some_and(|key| key.name == *name)),
            None,
            "it is a key here, too"
        );
        for (names, meaning) in TABLE {
            if let Sets(key, _) = meaning {
                assert!(find(key).is_some() && !names.contains(' '), "{names}");
            }
        }
    }

    #[test]
    fn keys_of_one_listener_are_those_of_all() {
        for name in [
            "listener.name.replication-9091.ssl.keystore.location",
            "listener.name.in.scram-sha-512.sasl.jaas.config",
            "listener.name.in.num.network.threads",
            "confluent.license.topic",
        ] {
            assert!(matches!(meaning(name), Some(NoEffect)), "{name}");
        }
        assert!(matches!(
            meaning("listener.name.in.max.connections"),
            Some(Unsupported { harmless: [], .. })
        ));
        for name in
            ["listener.name.in", "listener.name.in.ssl.keystore.locaton", "ssl.keystore.locaton", "listeners"]
        {
            assert!(meaning(name).is_none(), "{name}");
        }
    }

    #[test]
    fn values_keep_their_meaning_in_other_units() {
        let rate = |value: &str| adapted("log.cleaner.io.max.bytes.per.second", value.to_string());
        assert_eq!([rate("2097152.5"), rate("1.7976931348623157E308")], ["2097152", MAX]);
        assert_eq!([rate("fast"), adapted("broker.rack", "1.50".into())], ["fast", "1.50"]);
        assert_eq!(adapted("group.consumer.migration.policy", "UPGRADE".into()), "upgrade");
        assert_eq!(
            (milliseconds("168", 3_600_000), milliseconds("-1", 60_000)),
            (Ok("604800000".into()), Ok("-1".into()))
        );
        assert!(milliseconds("9223372036854775807", 60_000).is_err() && milliseconds("1.5", 60_000).is_err());
        assert_eq!((one_directory(" /a/b "), one_directory("")), (Ok("/a/b".into()), Ok(String::new())));
        assert!(one_directory("/a,/b,/c").unwrap_err().contains("3 directories"));
        assert_eq!(metadata_directory("/a/"), Ok("/a/metadata".into()));
    }
}
