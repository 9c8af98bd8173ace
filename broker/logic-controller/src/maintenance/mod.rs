//! Takes brokers out of service: drain, cordon and decommission, the disruption lease that guards them (`lease`), and
//! the checks before and after a restart (`restart`).
//!
//! A request only records what is wanted. [`Sessions::next`](super::Sessions::next) carries it out, by the metadata alone, so a
//! new controller continues where the last one stopped. No step takes a partition below `min.insync.replicas` (invariant 14).

pub(crate) mod evacuation;
pub(crate) mod lease;
pub(crate) mod restart;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::metadata::config::CORDONED;
use chronik_logic_data::metadata::{
    ConfigResource, MetadataImage, MetadataRecord, PartitionImage, TopicImage,
};
use evacuation::why_replicas_do_not_fit;
use kafka_protocol::error::ResponseError;
use lease::check_lease;
use restart::{AffectedList, Quorum};
use serde::{Deserialize, Serialize};

use super::placement::layout;
use super::replicas::{NewEpoch, all_partitions, is_in_service, partition_changes, with_isr};
use super::{ControllerError, Layout};
use crate::topics::reassignments::moving_to;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    /// The broker's leaderships are transferred, and nothing waits for its replicas, so that it can stop unnoticed.
    Drain,
    /// The broker gets no new replicas.
    Cordon,
    /// The broker is cordoned, and its replicas and its vote move to other brokers.
    Decommission,
}

impl Operation {
    pub const ALL: [Operation; 3] = [Operation::Drain, Operation::Cordon, Operation::Decommission];

    pub fn name(self) -> &'static str {
        match self {
            Operation::Drain => "drain",
            Operation::Cordon => "cordon",
            Operation::Decommission => "decommission",
        }
    }

    /// Whether the operation was requested for this broker, and not undone.
    pub fn is_requested(self, image: &MetadataImage, id: BrokerId) -> bool {
        match self {
            Operation::Drain => image.maintenance(id).draining,
            Operation::Cordon => image.is_cordoned(id),
            Operation::Decommission => image.maintenance(id).decommissioning,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceRequest {
    /// The number of the disruption lease.
    pub lease: u64,
    pub broker_id: BrokerId,
    pub operation: Operation,
    /// `false` undoes the operation.
    pub enable: bool,
}

/// Begins an operation on a broker, or undoes it if `enable` is false. There are no records if that is already the case.
/// Undoing a decommission cancels the moves away from the broker and ends its cordon, even one that was requested
/// separately. Replicas that have already moved stay where they are.
///
/// # Errors
/// Without the current lease, for an unknown broker, for ending the cordon of a broker that is being decommissioned, and for a
/// decommission if the other brokers cannot take its replicas.
pub fn maintain(
    image: &MetadataImage,
    request: &MaintenanceRequest,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let MaintenanceRequest { lease, broker_id, operation, enable } = *request;
    let refuse = |why: String| Err(ControllerError::new(ResponseError::PolicyViolation, why));
    check_lease(image, lease)?;
    let Some(broker) = image.broker(broker_id) else {
        let why = format!("Broker {broker_id} is not registered.");
        return Err(ControllerError::new(ResponseError::BrokerIdNotRegistered, why));
    };
    if operation.is_requested(image, broker_id) == enable {
        return Ok(Vec::new());
    }

    // A cordon is the setting `cordoned.log.dirs`, where `*` means all directories. To end it, the setting is removed, or set to
    // the empty value if that is needed to override a cordon in the broker's configuration file.
    let uncordoned = broker.log_dir.as_ref().filter(|dir| dir.cordoned).map(|_| String::new());
    let cordon = MetadataRecord::Config {
        resource: ConfigResource::Broker(broker_id),
        name: CORDONED.to_string(),
        value: if enable { Some("*".to_string()) } else { uncordoned },
    };

    let mut state = broker.maintenance;
    match operation {
        Operation::Drain => {
            state.draining = enable;
            Ok(vec![MetadataRecord::Maintenance { broker_id, state }])
        }
        Operation::Cordon if state.decommissioning => refuse(format!(
            "Broker {broker_id} is being decommissioned, and so stays cordoned. Undo the decommission instead."
        )),
        Operation::Cordon => Ok(vec![cordon]),
        Operation::Decommission => {
            state.decommissioning = enable;
            let mut records = vec![MetadataRecord::Maintenance { broker_id, state }, cordon];
            if enable {
                let obstacle = why_replicas_cannot_move(image, broker_id)
                    .or_else(|| why_replicas_do_not_fit(image, broker_id));
                if let Some(why) = obstacle {
                    return refuse(format!("Broker {broker_id} cannot be decommissioned: {why}."));
                }
            } else {
                records.extend(cancel_moves_from(image, broker_id)?);
            }
            Ok(records)
        }
    }
}

/// The records that cancel the reassignments which would take a replica off this broker.
fn cancel_moves_from(
    image: &MetadataImage,
    broker_id: BrokerId,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    partition_changes(all_partitions(image), usize::MAX, |(topic, _, p)| {
        let is_leaving = p.removing().any(|id| id == broker_id);
        is_leaving.then(|| (moving_to(topic, p, p.original().to_vec()), NewEpoch::IfNeeded))
    })
}

/// Why the other brokers cannot take the replicas of broker `id`, even when all of them run.
fn why_replicas_cannot_move(image: &MetadataImage, id: BrokerId) -> Option<String> {
    let stays = |other: &BrokerId| *other != id && !image.maintenance(*other).decommissioning;
    let others = || image.brokers().keys().copied().filter(stays);
    if others().next().is_none() {
        return Some("no other broker would be left".to_string());
    }
    all_partitions(image).filter(|(_, _, p)| p.target().contains(&id)).find_map(|(topic, _, p)| {
        let hosts = others().filter(|other| p.target().contains(other) || !image.is_cordoned(*other)).count();
        let factor = p.target().len();
        (hosts < factor).then(|| {
            format!(
                "{} has replication factor {factor}, but the other brokers can hold only {hosts}. Add or \
                 uncordon a broker, or lower the replication factor",
                topic.name
            )
        })
    })
}

/// The partition without draining followers in its ISR, if enough of the replicas that stay in it `serve`.
pub(super) fn without_drained(
    image: &MetadataImage,
    topic: &TopicImage,
    p: &PartitionImage,
    serves: impl Fn(BrokerId) -> bool,
) -> Option<PartitionImage> {
    let leaves = |id: &BrokerId| *id != p.leader && image.is_draining(*id);
    if !p.isr.iter().any(leaves) {
        return None;
    }
    let isr: Vec<BrokerId> = p.isr.iter().copied().filter(|id| !leaves(id)).collect();
    (isr.iter().filter(|id| serves(**id)).count() >= topic.min_in_sync(p)).then(|| with_isr(topic, p, isr))
}

/// What an operation still has to do, or would have to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remaining {
    /// The partitions that the operation waits for.
    pub pending: AffectedList,
    /// Partitions that a drain leaves as they are, since they have too few replicas to do without this broker's.
    pub unavoidable: AffectedList,
    /// The reasons to wait that concern no single partition.
    pub reasons: Vec<String>,
}

/// The progress of an operation, whether it was requested or not.
pub fn remaining(image: &MetadataImage, quorum: &Quorum, id: BrokerId, operation: Operation) -> Remaining {
    match operation {
        Operation::Drain => remaining_of_drain(image, id),
        Operation::Cordon => Remaining::default(),
        Operation::Decommission => remaining_of_decommission(image, quorum, id),
    }
}

fn remaining_of_drain(image: &MetadataImage, id: BrokerId) -> Remaining {
    let mut remaining = Remaining::default();
    for (topic, number, p) in all_partitions(image).filter(|(_, _, p)| p.isr.contains(&id)) {
        let others = p.isr.iter().filter(|other| **other != id && is_in_service(image, **other)).count();
        let replicas = p.established().count();
        let min = topic.min_in_sync(p);
        let (list, reason) = if replicas == 1 {
            (&mut remaining.unavoidable, "it has only one replica".to_string())
        } else if p.leader == id && others > 0 {
            (&mut remaining.pending, "its leadership has to be transferred to another replica".to_string())
        } else if p.leader != id && replicas <= min {
            (&mut remaining.unavoidable, format!("it has {replicas} replicas and min.insync.replicas={min}"))
        } else if others < min {
            let why = format!(
                "it needs more replicas in sync: {others} on other brokers, and min.insync.replicas={min}"
            );
            (&mut remaining.pending, why)
        } else {
            (&mut remaining.pending, "this broker has to leave its in-sync replicas".to_string())
        };
        list.push(&topic.name, number, reason);
    }
    remaining
}

fn remaining_of_decommission(image: &MetadataImage, quorum: &Quorum, id: BrokerId) -> Remaining {
    let mut remaining = Remaining::default();
    remaining.reasons.extend(why_replicas_cannot_move(image, id));
    if quorum.voters.contains(&id) {
        remaining.reasons.push("it is still a voter of the metadata quorum".to_string());
    } else {
        remaining.reasons.extend(quorum.why_uncertain());
    }

    let others = layout(image).without(id);
    for (topic, number, p) in all_partitions(image).filter(|(_, _, p)| p.replicas.contains(&id)) {
        remaining.pending.push(&topic.name, number, why_replica_stays(image, &others, topic, p, id));
    }
    remaining
}

/// What the replica on broker `id` waits for before it is removed. `others` is the layout without that broker.
fn why_replica_stays<'a>(
    image: &MetadataImage,
    others: &Layout<'a>,
    topic: &'a TopicImage,
    p: &PartitionImage,
    id: BrokerId,
) -> String {
    let has_begun = !p.target().contains(&id);
    if !has_begun && others.best_host((&topic.name, p.target()), Some(id), 0, |_| true).is_none() {
        return match others.awaited(p.target(), Some(id)) {
            Some(to) => format!(
                "it waits for broker {to}, which is stopped or drained; cordon that broker if it will not be back"
            ),
            None => "no other broker can take its replica".to_string(),
        };
    }
    if p.isr.is_empty() {
        return "it has no leader to replicate from".to_string();
    }
    if !has_begun {
        return "it has to move to another broker".to_string();
    }

    match p.target().iter().copied().find(|other| !p.isr.contains(other)) {
        Some(to) if is_in_service(image, to) => format!("it is being replicated to broker {to}"),
        Some(to) => format!("it waits for broker {to}, which is stopped or drained"),
        None => "its leadership has to be transferred to another replica".to_string(),
    }
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::LogDir;

    use super::super::testing::*;
    use super::super::{Intent, NewTopic, Registration, create_topics, fence_broker, unregister_broker};
    use super::Operation::*;
    use super::*;

    fn set(
        image: &MetadataImage,
        operation: Operation,
        id: i32,
        enable: bool,
    ) -> Result<MetadataImage, ControllerError> {
        let (image, lease) = leased(image, "test")?;
        let request = MaintenanceRequest { lease, broker_id: BrokerId(id), operation, enable };
        assert!(maintain(&image, &MaintenanceRequest { lease: lease - 1, ..request.clone() }).is_err());
        Ok(settled(&apply(&image, &maintain(&image, &request)?)))
    }

    fn left(image: &MetadataImage, operation: Operation) -> (usize, usize) {
        let remaining = remaining(image, &Quorum::default(), BrokerId(1), operation);
        (remaining.pending.count, remaining.unavoidable.count)
    }

    #[test]
    fn a_drain_goes_as_far_as_min_insync_replicas_allows() {
        for (replicas, isr, expected, remaining) in [
            (&[1, 2, 3][..], &[1, 2, 3][..], "on 123, in sync 23, led by 2", (0, 0)),
            (&[1, 2, 3], &[1, 3], "on 123, in sync 13, led by 3", (1, 0)),
            (&[1, 2, 3], &[1], "on 123, in sync 1, led by 1", (1, 0)),
            (&[1, 2], &[1, 2], "on 12, in sync 12, led by 2", (0, 1)),
            (&[1], &[1], "on 1, in sync 1, led by 1", (0, 1)),
        ] {
            let image =
                set(&in_sync(&replicated(&brokers(3), "t", replicas, 2), isr), Drain, 1, true).unwrap();
            assert_eq!((shown(&image).as_str(), left(&image, Drain)), (expected, remaining));
        }
    }

    #[test]
    fn a_drained_broker_stays_out_after_its_restart_unless_it_is_needed() {
        let image = set(&replicated(&brokers(3), "t", &[1, 2, 3], 2), Drain, 1, true).unwrap();
        let image = registered(&image, &registration(1));
        assert_eq!(try_in_sync(&image, &[1, 2, 3]).unwrap_err().code, ResponseError::IneligibleReplica);
        assert_eq!(
            shown(&settled(&in_sync(&in_sync(&image, &[2]), &[1, 2]))),
            "on 123, in sync 12, led by 2"
        );
        assert_eq!(shown(&set(&image, Drain, 2, true).unwrap()), "on 123, in sync 23, led by 3");
        let back = in_sync(&set(&image, Drain, 1, false).unwrap(), &[1, 2, 3]);
        assert_eq!(shown(&settled(&back)), "on 123, in sync 123, led by 2");
    }

    #[test]
    fn a_cordoned_broker_gets_no_replicas() {
        let log_dir = Some(LogDir { path: "/data".into(), cordoned: true, node: None });
        let by_file = registered(&brokers(2), &Registration { log_dir, ..registration(1) });
        for image in [set(&brokers(2), Cordon, 1, true).unwrap(), by_file] {
            let placed = with_topics(&image, &[topic("t", 4)]);
            assert!(all_partitions(&placed).all(|(_, _, p)| p.replicas == [BrokerId(2)]));
            let manual = NewTopic { assignments: vec![(0, broker_ids(&[1]))], ..topic("u", -1) };
            let (_, mut results) = create_topics(&image, &[manual], Intent::Apply, &mut ids(1));
            assert!(results.remove(0).1.unwrap_err().message.contains("broker 1, which is cordoned"));
            assert!(!set(&image, Cordon, 1, false).unwrap().is_cordoned(BrokerId(1)));
        }
    }

    #[test]
    fn a_decommission_moves_everything_and_can_be_taken_back() {
        let moving = set(&replicated(&brokers(4), "t", &[1, 2, 3], 2), Decommission, 1, true).unwrap();
        assert_eq!(shown(&moving), "on 4231 moving, in sync 123, led by 1");
        assert_eq!(left(&moving, Decommission), (1, 0));
        assert!(set(&moving, Cordon, 1, false).is_err());
        let second = set(&moving, Decommission, 2, true).unwrap_err();
        assert!(second.message.contains("t has replication factor 3, but the other brokers can hold only 2"));

        let back = set(&moving, Decommission, 1, false).unwrap();
        assert_eq!(
            (shown(&back).as_str(), back.is_cordoned(BrokerId(1))),
            ("on 123, in sync 123, led by 1", false)
        );

        let done = settled(&in_sync(&moving, &[1, 2, 3, 4]));
        assert_eq!(
            (shown(&done).as_str(), left(&done, Decommission)),
            ("on 423, in sync 423, led by 4", (0, 0))
        );
        let epoch = done.broker(BrokerId(1)).unwrap().broker_epoch;
        let stopped = apply(&done, &fence_broker(&done, BrokerId(1), epoch, &[]).unwrap().0);
        let gone = apply(&stopped, &unregister_broker(&stopped, BrokerId(1)).unwrap().0);
        assert!(!gone.is_cordoned(BrokerId(1)));
    }

    #[test]
    fn the_last_broker_cannot_be_decommissioned() {
        assert!(set(&brokers(1), Decommission, 1, true).unwrap_err().message.contains("no other broker"));
    }

    #[test]
    fn a_decommission_waits_for_the_broker_that_keeps_the_racks_apart() {
        let racks =
            cluster(&[(1, Some("a")), (2, Some("b")), (3, Some("c")), (4, Some("a")), (5, Some("b"))]);
        let image = replicated(&racks, "t", &[1, 2, 3], 2);
        for away in [stopped(&image, 4), set(&image, Drain, 4, true).unwrap()] {
            let waiting = set(&away, Decommission, 1, true).unwrap();
            assert_eq!(shown(&waiting), "on 123, in sync 123, led by 1");
            let left = remaining(&waiting, &Quorum::default(), BrokerId(1), Decommission);
            assert!(format!("{left:?}").contains("waits for broker 4"), "{left:?}");

            let back = registered(&waiting, &Registration { rack: Some("a".into()), ..registration(4) });
            assert_eq!(shown(&set(&back, Drain, 4, false).unwrap()), "on 4231 moving, in sync 123, led by 1");
            let given_up = set(&waiting, Cordon, 4, true).unwrap();
            assert_eq!(shown(&given_up), "on 5231 moving, in sync 123, led by 1");
        }
        let unneeded = set(&stopped(&image, 5), Decommission, 1, true).unwrap();
        assert_eq!(shown(&unneeded), "on 4231 moving, in sync 123, led by 1");
    }
}
