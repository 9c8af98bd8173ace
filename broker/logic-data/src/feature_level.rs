//! The feature levels: which metadata records, formats and peer requests a cluster may use.
//!
//! A release runs at two levels: that of the previous release, and its own. It opens the data of every lower level, and
//! migrates the cluster to the floor before it serves anything (ADR 0025).

/// The newest feature level that this version can run at, and the one a new cluster begins with.
pub const FEATURE_LEVEL: u16 = 15;

/// The oldest feature level that this version can run at: the newest one of [`PREVIOUS_RELEASE`].
pub const FLOOR_LEVEL: u16 = 14;

/// The release from which a cluster can be upgraded broker by broker, and to which it can go back at [`FLOOR_LEVEL`].
pub const PREVIOUS_RELEASE: &str = "0.3.0";

/// From this feature level on, the metadata records which eligible replicas have crashed, and their logs are compared before
/// one of them leads (ADR 0024).
pub const COMPARISON_LEVEL: u16 = 15;

/// From this feature level on, the tier records the damage at which uploads wait, and the losses that were accepted.
pub const TIER_LOSSES_LEVEL: u16 = 15;

/// From this feature level on, a segment may end within a run of the WAL. Release 0.3.0 would not copy the rest of that run.
pub const DIVIDED_RUNS_LEVEL: u16 = 15;

/// Metadata below this level ignored `unclean.leader.election.enable`, and did not record a partition's last leader. Only the
/// replay of old records and the migration need it.
pub const SAFE_DEFAULTS_LEVEL: u16 = 6;

/// Metadata below this level did not record which copied ACLs and quotas were removed. Only the replay of old records needs it.
pub(crate) const LINK_DETAILS_LEVEL: u16 = 11;
