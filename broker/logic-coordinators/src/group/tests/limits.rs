use kafka_protocol::error::ResponseError as Error;

use super::consumer::fixture::*;
use crate::coordinator::Limits;

const ROOMY: Limits = Limits { batch_bytes_max: 1 << 20, has_room: true };

#[test]
fn without_memory_new_groups_are_refused_and_existing_ones_continue() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    fixture.commit_without_member("t", &[(0, 1)]);
    fixture.shard.set_limits(Limits { has_room: false, ..ROOMY });

    let (refused, records, new) = (Error::PolicyViolation.code(), fixture.records.len(), group_id("new"));
    assert_eq!(
        fixture.commit(Fixture::commit_request("t", &[(0, 1)]).with_group_id(new.clone()), 9),
        [refused]
    );
    assert_eq!(
        fixture.txn_commit(Fixture::txn_commit_request(7, "t", &[(0, 1)]).with_group_id(new.clone())),
        [refused]
    );
    assert_eq!(
        fixture.join_now(Join::new().with(|request| request.group_id = new.clone())).error_code,
        refused
    );
    assert_eq!(
        fixture.beat(Beat::join("a").with(|request| request.group_id = new.clone())).error_code,
        refused
    );
    assert_eq!(fixture.records.len(), records);
    assert!(fixture.lines.iter().all(|line| line.contains("raise it")) && fixture.lines.len() == 4);

    fixture.restart();
    fixture.commit_without_member("t", &[(0, 2), (1, 2)]);
    assert_eq!(fixture.beat(Beat::join("a")).error_code, 0);
}

#[test]
fn the_memory_of_groups_is_counted_alike_after_loading_and_is_given_back() {
    let mut fixture = Fixture::with_topics(&[("t", 12)]);
    let offsets = Vec::from_iter((0..12).map(|partition| (partition, 1)));
    fixture.commit_without_member("t", &offsets);
    let bytes = fixture.shard.memory_bytes();
    assert!((5_000..8_000).contains(&bytes), "{bytes}");

    fixture.commit_without_member("t", &offsets);
    fixture.txn_commit_without_member(7, "t", &offsets);
    fixture.end(7, true);
    assert_eq!([fixture.shard.memory_bytes(), fixture.replayed().memory_bytes()], [bytes; 2]);

    fixture.beat(Beat::join("a"));
    fixture.advance(8 * 24 * 3_600_000);
    assert_eq!(fixture.shard.memory_bytes(), 0);
}

#[test]
fn a_change_that_is_too_large_is_logged_and_succeeds_once_the_limit_is_raised() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    fixture.shard.set_limits(Limits { batch_bytes_max: 100, ..ROOMY });
    assert_eq!(fixture.beat(Beat::join("a")).error_code, Error::UnknownServerError.code());
    assert!(fixture.lines[0].ends_with("exceed 100 bytes; raise max.message.bytes of __consumer_offsets"));

    fixture.shard.set_limits(ROOMY);
    assert_eq!(fixture.beat(Beat::join("a")).error_code, 0);
}

/// kafka-go claims version 1, and writes only the fields of version 0.
#[test]
fn only_the_topics_of_a_classic_subscription_are_decoded() {
    let mut fixture = Fixture::new();
    let mut metadata = subscribed(&["t"]).to_vec();
    metadata[1] = 1;
    fixture.commit_without_member("t", &[(0, 1)]);
    fixture.commit_without_member("u", &[(0, 1)]);
    fixture.stable(vec![Join::old().protocols(&[("range", Bytes::from(metadata))])]);
    let group = &fixture.shard.groups[&text(GROUP)];
    assert_eq!(["t", "u"].map(|topic| group.is_subscribed_to(&text(topic))), [true, false]);
}
