//! Kafka settings that have no effect here yet. They are rejected with a message of their own, so that they are not
//! mistaken for a typing error.

/// Broker settings that can be changed dynamically in Kafka.
pub const BROKER_SETTINGS: [&str; 12] = [
    "background.threads",
    "log.cleaner.io.buffer.load.factor",
    "log.cleaner.io.buffer.size",
    "log.cleaner.threads",
    "max.connections.per.ip.overrides",
    "metric.reporters",
    "num.io.threads",
    "num.network.threads",
    "num.recovery.threads.per.data.dir",
    "principal.builder.class",
    "remote.log.manager.copier.thread.pool.size",
    "transaction.partition.verification.enable",
];

/// Consumer group settings.
pub const GROUP_SETTINGS: [&str; 5] = [
    "consumer.assignor.offload.enable",
    "share.assignor.offload.enable",
    "streams.assignor.offload.enable",
    "streams.num.warmup.replicas",
    "streams.rack.aware.assignment.tags",
];
