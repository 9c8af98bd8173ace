//! Deliberate bugs, which prove that the checks detect them.

use crate::scenario::Scenario;

/// All off by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bugs {
    /// Producers get a response when their group is submitted, not when it is flushed.
    pub ack_before_flush: bool,
    /// Recovery continues reading a file after the position where the next generation begins.
    pub parse_stale_groups: bool,
    /// WAL files are reused before the segments with their content are synced.
    pub recycle_before_sync: bool,
    /// A duplicate is acknowledged while the original is still in flight.
    pub answer_duplicates_early: bool,
    /// After a kill, data read back from the cache is served without being flushed.
    pub serve_unflushed: bool,
    /// The cleaner ignores `delete.retention.ms` when it removes tombstones.
    pub drop_tombstones_early: bool,
    /// Cleaned files replace others before they and their directory entries are synced.
    pub swap_without_dir_sync: bool,
    /// The checkpoint contains producer state for batches that are not durable yet.
    pub snapshot_ahead_of_its_log: bool,
    /// Segment files are removed as soon as their deletion is decided.
    pub delete_before_logged: bool,
    /// Coordinators answer when their state has changed, before the log is durable.
    pub answer_before_durable: bool,
    /// A coordinator is notified that markers are written before they are.
    pub complete_before_markers: bool,
    /// The log accepts transactional batches without verification by the coordinator.
    pub zombie_accepted: bool,
    /// `read_committed` consumers get everything below the high watermark.
    pub lso_ignores_ongoing: bool,
    /// The list of aborted transactions is lost at startup.
    pub abort_index_dropped: bool,
    /// Transactional offsets apply after a restart, whether or not the transaction was committed.
    pub offsets_before_marker: bool,
    /// At startup, transactions that were being ended are not completed.
    pub markers_forgotten: bool,
    /// At startup, the state of classic groups is ignored.
    pub generations_forgotten: bool,
    /// Members get their epochs when their group has changed, before the log is durable.
    pub epochs_before_durable: bool,
    /// Partitions are treated as revoked before the member has confirmed it.
    pub revocation_assumed: bool,
    /// Offset commits are accepted with any member epoch.
    pub stale_epoch_accepted: bool,
    /// At startup, the members' assignments are ignored.
    pub places_forgotten: bool,
    /// Any client with a static member's instance id is accepted as its current owner.
    pub instance_not_fenced: bool,
    /// Stored times are compared with the machine's clock, as if it never stepped.
    pub clock_believed: bool,
    /// `acks=all` is answered when the leader has flushed the records.
    pub acks_all_at_the_leaders_flush: bool,
    /// Followers report the end of their log as flushed.
    pub unflushed_ends_counted: bool,
    /// A follower of a new leader truncates its log to its own high watermark.
    pub truncated_by_high_watermark: bool,
    /// Duplicates are answered when the original is durable, although it may not be committed.
    pub duplicates_not_committed: bool,
    /// A leader counts what an earlier incarnation of a follower has flushed.
    pub stale_incarnation_in_sync: bool,
    /// A new controller decides on the metadata as far as it has it, which may not be all that is committed.
    pub decided_on_old_metadata: bool,
    /// A marker is given up when its partition's leader changes.
    pub marker_given_up: bool,
    /// A broker that has lost its disk votes in the metadata quorum under its old identity.
    pub wiped_voter_votes: bool,
    /// A request with the number of an earlier disruption lease is accepted.
    pub stale_lease_accepted: bool,
    /// A snapshot of the metadata that took long to write replaces a newer one from the leader.
    pub old_snapshot_replaces_newer: bool,
    /// A log does not remember that compaction has removed tombstones.
    pub removals_forgotten: bool,
    /// A deletion is acknowledged when the leader has flushed it.
    pub deletion_not_replicated: bool,
    /// A replica that begins after deleted records does not know their producers.
    pub start_state_dropped: bool,
}

/// A planted bug, and the scenario that detects it.
#[derive(Clone, Copy, Debug)]
pub struct Planted {
    pub name: &'static str,
    pub scenario: Scenario,
    pub bugs: Bugs,
}

const fn planted(name: &'static str, scenario: Scenario, bugs: Bugs) -> Planted {
    Planted { name, scenario, bugs }
}

/// The planted bugs.
pub const PLANTED: [Planted; 36] = {
    use Scenario::{Coordinators, Maintenance, Replicas, Storage, Transactions};
    const NONE: Bugs = Bugs {
        ack_before_flush: false,
        parse_stale_groups: false,
        recycle_before_sync: false,
        answer_duplicates_early: false,
        serve_unflushed: false,
        drop_tombstones_early: false,
        swap_without_dir_sync: false,
        snapshot_ahead_of_its_log: false,
        delete_before_logged: false,
        answer_before_durable: false,
        complete_before_markers: false,
        zombie_accepted: false,
        lso_ignores_ongoing: false,
        abort_index_dropped: false,
        offsets_before_marker: false,
        markers_forgotten: false,
        generations_forgotten: false,
        epochs_before_durable: false,
        revocation_assumed: false,
        stale_epoch_accepted: false,
        places_forgotten: false,
        instance_not_fenced: false,
        clock_believed: false,
        acks_all_at_the_leaders_flush: false,
        unflushed_ends_counted: false,
        truncated_by_high_watermark: false,
        duplicates_not_committed: false,
        stale_incarnation_in_sync: false,
        decided_on_old_metadata: false,
        marker_given_up: false,
        wiped_voter_votes: false,
        stale_lease_accepted: false,
        old_snapshot_replaces_newer: false,
        removals_forgotten: false,
        deletion_not_replicated: false,
        start_state_dropped: false,
    };
    [
        planted("ack-before-flush", Storage, Bugs { ack_before_flush: true, ..NONE }),
        planted("parse-stale-groups", Storage, Bugs { parse_stale_groups: true, ..NONE }),
        planted("recycle-before-sync", Storage, Bugs { recycle_before_sync: true, ..NONE }),
        planted("answer-duplicates-early", Storage, Bugs { answer_duplicates_early: true, ..NONE }),
        planted("serve-unflushed", Storage, Bugs { serve_unflushed: true, ..NONE }),
        planted("drop-tombstones-early", Storage, Bugs { drop_tombstones_early: true, ..NONE }),
        planted("swap-without-dir-sync", Storage, Bugs { swap_without_dir_sync: true, ..NONE }),
        planted("snapshot-ahead-of-its-log", Storage, Bugs { snapshot_ahead_of_its_log: true, ..NONE }),
        planted("delete-before-logged", Storage, Bugs { delete_before_logged: true, ..NONE }),
        planted("answer-before-durable", Coordinators, Bugs { answer_before_durable: true, ..NONE }),
        planted("complete-before-markers", Coordinators, Bugs { complete_before_markers: true, ..NONE }),
        planted("zombie-accepted", Coordinators, Bugs { zombie_accepted: true, ..NONE }),
        planted("lso-ignores-ongoing", Coordinators, Bugs { lso_ignores_ongoing: true, ..NONE }),
        planted("abort-index-dropped", Coordinators, Bugs { abort_index_dropped: true, ..NONE }),
        planted("offsets-before-marker", Coordinators, Bugs { offsets_before_marker: true, ..NONE }),
        planted("markers-forgotten", Coordinators, Bugs { markers_forgotten: true, ..NONE }),
        planted("generations-forgotten", Coordinators, Bugs { generations_forgotten: true, ..NONE }),
        planted("epochs-before-durable", Coordinators, Bugs { epochs_before_durable: true, ..NONE }),
        planted("revocation-assumed", Coordinators, Bugs { revocation_assumed: true, ..NONE }),
        planted("stale-epoch-accepted", Coordinators, Bugs { stale_epoch_accepted: true, ..NONE }),
        planted("places-forgotten", Coordinators, Bugs { places_forgotten: true, ..NONE }),
        planted("instance-not-fenced", Coordinators, Bugs { instance_not_fenced: true, ..NONE }),
        planted("clock-believed", Coordinators, Bugs { clock_believed: true, ..NONE }),
        planted("acks-all-at-one-flush", Replicas, Bugs { acks_all_at_the_leaders_flush: true, ..NONE }),
        planted("unflushed-ends-counted", Replicas, Bugs { unflushed_ends_counted: true, ..NONE }),
        planted("cut-by-high-watermark", Replicas, Bugs { truncated_by_high_watermark: true, ..NONE }),
        planted("duplicates-not-committed", Replicas, Bugs { duplicates_not_committed: true, ..NONE }),
        planted("stale-incarnation-in-sync", Replicas, Bugs { stale_incarnation_in_sync: true, ..NONE }),
        planted("decided-on-old-metadata", Replicas, Bugs { decided_on_old_metadata: true, ..NONE }),
        planted("removals-forgotten", Replicas, Bugs { removals_forgotten: true, ..NONE }),
        planted("deletion-not-replicated", Replicas, Bugs { deletion_not_replicated: true, ..NONE }),
        planted("start-state-dropped", Replicas, Bugs { start_state_dropped: true, ..NONE }),
        planted("marker-given-up", Transactions, Bugs { marker_given_up: true, ..NONE }),
        planted("wiped-voter-votes", Maintenance, Bugs { wiped_voter_votes: true, ..NONE }),
        planted("stale-lease-accepted", Maintenance, Bugs { stale_lease_accepted: true, ..NONE }),
        planted("old-snapshot-kept", Maintenance, Bugs { old_snapshot_replaces_newer: true, ..NONE }),
    ]
};

pub fn by_name(name: &str) -> Option<Planted> {
    PLANTED.into_iter().find(|known| known.name == name)
}
