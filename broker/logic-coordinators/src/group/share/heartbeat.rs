//! ShareGroupHeartbeat: a member joins, stays or leaves with it, and receives its assignment.

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::metadata::config::groups::number;
use chronik_logic_data::metadata::config::settings;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;

use super::super::context::Refusal;
use super::super::context::{Context, own};
use super::super::events::{Cause, JOINED, LEFT, RESUBSCRIBED, TOPICS_CHANGED};
use super::super::record::{ShareMemberValue, share_key, writable};
use super::super::{Caller, Group, GroupRecord, Groups};
use super::{Member, ShareGroup, assignor, find, is_free};

const JOIN: i32 = 0;
const LEAVE: i32 = -1;

/// Handles a ShareGroupHeartbeat. Also returns the topics of the member's assignment.
pub(in super::super) fn heartbeat(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    request: &ShareGroupHeartbeatRequest,
    caller: Caller,
) -> (ShareGroupHeartbeatResponse, Vec<TopicId>) {
    let id = &request.group_id.0;
    let answer = check(request).and_then(|()| {
        if request.member_epoch != JOIN || !is_free(groups, id) {
            return find(groups, id)?.heartbeat(ctx, request, caller);
        }
        ctx.admit_new(id)?;
        let mut group = ShareGroup::new(id);
        let answer = group.heartbeat(ctx, request, caller)?;
        groups.insert(own(id), Group::Share(group));
        Ok(answer)
    });
    answer.unwrap_or_else(|Refusal { error, message }| {
        let response = ShareGroupHeartbeatResponse::default().with_error_code(error.code());
        (response.with_error_message(Some(StrBytes::from_string(message))), Vec::new())
    })
}

fn check(request: &ShareGroupHeartbeatRequest) -> Result<(), Refusal> {
    let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
    let why = if request.group_id.trim().is_empty() {
        "GroupId can't be empty."
    } else if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
        "RackId can't be empty."
    } else if request.member_epoch == JOIN && topics.is_empty() {
        "SubscribedTopicNames must be set in first request."
    } else if request.member_epoch < LEAVE {
        "MemberEpoch is invalid."
    } else if !topics.iter().map(|topic| &topic.0).chain(&request.rack_id).all(|text| writable(text)) {
        "A topic name or the rack id is too long."
    } else {
        return Ok(());
    };
    Err(Refusal::new(ResponseError::InvalidRequest, why))
}

impl ShareGroup {
    /// Lets a member join, stay or leave. Also returns the topics that are assigned to it.
    fn heartbeat(
        &mut self,
        ctx: &mut Context<'_>,
        request: &ShareGroupHeartbeatRequest,
        caller: Caller,
    ) -> Result<(ShareGroupHeartbeatResponse, Vec<TopicId>), Refusal> {
        let member_id = own(&request.member_id);
        self.admit(ctx, request)?;
        let response = ShareGroupHeartbeatResponse::default().with_member_id(Some(member_id.clone()));
        if request.member_epoch == LEAVE {
            self.remove_member(ctx, &member_id, |name| Cause::of_member(name, LEFT));
            return Ok((response.with_member_epoch(LEAVE), Vec::new()));
        }

        let action = if self.members.contains_key(&member_id) { RESUBSCRIBED } else { JOINED };
        let is_changed = self.update_member(ctx, request, caller)?;
        // The group gets a new epoch if the member or the subscribed topics have changed. The topics are hashed again only
        // after a change of the metadata: `checked_at` keeps the metadata offset of this check for the next heartbeat.
        let may_have_other_topics = self.checked_at.replace(ctx.image.offset()) != Some(ctx.image.offset());
        if let Some(name) = self.name_of(&member_id).filter(|_| is_changed) {
            self.raise_epoch(ctx, Cause::of_member(name, action));
        } else if may_have_other_topics
            && assignor::topics_hash(ctx.image, &self.members) != self.stored.topics_hash
        {
            self.raise_epoch(ctx, Cause::of_group(TOPICS_CHANGED));
        }

        // A new epoch needs a new assignment, but two assignments are at least `pause_ms` apart.
        let mut interval_ms = number(ctx.image, &self.id, "share.heartbeat.interval.ms");
        if self.assignment_epoch < self.stored.epoch {
            let pause_ms = i64::from(number(ctx.image, &self.id, "share.assignment.interval.ms"));
            match self.assigned_ms.map_or(0, |at_ms| at_ms + pause_ms - ctx.now.steady_ms) {
                ..=0 => self.assign(ctx),
                // The member comes back when its assignment is due.
                left_ms => interval_ms = interval_ms.min(i32::try_from(left_ms).unwrap_or(i32::MAX)),
            }
        }
        self.renew_session(ctx, &member_id);

        let epoch = self.assignment_epoch;
        let member = self.members.entry(member_id).or_default();
        let assignment = Self::move_to_target(member, epoch, request);
        let response = response.with_member_epoch(epoch).with_heartbeat_interval_ms(interval_ms);
        Ok((response.with_assignment(assignment), member.target.keys().copied().collect()))
    }

    /// Gives a member its target at once, since shared partitions need no revocation. Returns it if the member may not know it.
    fn move_to_target(
        member: &mut Member,
        epoch: i32,
        request: &ShareGroupHeartbeatRequest,
    ) -> Option<Assignment> {
        let is_known = member.current.as_ref().is_some_and(|(_, partitions)| *partitions == member.target);
        let has_current_epoch =
            member.current.as_ref().is_some_and(|(epoch, _)| *epoch == request.member_epoch);
        if has_current_epoch || member.current.is_none() {
            member.previous_epoch = request.member_epoch;
        }
        member.current = Some((epoch, member.target.clone()));

        if is_known && has_current_epoch && request.subscribed_topic_names.is_none() {
            return None;
        }
        let topics = member.target.iter().map(|(id, partitions)| {
            TopicPartitions::default()
                .with_topic_id(id.0)
                .with_partitions(partitions.iter().copied().collect())
        });
        Some(Assignment::default().with_topic_partitions(topics.collect()))
    }

    /// Checks `group.share.max.size` for a new member. A known member must send its current epoch, or the previous one
    /// if responses were lost.
    fn admit(&self, ctx: &Context<'_>, request: &ShareGroupHeartbeatRequest) -> Result<(), Refusal> {
        let id = &request.member_id;
        let epoch = request.member_epoch;
        let max: usize = settings::GROUP_SHARE_MAX_SIZE.get(ctx.image);
        let Some(member) = self.members.get(id) else {
            return match epoch {
                JOIN if self.deleting_until_ms.is_some_and(|until_ms| ctx.now.steady_ms < until_ms) => {
                    Err(Refusal::new(ResponseError::CoordinatorLoadInProgress, "The group is being deleted."))
                }
                JOIN if self.members.len() < max => Ok(()),
                JOIN => Err(Refusal::new(
                    ResponseError::GroupMaxSizeReached,
                    format!("The share group has reached its maximum capacity of {max} members."),
                )),
                _ => Err(Refusal::new(
                    ResponseError::UnknownMemberId,
                    format!("Member {id} is not a member of group {}.", self.id),
                )),
            };
        };

        let is_valid = match &member.current {
            Some((current, _)) => [JOIN, LEAVE, *current, member.previous_epoch].contains(&epoch),
            None => epoch <= self.stored.epoch,
        };
        if !is_valid {
            let why = format!("The member epoch {epoch} is not the current one. The member must rejoin.");
            return Err(Refusal::new(ResponseError::FencedMemberEpoch, why));
        }
        Ok(())
    }

    /// Stores what the request says about its member. Returns whether its subscription has changed.
    fn update_member(
        &mut self,
        ctx: &mut Context<'_>,
        request: &ShareGroupHeartbeatRequest,
        caller: Caller,
    ) -> Result<bool, Refusal> {
        let old = self.members.get(&request.member_id).map(|member| &member.metadata);
        let topics =
            request.subscribed_topic_names.as_ref().map(|all| all.iter().map(|topic| own(topic)).collect());
        let new = ShareMemberValue {
            rack: request.rack_id.as_ref().map(own).or_else(|| old?.rack.clone()),
            client_id: StrBytes::from_string(caller.client_id),
            client_host: StrBytes::from_string(caller.client_host),
            topics: topics.or_else(|| Some(old?.topics.clone())).unwrap_or_default(),
        };
        if old == Some(&new) {
            return Ok(false);
        }

        let record =
            GroupRecord { key: share_key(&self.id, Some(&request.member_id)), value: Some(new.encode()) };
        if !ctx.fits([&record]) {
            return Err(Refusal::new(ResponseError::InvalidRequest, "The subscription is too large."));
        }
        ctx.step.records.push(record);

        let is_changed = old.is_none_or(|old| old.topics != new.topics);
        self.members.entry(own(&request.member_id)).or_default().metadata = new;
        Ok(is_changed)
    }
}
