//! Finds the member that has sent a request, and checks its epoch.

use std::collections::BTreeMap;

use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::super::context::Refusal;
use super::{Assignment, Current, JOIN_EPOCH, Member, STATIC_LEAVE_EPOCH};

type MemberOf<G> = Member<<G as Roster>::Metadata, <G as Roster>::Key>;

/// The sender of a heartbeat.
pub(in super::super) enum Requester<'a, M> {
    New,
    Known(&'a M),
    /// A static member that returns, and the member whose place it takes.
    Replacing(&'a StrBytes, &'a M),
}

/// The members of a group.
pub(in super::super) trait Roster {
    type Metadata;
    type Key: Clone + Ord;
    /// The kind of group, in messages.
    const KIND: &'static str;

    fn id(&self) -> &StrBytes;

    fn members(&self) -> &BTreeMap<StrBytes, MemberOf<Self>>;

    /// Instance id to member id.
    fn static_members(&self) -> &BTreeMap<StrBytes, StrBytes>;

    /// The key that a member must hold to commit offsets of this topic.
    fn key_for_commit(&self, image: &MetadataImage, topic: &StrBytes) -> Option<Self::Key>;

    /// Whether a member uses the classic protocol.
    fn is_classic(_: &Self::Metadata) -> bool {
        false
    }

    fn member(&self, id: &StrBytes) -> Result<&MemberOf<Self>, Refusal> {
        self.members().get(id).ok_or_else(|| {
            let message = format!("Member {id} is not a member of group {}.", self.id());
            Refusal::new(ResponseError::UnknownMemberId, message)
        })
    }

    /// The static member with this instance id.
    fn static_member(&self, instance_id: &StrBytes) -> Option<(&StrBytes, &MemberOf<Self>)> {
        self.members().get_key_value(self.static_members().get(instance_id)?)
    }

    /// The static member that sent a request. Fails if another member has replaced it.
    fn known_static_member(
        &self,
        instance_id: &StrBytes,
        member_id: &StrBytes,
    ) -> Result<(&StrBytes, &MemberOf<Self>), Refusal> {
        let known = self.static_member(instance_id).ok_or_else(|| {
            Refusal::new(ResponseError::UnknownMemberId, format!("Instance id {instance_id} is unknown."))
        })?;
        if known.0 == member_id {
            return Ok(known);
        }
        let message = format!(
            "Static member {member_id} with instance id {instance_id} was fenced by member {}.",
            known.0
        );
        Err(Refusal::new(ResponseError::FencedInstanceId, message))
    }

    /// The member that sent a request other than a join.
    fn known_member(
        &self,
        member_id: &StrBytes,
        instance_id: Option<&StrBytes>,
    ) -> Result<&MemberOf<Self>, Refusal> {
        match instance_id {
            None => self.member(member_id),
            Some(instance_id) => Ok(self.known_static_member(instance_id, member_id)?.1),
        }
    }

    /// The sender of a heartbeat with this `epoch`, which reports what it has as `owned`.
    fn requester(
        &self,
        (member_id, instance_id): (&StrBytes, Option<&StrBytes>),
        epoch: i32,
        owned: Option<&Assignment<Self::Key>>,
    ) -> Result<Requester<'_, MemberOf<Self>>, Refusal> {
        if epoch != JOIN_EPOCH {
            let member = self.known_member(member_id, instance_id)?;
            check_epoch(Self::KIND, &member.current, epoch, owned)?;
            return Ok(Requester::Known(member));
        }

        let Some((instance_id, (old_id, old))) =
            instance_id.and_then(|id| Some((id, self.static_member(id)?)))
        else {
            return Ok(self.members().get(member_id).map_or(Requester::New, Requester::Known));
        };
        let has_left = old.current.epoch == STATIC_LEAVE_EPOCH;
        if old_id == member_id && !has_left {
            // The response to its last join was lost, or has told it to try again.
            Ok(Requester::Known(old))
        } else if has_left || Self::is_classic(&old.metadata) {
            Ok(Requester::Replacing(old_id, old))
        } else {
            let message = format!(
                "Static member {member_id} with instance id {instance_id} cannot join the group because the instance \
                 id is owned by {old_id} member."
            );
            Err(Refusal::new(ResponseError::UnreleasedInstanceId, message))
        }
    }
}

/// The response with the current epoch may have been lost. Then the previous epoch is accepted, if the member only owns
/// partitions that are still assigned to it.
fn check_epoch<K: Ord>(
    kind: &str,
    current: &Current<K>,
    received: i32,
    owned: Option<&Assignment<K>>,
) -> Result<(), Refusal> {
    let known = current.epoch;
    let is_still_assigned = |owned: &Assignment<K>| {
        owned.iter().all(|(key, partitions)| {
            let assigned = current.assigned.get(key);
            partitions.iter().all(|partition| assigned.is_some_and(|all| all.contains_key(partition)))
        })
    };
    let answer_was_lost =
        || received < known && received == current.previous_epoch && owned.is_some_and(is_still_assigned);
    if received == known || answer_was_lost() {
        return Ok(());
    }

    let than = if received > known { "greater" } else { "smaller" };
    let message = format!(
        "The {kind} group member has a {than} member epoch ({received}) than the one known by the group coordinator \
         ({known}). The member must abandon all its partitions and rejoin."
    );
    Err(Refusal::new(ResponseError::FencedMemberEpoch, message))
}
