//! The live broker settings that code reads, each with its type: `settings::MAX_CONNECTIONS.get(image)`.
//!
//! Their defaults, limits and descriptions are in the [table](super::table). They are sorted by their names there.

use std::time::Duration;

use super::typed::{BalanceMode, Setting};
use crate::flow::bypass::BypassMode;

pub const AUTO_CREATE_TOPICS_ENABLE: Setting<bool> = Setting::new("auto.create.topics.enable");
pub const AUTO_LEADER_REBALANCE_ENABLE: Setting<bool> = Setting::new("auto.leader.rebalance.enable");
pub const BALANCE: Setting<BalanceMode> = Setting::new("chronik.balance");
pub const BALANCE_INTERVAL_MS: Setting<i64> = Setting::new("chronik.balance.interval.ms");
pub const BALANCE_TRAFFIC_MIN_BYTES_PER_SECOND: Setting<u64> =
    Setting::new("chronik.balance.traffic.min.bytes.per.second");
pub const COMPACTION_REPLICA_WAIT_MS: Setting<i64> = Setting::new("chronik.compaction.replica.wait.ms");
pub const ELECTION_WAIT: Setting<Duration> = Setting::new("chronik.election.wait.ms");
pub const FEATURE_LEVEL_WAIT_MS: Setting<i64> = Setting::new(super::LEVEL_WAIT);
pub const GROUP_MEMORY_BYTES: Setting<usize> = Setting::new("chronik.group.memory.bytes");
pub const METRICS_LAG_SERIES_MAX: Setting<usize> = Setting::new("chronik.metrics.lag.series.max");
pub const PARTITIONS_PER_BROKER_MAX: Setting<usize> = Setting::new("chronik.partitions.per.broker.max");
pub const REASSIGNMENT_BYTES_PER_SECOND: Setting<u64> = Setting::new("chronik.reassignment.bytes.per.second");
pub const SCRUB_BYTES_PER_SECOND: Setting<u64> = Setting::new("chronik.scrub.bytes.per.second");
pub const SCRUB_INTERVAL_MS: Setting<i64> = Setting::new("chronik.scrub.interval.ms");
pub const TIER_ADOPTED: Setting<str> = Setting::text(super::tier::ADOPTED);
pub const TIER_GRACE_PERIOD_MS: Setting<i64> = Setting::new("chronik.tier.grace.period.ms");
pub const TIER_UPLOAD_INTERVAL_MS: Setting<i64> = Setting::new("chronik.tier.upload.interval.ms");
pub const TRANSACTION_MEMORY_BYTES: Setting<usize> = Setting::new("chronik.transaction.memory.bytes");
pub const WAL_BYPASS: Setting<BypassMode> = Setting::new("chronik.wal.bypass");
pub const WAL_BYPASS_BYTES: Setting<u64> = Setting::new("chronik.wal.bypass.bytes");
pub const WAL_PROFILE: Setting<str> = Setting::text("chronik.wal.profile");
pub const DEFAULT_REPLICATION_FACTOR: Setting<i16> = Setting::new("default.replication.factor");
pub const ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE: Setting<bool> =
    Setting::new("errors.deadletterqueue.auto.create.topics.enable");
pub const ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX: Setting<str> =
    Setting::text("errors.deadletterqueue.topic.name.prefix");
pub const FOLLOWER_REPLICATION_THROTTLED_RATE: Setting<u64> =
    Setting::new("follower.replication.throttled.rate");
pub const GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS: Setting<i32> =
    Setting::new("group.consumer.assignment.interval.ms");
pub const GROUP_CONSUMER_ASSIGNORS: Setting<str> = Setting::text("group.consumer.assignors");
pub const GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS: Setting<i32> =
    Setting::new("group.consumer.heartbeat.interval.ms");
pub const GROUP_CONSUMER_MAX_SIZE: Setting<usize> = Setting::new("group.consumer.max.size");
pub const GROUP_CONSUMER_MIGRATION_POLICY: Setting<str> = Setting::text("group.consumer.migration.policy");
pub const GROUP_CONSUMER_REGEX_REFRESH_INTERVAL_MS: Setting<i32> =
    Setting::new("group.consumer.regex.refresh.interval.ms");
pub const GROUP_CONSUMER_SESSION_TIMEOUT_MS: Setting<i32> = Setting::new("group.consumer.session.timeout.ms");
pub const GROUP_COORDINATOR_REBALANCE_PROTOCOLS: Setting<str> =
    Setting::text("group.coordinator.rebalance.protocols");
pub const GROUP_INITIAL_REBALANCE_DELAY_MS: Setting<i32> = Setting::new("group.initial.rebalance.delay.ms");
pub const GROUP_MAX_SESSION_TIMEOUT_MS: Setting<i32> = Setting::new("group.max.session.timeout.ms");
pub const GROUP_MAX_SIZE: Setting<usize> = Setting::new("group.max.size");
pub const GROUP_MIN_SESSION_TIMEOUT_MS: Setting<i32> = Setting::new("group.min.session.timeout.ms");
pub const GROUP_SHARE_MAX_SHARE_SESSIONS: Setting<usize> = Setting::new("group.share.max.share.sessions");
pub const GROUP_SHARE_MAX_SIZE: Setting<usize> = Setting::new("group.share.max.size");
pub const GROUP_STREAMS_MAX_SIZE: Setting<usize> = Setting::new("group.streams.max.size");
pub const LEADER_REPLICATION_THROTTLED_RATE: Setting<u64> = Setting::new("leader.replication.throttled.rate");
pub const LOG_CLEANER_BACKOFF_MS: Setting<u64> = Setting::new("log.cleaner.backoff.ms");
pub const LOG_CLEANER_DEDUPE_BUFFER_SIZE: Setting<usize> = Setting::new("log.cleaner.dedupe.buffer.size");
pub const LOG_CLEANER_IO_MAX_BYTES_PER_SECOND: Setting<u64> =
    Setting::new("log.cleaner.io.max.bytes.per.second");
pub const LOG_CLEANER_MAX_COMPACTION_LAG_MS: Setting<i64> = Setting::new("log.cleaner.max.compaction.lag.ms");
pub const LOG_CLEANER_MIN_COMPACTION_LAG_MS: Setting<i64> = Setting::new("log.cleaner.min.compaction.lag.ms");
pub const LOG_RETENTION_CHECK_INTERVAL_MS: Setting<u64> = Setting::new("log.retention.check.interval.ms");
pub const MAX_CONNECTION_CREATION_RATE: Setting<i32> = Setting::new("max.connection.creation.rate");
pub const MAX_CONNECTIONS: Setting<usize> = Setting::new("max.connections");
pub const MAX_CONNECTIONS_PER_IP: Setting<usize> = Setting::new("max.connections.per.ip");
pub const NUM_PARTITIONS: Setting<i32> = Setting::new("num.partitions");
pub const OFFSET_METADATA_MAX_BYTES: Setting<usize> = Setting::new("offset.metadata.max.bytes");
pub const OFFSETS_COMMIT_TIMEOUT: Setting<Duration> = Setting::new("offsets.commit.timeout.ms");
pub const OFFSETS_RETENTION_CHECK_INTERVAL_MS: Setting<i64> =
    Setting::new("offsets.retention.check.interval.ms");
pub const OFFSETS_RETENTION_MINUTES: Setting<i64> = Setting::new("offsets.retention.minutes");
pub const OFFSETS_TOPIC_NUM_PARTITIONS: Setting<i32> = Setting::new("offsets.topic.num.partitions");
pub const OFFSETS_TOPIC_REPLICATION_FACTOR: Setting<i16> = Setting::new("offsets.topic.replication.factor");
pub const OFFSETS_TOPIC_SEGMENT_BYTES: Setting<i32> = Setting::new("offsets.topic.segment.bytes");
pub const PRODUCER_ID_EXPIRATION_CHECK_INTERVAL: Setting<Duration> =
    Setting::new("producer.id.expiration.check.interval.ms");
pub const PRODUCER_ID_EXPIRATION_MS: Setting<u32> = Setting::new("producer.id.expiration.ms");
pub const REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND: Setting<u64> =
    Setting::new("remote.log.manager.copy.max.bytes.per.second");
pub const REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND: Setting<u64> =
    Setting::new("remote.log.manager.fetch.max.bytes.per.second");
pub const SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS: Setting<i32> =
    Setting::new("share.coordinator.state.topic.num.partitions");
pub const SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: Setting<i16> =
    Setting::new("share.coordinator.state.topic.replication.factor");
pub const SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES: Setting<i32> =
    Setting::new("share.coordinator.state.topic.segment.bytes");
pub const SHARE_COORDINATOR_WRITE_TIMEOUT: Setting<Duration> =
    Setting::new("share.coordinator.write.timeout.ms");
pub const TELEMETRY_MAX_BYTES: Setting<i32> = Setting::new("telemetry.max.bytes");
pub const TRANSACTION_ABORT_INTERVAL_MS: Setting<i64> =
    Setting::new("transaction.abort.timed.out.transaction.cleanup.interval.ms");
pub const TRANSACTION_MAX_TIMEOUT_MS: Setting<i32> = Setting::new("transaction.max.timeout.ms");
pub const TRANSACTION_REMOVE_INTERVAL_MS: Setting<i64> =
    Setting::new("transaction.remove.expired.transaction.cleanup.interval.ms");
pub const TRANSACTION_STATE_LOG_NUM_PARTITIONS: Setting<i32> =
    Setting::new("transaction.state.log.num.partitions");
pub const TRANSACTION_STATE_LOG_REPLICATION_FACTOR: Setting<i16> =
    Setting::new("transaction.state.log.replication.factor");
pub const TRANSACTION_STATE_LOG_SEGMENT_BYTES: Setting<i32> =
    Setting::new("transaction.state.log.segment.bytes");
pub const TRANSACTIONAL_ID_EXPIRATION_MS: Setting<i64> = Setting::new("transactional.id.expiration.ms");
