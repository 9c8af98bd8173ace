//! Replicas stay alike where replication meets compaction, deletion, unclean elections and full disks.

use super::*;

impl Node {
    /// Everything is committed, and this broker leads in this epoch.
    fn lead_all(&mut self, epoch: i32, isr: &[i32]) -> Leader {
        self.replica.set_commit_limit(self.log().log_end(), drop);
        self.lead(&image(epoch, 1, isr), 2)
    }

    fn compact_away(&mut self, offsets: std::ops::Range<Offset>) {
        self.batches.retain(|batch| !offsets.contains(&offset_of(batch)));
    }

    fn delete_before(&mut self, offset: Offset) {
        self.write(EntryKind::LogStart, (offset, offset), LeaderEpoch(-1), &[]);
        self.compact_away(0..offset);
    }

    fn last_sequences(&self) -> Vec<i32> {
        self.log().producers().active().map(|producer| producer.last_sequence).collect()
    }
}

fn report(leader: &mut Leader, node: &Node, follower: i32, fetch: Fetch) {
    leader.fetched(BrokerId(follower), &fetch, node.log(), 0).unwrap().unwrap();
}

#[test]
fn a_copy_of_a_compacted_log_has_the_same_epoch_starts() {
    let (mut node, mut other) = (Node::with(&[]), Node::with(&[(1, 3), (2, 2), (3, 4), (5, 2)]));
    other.compact_away(1..7);
    let mut leader = other.lead_all(6, &[1]);
    node.follow(&mut leader, &other);
    assert_eq!(node.log().leader_epochs().entries(), &other.log().leader_epochs().entries()[..4]);
}

#[test]
fn a_replica_that_has_missed_a_tombstone_is_copied_anew() {
    for (own, cuts) in [(2, vec![0]), (4, vec![])] {
        let (mut node, mut other) = (Node::with(&[(1, own)]), Node::with(&[(1, 8)]));
        other.compact_away(1..4);
        other.replica.log.removed_below(4, 77);
        let mut leader = other.lead_all(2, &[1]);
        assert_eq!(node.follow(&mut leader, &other), cuts, "with {own} records");
        assert_eq!(node.batches == other.batches, own == 2);
        assert_eq!(node.log().removals() == other.log().removals(), own == 2, "a copy lacks the same");
    }
}

#[test]
fn a_copy_in_progress_continues_only_while_nothing_more_is_removed() {
    let mut node = Node::with(&[(1, 8)]);
    node.replica.log.removed_below(6, 77);
    let mut leader = node.lead_all(2, &[1]);
    let copying = Fetch { high_watermark: 2, copy_of: Some(77), ..fetch(2, 2, 2) };
    assert!(matches!(
        FetchResult::records(&copying, Bytes::new(), node.log(), true),
        FetchResult::Records { .. }
    ));
    report(&mut leader, &node, 2, copying);
    assert_eq!([0, 700_000].map(|now_ms| leader.needed_from(node.log(), now_ms)), [0, Offset::MAX]);
    // A marker below the last removal, of a transaction whose records the copy has.
    node.replica.log.removed_below(4, 78);
    assert!(matches!(
        FetchResult::records(&copying, Bytes::new(), node.log(), true),
        FetchResult::Deleted { begins: 0, .. }
    ));
}

#[test]
fn tombstones_are_held_for_every_assigned_replica() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead_all(2, &[1, 2]);
    for (follower, flushed, held_from) in [(2, 8, 0), (3, 5, 5), (3, 8, 8)] {
        report(&mut leader, &node, follower, fetch(2, flushed, flushed));
        leader.commit(&mut node.replica, drop);
        assert_eq!(node.log().held_from(), held_from);
    }
}

/// Otherwise, the follower takes a retry of its uncommitted batch for a duplicate.
#[test]
fn a_deletion_does_not_hide_that_logs_differ() {
    for later_epochs in [1, 40] {
        let epochs = Vec::from_iter([(1, 3)].into_iter().chain((0..later_epochs).map(|n| (2 + n, 1))));
        let (mut node, mut other) = (Node::with(&[(1, 3 + i64::from(later_epochs))]), Node::with(&epochs));
        let mut leader = other.lead_all(50, &[1]);
        let end = other.log().log_end();
        other.delete_before(end);
        assert_eq!(node.follow(&mut leader, &other).last(), Some(&end));
        assert_eq!(
            (node.log().log_start(), node.log().last_epoch()),
            (end, Some(LeaderEpoch(1 + later_epochs)))
        );
        assert_eq!(node.last_sequences(), other.last_sequences(), "it knows the deleted producers");
    }
}

#[test]
fn a_deletion_up_to_the_end_makes_nobody_copy() {
    let (mut node, mut other) = (Node::with(&[(1, 5)]), Node::with(&[(1, 5)]));
    let mut leader = other.lead_all(2, &[1, 2]);
    other.delete_before(5);
    assert_eq!(node.follow(&mut leader, &other), Vec::<Offset>::new());
}

#[test]
fn a_deletion_is_committed_by_the_isr_and_required_to_join_it() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead_all(2, &[1, 2]);
    node.delete_before(6);
    node.replica.wait_for_deletion(6, ());
    for (follower, log_start, answers, joins) in
        [(3, 0, 0, false), (2, 0, 0, false), (2, 6, 1, false), (3, 6, 0, true)]
    {
        report(&mut leader, &node, follower, Fetch { log_start, ..fetch(2, 8, 8) });
        let mut answered = 0;
        leader.commit(&mut node.replica, |()| answered += 1);
        assert_eq!(
            (answered, leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])).is_some()),
            (answers, joins)
        );
    }
    leader.set_min_in_sync(3);
    leader.commit(&mut node.replica, drop);
    assert_eq!(node.replica.committed_start(), 0, "too few replicas are in sync");
}

#[test]
fn a_replaced_log_needs_the_deletion_again_to_join() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead_all(2, &[1, 2]);
    node.delete_before(6);
    report(&mut leader, &node, 3, Fetch { log_start: 6, ..fetch(2, 7, 7) });
    report(&mut leader, &node, 3, Fetch { log_start: 5, ..fetch(2, 8, 8) });
    assert_eq!(leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])), None);
}

#[test]
fn after_an_unclean_election_a_replica_keeps_what_may_have_been_acknowledged() {
    for high_watermark in [0, 5] {
        let (mut node, mut other) = (Node::with(&[(1, 5)]), Node::with(&[(1, 3)]));
        node.replica.set_commit_limit(high_watermark, drop);
        let unclean = PartitionImage { unclean_epoch: Some(LeaderEpoch(2)), ..image(2, 1, &[1]) };
        let (mut leader, mut follower) = (other.lead(&unclean, 1), Follower::new(BrokerId(2), &unclean));
        node.replica.follow(LeaderEpoch(2)).unwrap();
        let to = follower.next(node.log()).unwrap();
        let found = leader.fetched(BrokerId(2), &to, other.log(), 0).unwrap().unwrap_err();
        follower.answered(&Answer { to, found }, &mut node.replica.log, 0).unwrap_err();
        assert!(
            !leader.should_transfer_leadership(BrokerId(2), &to, other.log()),
            "the administrator has chosen it"
        );
    }
}

#[test]
fn a_leader_with_committed_records_of_its_own_stays() {
    let mut node = Node::with(&[(1, 3), (2, 1)]);
    let mut leader = node.lead(&image(3, 1, &[1]), 1);
    let to = Fetch { high_watermark: 5, ..fetch(3, 5, 5) };
    assert!(leader.fetched(BrokerId(2), &to, node.log(), 0).unwrap().is_err());
    assert!(!leader.should_transfer_leadership(BrokerId(2), &to, node.log()));
}

#[test]
fn a_withdrawn_log_is_kept_until_it_cannot_be_elected() {
    let mut node = Node::with(&[(1, 5)]);
    node.replica.log.withdraw();
    let asks =
        |epoch, isr: &[i32]| Follower::new(BrokerId(2), &image(epoch, 1, isr)).next(node.log()).is_some();
    assert_eq!([asks(1, &[1]), asks(2, &[1, 2]), asks(2, &[1])], [false, false, true]);
}

#[test]
fn a_full_replica_leaves_at_once_unless_it_is_needed() {
    let mut node = Node::with(&[(1, 8)]);
    let mut leader = node.lead_all(2, &[1, 2, 3]);
    let full = Fetch { is_full: true, ..fetch(2, 8, 8) };
    report(&mut leader, &node, 3, full);
    assert_eq!(leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])).unwrap().isr, isr(&[1, 2]));
    assert_eq!(leader.full_replica(), None);
    leader.decided(&image(2, 2, &[1, 2]));
    [2, 3].into_iter().for_each(|follower| report(&mut leader, &node, follower, full));
    assert_eq!(leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])), None);
    assert_eq!(leader.full_replica(), Some(BrokerId(2)), "producers are refused");
    report(&mut leader, &node, 3, fetch(2, 8, 8));
    assert_eq!(leader.proposal(node.log(), 0, LAG_MAX_MS, &isr(&[])).unwrap().isr, isr(&[1, 3]));
}
