use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{BatchBuilder, BatchHeader, EndMarker};
use chronik_logic_data::log::AbortedTransaction;

use super::super::lag::*;
use super::fixture::*;

fn lags(fixture: &Fixture, left: usize) -> (Vec<GroupLag>, SeriesBudget) {
    let mut budget = SeriesBudget { left, omitted: 0 };
    (fixture.lags(&mut budget, &FirstEnds::new()), budget)
}

fn partition(committed: i64, unread: Option<(i64, Oldest)>) -> PartitionLag {
    let unread =
        unread.map(|(high_watermark, oldest)| Unread { high_watermark, oldest, bounds: (0, high_watermark) });
    PartitionLag { index: 0, committed: Some(committed), first_end: None, done: 0, unread }
}

#[test]
fn without_members_only_committed_positions_have_a_lag() {
    let mut fixture = Fixture::new();
    fixture.commit_without_member("t", &[(0, 5), (1, -1)]);
    fixture.commit_without_member("u", &[(0, -1)]);
    fixture.txn_commit_without_member(7, "t", &[(0, 9), (2, 9)]);
    let topics = vec![TopicLag { name: "t".into(), partitions: vec![partition(5, None)] }];
    assert_eq!(
        lags(&fixture, 100).0,
        [GroupLag { id: GROUP.into(), state: "Empty", members: 0, is_share_group: false, topics }]
    );
}

#[test]
fn a_group_beyond_the_limit_of_series_is_left_out_as_a_whole() {
    let mut fixture = Fixture::new();
    fixture.commit_without_member("t", &[(0, 5), (1, 5), (2, 5)]);
    fixture.commit(Fixture::commit_request("t", &[(0, 1)]).with_group_id(group_id("small")), 9);
    for (limit, ids, left, omitted) in
        [(14, &[GROUP, "small"][..], 0, 0), (13, &[GROUP], 4, 1), (8, &["small"], 3, 1), (0, &[], 0, 2)]
    {
        let (groups, budget) = lags(&fixture, limit);
        assert!(groups.iter().map(|group| &group.id).eq(ids), "{limit}: {groups:?}");
        assert_eq!(budget, SeriesBudget { left, omitted });
    }
}

#[test]
fn lag_is_never_negative_and_never_guessed() {
    let at = |timestamp_ms| Oldest::Decided { last_offset: 9, timestamp_ms };
    let of = |partitions: &[&PartitionLag]| {
        (records(partitions.iter().copied()), age_ms(partitions.iter().copied(), 1000))
    };
    let (behind, offline) = (partition(4, Some((10, at(400)))), partition(4, None));
    let beyond_the_end = partition(i64::MAX, Some((10, Oldest::Nothing)));
    let in_the_future = partition(9, Some((10, at(5000))));
    assert_eq!(of(&[&beyond_the_end]), (Some(0), Some(0)));
    assert_eq!(of(&[&in_the_future]), (Some(1), Some(0)));
    assert_eq!(of(&[&behind, &beyond_the_end, &in_the_future]), (Some(7), Some(600)));
    assert_eq!(of(&[&behind, &offline]), (None, Some(600)));
    assert_eq!(of(&[&beyond_the_end, &offline]), (None, None));
    assert_eq!(of(&[&partition(4, Some((10, Oldest::Unknown)))]), (Some(6), None));
}

#[test]
fn without_a_commit_only_later_records_are_a_lag() {
    let mut p = PartitionLag { committed: None, ..partition(0, None) };
    let committed = partition(4, None);
    let figures = |p: &PartitionLag| {
        (p.position(), p.records(), p.age_ms(1000), uncommitted_records([p, &committed].into_iter()))
    };
    assert_eq!(figures(&p), (i64::MAX, None, None, None));
    // A new leader does not know yet that all 10 offsets are committed.
    p.answered(Unread { high_watermark: 7, oldest: Oldest::Nothing, bounds: (2, 10) });
    assert_eq!(figures(&p), (10, Some(0), Some(0), Some(5)));
    let oldest = Oldest::Decided { last_offset: 10, timestamp_ms: 400 };
    p.answered(Unread { high_watermark: 13, oldest, bounds: (2, 13) });
    assert_eq!(figures(&p), (10, Some(3), Some(600), Some(11)));
}

#[test]
fn markers_and_aborted_records_have_no_age() {
    let (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(0));
    let marker = EndMarker { producer_id, producer_epoch, coordinator_epoch: 0, commit: true };
    let marker = BatchHeader::parse(&marker.batch(100)).unwrap();
    let plain = BatchHeader::parse(&BatchBuilder::new().record(100, None, None).build()).unwrap();
    let of_transaction = |base_offset| BatchHeader { base_offset, producer_id, attributes: 0x10, ..plain };
    let aborted =
        [AbortedTransaction { producer_id, first_offset: 2, last_offset: 4, last_stable_offset: 5 }];
    let oldest = |batch| Oldest::of(&batch, 6, &aborted);
    assert_eq!(oldest(marker), None);
    assert_eq!(oldest(of_transaction(3)), None);
    assert_eq!(oldest(BatchHeader { record_count: 0, ..plain }), None);
    assert_eq!(oldest(of_transaction(5)), Some(Oldest::Decided { last_offset: 5, timestamp_ms: 100 }));
    assert_eq!(oldest(of_transaction(6)), Some(Oldest::Undecided { timestamp_ms: 100 }));
    assert_eq!(oldest(BatchHeader { max_timestamp: -1, ..plain }), Some(Oldest::Unknown));
}

#[test]
fn abandoned_groups_do_not_displace_those_in_use() {
    let mut fixture = Fixture::new();
    let commit = |fixture: &mut Fixture, id| {
        fixture.commit(Fixture::commit_request("t", &[(0, 1)]).with_group_id(group_id(id)), 9);
    };
    commit(&mut fixture, "abandoned");
    fixture.advance(2 * 3_600_000);
    commit(&mut fixture, "by hand");
    commit(&mut fixture, GROUP);
    fixture.stable(vec![Join::old()]);
    for (limit, ids) in [(5, &[GROUP][..]), (10, &[GROUP, "by hand"]), (15, &[GROUP, "by hand", "abandoned"])]
    {
        assert_eq!(Vec::from_iter(lags(&fixture, limit).0.into_iter().map(|group| group.id)), ids);
    }
}
