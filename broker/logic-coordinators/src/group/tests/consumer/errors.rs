//! The same mistake of a member has another error in each API and group, as in Apache Kafka 4.3.1: clients
//! know only some of them.

use kafka_protocol::error::ResponseError::{
    self, GroupIdNotFound, IllegalGeneration, StaleMemberEpoch, UnknownMemberId, UnsupportedVersion,
};

use super::classic_client::ClassicClient;
use super::fixture::*;
use super::migration::{PARTITIONS, classic_group, fixture, settle};

type Result = std::result::Result<(), ResponseError>;

/// The results of OffsetCommit before and since version 9, TxnOffsetCommit, OffsetFetch, Heartbeat and
/// SyncGroup.
fn results(fixture: &mut Fixture, member: &StrBytes, epoch: i32) -> [Result; 6] {
    let commit = Fixture::commit_request("t", &[(0, 5)])
        .with_member_id(member.clone())
        .with_generation_id_or_member_epoch(epoch);
    let before_9 = fixture.commit(commit.clone(), 8)[0];
    let since_9 = fixture.commit(commit, 9)[0];
    let in_transaction = Fixture::txn_commit_request(1, "t", &[(0, 5)])
        .with_member_id(member.clone())
        .with_generation_id_or_member_epoch(epoch);
    let in_transaction = fixture.txn_commit(in_transaction)[0];
    let fetch = OffsetFetchRequestGroup::default()
        .with_group_id(group_id(GROUP))
        .with_topics(None)
        .with_member_id(Some(member.clone()))
        .with_member_epoch(epoch);
    let ticket = fixture.call(Call::OffsetFetch(fetch, false, 9));
    let Answer::OffsetFetch(fetched) = fixture.answer(ticket) else { panic!("another answer") };
    let heartbeat = fixture.heartbeat(member, epoch);
    let ticket = fixture.sync(member, epoch, &[]);
    let synced = fixture.synced(ticket).error_code;
    [before_9, since_9, in_transaction, fetched.error_code, heartbeat, synced]
        .map(|code| ResponseError::try_from_code(code).map_or(Ok(()), Err))
}

#[test]
fn each_api_has_the_errors_that_its_clients_know() {
    let mut classic = fixture();
    let [in_classic, _] = classic_group(&mut classic);

    let mut mixed = fixture();
    let mut consumers = [Client::new("new")];
    consumers[0].act(&mut mixed);
    let mut old = [ClassicClient::new("t", PARTITIONS)];
    settle(&mut mixed, &mut old, &mut consumers);
    let (new_id, new_epoch) = (text("new"), consumers[0].epoch);
    let (old_id, old_epoch) = (old[0].id.clone(), old[0].generation);

    let unknown = Err(UnknownMemberId);
    let (illegal, stale) = (Err(IllegalGeneration), Err(StaleMemberEpoch));
    let unsupported = Err(UnsupportedVersion);
    let known = [Ok(()); 6];
    let stranger = [unknown; 6];
    let x = text("x");
    let cases = [
        (
            "a classic group",
            &mut classic,
            vec![
                (&in_classic.id, in_classic.generation, known),
                (
                    &in_classic.id,
                    in_classic.generation + 1,
                    [illegal, illegal, illegal, Ok(()), illegal, illegal],
                ),
                (&x, in_classic.generation, [unknown, unknown, unknown, Ok(()), unknown, unknown]),
            ],
        ),
        (
            "a group of the consumer protocol",
            &mut mixed,
            vec![
                (&new_id, new_epoch, [unsupported, Ok(()), Ok(()), Ok(()), unknown, unknown]),
                (&new_id, new_epoch + 1, [unsupported, stale, illegal, stale, unknown, unknown]),
                (&old_id, old_epoch, known),
                (&old_id, old_epoch + 1, [illegal; 6]),
                (&x, new_epoch, stranger),
            ],
        ),
        (
            "no group",
            &mut fixture(),
            vec![(&x, 1, [illegal, Err(GroupIdNotFound), illegal, Ok(()), unknown, unknown])],
        ),
    ];
    for (group, fixture, members) in cases {
        for (member, epoch, expected) in members {
            assert_eq!(results(fixture, member, epoch), expected, "{group}: {member} in epoch {epoch}");
        }
    }
}
