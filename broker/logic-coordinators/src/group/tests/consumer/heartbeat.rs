use kafka_protocol::error::ResponseError as Error;

use super::fixture::*;

#[test]
fn the_first_member_gets_all_partitions_at_once() {
    let mut fixture = Fixture::with_topics(&[("t", 3), ("u", 1)]);
    let joined = fixture.beat(Beat::join("m"));
    assert_eq!((joined.error_code, joined.member_epoch, joined.heartbeat_interval_ms), (0, 2, 5_000));
    assert_eq!(joined.member_id.as_deref(), Some("m"));
    assert_eq!(assigned(&joined), Some(owned(&[("t", 0), ("t", 1), ("t", 2)])));
    assert_eq!(fixture.epochs(), ("Stable".to_string(), 2, 2));
    let nothing_new = fixture.beat(Beat::of("m", 2));
    assert_eq!((nothing_new.error_code, nothing_new.member_epoch, assigned(&nothing_new)), (0, 2, None));
}

#[test]
fn a_heartbeat_without_changes_writes_nothing() {
    let mut fixture = Fixture::with_topics(&[("t", 3)]);
    fixture.beat(Beat::join("m"));
    let written = fixture.records.len();
    fixture.beat(Beat::of("m", 2));
    fixture.beat(Beat::join("m").with(|request| request.member_epoch = 2));
    assert_eq!(fixture.records.len(), written);
}

#[test]
fn a_full_request_gets_the_complete_assignment() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    fixture.beat(Beat::join("m"));
    let full = fixture.beat(Beat::join("m").with(|request| request.member_epoch = 2));
    assert_eq!(assigned(&full), Some(owned(&[("t", 0)])));
}

#[test]
fn in_version_0_the_coordinator_chooses_the_member_id() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    let joined = fixture.beat(Beat::join("").version(0));
    let id = joined.member_id.unwrap();
    assert_eq!(joined.error_code, 0);
    assert!(!id.is_empty());
    assert_eq!(fixture.beat(Beat::of(&id, 2).version(0)).error_code, 0);
}

#[test]
fn invalid_requests_are_rejected() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    let cases: Vec<(&str, Beat)> = vec![
        ("MemberId can't be empty.", Beat::join("")),
        ("MemberId can't be empty.", Beat::of("", 2).version(0)),
        ("MemberId can't be empty.", Beat::of(" ", -1).version(0)),
        ("GroupId can't be empty.", Beat::join("m").with(|request| request.group_id = group_id(""))),
        ("InstanceId can't be empty.", Beat::join("m").instance("")),
        ("RackId can't be empty.", Beat::join("m").with(|request| request.rack_id = Some(text("")))),
        (
            "RebalanceTimeoutMs must be provided in first request.",
            Beat::join("m").with(|request| request.rebalance_timeout_ms = -1),
        ),
        (
            "TopicPartitions must be empty when (re-)joining.",
            Beat::join("m").with(|request| request.topic_partitions = None),
        ),
        ("TopicPartitions must be empty when (re-)joining.", Beat::join("m").owns(&owned(&[("t", 0)]))),
        (
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
            Beat::join("m").with(|request| request.subscribed_topic_names = None),
        ),
        ("InstanceId can't be null.", Beat::of("m", -2)),
        ("MemberEpoch is invalid.", Beat::of("m", -3)),
        ("The request has a string that is too long.", Beat::join(&"m".repeat(40_000))),
    ];
    for (message, beat) in cases {
        let refused = fixture.beat(beat);
        assert_eq!(refused.error_code, Error::InvalidRequest.code(), "{message}");
        assert_eq!(refused.error_message.as_deref(), Some(message));
    }
    let refused = fixture.beat(Beat::join("m").with(|request| request.server_assignor = Some(text("mine"))));
    assert_eq!(refused.error_code, Error::UnsupportedAssignor.code());
    let message = "ServerAssignor mine is not supported. Supported assignors: uniform, range.";
    assert_eq!(refused.error_message.as_deref(), Some(message));
    assert_eq!(fixture.records, [], "nothing has changed");
}

#[test]
fn missing_groups_and_members_are_errors() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    for epoch in [1, -1] {
        assert_eq!(fixture.beat(Beat::of("m", epoch)).error_code, Error::GroupIdNotFound.code());
    }
    fixture.beat(Beat::join("m"));
    for epoch in [1, -1] {
        assert_eq!(fixture.beat(Beat::of("x", epoch)).error_code, Error::UnknownMemberId.code());
    }
}

#[test]
fn a_wrong_epoch_fences_the_member() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2)]);
    fixture.beat(Beat::join("a"));
    fixture.beat(Beat::join("b"));
    let fenced = Error::FencedMemberEpoch.code();
    assert_eq!(fixture.beat(Beat::of("a", 8)).error_code, fenced, "it never received this epoch");
    let all = owned(&[("t", 0), ("t", 1)]);
    fixture.beat(Beat::of("a", 2).owns(&all));
    let advanced = fixture.beat(Beat::of("a", 2).owns(&owned(&[("t", 0)])));
    assert_eq!(advanced.member_epoch, 3);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, fenced, "it does not send its partitions");
    assert_eq!(
        fixture.beat(Beat::of("a", 2).owns(&all)).error_code,
        fenced,
        "it owns a partition that it must not own"
    );
    let lost = fixture.beat(Beat::of("a", 2).owns(&owned(&[("t", 0)])));
    assert_eq!((lost.error_code, lost.member_epoch), (0, 3), "the response with the new epoch was lost");
    let empty_topic = Beat::of("a", 2)
        .owns(&owned(&[("t", 0), ("u", 0)]))
        .with(|request| request.topic_partitions.as_mut().unwrap()[1].partitions.clear());
    assert_eq!(fixture.beat(empty_topic).error_code, 0, "it owns nothing of the other topic");
    assert_eq!(fixture.beat(Beat::of("a", 3)).error_code, 0);
}

#[test]
fn a_member_that_rejoins_keeps_its_partitions() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    fixture.beat(Beat::join("m"));
    let again = fixture.beat(Beat::join("m"));
    assert_eq!((again.error_code, again.member_epoch), (0, 2));
    assert_eq!(assigned(&again), Some(owned(&[("t", 0), ("t", 1)])));
}

#[test]
fn a_full_group_rejects_new_members() {
    let config = GroupConfig { consumer_max_size: 1, ..GroupConfig::default() };
    let mut fixture = Fixture::with(config);
    fixture.set_topics(&[("t", 1)]);
    assert_eq!(fixture.beat(Beat::join("a")).error_code, 0);
    let refused = fixture.beat(Beat::join("b"));
    assert_eq!(refused.error_code, Error::GroupMaxSizeReached.code());
    assert_eq!(fixture.beat(Beat::join("a")).error_code, 0);
}

#[test]
fn changes_that_exceed_the_batch_size_are_rejected() {
    let config = GroupConfig { max_batch_bytes: 2_000, ..GroupConfig::default() };
    let mut fixture = Fixture::with(config);
    fixture.set_topics(&[("t", 10), ("u", 1_000)]);
    assert_eq!(fixture.beat(Beat::join("a")).error_code, 0);
    fixture.advance(1_000);
    let written = fixture.records.len();
    let refused = fixture.beat(Beat::of("a", 2).topics(&["u"]));
    assert_eq!(refused.error_code, Error::UnknownServerError.code());
    assert_eq!(fixture.records.len(), written);
    assert_eq!(fixture.epochs(), ("Stable".to_string(), 2, 2));
}

#[test]
fn a_new_target_waits_for_the_minimum_interval() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    fixture.beat(Beat::join("a"));
    let early = fixture.beat(Beat::join("b"));
    assert_eq!((early.member_epoch, assigned(&early)), (2, Some(owned(&[]))));
    assert_eq!(fixture.epochs(), ("Assigning".to_string(), 3, 2));
    fixture.advance(999);
    fixture.beat(Beat::of("b", 2));
    assert_eq!(fixture.epochs(), ("Assigning".to_string(), 3, 2));
    fixture.advance(1);
    fixture.beat(Beat::of("b", 2));
    assert_eq!(fixture.epochs(), ("Reconciling".to_string(), 3, 3));
}

#[test]
fn the_assignor_preferred_by_most_members_is_used() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2), ("u", 2)]);
    let both = |id| Client::new(id).topics(&["t", "u"]);
    let mut clients =
        vec![both("a").assignor("range"), both("b").assignor("range"), both("c").assignor("uniform")];
    for client in &mut clients {
        client.act(&mut fixture);
    }
    assert_eq!(&*fixture.describe_consumers().assignor_name, "range");
    fixture.settle_consumers(&mut clients);
    assert_eq!(clients[0].has, owned(&[("t", 0), ("u", 0)]));
    assert_eq!(clients[1].has, owned(&[("t", 1), ("u", 1)]));
    clients[0].leave(&mut fixture);
    assert_eq!(&*fixture.describe_consumers().assignor_name, "range", "ties are resolved by name");
    clients[1].leave(&mut fixture);
    assert_eq!(&*fixture.describe_consumers().assignor_name, "uniform");
}

#[test]
fn an_empty_classic_group_is_replaced_and_keeps_its_offsets() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    fixture.commit_without_member("t", &[(0, 5)]);
    assert_eq!(fixture.beat(Beat::join("m")).error_code, 0);
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 5)]);
    fixture.restart();
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 5)]);
    assert_eq!(fixture.beat(Beat::of("m", 2)).error_code, 0);
}

#[test]
fn an_empty_group_becomes_a_classic_one_when_a_classic_member_joins() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    fixture.beat(Beat::join("m"));
    fixture.beat(Beat::of("m", -1));
    assert_eq!(&*fixture.describe_consumers().group_state, "Empty");
    let stranger = fixture.join_now(Join::old().member(&text("m")));
    assert_eq!(stranger.error_code, Error::UnknownMemberId.code());
    fixture.stable(vec![Join::old()]);
    assert_eq!(fixture.describe_consumers().error_code, Error::GroupIdNotFound.code());
    fixture.restart();
    assert_eq!(fixture.state(), "Stable");
}
