mod divergence;
mod early_acks;

use std::collections::BTreeSet;

use bytes::Bytes;
use chronik_base_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionEpoch, ProducerEpoch, ProducerId, TopicId, TopicIdPartition,
    Uuid, WalPosition,
};
use chronik_base_protocol::record_batch::{BatchBuilder, BatchHeader, Batches, Crc, EndMarker, patch_base};

use super::*;
use crate::log::{Effect, PartitionLog, Replica};
use crate::metadata::PartitionImage;
use crate::wal::format::{EntryKind, Item};

const LAG_MAX_MS: i64 = 10_000;

fn image(leader_epoch: i32, partition_epoch: i32, isr: &[i32]) -> PartitionImage {
    PartitionImage {
        reassignment: None,
        replicas: [1, 2, 3].map(BrokerId).to_vec(),
        isr: isr.iter().copied().map(BrokerId).collect(),
        elr: Vec::new(),
        early_acks: Default::default(),
        crashes: Default::default(),
        leader: BrokerId(1),
        leader_epoch: LeaderEpoch(leader_epoch),
        partition_epoch: PartitionEpoch(partition_epoch),
        last_leader: None,
        unclean_epoch: None,
        is_loss_accepted: false,
        is_manual: false,
    }
}

/// A follower that is not in sync.
fn follower_in(leader_epoch: i32) -> Follower {
    Follower::new(BrokerId(2), &image(leader_epoch, 1, &[1]))
}

/// One broker's replica. Everything that it writes is flushed at once.
struct Node {
    replica: Replica<()>,
    batches: Vec<Vec<u8>>,
    entries: u64,
}

impl Node {
    /// The log has these epochs, with so many batches of one record each.
    fn with(epochs: &[(i32, i64)]) -> Node {
        let mut node =
            Node { replica: Replica::new(PartitionLog::empty(10), None), batches: Vec::new(), entries: 0 };
        node.replica.set_commit_limit(0, drop);
        for (epoch, batches) in epochs {
            node.replica.follow(LeaderEpoch(*epoch)).unwrap();
            (0..*batches).for_each(|_| node.append(*epoch));
        }
        node
    }

    fn log(&self) -> &PartitionLog {
        &self.replica.log
    }

    fn append(&mut self, epoch: i32) {
        let offset = self.log().log_end();
        let builder = BatchBuilder::new().at(offset, LeaderEpoch(epoch));
        let builder = builder.producer(ProducerId(1), ProducerEpoch(0), offset as i32);
        self.replicate(&builder.record(offset, None, None).build());
    }

    fn write(&mut self, kind: EntryKind, (first, last): (Offset, Offset), epoch: LeaderEpoch, body: &[u8]) {
        self.entries += 1;
        let tp = TopicIdPartition { topic_id: TopicId(Uuid::from_u128(1)), partition: 0 };
        let body_len = body.len() as u32;
        let item = Item { kind, tp, first, last, leader_epoch: epoch, body_at: 0, body_len, records: 1 };
        let at = WalPosition(self.entries * 4096);
        let effect = self.replica.durable(&item, at, body.to_vec().into(), drop).unwrap();
        assert_ne!(effect, Effect::None);
    }

    fn replicate(&mut self, batches: &[u8]) {
        for entry in self.replica.replicate(batches, 0).unwrap() {
            let body = &batches[entry.bytes];
            self.write(EntryKind::Append, (entry.first, entry.last_offset), entry.leader_epoch, body);
        }
        self.batches
            .extend(Batches::new(batches, Crc::Check).map(|batch| batches[batch.unwrap().1].to_vec()));
    }

    fn truncate(&mut self, end: Offset, epoch: LeaderEpoch) {
        self.write(EntryKind::Truncate, (end, end), epoch, &[]);
        let kept = self.log().log_start()..end;
        self.batches.retain(|batch| kept.contains(&offset_of(batch)));
        self.replica.copied(end).unwrap();
        let truncated_at = self.log().truncated_at();
        assert!(self.replica.log.checkpointed(truncated_at));
    }

    fn lead(&mut self, image: &PartitionImage, min_in_sync: usize) -> Leader {
        self.replica.log.become_leader(image.leader_epoch).unwrap();
        Leader::new(image.leader, image, min_in_sync, self.log(), 0)
    }

    /// Follows until there is nothing more to fetch. Returns the offsets to which the log was truncated.
    fn follow(&mut self, leader: &mut Leader, at: &Node) -> Vec<Offset> {
        if self.log().epoch() < leader.epoch() {
            self.replica.follow(leader.epoch()).unwrap();
        }
        let (mut follower, mut cuts) = (follower_in(leader.epoch().0), Vec::new());
        loop {
            let fetch = follower.next(self.log()).unwrap();
            let found = match leader.fetched(BrokerId(2), &fetch, at.log(), 0).unwrap() {
                Ok(from) => {
                    let next = at.batches.iter().filter(|batch| offset_of(batch) >= from);
                    let batches = next.take(2).flatten().copied().collect::<Vec<u8>>();
                    FetchResult::records(&fetch, batches.into(), at.log(), true)
                }
                Err(found) => found,
            };
            let answer = Answer { to: fetch, found };
            match (follower.answered(&answer, &mut self.replica.log, 0).unwrap(), answer.found) {
                (Step::Append, FetchResult::Records { batches, .. }) if batches.is_empty() => return cuts,
                (Step::Append, FetchResult::Records { batches, .. }) => self.replicate(&batches),
                (Step::Truncate(end), _) => {
                    assert_eq!(follower.next(self.log()), None, "it waits for the truncation");
                    let late = Answer { to: fetch, found: FetchResult::restart_at(0) };
                    assert_eq!(follower.answered(&late, &mut self.replica.log, 0), Ok(Step::Ignore));
                    self.truncate(end, leader.epoch());
                    cuts.push(end);
                }
                (step, found) => panic!("{step:?} for {found:?}"),
            }
        }
    }
}

fn offset_of(batch: &[u8]) -> Offset {
    BatchHeader::parse(batch).unwrap().base_offset
}

type Epochs = &'static [(i32, i64)];

/// The logs of a follower and its leader, as epochs with their numbers of records, and where the follower's is cut.
const CASES: [(Epochs, Epochs, &[Offset]); 6] = [
    (&[], &[(1, 3)], &[]),
    (&[(1, 3)], &[(1, 5)], &[]),
    (&[(1, 5)], &[(1, 3), (2, 4)], &[3]),
    // An epoch of which the leader knows nothing.
    (&[(1, 3), (2, 2)], &[(1, 4), (3, 2)], &[3]),
    // Elections without a common record (KIP-279).
    (&[(1, 2), (2, 2), (4, 3)], &[(1, 2), (3, 2), (5, 2)], &[4, 2]),
    (&[(1, 5)], &[(2, 1)], &[0]),
];

#[test]
fn a_follower_removes_exactly_what_its_leader_lacks() {
    for (own, leads, cuts) in CASES {
        let (mut node, mut other) = (Node::with(own), Node::with(leads));
        let mut leader = other.lead(&image(9, 1, &[1, 2]), 2);
        assert_eq!(node.follow(&mut leader, &other), cuts, "{own:?} follows {leads:?}");
        assert_eq!(node.batches, other.batches);
        assert_eq!(leader.commit_limit(other.log()), other.log().log_end());
    }
}

/// The high watermark of a follower may be behind that of its leader: truncating there would lose committed records.
#[test]
fn a_follower_keeps_what_its_leader_has_whatever_its_high_watermark() {
    let (mut node, mut other) = (Node::with(&[(1, 5)]), Node::with(&[(1, 5)]));
    let mut leader = other.lead(&image(2, 1, &[1, 2]), 2);
    assert_eq!((node.log().high_watermark(), node.follow(&mut leader, &other)), (0, vec![]));
}

/// An old leader has records that were never committed, at offsets below the new leader's high watermark.
#[test]
fn the_high_watermark_is_not_taken_before_the_log_is_truncated() {
    let (mut old, mut new) = (Node::with(&[(1, 5)]), Node::with(&[(1, 3), (2, 2)]));
    old.replica.set_commit_limit(2, drop);
    new.replica.set_commit_limit(5, drop);
    let mut leader = new.lead(&image(3, 1, &[1]), 1);
    old.replica.follow(LeaderEpoch(3)).unwrap();
    let to = follower_in(3).next(old.log()).unwrap();
    let found = leader.fetched(BrokerId(2), &to, new.log(), 0).unwrap();
    assert_eq!(
        found,
        Err(FetchResult::Diverges { epoch: LeaderEpoch(1), end: 3 }),
        "it has no high watermark"
    );
    assert_eq!((old.follow(&mut leader, &new), old.log().high_watermark()), (vec![3], 2));
    assert_eq!(old.batches, new.batches);
}

/// A marker that was not committed may be lost with its leader. The next one has an open transaction, until the marker is
/// written again.
#[test]
fn a_transaction_ends_with_a_committed_marker() {
    let producer = (ProducerId(7), ProducerEpoch(0));
    let begun = BatchBuilder::new().at(0, LeaderEpoch(1)).producer(producer.0, producer.1, 0).transactional();
    let marker =
        EndMarker { producer_id: producer.0, producer_epoch: producer.1, coordinator_epoch: 1, commit: true };
    let mut node = Node::with(&[]);
    node.replica.follow(LeaderEpoch(1)).unwrap();
    node.replicate(&begun.record(0, None, None).build());
    node.replica.set_commit_limit(1, drop);
    let stable = |node: &Node| (node.log().last_stable_offset(), node.log().high_watermark());
    for (epoch, limit, expected) in [(2, 1, (0, 1)), (3, 2, (2, 2))] {
        node.replica.follow(LeaderEpoch(epoch)).unwrap();
        let mut bytes = marker.batch(0);
        patch_base(&mut bytes, 1, LeaderEpoch(epoch)).unwrap();
        node.replicate(&bytes);
        node.replica.set_commit_limit(limit, drop);
        assert_eq!(stable(&node), expected);
        if limit == 1 {
            node.truncate(1, LeaderEpoch(epoch));
            assert_eq!(stable(&node), (0, 1), "its marker is gone");
        }
    }
}

#[test]
fn committed_records_are_never_truncated() {
    let (mut node, mut other) = (Node::with(&[(1, 5)]), Node::with(&[(1, 3)]));
    node.replica.set_commit_limit(4, drop);
    let mut leader = other.lead(&image(2, 1, &[1, 2]), 2);
    node.replica.follow(LeaderEpoch(2)).unwrap();
    let mut follower = follower_in(2);
    let to = follower.next(node.log()).unwrap();
    assert!(leader.should_transfer_leadership(BrokerId(2), &to, other.log()));
    let found = leader.fetched(BrokerId(2), &to, other.log(), 0).unwrap().unwrap_err();
    let lost = follower.answered(&Answer { to, found }, &mut node.replica.log, 0);
    assert_eq!(lost, Err(FollowError::LostRecords { end: 3, high_watermark: 4 }));
}

/// Its end may be the same as the leader's.
#[test]
fn an_incomplete_log_begins_anew_when_there_is_a_leader() {
    let (mut node, mut other) = (Node::with(&[(1, 5)]), Node::with(&[(1, 5)]));
    node.replica.set_commit_limit(5, drop);
    node.replica.log.set_incomplete();
    let mut leader = other.lead(&image(2, 1, &[1]), 1);
    node.replica.follow(LeaderEpoch(2)).unwrap();
    let mut follower = follower_in(2);
    let to = follower.next(node.log()).unwrap();
    assert_eq!((to.from, to.flushed, to.last_epoch), (0, -1, None), "not in sync, even with an empty leader");
    assert_eq!((node.follow(&mut leader, &other), node.log().is_incomplete()), (vec![0], false));
    assert_eq!(node.batches, other.batches);
    node.replica.log.set_incomplete();
    node.replica.log.become_leader(LeaderEpoch(3)).unwrap();
    assert!(!node.log().is_incomplete(), "the others copy what the leader has");
}

/// What a follower says about its log.
fn fetch(leader_epoch: i32, from: Offset, flushed: Offset) -> Fetch {
    let last_epoch = Some(LeaderEpoch(1));
    Fetch { leader_epoch: LeaderEpoch(leader_epoch), from, last_epoch, flushed, ..Fetch::default() }
}

fn isr(ids: &[i32]) -> BTreeSet<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

#[test]
fn only_what_all_in_sync_replicas_have_flushed_is_committed() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead(&image(2, 1, &[1, 2, 3]), 2);
    let limit = |leader: &Leader| leader.commit_limit(node.log());
    assert_eq!(limit(&leader), 0, "nobody has said anything");
    assert_eq!(leader.fetched(BrokerId(2), &fetch(2, 8, 6), node.log(), 0), Some(Ok(8)));
    assert_eq!(leader.fetched(BrokerId(3), &fetch(2, 5, 4), node.log(), 0), Some(Ok(5)));
    assert_eq!(limit(&leader), 4, "appended, but not flushed");
    leader.fetched(BrokerId(3), &fetch(2, 8, 8), node.log(), 0);
    leader.fetched(BrokerId(2), &fetch(2, 7, 5), node.log(), 0);
    assert_eq!(limit(&leader), 6, "an old request has arrived late");
    assert_eq!(leader.fetched(BrokerId(2), &fetch(1, 8, 8), node.log(), 0), None, "of another epoch");
    assert_eq!(leader.fetched(BrokerId(4), &fetch(2, 8, 8), node.log(), 0), None, "no replica");
    let diverges = leader.fetched(BrokerId(2), &fetch(2, 9, 9), node.log(), 0);
    assert_eq!(diverges, Some(Err(FetchResult::Diverges { epoch: LeaderEpoch(1), end: 8 })));
    assert_eq!(limit(&leader), 6, "what differs does not count");
}

/// The controller may not have accepted a removal yet, or have accepted an addition already.
#[test]
fn proposed_members_count_already_and_removed_ones_still() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead(&image(2, 1, &[1, 2]), 1);
    leader.fetched(BrokerId(2), &fetch(2, 8, 5), node.log(), 0);
    assert_eq!(leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])), None);
    let proposal = leader.proposal(node.log(), LAG_MAX_MS + 1, LAG_MAX_MS, &isr(&[])).unwrap();
    assert_eq!((proposal.isr, proposal.partition_epoch), (isr(&[1]), PartitionEpoch(1)));
    assert_eq!(leader.commit_limit(node.log()), 5, "cut off from all others, it commits nothing");
    leader.decided(&image(2, 1, &[1, 2]));
    assert!(
        leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])).is_some(),
        "not decided yet: it is sent again"
    );
    leader.decided(&image(2, 2, &[1]));
    assert_eq!(leader.commit_limit(node.log()), Offset::MAX);
    leader.fetched(BrokerId(3), &fetch(2, 8, 8), node.log(), 0);
    assert_eq!(leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])).unwrap().isr, isr(&[1, 3]));
    assert_eq!(leader.commit_limit(node.log()), 8);
}

/// A follower that has started again may have lost its disk, and the controller may refuse it (KIP-903).
#[test]
fn a_follower_that_has_started_again_counts_from_nothing() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead(&image(2, 1, &[1, 2]), 1);
    for follower in [2, 3] {
        leader.fetched(BrokerId(follower), &fetch(2, 8, 8), node.log(), 0);
    }
    let proposal = leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])).unwrap();
    assert_eq!((&proposal.isr, leader.commit_limit(node.log())), (&isr(&[1, 2, 3]), 8));
    leader.forget(BrokerId(3));
    assert_eq!((leader.commit_limit(node.log()), leader.lag(node.log())), (0, 8), "it is still proposed");
    leader.refused(&proposal);
    assert_eq!(
        (leader.commit_limit(node.log()), leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[]))),
        (8, None)
    );
    leader.set_min_in_sync(3);
    assert!(!leader.can_commit());
}

/// A dead replica may have everything. Records that came later would wait for it if it was proposed.
#[test]
fn whoever_has_left_is_proposed_only_when_it_asks_again() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead(&image(2, 1, &[1, 2, 3]), 1);
    let ask = |leader: &mut Leader, follower| {
        leader.fetched(BrokerId(follower), &fetch(2, 8, 8), node.log(), 0);
        leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[]))
    };
    assert_eq!((ask(&mut leader, 2), ask(&mut leader, 3)), (None, None));
    leader.decided(&image(2, 2, &[1, 2]));
    assert_eq!(ask(&mut leader, 2), None);
    let proposal = ask(&mut leader, 3).unwrap();
    assert_eq!(proposal.isr, isr(&[1, 2, 3]));
    leader.refused(&proposal);
    assert_eq!(ask(&mut leader, 2), None);
    assert_eq!(leader.lag(node.log()), 0, "what it has is still known");
    assert!(ask(&mut leader, 3).is_some());
}

/// It has everything, but its broker was being drained when it last asked, and may be unreachable by now.
#[test]
fn whoever_was_not_wanted_is_proposed_only_when_it_asks_again() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead(&image(2, 1, &[1, 2]), 1);
    let mut ask = |follower, draining: &[i32]| {
        leader.fetched(BrokerId(follower), &fetch(2, 8, 8), node.log(), 0);
        leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(draining)).map(|proposal| proposal.isr)
    };
    assert_eq!([ask(3, &[3]), ask(2, &[]), ask(3, &[])], [None, None, Some(isr(&[1, 2, 3]))]);
}

#[test]
fn below_the_minimum_nothing_is_committed() {
    let mut node = Node::with(&[(1, 8)]);
    node.replica.set_commit_limit(3, drop);
    let mut leader = node.lead(&image(2, 1, &[1]), 2);
    assert_eq!((leader.can_commit(), leader.commit_limit(node.log())), (false, 3));
    leader.fetched(BrokerId(2), &fetch(2, 8, 8), node.log(), 0);
    leader.decided(&image(2, 2, &[1, 2]));
    assert_eq!((leader.can_commit(), leader.commit_limit(node.log())), (true, 8));
}

/// The previous leader may have committed records that the high watermark here does not cover yet.
#[test]
fn a_replica_joins_when_it_has_all_that_earlier_leaders_have_committed() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead(&image(2, 1, &[1, 2]), 1);
    leader.fetched(BrokerId(3), &fetch(2, 7, 7), node.log(), 0);
    assert_eq!(
        (node.log().high_watermark(), leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[]))),
        (0, None)
    );
    leader.fetched(BrokerId(3), &fetch(2, 8, 8), node.log(), 0);
    assert_eq!(leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])).unwrap().isr, isr(&[1, 2, 3]));
}

#[test]
fn a_follower_leaves_when_it_does_not_keep_up() {
    let mut leader = Node::with(&[(1, 8)]).lead(&image(2, 1, &[1, 2]), 1);
    // Each time, the leader has two more records. The follower is one request behind, which is fine, and then stands still.
    for (step, flushed, leaves) in
        [(0, 8, false), (1, 8, false), (2, 10, false), (3, 12, false), (4, 12, true)]
    {
        let (node, now_ms) = (Node::with(&[(1, 8 + 2 * step)]), step * 6000);
        leader.fetched(BrokerId(2), &fetch(2, flushed, flushed), node.log(), now_ms);
        assert_eq!(
            leader.proposal(node.log(), now_ms, LAG_MAX_MS, &isr(&[])).is_some(),
            leaves,
            "after {now_ms} ms"
        );
    }
}

#[test]
fn producers_wait_for_replicas_in_sync_that_do_not_keep_up() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead(&image(2, 1, &[1, 2]), 1);
    let mut pause_ms = |follower: i32, flushed, now_ms| {
        leader.fetched(BrokerId(follower), &fetch(2, 8, flushed), node.log(), now_ms);
        leader.pause_ms(BrokerId(follower), now_ms)
    };
    assert_eq!([pause_ms(2, 4, 5_000), pause_ms(2, 6, 6_000)], [0, 0], "it may have been idle before");
    assert_eq!([pause_ms(2, 7, 7_000), pause_ms(2, 8, 8_000)], [500, 0]);
    assert_eq!([pause_ms(3, 4, 5_000), pause_ms(3, 4, 8_000)], [0, 0], "nobody waits for it to join");
}

#[test]
fn consumers_read_from_the_most_caught_up_replica_near_to_them() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead(&image(2, 1, &[1, 2, 3]), 1);
    let preferred = |leader: &Leader, offset: Offset, near: &[i32]| {
        leader.preferred_read_replica(offset, |id| near.contains(&id.0)).map(|id| id.0)
    };
    assert_eq!(preferred(&leader, 0, &[2, 3]), None, "nobody has said what it has");
    let later = |flushed: Offset| Fetch { log_start: 4, ..fetch(2, flushed, flushed) };
    leader.fetched(BrokerId(2), &fetch(2, 6, 6), node.log(), 1);
    leader.fetched(BrokerId(3), &later(7), node.log(), 2);
    for (offset, near, expected) in [
        (5, &[2, 3][..], Some(3)),
        (7, &[2, 3], Some(3)),
        (8, &[2, 3], None),
        (3, &[2, 3], Some(2)),
        (3, &[3], None),
        (5, &[2], Some(2)),
        (5, &[1, 2, 3], None),
        (5, &[], None),
    ] {
        assert_eq!(preferred(&leader, offset, near), expected, "offset {offset}, near to {near:?}");
    }
    leader.fetched(BrokerId(2), &fetch(2, 8, 8), node.log(), 3);
    assert_eq!(preferred(&leader, 5, &[2, 3]), Some(2));
    leader.fetched(BrokerId(3), &later(8), node.log(), 4);
    assert_eq!(preferred(&leader, 5, &[2, 3]), Some(3), "it was in sync later");
    leader.decided(&image(2, 2, &[1, 3]));
    assert_eq!(preferred(&leader, 5, &[2]), None, "it is not in sync");
}

/// The log of a follower that lacks deleted records begins anew, where the leader's first batch begins.
#[test]
fn deleted_records_are_not_waited_for() {
    let mut node = Node::with(&[(1, 8)]);
    node.replica.set_commit_limit(8, drop);
    let mut leader = node.lead(&image(2, 1, &[1, 2]), 1);
    node.replica.log.advance_log_start(6).unwrap();
    let to = fetch(2, 4, 4);
    assert_eq!(leader.fetched(BrokerId(3), &to, node.log(), 0), Some(Ok(6)));
    let sixth = || Bytes::from(node.batches[6].clone());
    let deleted = FetchResult::records(&to, sixth(), node.log(), true);
    assert!(
        matches!(&deleted, FetchResult::Deleted { begins: 6, restart } if restart.why == RestartReason::Deleted)
    );
    assert!(matches!(
        FetchResult::records(&fetch(2, 6, 6), sixth(), node.log(), true),
        FetchResult::Records { .. }
    ));
    assert_eq!(FetchResult::records(&to, Bytes::new(), node.log(), true), deleted, "nothing is left");

    let mut behind = Node::with(&[(1, 4)]);
    behind.replica.follow(LeaderEpoch(2)).unwrap();
    let mut follower = follower_in(2);
    let to = follower.next(behind.log()).unwrap();
    assert_eq!(
        follower.answered(&Answer { to, found: deleted }, &mut behind.replica.log, 0),
        Ok(Step::Truncate(6))
    );
    behind.truncate(6, LeaderEpoch(2));
    let next = follower.next(behind.log()).unwrap();
    assert_eq!((next.from, next.last_epoch, behind.log().log_start()), (6, Some(LeaderEpoch(1)), 6));
    assert_eq!(leader.fetched(BrokerId(3), &next, node.log(), 0), Some(Ok(6)));
}
