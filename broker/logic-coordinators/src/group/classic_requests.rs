//! The requests of classic members, and the checks that do not depend on the group's state.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest,
};
use uuid::Uuid;

use super::classic::ClassicGroup;
use super::classic::answers::{PendingJoin, sync_error};
use super::classic::join::Joining;
use super::context::{Context, own};
use super::{Answer, Caller, Group, Groups, Ticket, consumer, record};

/// Handles a JoinGroup, and creates the group if it does not exist. The answer may have to wait for the other members, so
/// it is sent by the `ticket`, not returned. `random` becomes part of a new member's id.
pub(crate) fn join_group(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    (ticket, version): (Ticket, i16),
    request: &JoinGroupRequest,
    caller: Caller,
    random: Uuid,
) {
    let waiting = PendingJoin { ticket, version };
    let joining = Joining::new(request, waiting, caller.clone(), random);

    // A text is writable if it fits into the group's records. An empty member id means that the member is new.
    let sessions = ctx.config.min_session_timeout_ms..=ctx.config.max_session_timeout_ms;
    let error = if request.group_id.is_empty() || !record::writable(&request.group_id) {
        Some(ResponseError::InvalidGroupId)
    } else if !sessions.contains(&request.session_timeout_ms) {
        Some(ResponseError::InvalidSessionTimeout)
    } else if !joining.is_writable() {
        Some(ResponseError::InvalidRequest)
    } else if !request.member_id.is_empty() && !groups.contains_key(&request.group_id.0) {
        Some(ResponseError::UnknownMemberId)
    } else {
        None
    };
    if let Some(error) = error {
        return waiting.reject(ctx, request.member_id.clone(), error);
    }

    match groups.get_mut(&request.group_id.0) {
        Some(Group::Classic(group)) => return group.join(ctx, joining),
        Some(Group::Consumer(group)) if !group.is_empty() => {
            // A classic client can be a member of a consumer group (KIP-848).
            let response = consumer::join(ctx, groups, (request, waiting.version), &caller, random);
            let failed = |e: ResponseError| JoinGroupResponse::default().with_error_code(e.code());
            return waiting.answer(ctx, response.unwrap_or_else(failed));
        }
        Some(Group::Streams(group)) if !group.is_empty() => {
            return waiting.reject(ctx, Default::default(), ResponseError::InconsistentGroupProtocol);
        }
        // An empty group does not know this member. Kafka would have removed the group already.
        Some(Group::Consumer(_) | Group::Streams(_)) if !request.member_id.is_empty() => {
            return waiting.reject(ctx, request.member_id.clone(), ResponseError::UnknownMemberId);
        }
        // An empty group is deleted, and a classic one takes its id below.
        Some(Group::Consumer(group)) => ctx.step.records.extend(group.tombstones()),
        Some(Group::Streams(group)) => ctx.step.records.extend(group.tombstones()),
        Some(Group::Share(_)) => {
            return waiting.reject(ctx, Default::default(), ResponseError::InconsistentGroupProtocol);
        }
        None => {
            if let Err(refusal) = ctx.admit_new(&request.group_id) {
                return waiting.reject(ctx, Default::default(), refusal.error);
            }
        }
    }

    let id = own(&request.group_id);
    let mut group = ClassicGroup::new(id.clone(), ctx.now_ms);

    // The new group needs a record of its own, unless the join has written one.
    let written = ctx.step.records.len();
    group.join(ctx, joining);
    if ctx.step.records.len() == written {
        group.persist_new(ctx);
    }
    groups.insert(id, Group::Classic(group));
}

pub(crate) fn sync_group(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    ticket: Ticket,
    request: &SyncGroupRequest,
    version: i16,
) {
    // KIP-559: both fields are mandatory from version 5 on.
    let inconsistent = version >= 5 && (request.protocol_type.is_none() || request.protocol_name.is_none());
    let error = if inconsistent {
        ResponseError::InconsistentGroupProtocol
    } else if request.group_id.is_empty() {
        ResponseError::InvalidGroupId
    } else {
        match groups.get_mut(&request.group_id.0) {
            Some(Group::Classic(group)) => return group.sync(ctx, ticket, request),
            Some(Group::Consumer(group)) => match group.sync(ctx, request) {
                Ok(response) => return ctx.answer(ticket, Answer::SyncGroup(response)),
                Err(error) => error,
            },
            Some(Group::Share(_) | Group::Streams(_)) | None => ResponseError::UnknownMemberId,
        }
    };
    ctx.answer(ticket, Answer::SyncGroup(sync_error(error)));
}

pub(crate) fn heartbeat(
    ctx: &mut Context<'_>,
    groups: &Groups,
    request: &HeartbeatRequest,
) -> HeartbeatResponse {
    let result = match groups.get(&request.group_id.0) {
        _ if request.group_id.is_empty() => Err(ResponseError::InvalidGroupId),
        Some(Group::Classic(group)) => group.heartbeat(ctx, request),
        Some(Group::Consumer(group)) => group.classic_heartbeat(ctx, request),
        Some(Group::Share(_) | Group::Streams(_)) | None => Err(ResponseError::UnknownMemberId),
    };
    HeartbeatResponse::default().with_error_code(result.err().map_or(0, |error| error.code()))
}

/// Before version 3 only one member can leave, and its error is the error of the response.
pub(crate) fn leave_group(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    request: &LeaveGroupRequest,
    version: i16,
) -> LeaveGroupResponse {
    if request.group_id.is_empty() {
        return LeaveGroupResponse::default().with_error_code(ResponseError::InvalidGroupId.code());
    }
    let one = [MemberIdentity::default().with_member_id(request.member_id.clone())];
    let leaving = if version < 3 { &one[..] } else { &request.members[..] };
    let response = match groups.get_mut(&request.group_id.0) {
        Some(Group::Classic(group)) => group.leave(ctx, leaving),
        Some(Group::Consumer(_)) => consumer::leave_group(ctx, groups, &request.group_id, leaving),
        Some(Group::Share(_) | Group::Streams(_)) | None => {
            LeaveGroupResponse::default().with_members(leaving.iter().map(unknown).collect())
        }
    };
    match response.members.first() {
        Some(member) if version < 3 => LeaveGroupResponse::default().with_error_code(member.error_code),
        _ => response,
    }
}

fn unknown(identity: &MemberIdentity) -> MemberResponse {
    MemberResponse::default()
        .with_member_id(identity.member_id.clone())
        .with_group_instance_id(identity.group_instance_id.clone())
        .with_error_code(ResponseError::UnknownMemberId.code())
}
