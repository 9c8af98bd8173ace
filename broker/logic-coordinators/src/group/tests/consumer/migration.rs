//! Groups with members of both protocols, and the migration between the protocols.

use kafka_protocol::error::ResponseError as Error;

use super::classic_client::*;
use super::fixture::*;

pub(super) const PARTITIONS: i32 = 4;

pub(super) fn fixture() -> Fixture {
    Fixture::without_assignment_interval(&[("t", PARTITIONS)])
}

pub(super) fn settle(fixture: &mut Fixture, classic: &mut [ClassicClient], consumers: &mut [Client]) {
    for _ in 0..30 {
        classic.iter_mut().for_each(|client| client.act(fixture));
        for client in consumers.iter_mut() {
            client.act(fixture);
        }
        fixture.advance(1_000);
    }
    assert!(classic.iter().all(ClassicClient::is_working), "{classic:?}");
    let mut all: Vec<_> = classic.iter().flat_map(|client| client.has.clone()).collect();
    all.extend(consumers.iter().flat_map(|client| client.has.clone()));
    all.sort();
    let expected: Vec<_> = (0..PARTITIONS).map(|partition| ("t".to_string(), partition)).collect();
    assert_eq!(all, expected, "each partition has one owner");
}

/// A stable classic group with two members.
pub(super) fn classic_group(fixture: &mut Fixture) -> [ClassicClient; 2] {
    let mut classic = [ClassicClient::new("t", PARTITIONS), ClassicClient::new("t", PARTITIONS)];
    settle(fixture, &mut classic, &mut []);
    assert_eq!(fixture.state(), "Stable");
    classic
}

#[test]
fn a_classic_group_becomes_one_of_the_consumer_protocol_and_back() {
    let mut fixture = fixture();
    let mut classic = classic_group(&mut fixture);
    fixture.commit_request_of(&classic[0], 0);
    let mut consumers = [Client::new("new")];
    let joined = consumers[0].act(&mut fixture);
    assert_eq!((joined.error_code, consumers[0].has.len()), (0, 0), "no partition has been revoked yet");
    let group = fixture.describe_consumers();
    let kinds: Vec<_> = group.members.iter().map(|member| member.member_type).collect();
    assert_eq!(kinds.iter().filter(|kind| **kind == 0).count(), 2, "{kinds:?}");
    settle(&mut fixture, &mut classic, &mut consumers);
    assert_eq!(fixture.epochs().0, "Stable");
    assert_eq!(consumers[0].has.len(), 1);
    fixture.restart();
    classic.iter_mut().for_each(ClassicClient::restart);
    settle(&mut fixture, &mut classic, &mut consumers);

    consumers[0].leave(&mut fixture);
    assert_eq!(fixture.state(), "PreparingRebalance");
    settle(&mut fixture, &mut classic, &mut []);
    assert_eq!(fixture.state(), "Stable");
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 5)]);
    fixture.restart();
    classic.iter_mut().for_each(ClassicClient::restart);
    settle(&mut fixture, &mut classic, &mut []);
}

impl Fixture {
    fn commit_request_of(&mut self, client: &ClassicClient, partition: i32) {
        let commit = Fixture::commit_request("t", &[(partition, 5)])
            .with_member_id(client.id.clone())
            .with_generation_id_or_member_epoch(client.generation);
        assert_eq!(self.commit(commit, 9), [0]);
    }
}

#[test]
fn members_can_be_upgraded_one_by_one() {
    let mut fixture = fixture();
    let mut classic = classic_group(&mut fixture).to_vec();
    let mut consumers = Vec::new();
    for id in ["a", "b"] {
        let mut gone = classic.pop().unwrap();
        gone.leave(&mut fixture);
        consumers.push(Client::new(id));
        settle(&mut fixture, &mut classic, &mut consumers);
    }
    assert_eq!(fixture.epochs().0, "Stable");
    assert!(consumers.iter().all(|client| client.has.len() == 2), "{consumers:?}");
}

#[test]
fn classic_members_join_a_group_of_the_consumer_protocol() {
    let mut fixture = fixture();
    let mut consumers = [Client::new("a")];
    consumers[0].act(&mut fixture);
    let mut classic = [ClassicClient::new("t", PARTITIONS)];
    settle(&mut fixture, &mut classic, &mut consumers);
    assert_eq!((classic[0].has.len(), consumers[0].has.len()), (2, 2));
    let stale = Fixture::commit_request("t", &[(0, 5)])
        .with_member_id(classic[0].id.clone())
        .with_generation_id_or_member_epoch(classic[0].generation + 1);
    assert_eq!(fixture.commit(stale, 9), [Error::IllegalGeneration.code()]);
}

#[test]
fn pending_requests_of_the_classic_group_are_rejected() {
    let mut fixture = fixture();
    let classic = classic_group(&mut fixture);
    let waiting = fixture.join(classic[0].join());
    assert!(fixture.is_waiting(waiting));
    assert_eq!(fixture.beat(Beat::join("new")).error_code, 0);
    assert_eq!(fixture.joined(waiting).error_code, Error::RebalanceInProgress.code());
}

#[test]
fn requests_of_classic_members_are_validated() {
    let mut fixture = fixture();
    let mut consumers = [Client::new("a")];
    let mut classic = [ClassicClient::new("t", PARTITIONS)];
    consumers[0].act(&mut fixture);
    settle(&mut fixture, &mut classic, &mut consumers);
    let id = classic[0].id.clone();
    let generation = classic[0].generation;
    assert_eq!(fixture.heartbeat(&id, generation), 0);
    assert_eq!(fixture.heartbeat(&id, generation + 1), Error::IllegalGeneration.code());
    assert_eq!(fixture.heartbeat(&text("a"), consumers[0].epoch), Error::UnknownMemberId.code());
    assert_eq!(fixture.heartbeat(&text("x"), generation), Error::UnknownMemberId.code());
    let ticket = fixture.sync(&id, generation + 1, &[]);
    assert_eq!(fixture.synced(ticket).error_code, Error::IllegalGeneration.code());
    let request = Fixture::sync_request(&id, generation).with_protocol_name(Some(text("sticky")));
    let ticket = fixture.call(Call::SyncGroup(request, 5));
    assert_eq!(fixture.synced(ticket).error_code, Error::InconsistentGroupProtocol.code());
    let other = Join::old().protocols(&[("sticky", subscription(&["t"]))]);
    assert_eq!(fixture.join_now(other).error_code, Error::InconsistentGroupProtocol.code());
    let malformed = Join::old().protocols(&[("range", Bytes::from_static(b"\0"))]);
    assert_eq!(fixture.join_now(malformed).error_code, Error::UnknownServerError.code());
    let anew = fixture.join_now(ClassicClient::new("t", PARTITIONS).join());
    assert_eq!(anew.error_code, Error::MemberIdRequired.code());
}

#[test]
fn a_classic_member_rejoins_only_when_there_is_a_new_assignment() {
    let mut fixture = Fixture::with_topics(&[("t", PARTITIONS)]);
    let mut consumers = [Client::new("a")];
    let mut classic = [ClassicClient::new("t", PARTITIONS)];
    consumers[0].act(&mut fixture);
    settle(&mut fixture, &mut classic, &mut consumers);
    let (id, generation) = (classic[0].id.clone(), classic[0].generation);
    let codes = |fixture: &mut Fixture| {
        let ticket = fixture.sync(&id, generation, &[]);
        [fixture.synced(ticket).error_code, fixture.heartbeat(&id, generation)]
    };
    Client::new("b").act(&mut fixture);
    fixture.advance(1_000);
    let mut leaving = Client::new("c");
    leaving.act(&mut fixture);
    assert_eq!(codes(&mut fixture), [Error::RebalanceInProgress.code(); 2]);

    // Within the assignment interval, the group gets a new epoch and keeps its assignment.
    leaving.leave(&mut fixture);
    let generation = fixture.join_now(classic[0].join()).generation_id;
    assert_eq!(fixture.epochs(), ("Assigning".to_string(), generation + 1, generation));
    let ticket = fixture.sync(&id, generation, &[]);
    assert_eq!([fixture.synced(ticket).error_code, fixture.heartbeat(&id, generation)], [0, 0]);
}

#[test]
fn classic_members_that_are_left_alone_get_all_partitions() {
    let config =
        GroupConfig { consumer_migration_policy: MigrationPolicy::Upgrade, ..GroupConfig::default() };
    let mut fixture = Fixture::with(config);
    fixture.set_topics(&[("t", PARTITIONS)]);
    let mut consumers = [Client::new("a")];
    let mut classic = [ClassicClient::new("t", PARTITIONS)];
    consumers[0].act(&mut fixture);
    settle(&mut fixture, &mut classic, &mut consumers);
    consumers[0].leave(&mut fixture);
    settle(&mut fixture, &mut classic, &mut []);
    assert_eq!(fixture.epochs().0, "Stable");
}

#[test]
fn a_classic_member_that_does_not_rejoin_in_time_is_removed() {
    let mut fixture = fixture();
    let mut classic = classic_group(&mut fixture);
    let mut consumers = [Client::new("new")];
    consumers[0].act(&mut fixture);
    for _ in 0..59 {
        for client in &classic {
            assert_eq!(fixture.heartbeat(&client.id, client.generation), Error::RebalanceInProgress.code());
        }
        consumers[0].act(&mut fixture);
        fixture.advance(1_000);
    }
    classic[0].act(&mut fixture);
    classic[0].act(&mut fixture);
    classic[0].act(&mut fixture);
    consumers[0].act(&mut fixture);
    fixture.advance(1_000);
    let group = fixture.describe_consumers();
    assert!(group.members.iter().any(|member| member.member_id == classic[0].id), "{group:?}");
    assert!(group.members.iter().all(|member| member.member_id != classic[1].id), "{group:?}");
}

#[test]
fn a_classic_member_that_does_not_sync_in_time_is_removed() {
    let mut fixture = fixture();
    let mut consumers = [Client::new("a")];
    consumers[0].act(&mut fixture);
    let joined = fixture.join_now(Join::old().protocols(&[("range", subscription(&["t"]))]));
    assert_eq!(joined.error_code, 0);
    for _ in 0..60 {
        assert_eq!(fixture.describe_consumers().members.len(), 2);
        fixture.heartbeat(&joined.member_id, joined.generation_id);
        consumers[0].act(&mut fixture);
        fixture.advance(1_000);
    }
    assert_eq!(fixture.describe_consumers().members.len(), 1);
}

#[test]
fn static_members_keep_their_partitions_when_they_change_the_protocol() {
    let mut fixture = fixture();
    let instances = ["i", "j"];
    let mut classic = instances.map(|instance| ClassicClient::new("t", PARTITIONS).instance(instance));
    settle(&mut fixture, &mut classic, &mut []);
    let mut consumers = [Client::new("a").instance("i")];
    let mut rest = [classic[1].clone()];
    settle(&mut fixture, &mut rest, &mut consumers);
    assert_eq!(fixture.describe_consumers().members.len(), 2);
    let mut back = [rest[0].clone(), ClassicClient::new("t", PARTITIONS).instance("i")];
    settle(&mut fixture, &mut back, &mut []);
    assert_eq!(fixture.state(), "Stable", "a classic group again");
    assert_eq!(fixture.describe(5).members.len(), 2);
}

#[test]
fn the_policy_determines_which_migrations_are_allowed() {
    let refused = Error::GroupIdNotFound.code();
    for (policy, up, down) in [
        (MigrationPolicy::Bidirectional, true, true),
        (MigrationPolicy::Upgrade, true, false),
        (MigrationPolicy::Downgrade, false, true),
        (MigrationPolicy::Disabled, false, false),
    ] {
        let mut fixture =
            Fixture::with(GroupConfig { consumer_migration_policy: policy, ..GroupConfig::default() });
        fixture.set_topics(&[("t", PARTITIONS)]);
        classic_group(&mut fixture);
        assert_eq!(fixture.beat(Beat::join("m")).error_code == 0, up, "{policy:?}");
        if !up {
            assert_eq!(fixture.beat(Beat::join("m")).error_code, refused);
            continue;
        }
        fixture.beat(Beat::of("m", -1));
        assert_eq!(fixture.describe_consumers().error_code == refused, down, "{policy:?}");
    }
}

#[test]
fn with_migration_disabled_classic_members_cannot_join() {
    let policy = MigrationPolicy::Disabled;
    let mut fixture =
        Fixture::with(GroupConfig { consumer_migration_policy: policy, ..GroupConfig::default() });
    fixture.beat(Beat::join("m"));
    assert_eq!(fixture.join_now(Join::old()).error_code, Error::InconsistentGroupProtocol.code());
    fixture.beat(Beat::of("m", -1));
    fixture.stable(vec![Join::old()]);
}

#[test]
fn groups_of_other_protocol_types_are_not_upgraded() {
    let mut fixture = fixture();
    fixture.stable(vec![Join::old().with(|request| request.protocol_type = text("connect"))]);
    let refused = fixture.beat(Beat::join("m"));
    assert_eq!(refused.error_code, Error::GroupIdNotFound.code());
    let message = "Cannot upgrade classic group g to consumer group because the group does not use the consumer embedded \
                   protocol.";
    assert_eq!(refused.error_message.as_deref(), Some(message));
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn a_group_with_an_unknown_assignment_is_not_upgraded() {
    let mut fixture = fixture();
    fixture.stable(vec![Join::old()]);
    let refused = fixture.beat(Beat::join("m"));
    assert_eq!(refused.error_code, Error::GroupIdNotFound.code());
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn members_can_be_removed_by_their_instance_ids() {
    let mut fixture = fixture();
    let mut consumers = [Client::new("a").instance("i"), Client::new("b")];
    fixture.settle_consumers(&mut consumers);
    let answer = fixture.leave(&[("", Some("i")), ("", Some("j")), ("x", None), ("y", Some("i"))]);
    let errors: Vec<_> = answer.members.iter().map(|member| member.error_code).collect();
    let unknown = Error::UnknownMemberId.code();
    assert_eq!(errors, [0, unknown, unknown, Error::FencedInstanceId.code()]);
    assert_eq!(fixture.describe_consumers().members.len(), 1);
}
