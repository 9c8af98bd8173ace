use chronik_base_protocol::record_batch::{BatchLimits, Origin, TimestampType, check_produced};

use super::*;
use crate::log::Until;
use crate::metadata::{AckRule, EarlyAcks, Kept};
use crate::reports::AckChange;

/// Broker 1 leads in epoch 2, with two records of epoch 1 that are not committed.
struct Leading {
    node: Node,
    leader: Leader,
    image: PartitionImage,
}

impl Leading {
    fn new(recorded: AckRule, wanted: AckRule, isr: &[i32]) -> Leading {
        let early_acks = EarlyAcks { rule: recorded, ..EarlyAcks::default() };
        let (mut node, image) = (Node::with(&[(1, 2)]), PartitionImage { early_acks, ..image(2, 1, isr) });
        let leader = node.lead(&image, 2);
        let mut leading = Leading { node, leader, image };
        leading.want(wanted);
        leading
    }

    fn want(&mut self, rule: AckRule) {
        self.leader.decided(&self.image);
        self.leader.set_ack_rule(rule, &self.image, self.node.log());
        self.leader.commit(&mut self.node.replica, drop);
    }

    /// Appends a record, which is not flushed here.
    fn append(&mut self) -> Vec<u8> {
        let mut batch = BatchBuilder::new().record(0, None, None).build();
        let limits = BatchLimits {
            max_message_bytes: usize::MAX,
            before_max_ms: i64::MAX,
            after_max_ms: i64::MAX,
            timestamp_type: TimestampType::CreateTime,
            now_ms: 0,
            needs_keys: false,
            origin: Origin::Coordinator,
        };
        let offset = self.node.log().log_end();
        self.node.replica.append(&check_produced(&batch, &limits).unwrap(), 0).unwrap();
        patch_base(&mut batch, offset, LeaderEpoch(2)).unwrap();
        self.node.replica.log.send_ahead(offset, batch.clone().into());
        batch
    }

    fn flush(&mut self, batch: &[u8]) -> [Offset; 3] {
        self.node.write(EntryKind::Append, (offset_of(batch), offset_of(batch)), LeaderEpoch(2), batch);
        self.ends()
    }

    fn report(&mut self, follower: i32, from: Offset, flushed: Offset) -> [Offset; 3] {
        let last_epoch = Some(LeaderEpoch(if from > 2 { 2 } else { 1 }));
        let fetch = Fetch { leader_epoch: LeaderEpoch(2), from, last_epoch, flushed, ..Fetch::default() };
        self.leader.fetched(BrokerId(follower), &fetch, self.node.log(), 0).unwrap().unwrap();
        self.leader.commit(&mut self.node.replica, drop);
        self.ends()
    }

    /// Acknowledged, readable, committed.
    fn ends(&self) -> [Offset; 3] {
        let log = self.node.log();
        [log.acknowledged_end(), log.readable_end(), log.high_watermark()]
    }

    fn proposal(&mut self) -> Option<(usize, Option<AckChange>)> {
        let proposal = self.leader.proposal(self.node.log(), 0, LAG_MAX_MS, &BTreeSet::new())?;
        Some((proposal.isr.len(), proposal.acks))
    }
}

#[test]
fn a_quorum_is_any_majority_of_disks_once_all_have_the_record() {
    let mut at = Leading::new(AckRule::Quorum, AckRule::Quorum, &[1, 2, 3]);
    let first = at.append();
    at.flush(&first);
    assert_eq!(at.report(2, 3, 3), [0, 0, 0], "broker 3 does not have it");
    assert_eq!(at.report(3, 3, 2), [3, 3, 2]);
    // Now the leader's disk is the slow one.
    let second = at.append();
    assert_eq!(at.node.log().sealed_end(), 4);
    at.report(2, 4, 4);
    assert_eq!(at.report(3, 4, 2), [3, 3, 2]);
    assert_eq!(at.report(3, 4, 4), [4, 4, 3]);
    assert_eq!(at.flush(&second), [4, 4, 4]);
    // And now it completes the majority.
    let third = at.append();
    at.report(2, 5, 5);
    assert_eq!((at.report(3, 5, 4), at.flush(&third)), ([4, 4, 4], [5, 5, 4]));
}

#[test]
fn a_record_in_memory_is_acknowledged_but_not_readable() {
    let mut at = Leading::new(AckRule::Replicated, AckRule::Replicated, &[1, 2, 3]);
    at.append();
    at.node.replica.wait(2, Until::Acknowledged, ());
    assert_eq!((at.report(2, 3, 2), at.report(3, 3, 2)), ([0, 0, 0], [3, 2, 2]));
    assert_eq!(at.node.replica.resign().len(), 0, "the producer has its answer");
    assert_eq!(at.ends(), [2, 2, 2]);
}

#[test]
fn records_of_earlier_leaders_wait_for_all_disks() {
    let mut at = Leading::new(AckRule::Quorum, AckRule::Quorum, &[1, 2, 3]);
    assert_eq!((at.report(2, 2, 2), at.report(3, 2, 1)), ([0, 0, 0], [1, 1, 1]));
}

#[test]
fn a_weaker_rule_is_used_only_when_it_is_recorded() {
    let mut at = Leading::new(AckRule::Durable, AckRule::Replicated, &[1, 2]);
    at.append();
    assert_eq!(at.report(2, 3, 2), [2, 2, 2]);
    assert_eq!(at.proposal(), Some((2, Some(AckChange { rule: AckRule::Replicated, are_committed: true }))));
    assert_eq!(at.report(2, 3, 2), [2, 2, 2]);
    (at.image.partition_epoch, at.image.early_acks.rule) = (PartitionEpoch(2), AckRule::Replicated);
    at.want(AckRule::Replicated);
    assert_eq!((at.ends(), at.proposal()), ([3, 2, 2], None));
}

#[test]
fn a_stronger_rule_and_fewer_replicas_are_recorded_only_after_the_flush() {
    for (wanted, former) in
        [(AckRule::Durable, None), (AckRule::Replicated, Some((BrokerId(3), Kept::Flushed)))]
    {
        let mut at = Leading::new(AckRule::Replicated, AckRule::Replicated, &[1, 2]);
        let batch = at.append();
        at.report(2, 3, 2);
        (at.image.partition_epoch, at.image.early_acks.former) =
            (PartitionEpoch(2), former.into_iter().collect());
        at.want(wanted);
        at.append();
        assert_eq!(at.report(2, 4, 3)[0], if wanted == AckRule::Durable { 3 } else { 4 });
        assert_eq!(at.proposal(), None, "the leader has not flushed");
        at.flush(&batch);
        assert_eq!(at.proposal(), Some((2, Some(AckChange { rule: wanted, are_committed: true }))));
    }
}

/// Otherwise its next crash would need the others, although they have nothing more.
#[test]
fn a_leader_alone_reports_that_all_is_committed() {
    let mut at = Leading::new(AckRule::Replicated, AckRule::Replicated, &[1, 2]);
    at.report(2, 2, 2);
    at.image.early_acks.former.insert(BrokerId(2), Kept::Everything);
    (at.image.partition_epoch, at.image.isr) = (PartitionEpoch(2), vec![BrokerId(1)]);
    at.want(AckRule::Replicated);
    assert_eq!(at.proposal(), Some((1, Some(AckChange { rule: AckRule::Replicated, are_committed: true }))));
}

#[test]
fn a_replica_joins_only_with_all_that_was_acknowledged() {
    let mut at = Leading::new(AckRule::Replicated, AckRule::Replicated, &[1, 2]);
    at.append();
    at.report(2, 3, 2);
    at.report(3, 2, 2);
    assert_eq!(at.proposal(), None);
    at.report(3, 3, 2);
    assert_eq!(at.proposal(), Some((3, None)));
}
