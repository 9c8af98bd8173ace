//! The lag of partitions without a committed offset, in groups of both protocols.

use super::classic_client::assignment;
use super::fixture::*;
use crate::group::lag::{FirstEnds, Oldest, SeriesBudget, Unread, first_ends};

/// Measures while all logs end at `end`. Returns each partition with its committed offset and its lag.
fn measure(fixture: &Fixture, known: &mut FirstEnds, end: i64) -> Vec<(i32, Option<i64>, i64)> {
    let mut groups = fixture.lags(&mut SeriesBudget { left: 100, omitted: 0 }, known);
    for p in groups.iter_mut().flat_map(|group| &mut group.topics).flat_map(|topic| &mut topic.partitions) {
        p.answered(Unread { high_watermark: end, oldest: Oldest::Unknown, bounds: (0, end) });
    }
    *known = first_ends(&groups, &fixture.image);
    groups[0].partitions().map(|p| (p.index, p.committed, p.records().unwrap())).collect()
}

/// A new group with one classic member, which assigns itself these partitions of `t`.
fn join_classic(fixture: &mut Fixture, join: Join, partitions: &[i32]) {
    let ticket = fixture.join(join);
    fixture.advance(6_000);
    let joined = fixture.joined(ticket);
    let member = &joined.member_id;
    fixture.sync(member, joined.generation_id, &[(member, assignment("t", partitions).as_str())]);
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn an_assigned_partition_lags_until_its_first_commit_even_if_the_member_is_gone() {
    for is_classic in [true, false] {
        let (mut fixture, mut known) = (Fixture::without_assignment_interval(&[("t", 3)]), FirstEnds::new());
        fixture.commit_without_member("t", &[(0, 5), (1, -1)]);
        assert_eq!(measure(&fixture, &mut known, 10), [(0, Some(5), 5)]);
        if is_classic {
            // The last one does not exist.
            join_classic(&mut fixture, Join::old(), &[0, 1, 2, 3]);
        } else {
            fixture.settle_consumers(&mut [Client::new("m")]);
        }
        assert_eq!(measure(&fixture, &mut known, 10), [(0, Some(5), 5), (1, None, 0), (2, None, 0)]);
        assert_eq!(measure(&fixture, &mut known, 12), [(0, Some(5), 7), (1, None, 2), (2, None, 2)]);
        // Its session expires.
        fixture.advance(60_000);
        fixture.commit_without_member("t", &[(1, 11)]);
        assert_eq!(measure(&fixture, &mut known, 13), [(0, Some(5), 8), (1, Some(11), 2), (2, None, 3)]);
    }
}

#[test]
fn a_partition_is_forgotten_with_its_topic_or_the_subscription() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 1), ("u", 2)]);
    let (mut clients, mut known) = ([Client::new("m").topics(&["u"])], FirstEnds::new());
    fixture.settle_consumers(&mut clients);
    assert_eq!(measure(&fixture, &mut known, 10), [(0, None, 0), (1, None, 0)]);
    clients[0].subscribe(&["t"]);
    fixture.settle_consumers(&mut clients);
    assert_eq!(measure(&fixture, &mut known, 12), [(0, None, 0)]);
    fixture.recreate("t");
    fixture.shard.metadata(fixture.now_ms, fixture.image.clone());
    assert_eq!(measure(&fixture, &mut known, 14), []);
}

#[test]
fn members_that_are_no_consumers_have_no_partitions() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    join_classic(&mut fixture, Join::old().with(|request| request.protocol_type = text("connect")), &[0]);
    assert_eq!(measure(&fixture, &mut FirstEnds::new(), 10), []);
}

#[test]
fn partitions_without_a_commit_count_for_the_limit_of_series() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    join_classic(&mut fixture, Join::old(), &[0, 1]);
    let fits = |left| fixture.lags(&mut SeriesBudget { left, omitted: 0 }, &FirstEnds::new()).len();
    assert_eq!([fits(7), fits(6)], [1, 0]);
}
