//! Validation of StreamsGroupHeartbeat requests, and what they say about their member.

use chronik_base_protocol::wire::streams::{Endpoint, HeartbeatRequest, KeyValue, TaskIds};

use super::super::Caller;
use super::super::context::{Refusal, own};
use super::super::epochs::{JOIN_EPOCH, STATIC_LEAVE_EPOCH, check_not_blank, invalid};
use super::super::record::{Role, StreamsMemberValue, Tasks, tasks_of, writable};
use super::layout::TASKS_MAX;

pub(super) fn check(request: &HeartbeatRequest) -> Result<(), Refusal> {
    check_not_blank(Some(&request.member_id), "MemberId")?;
    check_not_blank(Some(&request.group_id.0), "GroupId")?;
    check_not_blank(request.instance_id.as_ref(), "InstanceId")?;
    check_not_blank(request.rack_id.as_ref(), "RackId")?;
    check_fields_for_epoch(request)?;

    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let offsets = [&request.task_offsets, &request.task_end_offsets];
    let why = if lists.iter().any(|list| list.is_some()) && lists.iter().any(|list| list.is_none()) {
        "If one task-type is non-null, all must be non-null."
    } else if !writable(&request.group_id) || !writable(&request.member_id) {
        "The request has a string that is too long."
    } else if offsets.into_iter().flatten().any(|offsets| offsets.len() > TASKS_MAX) {
        "The request has offsets of more tasks than a group may have."
    } else {
        return Ok(());
    };
    Err(invalid(why))
}

/// A member that joins, or leaves as a static one, has to send more than others.
fn check_fields_for_epoch(request: &HeartbeatRequest) -> Result<(), Refusal> {
    let is_not_empty = |tasks: &Option<Vec<TaskIds>>| tasks.as_ref().is_none_or(|tasks| !tasks.is_empty());
    let why = match request.member_epoch {
        JOIN_EPOCH if request.rebalance_timeout_ms == -1 => {
            "RebalanceTimeoutMs must be provided in first request."
        }
        JOIN_EPOCH if is_not_empty(&request.active_tasks) => "ActiveTasks must be empty when (re-)joining.",
        JOIN_EPOCH if is_not_empty(&request.standby_tasks) => "StandbyTasks must be empty when (re-)joining.",
        JOIN_EPOCH if is_not_empty(&request.warmup_tasks) => "WarmupTasks must be empty when (re-)joining.",
        JOIN_EPOCH if request.topology.is_none() => "Topology must be non-null when (re-)joining.",
        JOIN_EPOCH => return Ok(()),
        STATIC_LEAVE_EPOCH if request.instance_id.is_none() => "InstanceId can't be null.",
        epoch @ ..STATIC_LEAVE_EPOCH => {
            return Err(invalid(&format!(
                "MemberEpoch is {epoch}, but must be greater than or equal to -2."
            )));
        }
        _ if request.topology.is_some() => "Topology can only be provided when (re-)joining.",
        _ => return Ok(()),
    };
    Err(invalid(why))
}

/// The tasks that the member reports to have; `None` if it did not send them.
pub(super) fn owned(request: &HeartbeatRequest) -> Option<Tasks> {
    let active = request.active_tasks.as_ref()?.iter().map(|ids| (Role::Active, ids));
    let standby = request.standby_tasks.as_ref()?.iter().map(|ids| (Role::Standby, ids));
    Some(tasks_of(active.chain(standby).map(|(role, ids)| (role, &ids.subtopology_id, &ids.partitions))))
}

/// The member's metadata after a heartbeat. Fields that the request omits keep their values, except in a join.
pub(super) fn updated_metadata(
    known: &StreamsMemberValue,
    request: &HeartbeatRequest,
    caller: &Caller,
) -> StreamsMemberValue {
    let kept_endpoint = known.user_endpoint.as_ref().filter(|_| request.member_epoch != JOIN_EPOCH);
    let has_timeout = request.rebalance_timeout_ms != -1;
    StreamsMemberValue {
        instance_id: request.instance_id.as_ref().map(own).or_else(|| known.instance_id.clone()),
        rack_id: request.rack_id.as_ref().map(own).or_else(|| known.rack_id.clone()),
        client_id: caller.client_id.clone().into(),
        client_host: caller.client_host.clone().into(),
        rebalance_timeout_ms: if has_timeout {
            request.rebalance_timeout_ms
        } else {
            known.rebalance_timeout_ms
        },
        topology_epoch: request.topology.as_ref().map_or(known.topology_epoch, |topology| topology.epoch),
        process_id: request.process_id.as_ref().map_or_else(|| known.process_id.clone(), own),
        user_endpoint: request.user_endpoint.as_ref().map(own_endpoint).or_else(|| kept_endpoint.cloned()),
        client_tags: request.client_tags.as_deref().map_or_else(|| known.client_tags.clone(), own_pairs),
    }
}

/// A copy that keeps nothing of the request in memory: neither its buffer, nor unknown tagged fields.
fn own_endpoint(endpoint: &Endpoint) -> Endpoint {
    Endpoint::default().with_host(own(&endpoint.host)).with_port(endpoint.port)
}

/// Like [`own_endpoint`].
pub(super) fn own_pairs(pairs: &[KeyValue]) -> Vec<KeyValue> {
    pairs
        .iter()
        .map(|pair| KeyValue::default().with_key(own(&pair.key)).with_value(own(&pair.value)))
        .collect()
}
