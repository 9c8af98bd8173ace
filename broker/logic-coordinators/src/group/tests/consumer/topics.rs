use kafka_protocol::error::ResponseError as Error;

use super::fixture::*;

#[test]
fn a_topic_that_does_not_exist_is_assigned_once_it_does() {
    let mut fixture = Fixture::without_assignment_interval(&[]);
    let joined = fixture.beat(Beat::join("m"));
    assert_eq!((joined.member_epoch, assigned(&joined)), (2, Some(owned(&[]))));
    fixture.set_topics(&[("u", 3)]);
    assert_eq!(fixture.beat(Beat::of("m", 2)).member_epoch, 2, "other topics do not matter");
    fixture.set_topics(&[("u", 3), ("t", 1)]);
    let got = fixture.beat(Beat::of("m", 2));
    assert_eq!((got.member_epoch, assigned(&got)), (3, Some(owned(&[("t", 0)]))));
}

#[test]
fn new_partitions_are_assigned_and_deleted_topics_are_not() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 1)]);
    let mut clients = [Client::new("m")];
    clients[0].act(&mut fixture);
    fixture.set_topics(&[("t", 2)]);
    clients[0].act(&mut fixture);
    assert_eq!(clients[0].has, owned(&[("t", 0), ("t", 1)]));
    fixture.set_topics(&[]);
    fixture.settle_consumers(&mut clients);
    assert_eq!(clients[0].has, owned(&[]));
}

#[test]
fn topics_that_changed_while_the_coordinator_was_away_are_noticed() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 1)]);
    fixture.beat(Beat::join("m"));
    fixture.set_topics(&[("t", 2)]);
    fixture.restart();
    let got = fixture.beat(Beat::of("m", 2));
    assert_eq!((got.member_epoch, assigned(&got)), (3, Some(owned(&[("t", 0), ("t", 1)]))));
    let written = fixture.records.len();
    fixture.restart();
    assert_eq!(fixture.beat(Beat::of("m", 3)).member_epoch, 3);
    assert_eq!(fixture.records.len(), written, "unchanged topics write nothing");
}

#[test]
fn members_with_different_topics_share_what_they_have_in_common() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 4), ("u", 2), ("v", 2)]);
    let mut clients = [Client::new("a").topics(&["t", "u"]), Client::new("b").topics(&["t", "v"])];
    fixture.settle_consumers(&mut clients);
    assert!(clients.iter().all(|client| client.has.len() == 4), "{clients:?}");
    clients[1].subscribe(&["v"]);
    fixture.settle_consumers(&mut clients);
    assert_eq!(clients[1].has, owned(&[("v", 0), ("v", 1)]));
    assert_eq!(clients[0].has.len(), 6);
}

#[test]
fn a_regular_expression_subscribes_to_matching_topics() {
    let mut fixture = Fixture::without_assignment_interval(&[("foo", 1), ("foo-2", 1), ("bar", 1)]);
    let mut client = Client::new("m").regex("foo.*");
    let joined = client.act(&mut fixture);
    assert_eq!((joined.error_code, joined.member_epoch), (0, 2));
    assert_eq!(client.has, owned(&[("foo", 0), ("foo-2", 0)]));
    let member = &fixture.describe_consumers().members[0];
    assert_eq!(member.subscribed_topic_regex.as_deref(), Some("foo.*"));
    assert!(member.subscribed_topic_names.is_empty());
    let written = fixture.records.len();
    fixture.restart();
    assert_eq!(client.act(&mut fixture).member_epoch, 2);
    assert_eq!(fixture.records.len(), written);
}

#[test]
fn a_new_topic_that_matches_is_found_in_time() {
    let mut fixture = Fixture::without_assignment_interval(&[("foo", 1)]);
    let mut client = Client::new("m").regex("foo.*");
    client.act(&mut fixture);
    fixture.set_topics(&[("foo", 1), ("foo-2", 1)]);
    fixture.advance(10_000);
    assert_eq!(client.act(&mut fixture).member_epoch, 2, "not more often than every ten seconds");
    fixture.advance(1);
    assert_eq!(client.act(&mut fixture).member_epoch, 3);
    assert_eq!(client.has, owned(&[("foo", 0), ("foo-2", 0)]));
    fixture.set_topics(&[("foo-2", 1)]);
    fixture.advance(10_001);
    client.act(&mut fixture);
    client.act(&mut fixture);
    assert_eq!(client.has, owned(&[("foo-2", 0)]));
}

#[test]
fn an_invalid_expression_is_rejected() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    let refused = fixture.beat(Beat::join("m").regex("foo("));
    assert_eq!(refused.error_code, Error::InvalidRegularExpression.code());
    let message = refused.error_message.unwrap();
    assert!(
        message.starts_with("SubscribedTopicRegex `foo(` is not a valid regular expression: "),
        "{message}"
    );
    assert_eq!(fixture.records, []);
}

#[test]
fn an_expression_is_removed_with_its_last_subscriber() {
    let mut fixture = Fixture::without_assignment_interval(&[("foo", 2), ("bar", 2)]);
    let mut clients = [Client::new("a").regex("foo.*"), Client::new("b").regex("foo.*")];
    fixture.settle_consumers(&mut clients);
    assert!(clients.iter().all(|client| client.has.len() == 1), "{clients:?}");
    clients[1].leave(&mut fixture);
    assert!(fixture.shard.groups[&text(GROUP)].is_subscribed_to(&text("foo")));
    let beat = clients[0].heartbeat().regex("bar");
    clients[0].on_response(&fixture.beat(beat));
    assert!(!fixture.shard.groups[&text(GROUP)].is_subscribed_to(&text("foo")));
    assert!(fixture.shard.groups[&text(GROUP)].is_subscribed_to(&text("bar")));
    fixture.settle_consumers(&mut clients[..1]);
    assert_eq!(clients[0].has, owned(&[("bar", 0), ("bar", 1)]));
    clients[0].leave(&mut fixture);
    assert!(!fixture.shard.groups[&text(GROUP)].is_subscribed_to(&text("bar")));
    fixture.restart();
    assert!(!fixture.shard.groups[&text(GROUP)].is_subscribed_to(&text("bar")));
}

#[test]
fn names_and_an_expression_can_be_combined() {
    let mut fixture = Fixture::without_assignment_interval(&[("foo", 1), ("bar", 1)]);
    let joined = fixture.beat(Beat::join("m").topics(&["bar"]).regex("f.*"));
    assert_eq!(assigned(&joined), Some(owned(&[("bar", 0), ("foo", 0)])));
}

#[test]
fn a_topic_that_was_recreated_while_the_coordinator_was_away_is_assigned_anew() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 1)]);
    fixture.beat(Beat::join("m"));
    fixture.recreate("t");
    fixture.restart();
    // It has to give up the old partition first.
    let got = fixture.beat(Beat::of("m", 2));
    assert_eq!(assigned(&got), Some(owned(&[])));
    assert_eq!(fixture.describe_consumers().assignment_epoch, 3);
}
