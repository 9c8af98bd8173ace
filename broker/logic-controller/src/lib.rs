//! The controller's decisions: pure functions from an image and a request to the records that carry it out.
//!
//! Each returns the records to write in one batch, and the response to send once they are durable; the checks in
//! `maintenance/restart` only return a response. Rejections have Kafka's error codes. Randomness (topic ids) is an argument.
//!
//! | module | decides on |
//! |---|---|
//! | `requests` | the requests of brokers, which it passes to the modules below |
//! | `sessions` | heartbeats, and the changes that the controller makes by itself: fencing, elections, steps of reassignments |
//! | `balance` | moves that balance disks, traffic and counts |
//! | `links` | cluster links and their topics |
//! | `restore` | restores from the tier, and undeleted topics |
//! | `maintenance` | drain, cordon, decommission, the disruption lease, and whether a restart is safe |
//! | `quorum` | members and voters of the metadata quorum, its recovery, the feature level, producer ids |
//! | `topics` | topics, their partition counts and reassignments, and all dynamic settings |
//! | `security` | ACLs, quotas and users |
//! | `partitions` | a partition's ISR, leader and state in the tier |
//! | `brokers` | registration, fencing and removal of brokers |
//! | `level`, `placement`, `replicas` | shared rules: the feature level that an action needs, where new replicas go, and how ISR, ELR, leader and epochs change |

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod balance;
mod brokers;
mod level;
mod links;
mod maintenance;
mod partitions;
mod placement;
mod quorum;
mod replicas;
mod requests;
mod restore;
pub mod security;
mod sessions;
mod topics;

pub use self::placement::MAX_PARTITIONS_PER_REQUEST;
pub use self::topics::{
    Admit, CreatedTopic, DeletedTopic, NewPartitions, NewTopic, TopicRef, TopicResults, auto_create_topics,
    check_topic_name, create_partitions, create_partitions_within, create_streams_topics, create_topics,
    create_topics_within, dead_letter_topic, delete_topics, delete_topics_within,
};
pub use balance::{
    Balancer, ManualPartitions, balance_interval_ms, requested_plan, stalled_moves, start_moves,
    with_throttle,
};
pub use brokers::starts::DiskClaim;
pub use brokers::{
    Completion, Registration, change_registration, fence_broker, register_broker, unfence_broker,
    unregister_broker,
};
pub use chronik_logic_data::controller_error::ControllerError;
pub use chronik_logic_data::layout::{Host, Layout};
use chronik_logic_data::metadata::{MetadataDelta, MetadataImage, MetadataRecord};
pub use chronik_logic_data::reports::{AckChange, IsrChange, LogEnd, LogReport, Withdrawal};
use kafka_protocol::error::ResponseError;
pub use level::{FEATURE_NAME, require_level};
pub use links::source::{follow_source, preview_link};
pub use links::{
    LinkChange, LinkReport, Watched, change_link, expire_promotions, finish_promotion, is_watched,
};
pub use maintenance::evacuation::{current_evacuations, decommissioning, evacuate, why_replicas_do_not_fit};
pub use maintenance::lease::{LeaseRequest, LeaseTimer, acquire_lease, release_lease};
pub use maintenance::restart::{
    Affected, AffectedList, PostRestart, PreRestart, Quorum, disk_loss, post_restart, pre_restart,
};
pub use maintenance::{MaintenanceRequest, Operation, Remaining, maintain, remaining};
pub use partitions::comparison::{Comparison, Longest, awaited_replicas, elect_longest, longest_log};
pub use partitions::elections::{Elected, ElectionType, elect_leaders};
pub use partitions::isr::{IsrResults, change_isrs};
pub use partitions::tier::{TierChange, change_tiers};
pub use partitions::unclean::give_up;
pub use partitions::withdrawal::withdraw;
pub use quorum::features::{LevelTimer, raise_level};
pub use quorum::joining::{Join, join};
pub use quorum::migration::migrate;
pub use quorum::producer_ids::{
    PRODUCER_ID_BLOCK, ProducerIdBlock, allocate_producer_ids, first_reliable_producer_id,
};
pub use quorum::recovery::{RecoveredPartition, Recovery, Survival, Survivors, recover};
pub use quorum::voters::{
    Member, VoterChange, choose_voters, has_default_voters, next_voters, wanted_voters,
};
pub use replicas::is_active;
pub use requests::{BrokerAnswer, BrokerRequest, decide};
pub use restore::newer_backup::catch_up_with_backup;
pub use restore::{brokers_awaited, restore_steps, resume_cleanup, undelete_topic};
pub use sessions::backoff::Backoff;
pub use sessions::fitness::DiskDelay;
pub use sessions::probes::Probes;
pub use sessions::reach::VoterSets;
pub use sessions::{HEARTBEAT_MS, Heartbeat, HeartbeatAnswer, Phase, PlanningPause, Sessions};
pub use topics::configs::{
    ResourceResults, alter_configs, config_resource, incremental_alter_configs, resource_type,
};
pub use topics::internal::{create_internal_topic, internal_topic};
pub use topics::reassignments::{Reassign, reassign};

/// What a request wants done with its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    Apply,
    /// The results are the same, but there are no records.
    ValidateOnly,
}

impl Intent {
    /// From the field that Kafka's requests have for it.
    pub fn from_validate_only(validate_only: bool) -> Intent {
        if validate_only { Intent::ValidateOnly } else { Intent::Apply }
    }
}

/// The image after these records, against which the next part of a request is checked.
fn after(image: &MetadataImage, records: &[MetadataRecord]) -> Result<MetadataImage, ControllerError> {
    let mut delta = MetadataDelta::new(image);
    for record in records {
        let replayed = delta.replay(record);
        replayed.map_err(|e| ControllerError::new(ResponseError::UnknownServerError, e.to_string()))?;
    }
    Ok(delta.finish(image.offset()).0)
}

pub mod testing;
#[cfg(test)]
mod tests;
