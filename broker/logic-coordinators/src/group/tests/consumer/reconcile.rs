use super::fixture::*;

/// `a` has both partitions, `b` has joined.
fn two() -> Fixture {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2)]);
    fixture.beat(Beat::join("a"));
    let joined = fixture.beat(Beat::join("b"));
    assert_eq!(
        (joined.member_epoch, assigned(&joined)),
        (3, Some(owned(&[]))),
        "its partition is not free yet"
    );
    fixture
}

#[test]
fn a_partition_is_revoked_before_it_is_reassigned() {
    let mut fixture = two();
    assert_eq!(fixture.epochs().0, "Reconciling");
    let response = fixture.beat(Beat::of("a", 2));
    assert_eq!(
        (response.member_epoch, assigned(&response)),
        (2, Some(owned(&[("t", 0)]))),
        "it must revoke one"
    );
    let waiting = fixture.beat(Beat::of("b", 3));
    assert_eq!(assigned(&waiting), None);
    let both = owned(&[("t", 0), ("t", 1)]);
    let still = fixture.beat(Beat::of("a", 2).owns(&both));
    assert_eq!((still.member_epoch, assigned(&still)), (2, None), "it still has it");
    let mute = fixture.beat(Beat::of("a", 2));
    assert_eq!(mute.member_epoch, 2, "it does not send its partitions");
    let done = fixture.beat(Beat::of("a", 2).owns(&owned(&[("t", 0)])));
    assert_eq!((done.member_epoch, assigned(&done)), (3, None));
    let got = fixture.beat(Beat::of("b", 3));
    assert_eq!((got.member_epoch, assigned(&got)), (3, Some(owned(&[("t", 1)]))));
    assert_eq!(fixture.epochs(), ("Stable".to_string(), 3, 3));
}

#[test]
fn reconciliation_continues_after_a_restart() {
    let mut fixture = two();
    fixture.beat(Beat::of("a", 2));
    fixture.restart();
    let waiting = fixture.beat(Beat::of("b", 3));
    assert_eq!((waiting.error_code, assigned(&waiting)), (0, None));
    let done = fixture.beat(Beat::of("a", 2).owns(&owned(&[("t", 0)])));
    assert_eq!(done.member_epoch, 3);
    fixture.restart();
    let got = fixture.beat(Beat::of("b", 3));
    assert_eq!(assigned(&got), Some(owned(&[("t", 1)])));
    assert_eq!(fixture.epochs(), ("Stable".to_string(), 3, 3));
}

#[test]
fn partitions_without_an_owner_are_free_at_once() {
    let mut fixture = two();
    fixture.beat(Beat::of("a", -1));
    let got = fixture.beat(Beat::of("b", 3));
    assert_eq!((got.member_epoch, assigned(&got)), (4, Some(owned(&[("t", 0), ("t", 1)]))));
}

#[test]
fn a_newer_target_replaces_an_older_one() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 4)]);
    fixture.beat(Beat::join("a"));
    fixture.beat(Beat::join("b"));
    let response = fixture.beat(Beat::of("a", 2));
    assert_eq!(assigned(&response).map(|partitions| partitions.len()), Some(2));
    fixture.beat(Beat::of("b", -1));
    let has = assigned(&response).unwrap();
    let back = fixture.beat(Beat::of("a", 2).owns(&has));
    assert_eq!((back.member_epoch, assigned(&back).map(|partitions| partitions.len())), (4, Some(4)));
}

#[test]
fn unsubscribed_topics_are_revoked_whatever_the_target_is() {
    let mut fixture = Fixture::with_topics(&[("t", 1), ("u", 1)]);
    fixture.beat(Beat::join("a"));
    let changed = fixture.beat(Beat::of("a", 2).topics(&["u"]));
    assert_eq!(
        (changed.member_epoch, assigned(&changed)),
        (2, Some(owned(&[]))),
        "it is too early for a new target"
    );
    fixture.advance(1_000);
    let still = fixture.beat(Beat::of("a", 2).owns(&owned(&[("t", 0)])));
    assert_eq!((still.member_epoch, assigned(&still)), (2, None));
    let next = fixture.beat(Beat::of("a", 2).owns(&owned(&[])));
    assert_eq!((next.member_epoch, assigned(&next)), (3, Some(owned(&[("u", 0)]))));
}

#[test]
fn many_members_share_many_partitions_and_few_move() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 12)]);
    let mut clients: Vec<_> = ["a", "b", "c"].into_iter().map(Client::new).collect();
    fixture.settle_consumers(&mut clients);
    assert!(clients.iter().all(|client| client.has.len() == 4), "{clients:?}");
    let before = clients.clone();
    clients.push(Client::new("d"));
    fixture.settle_consumers(&mut clients);
    assert!(clients.iter().all(|client| client.has.len() == 3), "{clients:?}");
    for (before, after) in before.iter().zip(&clients) {
        assert!(after.has.is_subset(&before.has));
    }
}
