//! The table of all settings; any other name is rejected. Some have no effect, because Chronik always behaves as any
//! of their values asks for, or better. They are accepted so that topics and configurations of Kafka can be used.

pub use super::check::Check;
use super::{ConfigError, ConfigKind};

/// What applies to topics without a value of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// The broker setting with this name.
    Broker(&'static str),
    Default(&'static str),
    /// Nothing: the setting is described only where it is set. Kafka 4 no longer has it.
    Unset,
}

/// A setting of topics.
#[derive(Debug)]
pub struct TopicSetting {
    pub name: &'static str,
    pub kind: ConfigKind,
    pub fallback: Fallback,
    pub check: Check,
    pub doc: &'static str,
}

/// Whether a broker setting can be changed while the broker runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Update {
    ReadOnly,
    /// As the cluster-wide default and for a single broker.
    Dynamic,
}

/// A setting of brokers.
#[derive(Debug)]
pub struct BrokerSetting {
    pub name: &'static str,
    pub kind: ConfigKind,
    pub default: &'static str,
    pub update: Update,
    pub check: Check,
    pub doc: &'static str,
}

/// Smallest segment Kafka accepts (KIP-1030).
const SEGMENT_BYTES_MIN: i64 = 1 << 20;

const INT_MAX: i64 = i32::MAX as i64;
pub(super) const NOT_NEGATIVE_INT: Check = Check::Number { min: 0, max: INT_MAX };
pub(super) const NOT_NEGATIVE_LONG: Check = Check::Number { min: 0, max: i64::MAX };
const REPLICAS: Check = Check::Number { min: 1, max: INT_MAX };
const SEGMENT_BYTES: Check = Check::Number { min: SEGMENT_BYTES_MIN, max: INT_MAX };
const TIMESTAMP_TYPE: Check = Check::OneOf(&["CreateTime", "LogAppendTime"]);
const COMPRESSION: Check = Check::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
const GZIP_LEVEL: Check = Check::Level { min: 1, max: 9, default: -1 };
const LZ4_LEVEL: Check = Check::Level { min: 1, max: 17, default: 9 };
const ZSTD_LEVEL: Check = Check::Level { min: -131_072, max: 22, default: 3 };
const CLEANUP: Check = Check::SomeOf(&["compact", "delete"]);
/// -1: no limit.
const RETENTION: Check = Check::Number { min: -1, max: i64::MAX };
/// -1: no limit, -2: the same as the topic's total retention.
const LOCAL_RETENTION: Check = Check::Number { min: -2, max: i64::MAX };
/// The largest array size in Java, which stands for no limit.
pub(super) const RECORD_BYTES_MAX: i32 = i32::MAX - 8;
const RECORD_BYTES: Check = Check::Number { min: 1, max: RECORD_BYTES_MAX as i64 };
const INDEX_BYTES: Check = Check::Number { min: 4, max: INT_MAX };
pub(super) const POSITIVE_INT: Check = Check::Number { min: 1, max: INT_MAX };
const POSITIVE_LONG: Check = Check::Number { min: 1, max: i64::MAX };
const ASSIGNORS: Check = Check::InOrder { words: &["uniform", "range"], must: None };
const MIGRATION_POLICY: Check = Check::OneOfAnyCase(&["bidirectional", "upgrade", "downgrade", "disabled"]);
const REBALANCE_PROTOCOLS: Check =
    Check::InOrder { words: &["classic", "consumer", "share", "streams"], must: Some("classic") };

/// While this topic setting is true, the topic cannot be deleted.
pub const DELETION_PROTECTION: &str = "chronik.deletion.protection";

/// Every supported topic setting, by name.
pub const TOPIC_SETTINGS: [TopicSetting; 42] = [
    TopicSetting {
        name: DELETION_PROTECTION,
        kind: ConfigKind::Boolean,
        fallback: Fallback::Default("false"),
        check: Check::Bool,
        doc: "Whether requests to delete this topic are refused. Retention, compaction and DeleteRecords still delete \
              its records.",
    },
    TopicSetting {
        name: crate::balance::LEADER_RACKS,
        kind: ConfigKind::List,
        fallback: Fallback::Default(""),
        check: Check::Racks,
        doc: "The racks that this topic's leaders should be in, separated by commas. If no replica in these racks can \
              lead, a replica in another rack leads.",
    },
    TopicSetting {
        name: "chronik.wal.profile",
        kind: ConfigKind::String,
        fallback: Fallback::Broker("chronik.wal.profile"),
        check: Check::WalProfileName,
        doc: "The WAL profile that controls how this topic's records are written and acknowledged: a built-in one, or \
              one defined with chronik.wal.profile.NAME.FIELD.",
    },
    TopicSetting {
        name: "cleanup.policy",
        kind: ConfigKind::List,
        fallback: Fallback::Broker("log.cleanup.policy"),
        check: CLEANUP,
        doc: "What happens to old records: delete removes them by age and size, compact keeps only the newest record \
              of each key. Both can be combined; an empty value keeps everything.",
    },
    TopicSetting {
        name: "compression.gzip.level",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("compression.gzip.level"),
        check: GZIP_LEVEL,
        doc: "The level of compression.type=gzip: 1 (fastest) to 9 (smallest), or -1 for the default. Batches that \
              already arrive with this codec are not compressed again.",
    },
    TopicSetting {
        name: "compression.lz4.level",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("compression.lz4.level"),
        check: LZ4_LEVEL,
        doc: "The level of compression.type=lz4: 1 to 17 (smallest). 9, the default, is the fastest. Batches that \
              already arrive with this codec are not compressed again.",
    },
    TopicSetting {
        name: "compression.type",
        kind: ConfigKind::String,
        fallback: Fallback::Broker("compression.type"),
        check: COMPRESSION,
        doc: "The compression with which batches are stored. producer keeps each batch as its producer sent it. With \
              any other value, the broker converts batches that arrive with a different compression.",
    },
    TopicSetting {
        name: "compression.zstd.level",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("compression.zstd.level"),
        check: ZSTD_LEVEL,
        doc: "The level of compression.type=zstd: -131072 (fastest) to 22 (smallest). Batches that already arrive with \
              this codec are not compressed again.",
    },
    TopicSetting {
        name: "delete.retention.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.cleaner.delete.retention.ms"),
        check: NOT_NEGATIVE_LONG,
        doc: "How long a compacted topic keeps a tombstone after the cleaner first processed it, in milliseconds. A \
              consumer that reads the log from the start must finish within this time to see every deletion.",
    },
    TopicSetting {
        name: "errors.deadletterqueue.group.enable",
        kind: ConfigKind::Boolean,
        fallback: Fallback::Default("false"),
        check: Check::Bool,
        doc: "Whether share groups may use this topic for their dead letters.",
    },
    TopicSetting {
        name: "file.delete.delay.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.segment.delete.delay.ms"),
        check: NOT_NEGATIVE_LONG,
        doc: "How long the file of a deleted segment stays on the disk, in milliseconds, so that reads in progress can finish.",
    },
    TopicSetting {
        name: "flush.messages",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.flush.interval.messages"),
        check: POSITIVE_LONG,
        doc: "In Kafka, the number of records after which a log is flushed. Chronik flushes records before it \
              acknowledges them, unless their WAL profile has ack=buffered. Any value other than the default removes \
              that exception.",
    },
    TopicSetting {
        name: "flush.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.flush.interval.ms"),
        check: NOT_NEGATIVE_LONG,
        doc: "In Kafka, the time after which a log is flushed, in milliseconds. Chronik flushes records before it \
              acknowledges them, unless their WAL profile has ack=buffered. Any value other than the default removes \
              that exception.",
    },
    TopicSetting {
        name: "follower.replication.throttled.replicas",
        kind: ConfigKind::List,
        fallback: Fallback::Default(""),
        check: Check::Replicas,
        doc: "The follower replicas to which follower.replication.throttled.rate applies, as PARTITION:BROKER, or * \
              for all.",
    },
    TopicSetting {
        name: "index.interval.bytes",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("log.index.interval.bytes"),
        check: NOT_NEGATIVE_INT,
        doc: "How many bytes of records a Kafka index covers with one entry. Without effect: Chronik chooses this itself.",
    },
    TopicSetting {
        name: "leader.replication.throttled.replicas",
        kind: ConfigKind::List,
        fallback: Fallback::Default(""),
        check: Check::Replicas,
        doc: "The leader replicas to which leader.replication.throttled.rate applies, as PARTITION:BROKER, or * for \
              all.",
    },
    TopicSetting {
        name: "local.retention.bytes",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.local.retention.bytes"),
        check: LOCAL_RETENTION,
        doc: "How many bytes of a partition a broker keeps on its own disk if the topic uses tiered storage. Only \
              uploaded records are deleted. -1 means no limit, and -2 the same as retention.bytes.",
    },
    TopicSetting {
        name: "local.retention.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.local.retention.ms"),
        check: LOCAL_RETENTION,
        doc: "How long brokers keep records on their own disks if the topic uses tiered storage, in milliseconds. Only \
              uploaded records are deleted. -1 means no limit, and -2 the same as retention.ms.",
    },
    TopicSetting {
        name: "max.compaction.lag.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.cleaner.max.compaction.lag.ms"),
        check: POSITIVE_LONG,
        doc: "The maximum time a record may stay uncompacted, in milliseconds. After it, the log is compacted \
              whatever min.cleanable.dirty.ratio says.",
    },
    TopicSetting {
        name: "max.decompressed.message.bytes",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("max.decompressed.message.bytes"),
        check: RECORD_BYTES,
        doc: "The maximum size of one record in a compressed batch, in bytes, after decompression. A value below the \
              default is enforced even with chronik.check.compressed.records=false.",
    },
    TopicSetting {
        name: "max.message.bytes",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("message.max.bytes"),
        check: NOT_NEGATIVE_INT,
        doc: "The largest record batch accepted, in bytes, after compression by the producer.",
    },
    TopicSetting {
        name: "message.downconversion.enable",
        kind: ConfigKind::Boolean,
        fallback: Fallback::Unset,
        check: Check::Bool,
        doc: "Whether Kafka 3 converts records for old consumers. Without effect: every client that can connect reads \
              the stored format.",
    },
    TopicSetting {
        name: "message.format.version",
        kind: ConfigKind::String,
        fallback: Fallback::Unset,
        check: Check::FormatVersion,
        doc: "In Kafka 3, the version of the format in which records are stored. Without effect: Chronik always uses \
              the format of Kafka 0.11.0 and later.",
    },
    TopicSetting {
        name: "message.timestamp.after.max.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.message.timestamp.after.max.ms"),
        check: NOT_NEGATIVE_LONG,
        doc: "The maximum time by which a record's timestamp may be ahead of the broker's clock, in milliseconds. \
              Ignored if message.timestamp.type is LogAppendTime.",
    },
    TopicSetting {
        name: "message.timestamp.before.max.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.message.timestamp.before.max.ms"),
        check: NOT_NEGATIVE_LONG,
        doc: "The maximum time by which a record's timestamp may be behind the broker's clock, in milliseconds. \
              Ignored if message.timestamp.type is LogAppendTime.",
    },
    TopicSetting {
        name: "message.timestamp.type",
        kind: ConfigKind::String,
        fallback: Fallback::Broker("log.message.timestamp.type"),
        check: TIMESTAMP_TYPE,
        doc: "Whether records keep the timestamp set by the producer (CreateTime) or get the time at which the broker \
              appended them (LogAppendTime).",
    },
    TopicSetting {
        name: "min.cleanable.dirty.ratio",
        kind: ConfigKind::Double,
        fallback: Fallback::Broker("log.cleaner.min.cleanable.ratio"),
        check: Check::Ratio,
        doc: "The share of a log, from 0 to 1, that must have been written since its last compaction before the \
              cleaner compacts it again.",
    },
    TopicSetting {
        name: "min.compaction.lag.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.cleaner.min.compaction.lag.ms"),
        check: NOT_NEGATIVE_LONG,
        doc: "The minimum time a record stays uncompacted, in milliseconds.",
    },
    TopicSetting {
        name: "min.insync.replicas",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("min.insync.replicas"),
        check: REPLICAS,
        doc: "The minimum number of in-sync replicas required to accept a produce request with acks=all. If not set, a \
              new cluster uses 2 for partitions with three or more replicas, and 1 for the others.",
    },
    TopicSetting {
        name: "preallocate",
        kind: ConfigKind::Boolean,
        fallback: Fallback::Broker("log.preallocate"),
        check: Check::Bool,
        doc: "Whether Kafka preallocates segment files. Without effect: the write-ahead log, to which records are \
              written first, is always preallocated.",
    },
    TopicSetting {
        name: "remote.copy.lag.bytes",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.remote.copy.lag.bytes"),
        check: RETENTION,
        doc: "How many bytes of newer records a partition must have before records are uploaded to tiered storage. \
              They are uploaded earlier if remote.copy.lag.ms is reached first. 0 means no delay, and -1 the same as \
              local.retention.bytes.",
    },
    TopicSetting {
        name: "remote.copy.lag.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.remote.copy.lag.ms"),
        check: RETENTION,
        doc: "How old records must be before they are uploaded to tiered storage, in milliseconds. They are uploaded \
              earlier if remote.copy.lag.bytes is reached first. 0 means no delay, and -1 the same as \
              local.retention.ms.",
    },
    TopicSetting {
        name: "remote.log.copy.disable",
        kind: ConfigKind::Boolean,
        fallback: Fallback::Default("false"),
        check: Check::Bool,
        doc: "Whether this topic stops uploading to tiered storage. Uploaded records stay readable, and local \
              retention no longer applies.",
    },
    TopicSetting {
        name: "remote.log.delete.on.disable",
        kind: ConfigKind::Boolean,
        fallback: Fallback::Default("false"),
        check: Check::Bool,
        doc: "Whether the topic's records in the tier are deleted when remote.storage.enable is set to false.",
    },
    TopicSetting {
        name: "remote.storage.enable",
        kind: ConfigKind::Boolean,
        fallback: Fallback::Broker("chronik.tier.all.topics"),
        check: Check::Bool,
        doc: "Whether the topic's records are uploaded to tiered storage. For a compacted topic, the upload is only a \
              backup: the brokers keep all its records on their own disks.",
    },
    TopicSetting {
        name: "retention.bytes",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.retention.bytes"),
        check: RETENTION,
        doc: "The size above which the oldest segments of a partition are deleted, in bytes, if cleanup.policy \
              includes delete. -1 means no limit.",
    },
    TopicSetting {
        name: "retention.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.retention.ms"),
        check: RETENTION,
        doc: "How long records are kept, in milliseconds, if cleanup.policy includes delete. -1 means no limit.",
    },
    TopicSetting {
        name: "segment.bytes",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("log.segment.bytes"),
        check: SEGMENT_BYTES,
        doc: "The size at which a partition's segment file is closed and a new one started, in bytes.",
    },
    TopicSetting {
        name: "segment.index.bytes",
        kind: ConfigKind::Int,
        fallback: Fallback::Broker("log.index.size.max.bytes"),
        check: INDEX_BYTES,
        doc: "The size of Kafka's index files, in bytes. Without effect: Chronik's indexes grow as needed.",
    },
    TopicSetting {
        name: "segment.jitter.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.roll.jitter.ms"),
        check: NOT_NEGATIVE_LONG,
        doc: "The maximum random time by which Kafka closes segments early, so that not all are closed at once, in \
              milliseconds. Without effect: Chronik processes one partition after the other.",
    },
    TopicSetting {
        name: "segment.ms",
        kind: ConfigKind::Long,
        fallback: Fallback::Broker("log.roll.ms"),
        check: POSITIVE_LONG,
        doc: "The age at which a segment file is closed even if it is not full, in milliseconds. Only closed segments \
              are compacted, or deleted because of retention.bytes.",
    },
    TopicSetting {
        name: "unclean.leader.election.enable",
        kind: ConfigKind::Boolean,
        fallback: Fallback::Broker("unclean.leader.election.enable"),
        check: Check::Bool,
        doc: "Whether a replica that is not in sync may become the leader when no in-sync replica is available. Such \
              an election can lose acknowledged records.",
    },
];

/// Every broker setting that is resolved from the metadata, by name.
pub const BROKER_SETTINGS: [BrokerSetting; 145] = [
    BrokerSetting {
        name: "auto.create.topics.enable",
        kind: ConfigKind::Boolean,
        default: "true",
        update: Update::ReadOnly,
        check: Check::Bool,
        doc: "Whether a topic that does not exist is created when a client requests it and allows its creation.",
    },
    BrokerSetting {
        name: "auto.leader.rebalance.enable",
        kind: ConfigKind::Boolean,
        default: "true",
        update: Update::ReadOnly,
        check: Check::Bool,
        doc: "Whether leadership returns automatically to the preferred leader of a partition when that replica is in sync.",
    },
    BrokerSetting {
        name: "chronik.balance",
        kind: ConfigKind::String,
        default: "advise",
        update: Update::Dynamic,
        check: Check::OneOf(&["off", "advise", "auto"]),
        doc: "Whether the cluster balances disk usage and traffic between its brokers. With advise, the active \
              controller plans which replicas to move, but moves none. With auto, it also moves them. This is a \
              cluster-wide setting.",
    },
    BrokerSetting {
        name: "chronik.balance.interval.ms",
        kind: ConfigKind::Long,
        default: "30000",
        update: Update::Dynamic,
        check: Check::Number { min: 100, max: 3_600_000 },
        doc: "How often the active controller collects the size and traffic of every replica for balancing, in \
              milliseconds. The waiting times of balancing are multiples of this interval, and change with it.",
    },
    BrokerSetting {
        name: "chronik.balance.traffic.min.bytes.per.second",
        kind: ConfigKind::Long,
        default: "1048576",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "The traffic below which a broker never counts as too busy, in bytes per second. Balancing does not move \
              traffic away from such a broker, even if the other brokers are idle.",
    },
    BrokerSetting {
        name: "chronik.compaction.replica.wait.ms",
        kind: ConfigKind::Long,
        default: "86400000",
        update: Update::Dynamic,
        check: Check::Number { min: 0, max: i64::MAX },
        doc: "How long compaction waits for a replica that has not yet received a tombstone or a transaction marker, \
              in milliseconds, in addition to delete.retention.ms. If compaction removes such a record before the \
              replica has it, the replica copies the partition from the leader again.",
    },
    BrokerSetting {
        name: "chronik.election.wait.ms",
        kind: ConfigKind::Long,
        default: "15000",
        update: Update::Dynamic,
        check: Check::Number { min: 0, max: 86_400_000 },
        doc: "How long a partition whose in-sync replicas have all crashed waits for the rest of them after the first \
              one is back, in milliseconds. The replica with the longest log then leads. A replica that returns later \
              sets aside the records that the leader lacks.",
    },
    BrokerSetting {
        name: super::LEVEL_WAIT,
        kind: ConfigKind::Long,
        default: "86400000",
        update: Update::Dynamic,
        check: Check::Number { min: -1, max: i64::MAX },
        doc: "How long all brokers must have run a new release before the cluster raises its feature level, in \
              milliseconds. Until then, the brokers can go back to the previous release. -1 holds the level. It is set \
              for the whole cluster.",
    },
    BrokerSetting {
        name: "chronik.group.memory.bytes",
        kind: ConfigKind::Long,
        default: "2147483648",
        update: Update::Dynamic,
        check: Check::Number { min: 1 << 20, max: 1 << 40 },
        doc: "The memory for the groups that a broker coordinates and for their committed offsets, in bytes. While it \
              is used up, new groups are refused with POLICY_VIOLATION. Existing groups are not affected.",
    },
    BrokerSetting {
        name: "chronik.metrics.lag.series.max",
        kind: ConfigKind::Int,
        default: "20000",
        update: Update::Dynamic,
        check: Check::Number { min: 0, max: 500_000 },
        doc: "The maximum number of time series that a broker exports for the lag of the groups that it coordinates. \
              Groups that would exceed the limit are left out, first those without members and recent commits. 0 turns \
              these metrics off.",
    },
    BrokerSetting {
        name: "chronik.partitions.per.broker.max",
        kind: ConfigKind::Int,
        default: "100000",
        update: Update::Dynamic,
        check: Check::Number { min: 1, max: i32::MAX as i64 },
        doc: "The maximum number of partition replicas per broker, averaged over the cluster. A single broker may have \
              a quarter more. Requests for new topics or partitions beyond this limit are refused. Internal topics and \
              existing partitions are not affected. A small memory limit lowers the default. \
              If brokers have different values, that of the active controller applies.",
    },
    BrokerSetting {
        name: "chronik.reassignment.bytes.per.second",
        kind: ConfigKind::Long,
        default: "104857600",
        update: Update::Dynamic,
        check: POSITIVE_LONG,
        doc: "The maximum rate at which a broker fetches the replicas that reassignments add to it, in bytes per \
              second, unless follower.replication.throttled.rate applies to them.",
    },
    BrokerSetting {
        name: "chronik.scrub.bytes.per.second",
        kind: ConfigKind::Long,
        default: "16777216",
        update: Update::Dynamic,
        check: Check::Number { min: 1 << 16, max: i64::MAX },
        doc: "The maximum rate at which the scrub reads segments to verify them, in bytes per second. It reads no \
              faster than chronik.scrub.interval.ms requires, but at least 1 MiB per second.",
    },
    BrokerSetting {
        name: "chronik.scrub.interval.ms",
        kind: ConfigKind::Long,
        default: "604800000",
        update: Update::Dynamic,
        check: RETENTION,
        doc: "How often the broker reads all closed segments in the background to verify their checksums (the scrub), \
              in milliseconds. 0 or -1 turns the scrub off.",
    },
    BrokerSetting {
        name: "chronik.tier.adopted.clusters",
        kind: ConfigKind::List,
        default: "",
        update: Update::Dynamic,
        check: Check::ClusterIds,
        doc: "The ids of clusters from which this cluster was restored, and which no longer exist. This cluster adopts \
              their data in the object store: it deletes their backups after chronik.tier.grace.period.ms, and their \
              other objects once no cluster in the store needs them. An id that another cluster has already adopted is \
              ignored.",
    },
    BrokerSetting {
        name: "chronik.tier.all.topics",
        kind: ConfigKind::Boolean,
        default: "false",
        update: Update::Dynamic,
        check: Check::Bool,
        doc: "Whether topics use tiered storage by default. A topic can override it with remote.storage.enable.",
    },
    BrokerSetting {
        name: "chronik.tier.grace.period.ms",
        kind: ConfigKind::Long,
        default: "86400000",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "How long objects stay in the tier after their records or their topic were deleted, in milliseconds. \
              Until then, a deleted topic can be brought back.",
    },
    BrokerSetting {
        name: "chronik.tier.upload.interval.ms",
        kind: ConfigKind::Long,
        default: "300000",
        update: Update::Dynamic,
        check: Check::Number { min: 100, max: i64::MAX },
        doc: "The longest time that records wait before they are uploaded to tiered storage, in milliseconds. With a \
              shorter interval, a restore lacks fewer of the newest records, but the object store gets more requests.",
    },
    BrokerSetting {
        name: "chronik.transaction.memory.bytes",
        kind: ConfigKind::Long,
        default: "536870912",
        update: Update::Dynamic,
        check: Check::Number { min: 1 << 20, max: 1 << 40 },
        doc: "The memory for the transactional ids that a broker coordinates, in bytes. While it is used up, new ids \
              are refused with POLICY_VIOLATION. Existing ids are not affected.",
    },
    BrokerSetting {
        name: "chronik.wal.bypass",
        kind: ConfigKind::String,
        default: "auto",
        update: Update::Dynamic,
        check: Check::OneOf(&["auto", "always", "never"]),
        doc: "Whether large batches are written only to their segment, instead of to the WAL first. That saves half of \
              the disk's bandwidth, and costs a second flush. With auto, the topic's WAL profile and the load decide.",
    },
    BrokerSetting {
        name: "chronik.wal.bypass.bytes",
        kind: ConfigKind::Int,
        default: "131072",
        update: Update::Dynamic,
        check: POSITIVE_INT,
        doc: "The size from which a batch, or what a follower has fetched for a partition, may bypass the WAL. If not set, it falls as \
              far as 14 KiB while the disk's bandwidth is the limit.",
    },
    BrokerSetting {
        name: "chronik.wal.profile",
        kind: ConfigKind::String,
        default: crate::flow::profile::DEFAULT_PROFILE,
        update: Update::Dynamic,
        check: Check::WalProfileName,
        doc: "The WAL profile of topics that do not set one.",
    },
    BrokerSetting {
        name: "compression.gzip.level",
        kind: ConfigKind::Int,
        default: "-1",
        update: Update::Dynamic,
        check: GZIP_LEVEL,
        doc: "The level of compression.type=gzip: 1 (fastest) to 9 (smallest), or -1 for the default. Batches that \
              already arrive with this codec are not compressed again.",
    },
    BrokerSetting {
        name: "compression.lz4.level",
        kind: ConfigKind::Int,
        default: "9",
        update: Update::Dynamic,
        check: LZ4_LEVEL,
        doc: "The level of compression.type=lz4: 1 to 17 (smallest). 9, the default, is the fastest. Batches that \
              already arrive with this codec are not compressed again.",
    },
    BrokerSetting {
        name: "compression.type",
        kind: ConfigKind::String,
        default: "producer",
        update: Update::Dynamic,
        check: COMPRESSION,
        doc: "The compression with which batches are stored. producer keeps each batch as its producer sent it. With \
              any other value, the broker converts batches that arrive with a different compression.",
    },
    BrokerSetting {
        name: "compression.zstd.level",
        kind: ConfigKind::Int,
        default: "3",
        update: Update::Dynamic,
        check: ZSTD_LEVEL,
        doc: "The level of compression.type=zstd: -131072 (fastest) to 22 (smallest). Batches that already arrive with \
              this codec are not compressed again.",
    },
    BrokerSetting {
        name: "cordoned.log.dirs",
        kind: ConfigKind::List,
        default: "",
        update: Update::Dynamic,
        check: Check::Directories,
        doc: "Set this to * or to the broker's data directory so that no new replicas are placed on the broker. It is \
              set per broker, and cannot be a cluster-wide default.",
    },
    BrokerSetting {
        name: "default.replication.factor",
        kind: ConfigKind::Int,
        default: "1",
        update: Update::ReadOnly,
        check: Check::Number { min: 1, max: i16::MAX as i64 },
        doc: "The replication factor of topics that are created without one. If not set, a new cluster uses 3, or the \
              number of its brokers if that is lower.",
    },
    BrokerSetting {
        name: "errors.deadletterqueue.auto.create.topics.enable",
        kind: ConfigKind::Boolean,
        default: "false",
        update: Update::Dynamic,
        check: Check::Bool,
        doc: "Whether the dead-letter topic of a share group is created if it does not exist.",
    },
    BrokerSetting {
        name: "errors.deadletterqueue.topic.name.prefix",
        kind: ConfigKind::String,
        default: "dlq.",
        update: Update::Dynamic,
        check: Check::TopicName,
        doc: "The prefix that the name of a share group's dead-letter topic must have.",
    },
    BrokerSetting {
        name: "follower.replication.throttled.rate",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "The maximum rate at which a broker fetches records for the replicas in \
              follower.replication.throttled.replicas, in bytes per second. In-sync replicas are never throttled.",
    },
    BrokerSetting {
        name: "group.consumer.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "1000",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_INT,
        doc: "The minimum time between two assignments of partitions in a group of the consumer protocol (KIP-848), \
              in milliseconds. A group can override it with consumer.assignment.interval.ms.",
    },
    BrokerSetting {
        name: "group.consumer.assignors",
        kind: ConfigKind::List,
        default: "uniform,range",
        update: Update::ReadOnly,
        check: ASSIGNORS,
        doc: "The assignors available to groups of the consumer protocol (KIP-848). The first one is used when the \
              members of a group name none.",
    },
    BrokerSetting {
        name: "group.consumer.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "5000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The interval at which members of groups of the consumer protocol (KIP-848) are asked to send \
              heartbeats, in milliseconds. A group can override it with consumer.heartbeat.interval.ms.",
    },
    BrokerSetting {
        name: "group.consumer.max.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "15000",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The maximum value of a group's consumer.assignment.interval.ms, in milliseconds.",
    },
    BrokerSetting {
        name: "group.consumer.max.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "15000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The maximum value of a group's consumer.heartbeat.interval.ms, in milliseconds.",
    },
    BrokerSetting {
        name: "group.consumer.max.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "60000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The maximum value of a group's consumer.session.timeout.ms, in milliseconds.",
    },
    BrokerSetting {
        name: "group.consumer.max.size",
        kind: ConfigKind::Int,
        default: "2147483647",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The maximum number of members in a group of the consumer protocol (KIP-848).",
    },
    BrokerSetting {
        name: "group.consumer.migration.policy",
        kind: ConfigKind::String,
        default: "bidirectional",
        update: Update::ReadOnly,
        check: MIGRATION_POLICY,
        doc: "Whether a group may change its protocol while it has members. upgrade allows the change from the classic \
              to the consumer protocol (KIP-848), downgrade the reverse, bidirectional both, and disabled neither. An \
              empty group may always change its protocol.",
    },
    BrokerSetting {
        name: "group.consumer.min.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "0",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The minimum value of a group's consumer.assignment.interval.ms, in milliseconds.",
    },
    BrokerSetting {
        name: "group.consumer.min.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "5000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The minimum value of a group's consumer.heartbeat.interval.ms, in milliseconds.",
    },
    BrokerSetting {
        name: "group.consumer.min.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "45000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The minimum value of a group's consumer.session.timeout.ms, in milliseconds.",
    },
    BrokerSetting {
        name: "group.consumer.regex.refresh.interval.ms",
        kind: ConfigKind::Int,
        default: "600000",
        update: Update::ReadOnly,
        check: Check::Number { min: 10_000, max: INT_MAX },
        doc: "The maximum time before the broker checks again which topics match a subscription by regular expression, \
              in milliseconds. It applies to groups of the consumer protocol (KIP-848).",
    },
    BrokerSetting {
        name: "group.consumer.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "45000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "How long a member of a group of the consumer protocol (KIP-848) may go without a heartbeat before it is \
              removed from the group, in milliseconds. A group can override it with consumer.session.timeout.ms.",
    },
    BrokerSetting {
        name: "group.coordinator.rebalance.protocols",
        kind: ConfigKind::List,
        default: "classic,consumer,streams",
        update: Update::ReadOnly,
        check: REBALANCE_PROTOCOLS,
        doc: "The rebalance protocols that consumer groups may use. Leave out consumer to reject clients that use the \
              protocol of KIP-848, and streams to reject those of KIP-1071. share is accepted without effect: share \
              groups are always available.",
    },
    BrokerSetting {
        name: "group.initial.rebalance.delay.ms",
        kind: ConfigKind::Int,
        default: "3000",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "How long an empty group waits after its first member joined for more members before it assigns \
              partitions, in milliseconds.",
    },
    BrokerSetting {
        name: "group.max.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "1800000",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The longest session timeout that a member of a classic group may request, in milliseconds.",
    },
    BrokerSetting {
        name: "group.max.size",
        kind: ConfigKind::Int,
        default: "2147483647",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The maximum number of members in a classic group.",
    },
    BrokerSetting {
        name: "group.min.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "6000",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The shortest session timeout that a member of a classic group may request, in milliseconds.",
    },
    BrokerSetting {
        name: "group.share.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "1000",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_INT,
        doc: "The minimum time between two assignments of partitions in a share group, in milliseconds. A group can \
              override it with share.assignment.interval.ms.",
    },
    BrokerSetting {
        name: "group.share.delivery.count.limit",
        kind: ConfigKind::Int,
        default: "5",
        update: Update::ReadOnly,
        check: Check::Number { min: 2, max: 10 },
        doc: "How many times a record is delivered to a share group before the group gives up on it (archives it). A \
              group can override it with share.delivery.count.limit.",
    },
    BrokerSetting {
        name: "group.share.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "5000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The interval at which members of share groups are asked to send heartbeats, in milliseconds. A group \
              can override it with share.heartbeat.interval.ms.",
    },
    BrokerSetting {
        name: "group.share.max.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "15000",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The highest share.assignment.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.share.max.delivery.count.limit",
        kind: ConfigKind::Int,
        default: "10",
        update: Update::ReadOnly,
        check: Check::Number { min: 5, max: 25 },
        doc: "The highest share.delivery.count.limit that a group may have.",
    },
    BrokerSetting {
        name: "group.share.max.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "15000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The highest share.heartbeat.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.share.max.partition.max.record.locks",
        kind: ConfigKind::Int,
        default: "4000",
        update: Update::ReadOnly,
        check: Check::Number { min: 2_000, max: 10_000 },
        doc: "The highest share.partition.max.record.locks that a group may have.",
    },
    BrokerSetting {
        name: "group.share.max.record.lock.duration.ms",
        kind: ConfigKind::Int,
        default: "60000",
        update: Update::ReadOnly,
        check: Check::Number { min: 30_000, max: 3_600_000 },
        doc: "The highest share.record.lock.duration.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.share.max.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "60000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The highest share.session.timeout.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.share.max.share.sessions",
        kind: ConfigKind::Int,
        default: "2000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The maximum number of members of share groups that fetch from one broker.",
    },
    BrokerSetting {
        name: "group.share.max.size",
        kind: ConfigKind::Int,
        default: "200",
        update: Update::ReadOnly,
        check: Check::Number { min: 1, max: 1_000 },
        doc: "The maximum number of members in a share group.",
    },
    BrokerSetting {
        name: "group.share.min.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "0",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The lowest share.assignment.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.share.min.delivery.count.limit",
        kind: ConfigKind::Int,
        default: "2",
        update: Update::ReadOnly,
        check: Check::Number { min: 2, max: 5 },
        doc: "The lowest share.delivery.count.limit that a group may have.",
    },
    BrokerSetting {
        name: "group.share.min.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "5000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The lowest share.heartbeat.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.share.min.partition.max.record.locks",
        kind: ConfigKind::Int,
        default: "100",
        update: Update::ReadOnly,
        check: Check::Number { min: 100, max: 2_000 },
        doc: "The lowest share.partition.max.record.locks that a group may have.",
    },
    BrokerSetting {
        name: "group.share.min.record.lock.duration.ms",
        kind: ConfigKind::Int,
        default: "15000",
        update: Update::ReadOnly,
        check: Check::Number { min: 1_000, max: 30_000 },
        doc: "The lowest share.record.lock.duration.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.share.min.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "45000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The lowest share.session.timeout.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.share.partition.max.record.locks",
        kind: ConfigKind::Int,
        default: "2000",
        update: Update::ReadOnly,
        check: Check::Number { min: 100, max: 10_000 },
        doc: "How many offsets of a partition a share group may have in flight, counted from the oldest unfinished \
              record. A group can override it with share.partition.max.record.locks.",
    },
    BrokerSetting {
        name: "group.share.record.lock.duration.ms",
        kind: ConfigKind::Int,
        default: "30000",
        update: Update::ReadOnly,
        check: Check::Number { min: 1_000, max: 3_600_000 },
        doc: "How long a member of a share group may hold a record before it is released, in milliseconds. A group \
              can override it with share.record.lock.duration.ms.",
    },
    BrokerSetting {
        name: "group.share.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "45000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "How long a member of a share group may go without a heartbeat before it is removed, in milliseconds. A \
              group can override it with share.session.timeout.ms.",
    },
    BrokerSetting {
        name: "group.streams.acceptable.recovery.lag",
        kind: ConfigKind::Long,
        default: "10000",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_LONG,
        doc: "The lag in records up to which members of streams groups take their copy of a task's state as caught up. A group can \
              override it with streams.acceptable.recovery.lag.",
    },
    BrokerSetting {
        name: "group.streams.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "1000",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_INT,
        doc: "The minimum time between two assignments of tasks in a streams group, in milliseconds. A group can \
              override it with streams.assignment.interval.ms.",
    },
    BrokerSetting {
        name: "group.streams.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "5000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The interval at which members of streams groups are asked to send heartbeats, in milliseconds. A group can \
              override it with streams.heartbeat.interval.ms.",
    },
    BrokerSetting {
        name: "group.streams.initial.rebalance.delay.ms",
        kind: ConfigKind::Int,
        default: "3000",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "How long a streams group waits for more members after its first has joined, in milliseconds. A group can \
              override it with streams.initial.rebalance.delay.ms.",
    },
    BrokerSetting {
        name: "group.streams.max.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "15000",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The highest streams.assignment.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.streams.max.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "15000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The highest streams.heartbeat.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.streams.max.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "60000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The highest streams.session.timeout.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.streams.max.size",
        kind: ConfigKind::Int,
        default: "2147483647",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The maximum number of members in a streams group.",
    },
    BrokerSetting {
        name: "group.streams.max.standby.replicas",
        kind: ConfigKind::Int,
        default: "2",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The highest streams.num.standby.replicas that a group may have.",
    },
    BrokerSetting {
        name: "group.streams.min.assignment.interval.ms",
        kind: ConfigKind::Int,
        default: "0",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The lowest streams.assignment.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.streams.min.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        default: "5000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The lowest streams.heartbeat.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.streams.min.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "45000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The lowest streams.session.timeout.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.streams.min.task.offset.interval.ms",
        kind: ConfigKind::Int,
        default: "15000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The lowest streams.task.offset.interval.ms that a group may have.",
    },
    BrokerSetting {
        name: "group.streams.num.standby.replicas",
        kind: ConfigKind::Int,
        default: "0",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "How many other processes keep a copy of the state of each task of a streams group. A group can \
              override it with streams.num.standby.replicas.",
    },
    BrokerSetting {
        name: "group.streams.session.timeout.ms",
        kind: ConfigKind::Int,
        default: "45000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "How long a member of a streams group may go without a heartbeat before it is removed, in milliseconds. A group can \
              override it with streams.session.timeout.ms.",
    },
    BrokerSetting {
        name: "group.streams.task.offset.interval.ms",
        kind: ConfigKind::Int,
        default: "60000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The interval at which members of streams groups are asked to report their local state, in milliseconds. A group can \
              override it with streams.task.offset.interval.ms.",
    },
    BrokerSetting {
        name: "leader.replication.throttled.rate",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "The maximum rate at which a broker sends records to followers from the replicas in \
              leader.replication.throttled.replicas, in bytes per second. In-sync followers are never throttled.",
    },
    BrokerSetting {
        name: "log.cleaner.backoff.ms",
        kind: ConfigKind::Long,
        default: "15000",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "How long the cleaner pauses when there is nothing to compact, in milliseconds.",
    },
    BrokerSetting {
        name: "log.cleaner.dedupe.buffer.size",
        kind: ConfigKind::Long,
        default: "134217728",
        update: Update::Dynamic,
        check: Check::Number { min: 1 << 20, max: 1 << 40 },
        doc: "The memory that a log cleaner may use for record keys in one pass, in bytes. Records whose keys do not \
              fit are compacted by the next pass. A broker has two cleaners: one for internal topics, and one for all \
              others.",
    },
    BrokerSetting {
        name: "log.cleaner.delete.retention.ms",
        kind: ConfigKind::Long,
        default: "86400000",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "How long compacted topics keep a tombstone after the cleaner first processed it, in milliseconds. \
              Topics can override it with delete.retention.ms.",
    },
    BrokerSetting {
        name: "log.cleaner.io.max.bytes.per.second",
        kind: ConfigKind::Long,
        default: "104857600",
        update: Update::Dynamic,
        check: Check::Number { min: 1 << 20, max: i64::MAX },
        doc: "The maximum rate of a log cleaner, in bytes read and written per second. A broker has two cleaners: one \
              for internal topics, and one for all others.",
    },
    BrokerSetting {
        name: "log.cleaner.max.compaction.lag.ms",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: POSITIVE_LONG,
        doc: "The maximum time a record may stay uncompacted, in milliseconds. Topics can override it with \
              max.compaction.lag.ms.",
    },
    BrokerSetting {
        name: "log.cleaner.min.cleanable.ratio",
        kind: ConfigKind::Double,
        default: "0.5",
        update: Update::Dynamic,
        check: Check::Ratio,
        doc: "The share of a log, from 0 to 1, that must have been written since its last compaction before the \
              cleaner compacts it again. Topics can override it with min.cleanable.dirty.ratio.",
    },
    BrokerSetting {
        name: "log.cleaner.min.compaction.lag.ms",
        kind: ConfigKind::Long,
        default: "0",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "The minimum time a record stays uncompacted, in milliseconds. Topics can override it with min.compaction.lag.ms.",
    },
    BrokerSetting {
        name: "log.cleanup.policy",
        kind: ConfigKind::List,
        default: "delete",
        update: Update::Dynamic,
        check: CLEANUP,
        doc: "What happens to old records: delete removes them by age and size, compact keeps only the newest record \
              of each key. Topics can override it with cleanup.policy.",
    },
    BrokerSetting {
        name: "log.flush.interval.messages",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: POSITIVE_LONG,
        doc: "In Kafka, the number of records after which a log is flushed. Chronik flushes records before it \
              acknowledges them, unless their WAL profile has ack=buffered. Any value other than the default removes \
              that exception. Topics can override it with flush.messages.",
    },
    BrokerSetting {
        name: "log.flush.interval.ms",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "In Kafka, the time after which a log is flushed, in milliseconds. Chronik flushes records before it \
              acknowledges them, unless their WAL profile has ack=buffered. Any value other than the default removes \
              that exception. Topics can override it with flush.ms.",
    },
    BrokerSetting {
        name: "log.index.interval.bytes",
        kind: ConfigKind::Int,
        default: "4096",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_INT,
        doc: "How many bytes of records a Kafka index covers with one entry. Without effect: Chronik chooses this itself.",
    },
    BrokerSetting {
        name: "log.index.size.max.bytes",
        kind: ConfigKind::Int,
        default: "10485760",
        update: Update::Dynamic,
        check: INDEX_BYTES,
        doc: "The size of Kafka's index files, in bytes. Without effect: Chronik's indexes grow as needed.",
    },
    BrokerSetting {
        name: "log.local.retention.bytes",
        kind: ConfigKind::Long,
        default: "-2",
        update: Update::Dynamic,
        check: LOCAL_RETENTION,
        doc: "How many bytes of a partition a broker keeps on its own disk if the topic uses tiered storage. Only \
              uploaded records are deleted. -1 means no limit, and -2 the same as retention.bytes.",
    },
    BrokerSetting {
        name: "log.local.retention.ms",
        kind: ConfigKind::Long,
        default: "-2",
        update: Update::Dynamic,
        check: LOCAL_RETENTION,
        doc: "How long brokers keep records on their own disks if the topic uses tiered storage, in milliseconds. Only \
              uploaded records are deleted. -1 means no limit, and -2 the same as retention.ms.",
    },
    BrokerSetting {
        name: "log.message.timestamp.after.max.ms",
        kind: ConfigKind::Long,
        default: "3600000",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "The maximum time by which a record's timestamp may be ahead of the broker's clock, in milliseconds. \
              Ignored if log.message.timestamp.type is LogAppendTime. Topics can override it with \
              message.timestamp.after.max.ms.",
    },
    BrokerSetting {
        name: "log.message.timestamp.before.max.ms",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "The maximum time by which a record's timestamp may be behind the broker's clock, in milliseconds. \
              Ignored if log.message.timestamp.type is LogAppendTime. Topics can override it with \
              message.timestamp.before.max.ms.",
    },
    BrokerSetting {
        name: "log.message.timestamp.type",
        kind: ConfigKind::String,
        default: "CreateTime",
        update: Update::Dynamic,
        check: TIMESTAMP_TYPE,
        doc: "Whether records keep the timestamp set by the producer (CreateTime) or get the time at which the broker \
              appended them (LogAppendTime). Topics can override it with message.timestamp.type.",
    },
    BrokerSetting {
        name: "log.preallocate",
        kind: ConfigKind::Boolean,
        default: "false",
        update: Update::Dynamic,
        check: Check::Bool,
        doc: "Whether Kafka preallocates segment files. Without effect: the write-ahead log, to which records are \
              written first, is always preallocated.",
    },
    BrokerSetting {
        name: "log.remote.copy.lag.bytes",
        kind: ConfigKind::Long,
        default: "-1",
        update: Update::Dynamic,
        check: RETENTION,
        doc: "How many bytes of newer records a partition must have before records are uploaded to tiered storage. \
              They are uploaded earlier if remote.copy.lag.ms is reached first. 0 means no delay, and -1 the same as \
              local.retention.bytes.",
    },
    BrokerSetting {
        name: "log.remote.copy.lag.ms",
        kind: ConfigKind::Long,
        default: "0",
        update: Update::Dynamic,
        check: RETENTION,
        doc: "How old records must be before they are uploaded to tiered storage, in milliseconds. They are uploaded \
              earlier if remote.copy.lag.bytes is reached first. 0 means no delay, and -1 the same as \
              local.retention.ms.",
    },
    BrokerSetting {
        name: "log.retention.bytes",
        kind: ConfigKind::Long,
        default: "-1",
        update: Update::Dynamic,
        check: RETENTION,
        doc: "The size above which the oldest segments of a partition are deleted, in bytes. -1 means no limit. \
              Topics can override it with retention.bytes.",
    },
    BrokerSetting {
        name: "log.retention.check.interval.ms",
        kind: ConfigKind::Long,
        default: "300000",
        update: Update::Dynamic,
        check: POSITIVE_LONG,
        doc: "The interval at which the broker checks for records to delete, in milliseconds. At the same interval, \
              records that are only in the write-ahead log are moved into segments.",
    },
    BrokerSetting {
        name: "log.retention.ms",
        kind: ConfigKind::Long,
        default: "604800000",
        update: Update::Dynamic,
        check: RETENTION,
        doc: "How long records are kept before they are deleted, in milliseconds. -1 means no limit. Topics can \
              override it with retention.ms.",
    },
    BrokerSetting {
        name: "log.roll.jitter.ms",
        kind: ConfigKind::Long,
        default: "0",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "The maximum random time by which Kafka closes segments early, so that not all are closed at once, in \
              milliseconds. Without effect: Chronik processes one partition after the other.",
    },
    BrokerSetting {
        name: "log.roll.ms",
        kind: ConfigKind::Long,
        default: "604800000",
        update: Update::Dynamic,
        check: POSITIVE_LONG,
        doc: "The age at which a segment file is closed even if it is not full, in milliseconds. Only closed segments \
              are compacted, or deleted because of log.retention.bytes. Topics can override it with segment.ms.",
    },
    BrokerSetting {
        name: "log.segment.bytes",
        kind: ConfigKind::Int,
        default: "1073741824",
        update: Update::Dynamic,
        check: SEGMENT_BYTES,
        doc: "The size at which a partition's segment file is closed and a new one started, in bytes. Topics can \
              override it with segment.bytes.",
    },
    BrokerSetting {
        name: "log.segment.delete.delay.ms",
        kind: ConfigKind::Long,
        default: "60000",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "How long the file of a deleted segment stays on the disk, in milliseconds. Topics can override it with \
              file.delete.delay.ms.",
    },
    BrokerSetting {
        name: "max.connection.creation.rate",
        kind: ConfigKind::Int,
        default: "2147483647",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_INT,
        doc: "The maximum number of new connections per second on all Kafka listeners together. Further connections wait.",
    },
    BrokerSetting {
        name: "max.connections",
        kind: ConfigKind::Int,
        default: "10000",
        update: Update::Dynamic,
        check: POSITIVE_INT,
        doc: "The maximum number of open connections on all Kafka listeners together. Further connections are closed \
              immediately.",
    },
    BrokerSetting {
        name: "max.connections.per.ip",
        kind: ConfigKind::Int,
        default: "2147483647",
        update: Update::Dynamic,
        check: POSITIVE_INT,
        doc: "The maximum number of open connections from one IP address. Further connections are closed immediately.",
    },
    BrokerSetting {
        name: "max.decompressed.message.bytes",
        kind: ConfigKind::Int,
        default: "2147483639",
        update: Update::Dynamic,
        check: RECORD_BYTES,
        doc: "The maximum size of one record in a compressed batch, in bytes, after decompression. A value below the \
              default is enforced even with chronik.check.compressed.records=false.",
    },
    BrokerSetting {
        name: "message.max.bytes",
        kind: ConfigKind::Int,
        default: "1048588",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_INT,
        doc: "The largest record batch accepted, in bytes, after compression by the producer. Topics can override it \
              with max.message.bytes.",
    },
    BrokerSetting {
        name: "min.insync.replicas",
        kind: ConfigKind::Int,
        default: "1",
        update: Update::Dynamic,
        check: REPLICAS,
        doc: "The minimum number of in-sync replicas required to accept a produce request with acks=all. If not set, a \
              new cluster uses 2 for partitions with three or more replicas, and 1 for the others.",
    },
    BrokerSetting {
        name: "num.partitions",
        kind: ConfigKind::Int,
        default: "1",
        update: Update::ReadOnly,
        check: Check::Number { min: 1, max: INT_MAX },
        doc: "The number of partitions of topics that are created without a partition count.",
    },
    BrokerSetting {
        name: "offset.metadata.max.bytes",
        kind: ConfigKind::Int,
        default: "4096",
        update: Update::ReadOnly,
        check: NOT_NEGATIVE_INT,
        doc: "The maximum size of the metadata that a client may store with a committed offset, in bytes.",
    },
    BrokerSetting {
        name: "offsets.commit.timeout.ms",
        kind: ConfigKind::Int,
        default: "5000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "How long a group or transaction coordinator waits until a write to its internal topic is replicated, in \
              milliseconds. After this time, the request fails and the client retries it. \
              A coordinator waits as long for the controller to confirm that it still leads.",
    },
    BrokerSetting {
        name: "offsets.retention.check.interval.ms",
        kind: ConfigKind::Long,
        default: "600000",
        update: Update::ReadOnly,
        check: POSITIVE_LONG,
        doc: "The interval at which the broker checks for expired committed offsets, in milliseconds.",
    },
    BrokerSetting {
        name: "offsets.retention.minutes",
        kind: ConfigKind::Int,
        default: "10080",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "How long committed offsets are kept, in minutes. They never expire while a member subscribes to their \
              topic. The time counts from the commit, or in an empty classic group from when the last member left.",
    },
    BrokerSetting {
        name: "offsets.topic.num.partitions",
        kind: ConfigKind::Int,
        default: "50",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The number of partitions of the internal topic __consumer_offsets. Used only when the topic is created.",
    },
    BrokerSetting {
        name: "offsets.topic.replication.factor",
        kind: ConfigKind::Short,
        default: "3",
        update: Update::ReadOnly,
        check: Check::Number { min: 1, max: i16::MAX as i64 },
        doc: "The replication factor of the internal topic __consumer_offsets. Used only when the topic is created. If \
              not set, the topic is created even with fewer than three brokers, and gets its missing replicas as \
              brokers join.",
    },
    BrokerSetting {
        name: "offsets.topic.segment.bytes",
        kind: ConfigKind::Int,
        default: "104857600",
        update: Update::ReadOnly,
        check: SEGMENT_BYTES,
        doc: "The segment.bytes of the internal topic __consumer_offsets, in bytes. Used only when the topic is created.",
    },
    BrokerSetting {
        name: "producer.id.expiration.check.interval.ms",
        kind: ConfigKind::Int,
        default: "600000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The interval at which the broker checks for idle producers, in milliseconds. It checks more often if \
              producer.id.expiration.ms is shorter.",
    },
    BrokerSetting {
        name: "producer.id.expiration.ms",
        kind: ConfigKind::Int,
        default: "86400000",
        update: Update::Dynamic,
        check: POSITIVE_INT,
        doc: "How long the broker keeps the state of an idempotent producer that sends nothing, in milliseconds.",
    },
    BrokerSetting {
        name: "remote.log.manager.copy.max.bytes.per.second",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: POSITIVE_LONG,
        doc: "The limit of the rate at which a broker uploads to the tier, in bytes per second.",
    },
    BrokerSetting {
        name: "remote.log.manager.fetch.max.bytes.per.second",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: POSITIVE_LONG,
        doc: "The limit of the rate at which a broker downloads records from the tier, in bytes per second.",
    },
    BrokerSetting {
        name: "replica.alter.log.dirs.io.max.bytes.per.second",
        kind: ConfigKind::Long,
        default: "9223372036854775807",
        update: Update::Dynamic,
        check: NOT_NEGATIVE_LONG,
        doc: "The limit of the rate at which replicas move between log directories, in bytes per second. Without \
              effect: there is one log directory.",
    },
    BrokerSetting {
        name: "share.coordinator.state.topic.num.partitions",
        kind: ConfigKind::Int,
        default: "50",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The number of partitions of the internal topic __share_group_state. Used only when the topic is created.",
    },
    BrokerSetting {
        name: "share.coordinator.state.topic.replication.factor",
        kind: ConfigKind::Short,
        default: "3",
        update: Update::ReadOnly,
        check: Check::Number { min: 1, max: i16::MAX as i64 },
        doc: "The replication factor of the internal topic __share_group_state. Used only when the topic is created. \
              If not set, the topic is created even with fewer than three brokers, and gets its missing replicas as \
              brokers join.",
    },
    BrokerSetting {
        name: "share.coordinator.state.topic.segment.bytes",
        kind: ConfigKind::Int,
        default: "104857600",
        update: Update::ReadOnly,
        check: SEGMENT_BYTES,
        doc: "The segment.bytes of the internal topic __share_group_state, in bytes. Used only when the topic is created.",
    },
    BrokerSetting {
        name: "share.coordinator.write.timeout.ms",
        kind: ConfigKind::Int,
        default: "5000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "How long the broker waits for the acknowledgements of a share consumer to be stored, in milliseconds.",
    },
    BrokerSetting {
        name: "telemetry.max.bytes",
        kind: ConfigKind::Int,
        default: "1048576",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The maximum size of the metrics that a client pushes in one request, in bytes. The limit applies before \
              and after decompression.",
    },
    BrokerSetting {
        name: "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        kind: ConfigKind::Int,
        default: "10000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The interval at which the broker checks for transactions that exceeded their timeout and aborts them, \
              in milliseconds.",
    },
    BrokerSetting {
        name: "transaction.max.timeout.ms",
        kind: ConfigKind::Int,
        default: "900000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The longest transaction timeout that a producer may request, in milliseconds.",
    },
    BrokerSetting {
        name: "transaction.remove.expired.transaction.cleanup.interval.ms",
        kind: ConfigKind::Int,
        default: "3600000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The interval at which the broker checks for expired transactional ids, in milliseconds.",
    },
    BrokerSetting {
        name: "transaction.state.log.num.partitions",
        kind: ConfigKind::Int,
        default: "50",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "The number of partitions of the internal topic __transaction_state. Used only when the topic is created.",
    },
    BrokerSetting {
        name: "transaction.state.log.replication.factor",
        kind: ConfigKind::Short,
        default: "3",
        update: Update::ReadOnly,
        check: Check::Number { min: 1, max: i16::MAX as i64 },
        doc: "The replication factor of the internal topic __transaction_state. Used only when the topic is created. \
              If not set, the topic is created even with fewer than three brokers, and gets its missing replicas as \
              brokers join.",
    },
    BrokerSetting {
        name: "transaction.state.log.segment.bytes",
        kind: ConfigKind::Int,
        default: "104857600",
        update: Update::ReadOnly,
        check: SEGMENT_BYTES,
        doc: "The segment.bytes of the internal topic __transaction_state, in bytes. Used only when the topic is created.",
    },
    BrokerSetting {
        name: "transactional.id.expiration.ms",
        kind: ConfigKind::Int,
        default: "604800000",
        update: Update::ReadOnly,
        check: POSITIVE_INT,
        doc: "How long a transactional id that no producer uses is kept, in milliseconds.",
    },
    BrokerSetting {
        name: "unclean.leader.election.enable",
        kind: ConfigKind::Boolean,
        default: "false",
        update: Update::Dynamic,
        check: Check::Bool,
        doc: "Whether a replica that is not in sync may become the leader when no in-sync replica is available. Such \
              an election can lose acknowledged records.",
    },
];

pub fn topic_setting(name: &str) -> Option<&'static TopicSetting> {
    TOPIC_SETTINGS.iter().find(|s| s.name == name)
}

pub fn broker_setting(name: &str) -> Option<&'static BrokerSetting> {
    BROKER_SETTINGS.iter().find(|s| s.name == name)
}

impl BrokerSetting {
    /// Like [`broker_setting`], for constants.
    pub(super) const fn named(name: &str) -> &'static BrokerSetting {
        let mut rest: &[BrokerSetting] = &BROKER_SETTINGS;
        while let [setting, others @ ..] = rest {
            if setting.name.eq_ignore_ascii_case(name) {
                return setting;
            }
            rest = others;
        }
        panic!("there is no broker setting of this name")
    }
}

/// The topic setting with this name.
///
/// # Errors
/// `Unknown` if there is none.
pub fn known_topic_setting(name: &str) -> Result<&'static TopicSetting, ConfigError> {
    topic_setting(name).ok_or_else(|| unknown("topic", name, &[]))
}

/// The broker setting with this name, or the reason why it is not supported.
pub fn known_broker_setting(name: &str) -> Result<&'static BrokerSetting, ConfigError> {
    broker_setting(name).ok_or_else(|| unknown("broker", name, &super::unsupported::BROKER_SETTINGS))
}

pub(super) fn unknown(scope: &'static str, name: &str, unsupported: &[&str]) -> ConfigError {
    let name = name.to_string();
    if unsupported.contains(&name.as_str()) {
        ConfigError::NotSupported { name }
    } else {
        ConfigError::Unknown { scope, name }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::metadata::MetadataImage;
    use crate::metadata::config::{LocalConfig, describe_topic};

    #[test]
    fn the_tables_are_sorted_and_agree() {
        assert!(TOPIC_SETTINGS.is_sorted_by(|a, b| a.name < b.name));
        assert!(BROKER_SETTINGS.is_sorted_by(|a, b| a.name < b.name));
        for topic in &TOPIC_SETTINGS {
            let Fallback::Broker(broker) = topic.fallback else { continue };
            let broker = broker_setting(broker).unwrap();
            assert_eq!((topic.check, topic.kind), (broker.check, broker.kind), "{}", topic.name);
            assert_eq!(broker.update, Update::Dynamic, "{}", topic.name);
        }
    }

    #[test]
    fn every_default_passes_its_own_check() {
        for s in &BROKER_SETTINGS {
            assert_eq!(s.check.check(s.name, s.default).unwrap(), s.default);
        }
        for s in &TOPIC_SETTINGS {
            if let Fallback::Default(value) = s.fallback {
                assert_eq!(s.check.check(s.name, value).unwrap(), value);
            }
        }
    }

    #[test]
    fn supported_settings_are_not_listed_as_unsupported() {
        use super::super::unsupported;
        assert!(BROKER_SETTINGS.iter().all(|s| !unsupported::BROKER_SETTINGS.contains(&s.name)));
    }

    /// Of Kafka 4.4.0, as its DescribeConfigs lists them for a topic, with their defaults.
    const OF_KAFKA: &str = include_str!("kafka_topic_settings.txt");

    #[test]
    fn topics_have_the_settings_and_defaults_of_kafka() {
        let image = MetadataImage::empty(Arc::new(LocalConfig::default()));
        let described = describe_topic(&image, "t");
        let kafkas = described.into_iter().filter(|setting| !setting.name.starts_with("chronik."));
        let listed: Vec<String> =
            kafkas.map(|setting| format!("{}={}", setting.name, setting.value.unwrap())).collect();
        assert_eq!(listed, OF_KAFKA.lines().collect::<Vec<_>>());
    }

    #[test]
    fn values_that_chronik_cannot_keep_are_refused() {
        let check = |name: &str, value: &str| topic_setting(name).unwrap().check.check(name, value);
        for (name, value) in [
            ("compression.gzip.level", "-1"),
            ("compression.gzip.level", "9"),
            ("compression.lz4.level", "17"),
            ("compression.zstd.level", "-131072"),
            ("leader.replication.throttled.replicas", "*"),
            ("leader.replication.throttled.replicas", "0:1, 12:3"),
            ("message.format.version", "0.11.0-IV2"),
            ("message.format.version", "3.0-IV1"),
            ("remote.storage.enable", "false"),
        ] {
            assert_eq!(check(name, value).as_deref(), Ok(value));
        }
        for (name, value, words) in [
            ("compression.gzip.level", "0", "between 1 and 9 or equal to -1"),
            ("compression.lz4.level", "18", "between 1 and 17"),
            ("compression.zstd.level", "fast", "Not a number of type INT"),
            ("compression.type", "none", "uncompressed, zstd, lz4, snappy, gzip, producer"),
            ("follower.replication.throttled.replicas", "1", "PARTITION:BROKER"),
            ("follower.replication.throttled.replicas", "0:1,:2", "PARTITION:BROKER"),
            ("message.format.version", "0.10.2", "0.11.0 and later"),
            ("message.format.version", "new", "0.11.0 and later"),
            ("remote.storage.enable", "yes", "either true or false"),
        ] {
            let why = check(name, value).unwrap_err().to_string();
            assert!(why.contains(words), "{why}");
        }
    }

    #[test]
    fn errors_name_the_key_and_the_reason() {
        let known = known_broker_setting("num.io.threads").unwrap_err().to_string();
        assert!(known.contains("num.io.threads") && known.contains("no effect here yet"), "{known}");
        assert_eq!(known_topic_setting("foo").unwrap_err().to_string(), "Unknown topic config name: foo");
        let refused = |name: &str, value: &str| {
            known_topic_setting(name).unwrap().check.check(name, value).unwrap_err().to_string()
        };
        assert_eq!(
            refused("segment.bytes", "1"),
            "Invalid value 1 for configuration segment.bytes: Value must be at least 1048576"
        );
        assert!(refused("retention.ms", "-2").contains("at least -1"));
        assert!(refused("cleanup.policy", "compact,squeeze").contains("squeeze"));
        assert!(refused("min.cleanable.dirty.ratio", "1.5").contains("between 0 and 1"));
        let stored = |value| known_topic_setting("cleanup.policy").unwrap().check.check("", value).unwrap();
        assert_eq!(["delete , compact", "compact", " "].map(stored), ["delete,compact", "compact", ""]);
        let assignors = |value| ASSIGNORS.check("a", value);
        assert_eq!(assignors(" range , uniform"), Ok("range,uniform".to_string()));
        assert!(assignors("sticky").unwrap_err().to_string().contains("not one of: uniform, range"));
        let without_classic = REBALANCE_PROTOCOLS.check("p", "consumer").unwrap_err().to_string();
        assert!(without_classic.contains("must include classic"), "{without_classic}");
        assert!(refused("max.message.bytes", "2147483648").ends_with("Not a number of type INT"));
        assert!(refused("retention.ms", "soon").ends_with("Not a number of type LONG"));
        assert!(refused("message.timestamp.type", "x").contains("CreateTime, LogAppendTime"));
    }

    #[test]
    fn lists_and_choices_take_what_kafka_takes() {
        for (check, value, stored) in [
            (REBALANCE_PROTOCOLS, "classic,consumer,share", "classic,consumer,share"),
            (REBALANCE_PROTOCOLS, "streams, classic", "streams,classic"),
            (ASSIGNORS, "range,uniform,range", "range,uniform"),
            (ASSIGNORS, "org.apache.kafka.coordinator.group.assignor.RangeAssignor,uniform", "range,uniform"),
            (MIGRATION_POLICY, "DISABLED", "disabled"),
        ] {
            assert_eq!(check.check("name", value), Ok(stored.to_string()));
        }
    }
}
