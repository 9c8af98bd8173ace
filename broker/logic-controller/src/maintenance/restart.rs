//! Whether a broker may be restarted now, and whether it has caught up since: for tools that restart brokers one by
//! one.
//!
//! A restart takes a broker out of the ISR of each of its partitions for a while. Partitions that would stay
//! available with another order of restarts are *blocking*: wait, and ask again. Those that no order can keep
//! available are *unavoidable*: a partition with one replica is offline while its broker is, and one with no more
//! replicas than `min.insync.replicas` rejects `acks=all` meanwhile. No data is lost in either case.
//!
//! The brokers of one node stop together. A partition that would suffer because it has several replicas among them is blocking,
//! too, since it could be placed otherwise.

use std::sync::Arc;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::health::Voters;
use chronik_logic_data::metadata::{MetadataImage, PartitionImage};
use serde::{Deserialize, Serialize};

use crate::quorum::voters::wanted_voters;
use crate::replicas::{all_partitions, is_active};

/// A partition that a restart affects, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Affected {
    pub topic: Arc<str>,
    pub partition: i32,
    pub reason: String,
}

/// The partitions that a restart affects, in the order of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AffectedList {
    /// The first affected partitions, at most [`Self::SHOWN`].
    pub partitions: Vec<Affected>,
    /// The number of all affected partitions.
    pub count: usize,
}

impl AffectedList {
    /// The longest list that is returned.
    pub const SHOWN: usize = 100;

    pub(crate) fn push(&mut self, topic: &Arc<str>, partition: i32, reason: String) {
        self.count += 1;
        if self.partitions.len() < Self::SHOWN {
            self.partitions.push(Affected { topic: topic.clone(), partition, reason });
        }
    }
}

/// The voters of the metadata quorum, and those of them that have all committed records. A voter is a disk, and is listed
/// by the id of its broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    pub voters: Vec<BrokerId>,
    pub caught_up: Vec<BrokerId>,
    /// The voters whose disks were replaced or restored from a backup. They count for the size of a majority, but never vote
    /// again, even if their brokers run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<BrokerId>,
    /// The voters are changing, or no active controller says that they are not. Any broker may then be needed for a majority.
    #[serde(default)]
    pub is_uncertain: bool,
}

impl Quorum {
    /// The number of voters that still have their disks, beside the number that the brokers of `image` should have.
    pub fn size(&self, image: &MetadataImage) -> Voters {
        let present = self.voters.len().saturating_sub(self.replaced.len());
        Voters { confirmed: (!self.is_uncertain).then_some(present), wanted: wanted_voters(image) }
    }

    pub(super) fn why_uncertain(&self) -> Option<String> {
        let why = "the metadata quorum may need this broker: its voters are changing, or no active controller answers";
        self.is_uncertain.then(|| why.to_string())
    }
}

/// Whether a broker may stop now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreRestart {
    pub blocking: AffectedList,
    pub unavoidable: AffectedList,
    /// Reasons that concern the whole broker, not single partitions.
    pub reasons: Vec<String>,
}

impl PreRestart {
    pub fn is_safe(&self) -> bool {
        self.blocking.count == 0 && self.reasons.is_empty()
    }
}

/// The effect on a partition when brokers restart.
enum Impact {
    Nothing,
    Blocking(String),
    Unavoidable(String),
}

fn impact_of(image: &MetadataImage, p: &PartitionImage, min_isr: usize, ids: &[BrokerId]) -> Impact {
    if !p.isr.iter().any(|id| ids.contains(id)) {
        return Impact::Nothing;
    }

    let serves = |other: &&BrokerId| !ids.contains(other) && image.broker(**other).is_some_and(|b| !b.fenced);
    let left = p.isr.iter().filter(serves).count();
    let replicas = p.established().count();
    let stopping = p.established().filter(|id| ids.contains(id)).count();

    match left {
        _ if stopping > 1 && left < min_isr => Impact::Blocking(format!(
            "{stopping} of its {replicas} replicas are on these brokers: {left} would be in sync, and \
             min.insync.replicas={min_isr}"
        )),
        0 if replicas <= 1 => {
            Impact::Unavoidable("it has only one replica, and will be offline during the restart".to_string())
        }
        0 => Impact::Blocking(format!(
            "it would be offline: none of its other {} replicas is in sync",
            replicas - 1
        )),
        _ if left >= min_isr => Impact::Nothing,
        _ if replicas <= min_isr => Impact::Unavoidable(format!(
            "it has {replicas} replicas and min.insync.replicas={min_isr}, and will reject acks=all during the restart"
        )),
        _ => Impact::Blocking(format!(
            "it would reject acks=all: only {left} of its {replicas} replicas would be in sync, and min.insync.replicas={min_isr}"
        )),
    }
}

/// The effects of restarting these brokers now, all at once.
///
/// # Errors
/// The first of them that is not registered.
pub fn pre_restart(image: &MetadataImage, quorum: &Quorum, ids: &[BrokerId]) -> Result<PreRestart, BrokerId> {
    if let Some(unknown) = ids.iter().find(|id| image.broker(**id).is_none()) {
        return Err(*unknown);
    }
    let mut result = PreRestart::default();
    for topic in image.topics() {
        for (number, p) in (0..).zip(&topic.partitions) {
            match impact_of(image, p, topic.min_in_sync(p), ids) {
                Impact::Nothing => {}
                Impact::Blocking(why) => result.blocking.push(&topic.name, number, why),
                Impact::Unavoidable(why) => result.unavoidable.push(&topic.name, number, why),
            }
        }
    }
    result.reasons.extend(quorum_risk(quorum, ids).or_else(|| quorum.why_uncertain()));
    Ok(result)
}

/// The risks of discarding this broker's disk: partitions that are in sync nowhere else, and the quorum. `None` if no such
/// broker is registered.
pub fn disk_loss(
    image: &MetadataImage,
    quorum: &Quorum,
    id: BrokerId,
) -> Option<(AffectedList, Option<String>)> {
    image.broker(id)?;
    let mut at_risk = AffectedList::default();
    for (topic, number, p) in all_partitions(image).filter(|(_, _, p)| p.replicas.contains(&id)) {
        if !p.isr.iter().any(|other| *other != id && is_active(image, *other)) {
            let why =
                if p.replicas.len() == 1 { "it has only one replica" } else { "no other replica is in sync" };
            at_risk.push(&topic.name, number, why.to_string());
        }
    }
    let only_voter =
        (quorum.voters == [id]).then(|| format!("broker {id} is the only voter of the metadata quorum"));
    Some((at_risk, only_voter.or_else(|| quorum_risk(quorum, &[id])).or_else(|| quorum.why_uncertain())))
}

/// Why the quorum would lose its majority without these brokers. A single voter may stop: the quorum cannot work without
/// it at any time.
fn quorum_risk(quorum: &Quorum, ids: &[BrokerId]) -> Option<String> {
    let voters = quorum.voters.len();
    let stopping: Vec<String> =
        quorum.voters.iter().filter(|v| ids.contains(v)).map(BrokerId::to_string).collect();
    if voters <= 1 || stopping.is_empty() {
        return None;
    }

    let majority = voters / 2 + 1;
    let others = quorum.voters.iter().filter(|v| !ids.contains(v) && quorum.caught_up.contains(v)).count();
    (others < majority).then(|| {
        let noun = if stopping.len() == 1 { "broker" } else { "brokers" };
        let stopping = stopping.join(", ");
        format!(
            "the metadata quorum would stop: without {noun} {stopping}, only {others} of its {voters} voters \
             are known to be caught up, and {majority} are needed"
        )
    })
}

/// The progress of a broker after its restart.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PostRestart {
    /// The number of replicas on the broker, without those that it is still copying for a reassignment.
    pub replicas: usize,
    /// The number of its replicas that are in sync.
    pub in_sync: usize,
    /// The reasons why the broker has not caught up; empty when it has.
    pub waiting_for: Vec<String>,
}

impl PostRestart {
    /// The percentage of replicas that are in sync; rounded down, so that 100 means all.
    pub fn percent(&self) -> f64 {
        match self.replicas {
            0 => 100.0,
            all => (self.in_sync * 1000 / all) as f64 / 10.0,
        }
    }
}

/// Whether this broker is back in every ISR that it belongs to; `None` if no such broker is registered.
pub fn post_restart(image: &MetadataImage, id: BrokerId) -> Option<PostRestart> {
    const NAMED: usize = 5;
    let broker = image.broker(id)?;

    let mut result = PostRestart::default();
    let mut behind = Vec::new();
    for (topic, number, p) in all_partitions(image) {
        if !p.established().any(|replica| replica == id) {
            continue;
        }
        result.replicas += 1;
        if p.isr.contains(&id) {
            result.in_sync += 1;
        } else if behind.len() < NAMED {
            behind.push(format!("{}-{number}", topic.name));
        }
    }

    if broker.fenced {
        result.waiting_for.push(format!("broker {id} is fenced"));
    }
    let missing = result.replicas - result.in_sync;
    if missing > 0 && broker.maintenance.draining {
        result
            .waiting_for
            .push(format!("broker {id} is drained: undo the drain, so that its replicas can be in sync"));
    }
    if missing > 0 {
        let more = if missing > behind.len() { ", …" } else { "" };
        let replicas = result.replicas;
        let names = behind.join(", ");
        result.waiting_for.push(format!("{missing} of {replicas} replicas are not in sync: {names}{more}"));
    }
    Some(result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{apply, cluster, ids, topic};
    use crate::{Intent, NewTopic, create_topics, fence_broker};

    /// Three brokers, and a topic of one partition on `replicas` with this `min.insync.replicas`.
    fn with(replicas: &[i32], min_isr: u32) -> MetadataImage {
        let image = cluster(&[(1, None), (2, None), (3, None)]);
        add(&image, "t", replicas, min_isr)
    }

    fn add(image: &MetadataImage, name: &str, replicas: &[i32], min_isr: u32) -> MetadataImage {
        let replicas = replicas.iter().map(|id| BrokerId(*id)).collect();
        let configs = vec![("min.insync.replicas".to_string(), Some(min_isr.to_string()))];
        let new =
            NewTopic { assignments: vec![(0, replicas)], replication_factor: -1, configs, ..topic(name, -1) };
        let mut fresh = ids(7_000 + image.topic_count() as u128);
        let (records, answers) = create_topics(image, &[new], Intent::Apply, &mut fresh);
        answers.into_iter().for_each(|(name, result)| drop(result.unwrap_or_else(|e| panic!("{name}: {e}"))));
        apply(image, &records)
    }

    fn without(image: &MetadataImage, id: i32) -> MetadataImage {
        let epoch = image.broker(BrokerId(id)).unwrap().broker_epoch;
        apply(image, &fence_broker(image, BrokerId(id), epoch, &[]).unwrap().0)
    }

    fn alone() -> Quorum {
        Quorum { voters: vec![BrokerId(1)], caught_up: vec![BrokerId(1)], ..Quorum::default() }
    }

    fn ask(image: &MetadataImage, id: i32) -> PreRestart {
        pre_restart(image, &alone(), &[BrokerId(id)]).unwrap()
    }

    #[test]
    fn a_disk_may_be_lost_only_if_partitions_and_quorum_are_elsewhere() {
        use crate::testing::{broker_ids, brokers, in_sync, replicated};
        let image = replicated(&brokers(3), "t", &[1, 2], 1);
        let risks = |isr: &[i32], caught_up: &[i32]| {
            let quorum = Quorum {
                voters: broker_ids(&[1, 2, 3]),
                caught_up: broker_ids(caught_up),
                ..Quorum::default()
            };
            let (partitions, quorum) = disk_loss(&in_sync(&image, isr), &quorum, BrokerId(1)).unwrap();
            (partitions.count, quorum.is_some())
        };
        assert_eq!(risks(&[1, 2], &[2, 3]), (0, false));
        assert_eq!(risks(&[1], &[1, 2, 3]), (1, false));
        assert_eq!(risks(&[1, 2], &[1, 2]), (0, true));
    }

    #[test]
    fn partitions_offline_in_any_order_are_unavoidable() {
        for (replicas, min_isr, words) in [
            (&[1][..], 1, "only one replica"),
            (&[1], 2, "only one replica"),
            (&[1, 2], 2, "will reject acks=all"),
            (&[1, 2, 3], 3, "3 replicas and min.insync.replicas=3"),
        ] {
            let result = ask(&with(replicas, min_isr), 1);
            assert_eq!((result.is_safe(), result.blocking.count, result.unavoidable.count), (true, 0, 1));
            let affected = &result.unavoidable.partitions[0];
            assert_eq!((&*affected.topic, affected.partition), ("t", 0));
            assert!(affected.reason.contains(words), "{}", affected.reason);
        }
    }

    #[test]
    fn nothing_is_affected_while_enough_others_are_in_sync() {
        for (replicas, min_isr) in [(&[1, 2][..], 1), (&[1, 2, 3], 2), (&[1, 2, 3], 1)] {
            let result = ask(&with(replicas, min_isr), 1);
            assert_eq!(result, PreRestart::default(), "{replicas:?} {min_isr}");
        }
        let elsewhere = ask(&with(&[2, 3], 2), 1);
        assert_eq!(elsewhere, PreRestart::default());
    }

    #[test]
    fn partitions_that_another_order_keeps_available_are_blocking() {
        // Broker 3 is away: 2 of 3 are in sync.
        let image = without(&with(&[1, 2, 3], 2), 3);
        let result = ask(&image, 1);
        assert_eq!((result.is_safe(), result.blocking.count, result.unavoidable.count), (false, 1, 0));
        assert!(result.blocking.partitions[0].reason.contains("1 of its 3 replicas"), "{result:?}");
        // A broker that is not in the ISR may stop.
        assert!(ask(&image, 3).is_safe());
        // For the last replica in sync, the restart is blocking even if min.insync.replicas is not reached, since
        // consumers could still read.
        for min_isr in [1, 2] {
            let image = without(&with(&[1, 2], min_isr), 2);
            let result = ask(&image, 1);
            assert_eq!((result.blocking.count, result.unavoidable.count), (1, 0));
            assert!(result.blocking.partitions[0].reason.contains("would be offline"), "{result:?}");
        }
    }

    /// As in Kafka, a topic with fewer replicas than `min.insync.replicas` accepts `acks=all` while all are in sync.
    #[test]
    fn no_more_replicas_have_to_be_in_sync_than_there_are() {
        for (replicas, min_isr, needed) in [(&[1][..], 2, 1), (&[1, 2], 3, 2), (&[1, 2, 3], 2, 2)] {
            let image = with(replicas, min_isr);
            let topic = image.topic("t").unwrap();
            assert_eq!(topic.min_in_sync(&topic.partitions[0]), needed, "{replicas:?} {min_isr}");
        }
    }

    #[test]
    fn long_lists_are_cut_and_counted_whole() {
        let mut image = with(&[1], 1);
        for n in 0..AffectedList::SHOWN + 20 {
            image = add(&image, &format!("u{n:03}"), &[1], 1);
        }
        let result = ask(&image, 1);
        assert_eq!(result.unavoidable.count, AffectedList::SHOWN + 21);
        assert_eq!(result.unavoidable.partitions.len(), AffectedList::SHOWN);
        assert_eq!(&*result.unavoidable.partitions[1].topic, "u000");
    }

    #[test]
    fn a_quorum_keeps_its_majority() {
        let image = with(&[2, 3], 1);
        let all = [BrokerId(1), BrokerId(2), BrokerId(3)];
        let ask = |voters: &[BrokerId], caught_up: &[BrokerId]| {
            let quorum =
                Quorum { voters: voters.to_vec(), caught_up: caught_up.to_vec(), ..Quorum::default() };
            pre_restart(&image, &quorum, &[BrokerId(1)]).unwrap()
        };
        assert!(ask(&all, &all).is_safe());
        assert!(ask(&all[..1], &all[..1]).is_safe(), "a single voter has no better moment");
        assert!(ask(&all[1..], &[]).is_safe(), "no voter");
        for (voters, caught_up) in [(&all[..], &all[..2]), (&all[..2], &all[..2]), (&all[..], &all[..0])] {
            let result = ask(voters, caught_up);
            assert!(
                !result.is_safe() && result.reasons[0].contains("metadata quorum would stop"),
                "{result:?}"
            );
        }
    }

    #[test]
    fn nothing_is_safe_for_whoever_cannot_know_that_a_change_of_the_voters_is_committed() {
        let (image, departing) = (with(&[1], 1), BrokerId(3));
        for is_uncertain in [false, true] {
            let quorum = Quorum { is_uncertain, ..alone() };
            assert_eq!(pre_restart(&image, &quorum, &[departing]).unwrap().is_safe(), !is_uncertain);
            assert_eq!(disk_loss(&image, &quorum, departing).unwrap().1.is_some(), is_uncertain);
            let left = crate::remaining(&image, &quorum, departing, crate::Operation::Decommission);
            assert_eq!(left.reasons.is_empty(), !is_uncertain);
        }
    }

    #[test]
    fn no_restart_waits_for_a_replica_that_is_being_added() {
        use crate::testing::reassigned;
        let moving = reassigned(&with(&[1], 1), &[2]);
        assert_eq!(post_restart(&moving, BrokerId(2)).unwrap(), PostRestart::default());
        let source = ask(&moving, 1);
        assert_eq!((source.is_safe(), source.unavoidable.count), (true, 1));
        let drain = crate::remaining(&moving, &alone(), BrokerId(1), crate::Operation::Drain);
        assert_eq!((drain.pending.count, drain.unavoidable.count), (0, 1));
    }

    #[test]
    fn brokers_may_stop_together_unless_something_depends_on_several_of_them() {
        use crate::testing::{broker_ids, brokers, replicated, stopped};
        let ask = |image: &MetadataImage, voters: &[i32]| {
            let quorum =
                Quorum { voters: broker_ids(voters), caught_up: broker_ids(voters), ..Quorum::default() };
            pre_restart(image, &quorum, &broker_ids(&[1, 2])).unwrap()
        };
        for (replicas, min_isr, blocking, unavoidable) in [
            (&[2, 3, 4][..], 2, 0, 0),
            (&[1, 2, 3], 1, 0, 0),
            (&[2], 1, 0, 1),
            (&[1, 2, 3], 2, 1, 0),
            (&[1, 2, 3], 3, 1, 0),
            (&[1, 2], 1, 1, 0),
        ] {
            let image = replicated(&brokers(4), "t", replicas, min_isr);
            // The answer is the same when the first of them has gone.
            for result in [ask(&image, &[1, 3, 4]), ask(&stopped(&image, 1), &[1, 3, 4])] {
                assert_eq!((result.blocking.count, result.unavoidable.count), (blocking, unavoidable));
                assert_eq!(result.is_safe(), blocking == 0, "{replicas:?} {min_isr}");
            }
        }
        let shared = ask(&replicated(&brokers(4), "t", &[1, 2, 3], 2), &[1, 2, 3]);
        assert!(shared.blocking.partitions[0].reason.starts_with("2 of its 3 replicas are on these brokers"));
        assert!(shared.reasons[0].contains("without brokers 1, 2, only 1 of its 3 voters"), "{shared:?}");
        let elsewhere_down = stopped(&replicated(&brokers(4), "t", &[2, 3, 4], 2), 4);
        assert!(!ask(&elsewhere_down, &[1]).is_safe());
    }

    #[test]
    fn a_broker_has_caught_up_when_it_is_in_every_isr_again() {
        let image = add(&with(&[1, 2, 3], 1), "u", &[2, 3], 1);
        let back = post_restart(&image, BrokerId(1)).unwrap();
        assert_eq!((back.replicas, back.in_sync, back.percent(), back.waiting_for.len()), (1, 1, 100.0, 0));

        let image = without(&image, 2);
        let away = post_restart(&image, BrokerId(2)).unwrap();
        assert_eq!((away.replicas, away.in_sync, away.percent()), (2, 0, 0.0));
        assert_eq!(away.waiting_for, ["broker 2 is fenced", "2 of 2 replicas are not in sync: t-0, u-0"]);
        assert_eq!(post_restart(&image, BrokerId(3)).unwrap().waiting_for, Vec::<String>::new());
        let nearly = PostRestart { replicas: 10_000, in_sync: 9_999, waiting_for: Vec::new() };
        assert_eq!(nearly.percent(), 99.9);
    }

    #[test]
    fn unregistered_brokers_have_no_result() {
        let image = with(&[1], 1);
        assert_eq!(pre_restart(&image, &alone(), &[BrokerId(1), BrokerId(9)]), Err(BrokerId(9)));
        assert_eq!(post_restart(&image, BrokerId(9)), None);
    }
}
