use kafka_protocol::error::ResponseError;

use super::super::*;
use super::fixture::*;

fn join(fixture: &mut Fixture) -> i16 {
    let request = ShareGroupHeartbeatRequest::default()
        .with_group_id(group_id("g"))
        .with_member_id(text("m"))
        .with_subscribed_topic_names(Some(vec![topic_name("t")]));
    let caller = Caller { client_id: "client".into(), client_host: "/127.0.0.1".into(), subject: None };
    let ticket = fixture.call(Call::ShareGroupHeartbeat(request, caller));
    let Answer::ShareGroupHeartbeat(response, _) = fixture.answer(ticket) else { panic!() };
    response.error_code
}

fn prepare(fixture: &mut Fixture, change: ShareChange) -> Result<(), ResponseError> {
    let ticket = fixture.call(Call::EmptyShareGroup { id: group_id("g"), change });
    let Answer::EmptyShareGroup(checked) = fixture.answer(ticket) else { panic!() };
    checked.map_err(|e| e.code)
}

#[test]
fn nobody_joins_while_the_state_is_deleted() {
    let mut fixture = Fixture::new();
    assert_eq!(prepare(&mut fixture, ShareChange::DeleteGroup), Err(ResponseError::GroupIdNotFound));
    prepare(&mut fixture, ShareChange::AlterOffsets).unwrap();
    prepare(&mut fixture, ShareChange::DeleteGroup).unwrap();
    assert_eq!(join(&mut fixture), ResponseError::CoordinatorLoadInProgress.code());
    fixture.advance(10_000);
    assert_eq!(join(&mut fixture), 0, "the deletion has failed");
    assert_eq!(prepare(&mut fixture, ShareChange::DeleteGroup), Err(ResponseError::NonEmptyGroup));
}
