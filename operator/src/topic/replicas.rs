//! Decides about the replicas of a topic, and when `min.insync.replicas` may be raised. No I/O here.

use chronik_client::readable;
use chronik_logic_data::metadata::config::MIN_IN_SYNC;

use super::facts::Difference;
use crate::broker::kafka::{Moving, Replicas, Topic};
use crate::crd::ChronikTopic;
use crate::dependent::{Reason, Verdict, plural};

/// `spec.replicas`, if a partition will have another number even after the moves in progress.
fn unmet(object: &ChronikTopic, topic: &Topic) -> Option<i32> {
    object.spec.replicas.filter(|wanted| topic.replicas.target != (*wanted..=*wanted))
}

/// How the number of replicas differs from the spec.
pub fn difference(object: &ChronikTopic, topic: &Topic) -> Option<String> {
    let wanted = unmet(object, topic)?;
    Some(match topic.replicas.target.clone().into_inner() {
        (fewest, most) if fewest == most => format!("replicas: {most} instead of {wanted}"),
        (fewest, most) => format!("replicas: {fewest} to {most} instead of {wanted}"),
    })
}

/// The replication factor to change to now. Moves that keep the factor belong to a rebalance or a decommission, and must
/// finish first.
pub fn next_factor(object: &ChronikTopic, topic: &Topic) -> Option<i32> {
    unmet(object, topic)
        .filter(|_| topic.replicas.moving.as_ref().is_none_or(|moving| moving.resizing == moving.partitions))
}

/// Whether a change would raise `min.insync.replicas` above the replicas that are in sync, which stops producers.
pub fn is_premature(object: &ChronikTopic, topic: &Topic, change: &Difference) -> bool {
    let number = |text: Option<&str>| text?.trim().parse::<i32>().ok();
    let Some(wanted) = number(change.wanted.as_deref()).filter(|_| change.setting == MIN_IN_SYNC) else {
        return false;
    };
    let Replicas { current, in_sync, .. } = topic.replicas;
    // The brokers never require more in-sync replicas than a partition has replicas.
    let needed = wanted.min(object.spec.replicas.unwrap_or(current).max(current));
    wanted > number(topic.setting(MIN_IN_SYNC)).unwrap_or(1) && needed > in_sync.min(current)
}

/// What the topic waits for when there is nothing to do. `held` is a change that [`is_premature`].
pub fn waiting(object: &ChronikTopic, topic: &Topic, held: Option<&Difference>) -> Option<Verdict> {
    if let Some((wanted, moving)) = object.spec.replicas.zip(topic.replicas.moving.as_ref()) {
        let wanted = plural(wanted, "replica");
        let left = describe_remaining(moving);
        if unmet(object, topic).is_some() {
            let why = format!("the change to {wanted} begins after other moves of this topic: {left}");
            return Some(Verdict::new(Reason::Reassigning, why));
        }
        if moving.resizing > 0 {
            return Some(Verdict::new(Reason::Reassigning, format!("changing to {wanted}: {left}")));
        }
    }
    let why = format!(
        "{}. Raising it now would stop producers, since a partition has only {} in sync. It is raised when the others \
         have caught up: see the brokers of the cluster {}",
        held?,
        plural(topic.replicas.in_sync, "replica"),
        object.spec.cluster_ref.name
    );
    Some(Verdict::new(Reason::TooFewInSync, why))
}

fn describe_remaining(moving: &Moving) -> String {
    let bytes = moving.bytes.map(|bytes| format!(" and {}", readable(bytes))).unwrap_or_default();
    format!("{}{bytes} left", plural(moving.partitions, "partition"))
}
