use kafka_protocol::error::ResponseError as Error;

use super::fixture::*;

#[test]
fn a_member_without_heartbeats_is_removed_after_its_session_timeout() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2)]);
    fixture.beat(Beat::join("a"));
    fixture.beat(Beat::join("b"));
    for _ in 0..8 {
        fixture.advance(5_000);
        assert_eq!(fixture.beat(Beat::of("b", 3)).error_code, 0);
    }
    assert_eq!(fixture.describe_consumers().members.len(), 2);
    fixture.advance(5_000);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, Error::UnknownMemberId.code());
    let got = fixture.beat(Beat::of("b", 3));
    assert_eq!(assigned(&got), Some(owned(&[("t", 0), ("t", 1)])));
}

#[test]
fn sessions_start_again_after_a_restart() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    fixture.beat(Beat::join("a"));
    fixture.advance(40_000);
    fixture.restart();
    fixture.advance(44_999);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, 0);
    fixture.advance(45_000);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, Error::UnknownMemberId.code());
}

/// `a` must revoke a partition within its rebalance timeout of ten seconds.
fn revoking() -> Fixture {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2)]);
    fixture.beat(Beat::join("a").with(|request| request.rebalance_timeout_ms = 10_000));
    fixture.beat(Beat::join("b"));
    fixture.beat(Beat::of("a", 2));
    fixture
}

#[test]
fn a_member_that_does_not_revoke_in_time_is_removed() {
    let mut fixture = revoking();
    fixture.advance(9_999);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, 0);
    fixture.advance(1);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, Error::UnknownMemberId.code());
    let got = fixture.beat(Beat::of("b", 3));
    assert_eq!(assigned(&got), Some(owned(&[("t", 0), ("t", 1)])));
}

#[test]
fn a_member_that_revokes_in_time_stays() {
    let mut fixture = revoking();
    fixture.advance(9_000);
    assert_eq!(fixture.beat(Beat::of("a", 2).owns(&owned(&[("t", 0)]))).member_epoch, 3);
    fixture.advance(30_000);
    assert_eq!(fixture.beat(Beat::of("a", 3)).error_code, 0);
}

#[test]
fn the_revocation_timeout_starts_again_after_a_restart() {
    let mut fixture = revoking();
    fixture.advance(9_000);
    fixture.restart();
    fixture.advance(9_999);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, 0);
    fixture.advance(1);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, Error::UnknownMemberId.code());
}

#[test]
fn an_empty_group_without_offsets_is_deleted() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    fixture.beat(Beat::join("m"));
    fixture.beat(Beat::of("m", -1));
    fixture.advance(700_000);
    assert_eq!(fixture.describe_consumers().error_code, Error::GroupIdNotFound.code());
    fixture.restart();
    assert_eq!(fixture.describe_consumers().error_code, Error::GroupIdNotFound.code());
}
