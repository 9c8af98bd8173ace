//! Share groups (KIP-932): their members, their records, and their offsets.

mod acknowledgements;
pub(super) mod alter_offsets;
pub(super) mod delete_offsets;
pub(super) mod describe_offsets;
pub(super) mod share_acknowledge;
pub(super) mod share_fetch;
pub(super) mod share_group_describe;
pub(super) mod share_group_heartbeat;

use chronik_base_protocol::ids::{TopicId, TopicIdPartition, Uuid};
use chronik_cluster_coordinators::coordinator;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::group::{Answer, Call, ShareChange};
use chronik_logic_coordinators::share::session::SessionKey;
use chronik_logic_coordinators::share::state::StateRequest;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::handle::led::LedPartition;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::StrBytes;

use super::access::{Access, Operation, Resource};
use crate::broker::Broker;

/// The maximum length of a member id, which is the length of a UUID. Clients choose their ids.
const MEMBER_ID_MAX: usize = 36;

/// An error with Kafka's default message.
fn failed(error: ResponseError) -> ControllerError {
    ControllerError::new(error, error.to_string())
}

fn id_of(topic_id: Uuid, partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: TopicId(topic_id), partition }
}

/// Checks that the client may read the group as this member. Returns the key of the member's session.
fn admit_member(
    access: &Access,
    group: Option<&GroupId>,
    member: Option<&StrBytes>,
) -> Result<SessionKey, ControllerError> {
    let invalid = |what| {
        ControllerError::new(ResponseError::InvalidRequest, format!("Invalid {what} id in the request."))
    };
    let group = group.filter(|id| i16::try_from(id.len()).is_ok()).ok_or_else(|| invalid("group"))?;
    access.require(Operation::Read, Resource::Group(group))?;
    let member = member
        .filter(|id| (1..=MEMBER_ID_MAX).contains(&id.chars().count()))
        .ok_or_else(|| invalid("member"))?;
    Ok(SessionKey { group: group.to_string(), member: member.to_string() })
}

/// A partition that this broker leads, and that the client may read.
fn readable<'a>(
    broker: &'a Broker,
    image: &MetadataImage,
    access: &Access,
    id: TopicIdPartition,
) -> Result<LedPartition<'a>, ResponseError> {
    let topic = image.topic_by_id(id.topic_id).ok_or(ResponseError::UnknownTopicId)?;
    access.check(Operation::Read, Resource::Topic(&topic.name))?;
    broker.led_partition(topic, id.partition)
}

/// Checks that this broker coordinates a share group of this id, and that it has no members.
async fn check_empty(broker: &Broker, id: &GroupId, change: ShareChange) -> Result<(), ControllerError> {
    let pending = broker.groups.call(id, Call::EmptyShareGroup { id: id.clone(), change });
    let answered = coordinator::answer(pending, |answer| match answer {
        Answer::EmptyShareGroup(checked) => Some(checked),
        _ => None,
    });
    answered.await.map_err(failed)?
}

/// The first step of DeleteGroups: deletes the state of a share group without members, and does nothing for other groups.
///
/// # Errors
/// If the state is not known to be deleted. The group must then not be deleted.
pub(super) async fn delete_state(broker: &Broker, id: &GroupId) -> Result<(), ResponseError> {
    match check_empty(broker, id, ShareChange::DeleteGroup).await.map_err(|e| e.code) {
        Ok(()) => broker
            .shares
            .store
            .replace(StateRequest::Delete { group: id.to_string(), topics: None })
            .await
            .map(drop),
        Err(ResponseError::GroupIdNotFound | ResponseError::InvalidGroupId) => Ok(()),
        Err(e) => Err(e),
    }
}
