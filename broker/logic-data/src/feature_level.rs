//! The feature levels, and the metadata records, formats and peer requests that each of them allows.

/// The newest feature level that this version can run at, and the one a new cluster begins with.
pub const FEATURE_LEVEL: u16 = 15;

/// From this feature level on, `MetadataRecord::KafkaPlacement` may occur. Clusters that were founded at
/// level 1 keep their level, so that the program that founded them can still open them.
pub const KAFKA_PLACEMENT_LEVEL: u16 = 2;

/// From this feature level on, a cluster can have several brokers: `MetadataRecord::DecidedIn`, `MetadataRecord::Part`,
/// `MetadataRecord::DiskGeneration`, `MetadataRecord::BeginFencing` and `MetadataRecord::UnregisterBroker` may
/// occur.
pub const SEVERAL_BROKERS_LEVEL: u16 = 2;

/// From this feature level on, `ConfigResource::ClientMetrics` may occur.
pub const CLIENT_METRICS_LEVEL: u16 = 2;

/// From this feature level on, replicas can move and brokers can be taken out of service: `Reassignment`,
/// `MetadataRecord::LogDir`, `MetadataRecord::Maintenance`, `MetadataRecord::DisruptionLease` and
/// `MetadataRecord::Voters` may occur.
pub const MAINTENANCE_LEVEL: u16 = 3;

/// From this feature level on, `MetadataRecord::Acl`, `MetadataRecord::ScramCredential`, `MetadataRecord::Quota`
/// and every `SecurityProtocol` may occur. Below it, all listeners are recorded as `Plaintext`.
pub const SECURITY_LEVEL: u16 = 4;

/// From this feature level on, the metadata records unclean elections and how often each disk was started, and impaired
/// brokers transfer their leaderships.
pub const INTEGRITY_LEVEL: u16 = 5;

/// From this feature level on, `MetadataRecord::SafeDefaults` and `MetadataRecord::WantedReplicas` may occur, and
/// `unclean.leader.election.enable` has an effect.
pub const SAFE_DEFAULTS_LEVEL: u16 = 6;

/// From this feature level on, profiles may have `ack: quorum` and `ack: replicated`, and so `EarlyAcks` may occur.
/// Checkpoints may have a base.
pub const EARLY_ACKS_LEVEL: u16 = 7;

/// From this feature level on, topics can use the tier, and the records of [`crate::metadata::tier`] may occur.
pub const TIER_LEVEL: u16 = 8;

/// From this feature level on, the records of [`crate::metadata::link`] may occur.
pub const LINKS_LEVEL: u16 = 9;

/// From this feature level on, there are share groups, with their settings and their records in the internal topics.
pub const SHARE_GROUPS_LEVEL: u16 = 10;

/// From this feature level on, the metadata has the [history](crate::metadata::tier::BackupHistory) of its backups.
pub const BACKUP_HISTORY_LEVEL: u16 = 11;

/// From this feature level on, backups have [details](crate::tier::BackupDetails), and the tier records its gaps.
pub const BACKUP_DETAILS_LEVEL: u16 = 11;

/// From this feature level on, links delete the offsets that their sources no longer have.
pub const DELETED_OFFSETS_LEVEL: u16 = 11;

/// From this feature level on, links store their sources' leader epochs, deadlines of promotions, and which ACLs were
/// removed here.
pub const LINK_DETAILS_LEVEL: u16 = 11;

/// From this feature level on, share coordinators remind other brokers of waiting dead letters.
pub const REMINDERS_LEVEL: u16 = 11;

/// From this feature level on, a follower may have several replication sessions with one leader (`num.replica.fetchers`).
pub const FETCHERS_LEVEL: u16 = 11;

/// From this feature level on, the stored state of producers has the checksums of their last batches.
pub const BATCH_CHECKSUMS_LEVEL: u16 = 11;

/// Below this feature level, brokers may be of a version in which `high` is `pipelined`, and `adaptive` delays lone producers.
pub const ADAPTIVE_HIGH_LEVEL: u16 = 11;

/// From this feature level on, brokers report their load and their node, and `MetadataRecord::ManualAssignment` and
/// `chronik.leader.racks` may occur.
pub const BALANCE_LEVEL: u16 = 11;

/// From this feature level on, deletions in the tier can be [pending](crate::tier::TierState::pending_start), and a restore can
/// [pause cleanup](crate::metadata::tier::Restore::cleanup_paused_ms).
pub const PENDING_DELETIONS_LEVEL: u16 = 12;

/// From this feature level on, a reassignment remembers whether its partition was assigned by hand, and that mark can be removed.
pub const MANUAL_MARKS_LEVEL: u16 = 12;

/// From this feature level on, a WAL profile may set its `weight`.
pub const WEIGHTS_LEVEL: u16 = 13;

/// From this feature level on, large runs may [bypass](crate::flow::bypass) the write-ahead log, whose files have version 2.
pub const BYPASS_LEVEL: u16 = 13;

/// From this feature level on, links copy the settings of groups, and the progress of share groups.
pub const LINKED_GROUPS_LEVEL: u16 = 13;

/// From this feature level on, there are streams groups, with their settings and their records in `__consumer_offsets`.
pub const STREAMS_GROUPS_LEVEL: u16 = 13;

/// From this feature level on, brokers describe single topics and groups to each other, and plan with a proposed throttle.
pub const DETAILS_LEVEL: u16 = 13;

/// From this feature level on, a damaged replica asks the others and the transaction coordinators about the records that it
/// has lost, and the metadata records that a loss was accepted (ADR 0021). A coordinator may ask its followers whether it
/// still leads.
pub const LOSSES_LEVEL: u16 = 14;

/// From this feature level on, the metadata records which eligible replicas have crashed, and their logs are compared before
/// one of them leads (ADR 0024).
pub const COMPARISON_LEVEL: u16 = 15;

/// From this feature level on, the tier records the damage at which uploads wait, and the losses that were accepted.
pub const TIER_LOSSES_LEVEL: u16 = 15;
