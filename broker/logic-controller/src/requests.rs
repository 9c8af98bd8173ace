//! The requests of brokers to the active controller, their answers, and the decision that handles each.

use std::collections::BTreeMap;

use chronik_base_protocol::config_op::{AlterOp, ConfigOp};
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, TopicId, TopicIdPartition};
use chronik_logic_data::feature_level::FLOOR_LEVEL;
use chronik_logic_data::metadata::{ConfigResource, Lease, Listener, MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use super::{
    Comparison, ControllerError, CreatedTopic, Intent, IsrChange, IsrResults, Join, LeaseRequest, LinkChange,
    MaintenanceRequest, NewTopic, ProducerIdBlock, Registration, TierChange, TopicResults, Withdrawal,
    acquire_lease, allocate_producer_ids, auto_create_topics, change_isrs, change_link, change_registration,
    change_tiers, create_internal_topic, create_streams_topics, elect_longest, give_up,
    incremental_alter_configs, join, maintain, register_broker, release_lease, resume_cleanup,
    undelete_topic, withdraw,
};
use crate::partitions::unclean::replace_damaged;
use crate::security::users::Change;
use crate::topics::dead_letter_topic;
use crate::topics::reassignments::release_manual_assignments;

/// A request of a broker. Each may be repeated if its answer was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BrokerRequest {
    /// Changes nothing. The answer comes with the controller's metadata offset.
    CatchUp,
    Join(Join),
    Register(Box<Registration>),
    /// The broker's address or rack has changed.
    ChangeRegistration {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        listeners: Vec<Listener>,
        rack: Option<String>,
    },
    AllocateProducerIds {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// Changes the in-sync replicas of partitions that the broker leads.
    ChangeIsrs {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        changes: Vec<IsrChange>,
    },
    /// Takes replicas of the broker out of the ISR and the ELR.
    Withdraw {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        replicas: Vec<Withdrawal>,
    },
    /// Continues partitions whose records are lost.
    GiveUp {
        partitions: Vec<TopicIdPartition>,
        lost: Option<BrokerId>,
    },
    /// Lets another replica lead instead of the broker's damaged one, at an administrator's request.
    ReplaceDamaged {
        partition: TopicIdPartition,
        broker_id: BrokerId,
        successor: BrokerId,
    },
    /// Elects the replicas with the longest logs.
    ElectLongest(Vec<Comparison>),
    /// Changes the states in the tier of partitions that the broker leads.
    ChangeTiers {
        broker_id: BrokerId,
        changes: Vec<TierChange>,
    },
    /// Brings a deleted topic back from the tier, with this name.
    UndeleteTopic {
        topic_id: TopicId,
        name: String,
    },
    /// Lets retention and compaction delete restored records.
    ResumeCleanup,
    /// Leaves the partitions of this topic to balancing, although they were assigned by hand.
    ReleaseManualAssignments(String),
    /// Changes the link of this name.
    ChangeLink(String, LinkChange),
    /// Creates an internal topic unless it exists.
    CreateInternalTopic {
        name: String,
    },
    /// Creates a dead-letter topic unless it exists.
    CreateDeadLetterTopic {
        name: String,
    },
    /// Creates topics that a client has asked for, if `auto.create.topics.enable` allows it.
    CreateMissingTopics {
        names: Vec<String>,
    },
    /// Creates the internal topics of a streams group.
    CreateStreamsTopics(Vec<NewTopic>),
    /// Sets fields of WAL profiles, by the names of their settings.
    SetWalProfiles {
        fields: BTreeMap<String, String>,
    },
    /// Takes or renews the disruption lease.
    AcquireLease(LeaseRequest),
    ReleaseLease {
        number: u64,
    },
    /// Drains, cordons or decommissions a broker, or undoes that.
    Maintain(MaintenanceRequest),
    /// Sets the passwords that were left in the broker's data directory.
    SetUsers(Vec<Change>),
}

/// The answer to a [`BrokerRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BrokerAnswer {
    Done,
    Joined {
        cluster_id: String,
        generation: u32,
    },
    Registered(BrokerEpoch),
    /// The records carry out only a part of the request. The controller decides again until it gets another answer.
    Unfinished,
    ProducerIds(ProducerIdBlock),
    /// One result per change, in their order. The broker has the new state with its metadata.
    Isrs(IsrResults),
    Lease(Lease),
    /// The topics that were not created, and why.
    NotCreated(Vec<(String, ControllerError)>),
}

fn not_created(
    (records, topics): (Vec<MetadataRecord>, TopicResults<CreatedTopic>),
) -> (Vec<MetadataRecord>, BrokerAnswer) {
    let failed = topics.into_iter().filter_map(|(name, created)| Some((name, created.err()?)));
    (records, BrokerAnswer::NotCreated(failed.collect()))
}

/// Decides on a request, on the newest committed image. Returns the records to write to the metadata log, and the answer for
/// the broker. `fresh_id` returns random ids. [`BrokerAnswer::Isrs`] answers every request that has one result per change of a
/// partition, also if no ISR changes.
///
/// # Errors
/// When the request as a whole is rejected.
#[expect(clippy::too_many_lines, reason = "a flat table from each request to its decision")]
pub fn decide(
    image: &MetadataImage,
    request: &BrokerRequest,
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> Result<(Vec<MetadataRecord>, BrokerAnswer), ControllerError> {
    match request {
        BrokerRequest::CatchUp => Ok((Vec::new(), BrokerAnswer::Done)),
        _ if image.feature_level() < FLOOR_LEVEL => Err(ControllerError::new(
            ResponseError::NotController,
            "the cluster is still being founded or migrated",
        )),
        BrokerRequest::Join(request) => {
            let (records, generation) = join(image, request)?;
            let cluster_id = image.cluster_id().to_string();
            Ok((records, BrokerAnswer::Joined { cluster_id, generation }))
        }
        BrokerRequest::Register(registration) => {
            let (records, epoch) = register_broker(image, registration)?;
            Ok((records, epoch.map_or(BrokerAnswer::Unfinished, BrokerAnswer::Registered)))
        }
        BrokerRequest::ChangeRegistration { broker_id, broker_epoch, listeners, rack } => {
            let rack = rack.as_deref();
            let (records, ()) = change_registration(image, *broker_id, *broker_epoch, listeners, rack)?;
            Ok((records, BrokerAnswer::Done))
        }
        BrokerRequest::AllocateProducerIds { broker_id, broker_epoch } => {
            let (records, block) = allocate_producer_ids(image, *broker_id, *broker_epoch)?;
            Ok((records, BrokerAnswer::ProducerIds(block)))
        }

        BrokerRequest::ChangeIsrs { broker_id, broker_epoch, changes } => {
            let (records, results) = change_isrs(image, *broker_id, *broker_epoch, changes)?;
            Ok((records, BrokerAnswer::Isrs(results)))
        }
        BrokerRequest::Withdraw { broker_id, broker_epoch, replicas } => {
            let (records, results) = withdraw(image, *broker_id, *broker_epoch, replicas)?;
            Ok((records, BrokerAnswer::Isrs(results)))
        }
        BrokerRequest::GiveUp { partitions, lost } => {
            let (records, results) = give_up(image, partitions, *lost);
            Ok((records, BrokerAnswer::Isrs(results)))
        }
        BrokerRequest::ReplaceDamaged { partition, broker_id, successor } => {
            Ok((replace_damaged(image, *partition, *broker_id, *successor)?, BrokerAnswer::Done))
        }
        BrokerRequest::ElectLongest(comparisons) => {
            let (records, results) = elect_longest(image, comparisons);
            Ok((records, BrokerAnswer::Isrs(results)))
        }

        BrokerRequest::ChangeTiers { broker_id, changes } => {
            let (records, results) = change_tiers(image, *broker_id, changes);
            Ok((records, BrokerAnswer::Isrs(results)))
        }
        BrokerRequest::UndeleteTopic { topic_id, name } => {
            Ok((undelete_topic(image, *topic_id, name, fresh_id())?, BrokerAnswer::Done))
        }
        BrokerRequest::ResumeCleanup => Ok((resume_cleanup(image), BrokerAnswer::Done)),
        BrokerRequest::ReleaseManualAssignments(topic) => {
            Ok((release_manual_assignments(image, topic)?, BrokerAnswer::Done))
        }
        BrokerRequest::ChangeLink(name, change) => {
            Ok((change_link(image, name, change)?, BrokerAnswer::Done))
        }

        BrokerRequest::CreateInternalTopic { name } => {
            let (records, created) = create_internal_topic(image, name, fresh_id);
            created.map(|()| (records, BrokerAnswer::Done))
        }
        BrokerRequest::CreateDeadLetterTopic { name } => {
            Ok((create_dead_letter_topic(image, name, fresh_id)?, BrokerAnswer::Done))
        }
        BrokerRequest::CreateMissingTopics { names } => {
            Ok(not_created(auto_create_topics(image, names, fresh_id)))
        }
        BrokerRequest::CreateStreamsTopics(topics) => {
            Ok(not_created(create_streams_topics(image, topics, fresh_id)))
        }

        BrokerRequest::SetUsers(changes) => {
            let records = changes.iter().map(|change| change.record(image));
            Ok((records.collect::<Result<_, _>>()?, BrokerAnswer::Done))
        }
        BrokerRequest::SetWalProfiles { fields } => {
            Ok((set_wal_profiles(image, fields)?, BrokerAnswer::Done))
        }

        BrokerRequest::AcquireLease(request) => {
            acquire_lease(image, request).map(|(records, lease)| (records, BrokerAnswer::Lease(lease)))
        }
        BrokerRequest::ReleaseLease { number } => Ok((release_lease(image, *number)?, BrokerAnswer::Done)),
        BrokerRequest::Maintain(request) => Ok((maintain(image, request)?, BrokerAnswer::Done)),
    }
}

fn create_dead_letter_topic(
    image: &MetadataImage,
    name: &str,
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    if image.topic(name).is_some() {
        return Ok(Vec::new());
    }
    let (records, results) =
        super::create_topics(image, &[dead_letter_topic::new_topic(name)], Intent::Apply, fresh_id);
    for (_, created) in results {
        created?;
    }
    Ok(records)
}

fn set_wal_profiles(
    image: &MetadataImage,
    fields: &BTreeMap<String, String>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let set = |(name, value): (&String, &String)| ConfigOp {
        name: name.clone(),
        op: AlterOp::Set,
        value: Some(value.clone()),
    };
    let change = [(ConfigResource::BrokerDefault, fields.iter().map(set).collect())];
    let (records, results) = incremental_alter_configs(image, &change, Intent::Apply);
    for (_, result) in results {
        result?;
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
    use kafka_protocol::error::ResponseError;

    use super::super::testing::{apply, cluster, ids, registration};
    use super::*;

    #[test]
    fn requests_may_be_repeated_and_survive_the_wire() {
        let mut image = cluster(&[(1, None)]);
        let epoch = image.broker(BrokerId(1)).unwrap().broker_epoch;
        let fields = BTreeMap::from([("chronik.wal.profile.mine.max.delay.us".into(), "7".into())]);
        let disk_uuid = chronik_base_protocol::ids::DiskUuid(chronik_base_protocol::ids::Uuid::from_u128(7));
        let join = Join {
            is_restored: false,
            cluster_id: None,
            broker_id: BrokerId(2),
            disk_uuid,
            address: "b:1".into(),
            feature_level: chronik_logic_data::feature_level::FEATURE_LEVEL,
        };
        let partition =
            chronik_base_protocol::ids::TopicIdPartition { topic_id: TopicId::default(), partition: 0 };
        let (leader_epoch, partition_epoch) = Default::default();
        let change = IsrChange {
            partition,
            leader_epoch,
            partition_epoch,
            isr: vec![(BrokerId(1), epoch)],
            acks: None,
        };
        for request in [
            BrokerRequest::CatchUp,
            BrokerRequest::Join(join),
            BrokerRequest::AllocateProducerIds { broker_id: BrokerId(1), broker_epoch: epoch },
            BrokerRequest::ChangeRegistration {
                broker_id: BrokerId(1),
                broker_epoch: epoch,
                listeners: Vec::new(),
                rack: Some("r".to_string()),
            },
            BrokerRequest::ChangeIsrs { broker_id: BrokerId(1), broker_epoch: epoch, changes: vec![change] },
            BrokerRequest::CreateInternalTopic { name: OFFSETS_TOPIC.to_string() },
            BrokerRequest::SetWalProfiles { fields },
            BrokerRequest::Register(Box::new(registration(1))),
        ] {
            for _ in 0..2 {
                let json = serde_json::to_string(&request).unwrap();
                assert_eq!(serde_json::from_str::<BrokerRequest>(&json).unwrap(), request);
                let mut fresh = ids(1 + image.offset() as u128);
                let (records, answer) = decide(&image, &request, &mut fresh).unwrap();
                image = apply(&image, &records);
                let json = serde_json::to_string(&answer).unwrap();
                assert_eq!(serde_json::from_str::<BrokerAnswer>(&json).unwrap(), answer);
            }
        }
        let names = vec!["t".to_string(), "a b".to_string()];
        let missing = BrokerRequest::CreateMissingTopics { names };
        let (_, answer) = decide(&image, &missing, &mut ids(100)).unwrap();
        let BrokerAnswer::NotCreated(failed) = answer else { panic!("{answer:?}") };
        assert_eq!(failed.len(), 1);
        assert_eq!((failed[0].0.as_str(), &failed[0].1.code), ("a b", &ResponseError::InvalidTopicException));
        let json = serde_json::to_string(&failed[0].1).unwrap();
        assert_eq!(serde_json::from_str::<ControllerError>(&json).unwrap(), failed[0].1);
    }
}
