use kafka_protocol::error::ResponseError as Error;
use kafka_protocol::messages::list_groups_response::ListedGroup;

use super::fixture::*;

#[test]
fn a_group_is_described_with_current_and_target_assignments() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2)]);
    fixture.beat(Beat::join("a").with(|request| request.rack_id = Some(text("r"))));
    fixture.beat(Beat::join("b").instance("i"));
    fixture.beat(Beat::of("a", 2));
    let group = fixture.describe_consumers();
    assert_eq!((group.error_code, &**group.group_id, &*group.group_state), (0, GROUP, "Reconciling"));
    assert_eq!((group.group_epoch, group.assignment_epoch, &*group.assignor_name), (3, 3, "uniform"));
    let [a, b] = &group.members[..] else { panic!("{group:?}") };
    assert_eq!((&*a.member_id, a.member_epoch, a.rack_id.as_deref()), ("a", 2, Some("r")));
    assert_eq!((&*a.client_id, &*a.client_host, a.member_type), ("client", "/127.0.0.1", 1));
    assert_eq!(a.subscribed_topic_names, [topic_name("t")]);
    assert_eq!((&*b.member_id, b.member_epoch, b.instance_id.as_deref()), ("b", 3, Some("i")));
    let [topic] = &a.assignment.topic_partitions[..] else { panic!("{a:?}") };
    assert_eq!(
        (topic.topic_id, &**topic.topic_name, &topic.partitions[..]),
        (topic_id("t").0, "t", &[0, 1][..]),
        "with the partition that it has not revoked yet"
    );
    assert!(b.assignment.topic_partitions.is_empty());
    assert_eq!(a.target_assignment.topic_partitions[0].partitions, [0]);
    assert_eq!(b.target_assignment.topic_partitions[0].partitions, [1]);
    fixture.beat(Beat::of("a", 2).owns(&owned(&[("t", 0)])));
    let revoked = &fixture.describe_consumers().members[0].assignment.topic_partitions[0];
    assert_eq!(revoked.partitions, [0]);
}

#[test]
fn the_type_of_a_member_is_returned_since_version_1() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    fixture.beat(Beat::join("a"));
    let ticket = fixture.call(Call::ConsumerGroupDescribe(group_id(GROUP), 0));
    let Answer::ConsumerGroupDescribe(group) = fixture.answer(ticket) else { panic!("another answer") };
    assert_eq!(group.members[0].member_type, -1);
}

#[test]
fn missing_groups_and_classic_groups_are_errors() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    let not_found = Error::GroupIdNotFound.code();
    let group = fixture.describe_consumers();
    assert_eq!((group.error_code, group.error_message.as_deref()), (not_found, Some("Group g not found.")));
    fixture.stable(vec![Join::old()]);
    let group = fixture.describe_consumers();
    let message = Some("Group g is not a consumer group.");
    assert_eq!((group.error_code, group.error_message.as_deref()), (not_found, message));
    let ticket = fixture.call(Call::ConsumerGroupDescribe(group_id(""), 1));
    let Answer::ConsumerGroupDescribe(group) = fixture.answer(ticket) else { panic!("another answer") };
    assert_eq!(group.error_code, Error::InvalidGroupId.code());
}

#[test]
fn it_is_not_described_as_a_classic_group() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    fixture.beat(Beat::join("a"));
    let old = fixture.describe(5);
    assert_eq!((old.error_code, &*old.group_state), (0, "Dead"));
    let new = fixture.describe(6);
    assert_eq!(new.error_code, Error::GroupIdNotFound.code());
    assert_eq!(new.error_message.as_deref(), Some("Group g is not a classic group."));
}

#[test]
fn it_is_listed_by_type_and_state() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    fixture.beat(Beat::join("a"));
    let mut list = |states: &[&str], types: &[&str]| -> Vec<ListedGroup> {
        let owned = |names: &[&str]| Vec::from_iter(names.iter().map(|name| text(name))).into();
        let ticket = fixture.call(Call::ListGroups { states: owned(states), types: owned(types) });
        match fixture.answer(ticket) {
            Answer::ListGroups(groups) => groups,
            other => panic!("{other:?}"),
        }
    };
    let all = list(&[], &[]);
    let [group] = &all[..] else { panic!("{all:?}") };
    assert_eq!((&**group.group_id, &*group.protocol_type), (GROUP, "consumer"));
    assert_eq!((&*group.group_state, &*group.group_type), ("Stable", "consumer"));
    assert_eq!(list(&["stable"], &["Consumer"]).len(), 1);
    assert_eq!(list(&[], &["classic"]).len(), 0);
    assert_eq!(list(&["assigning"], &[]).len(), 0);
}

#[test]
fn it_is_counted_by_its_state() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    fixture.beat(Beat::join("a"));
    let consumer = ConsumerCounts { stable: 1, ..ConsumerCounts::default() };
    assert_eq!(fixture.shard.counts(), Counts { consumer, ..Counts::default() });
}
