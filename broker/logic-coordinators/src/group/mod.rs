//! The group coordinator's state for one partition of `__consumer_offsets`: classic groups, groups of the consumer
//! protocol (KIP-848), share groups (KIP-932), streams groups (KIP-1071), and committed offsets. It behaves like Apache Kafka's.
//!
//! Requests and time go in; records for the log and answers come out ([`Step`]). State changes immediately and is
//! never rolled back: an answer is sent once the step's records, and those of all previous steps, are durable. If
//! they cannot be written, the whole [`Shard`] is dropped and loaded again.

mod classic;
mod classic_requests;
mod config;
mod consumer;
mod context;
mod describe;
mod embedded;
mod epochs;
mod events;
mod expiry;
mod hash;
pub mod lag;
mod last_rebalances;
mod members;
mod offsets;
mod overrides;
mod record;
mod share;
mod streams;
mod subjects;
#[cfg(test)]
mod tests;
mod timers;
mod uncommitted;

use std::sync::Arc;

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId, TopicId};
use chronik_base_protocol::record_batch::{EndMarker, Verified};
use chronik_base_protocol::wire::streams::{
    DescribedGroup as DescribedStreamsGroup, HeartbeatRequest as StreamsHeartbeatRequest,
};
use chronik_logic_data::clock::Now;
use chronik_logic_data::controller_error::ControllerError;
use chronik_logic_data::expired::Expired;
use chronik_logic_data::last_rebalance::LastRebalance;
use chronik_logic_data::metadata::{LocalConfig, MetadataImage};
use chronik_logic_data::security::acl::Subject;
use classic::ClassicGroup;
pub use config::{AssignorKind, GroupConfig, MigrationPolicy};
use consumer::ConsumerGroup;
use context::Context;
use events::Timeout;
pub use events::{Cause, Event};
use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup as DescribedConsumerGroup;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use kafka_protocol::messages::share_group_describe_response::DescribedGroup as DescribedShareGroup;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, GroupId, HeartbeatRequest,
    HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse,
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, SyncGroupRequest, SyncGroupResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::StrBytes;
use last_rebalances::LastRebalances;
pub use members::AssignedMember;
pub use offsets::GroupPartitions;
use offsets::Offsets;
use record::{ConsumerRecord, GroupValue, Key, OffsetValue, StreamsRecord};
pub use share::ShareChange;
use share::ShareGroup;
pub use streams::StreamsAnswer;
use streams::StreamsGroup;
use timers::{Timer, Timers};
use uuid::Uuid;

use crate::coordinator::{ById, Limits};
pub use crate::coordinator::{Record as GroupRecord, RecordError, Ticket};

/// The client that sent a JoinGroup or ConsumerGroupHeartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub client_id: String,
    /// In Kafka's format: `/127.0.0.1`.
    pub client_host: String,
    /// Regular expressions match only the topics that it may describe. `None`: all topics.
    pub subject: Option<Subject>,
}

/// A decoded request, with its version where behaviour depends on it.
#[derive(Clone, Debug)]
pub enum Call {
    JoinGroup(JoinGroupRequest, i16, Caller),
    SyncGroup(SyncGroupRequest, i16),
    Heartbeat(HeartbeatRequest, i16),
    LeaveGroup(LeaveGroupRequest, i16),
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest, i16, Caller),
    OffsetCommit(OffsetCommitRequest, i16),
    /// The offsets of the same group on the source of a link.
    CopyOffsets(OffsetCommitRequest),
    /// Asks which offsets the link of this name has copied.
    ListCopied(String),
    /// The request, with the result of the transaction coordinator's verification. The caller must check first that the
    /// partition's log accepts the batch.
    TxnOffsetCommit(TxnOffsetCommitRequest, Verified, i16),
    /// Ends a producer's transaction in this partition. The caller must check first that the partition's log accepts
    /// the marker.
    Marker(EndMarker),
    /// One group of an OffsetFetch, and its `require_stable`.
    OffsetFetch(OffsetFetchRequestGroup, bool, i16),
    OffsetDelete(OffsetDeleteRequest),
    DescribeGroup(GroupId, i16),
    ConsumerGroupDescribe(GroupId, i16),
    LastRebalance(GroupId),
    /// Empty filters match everything.
    /// All shards share the filters.
    ListGroups {
        states: Arc<Vec<StrBytes>>,
        types: Arc<Vec<StrBytes>>,
    },
    DeleteGroup(GroupId),
    ShareGroupHeartbeat(ShareGroupHeartbeatRequest, Caller),
    ShareGroupDescribe(GroupId),
    /// Asks whether this is a share group without members.
    EmptyShareGroup {
        id: GroupId,
        change: ShareChange,
    },
    StreamsGroupHeartbeat(Box<StreamsHeartbeatRequest>, Caller),
    StreamsGroupDescribe(StrBytes),
    /// Ends an attempt to create the topics of this group, with the reason if it has failed.
    StreamsTopicsCreated(StrBytes, Option<String>),
}

/// The answer to the [`Call`] of the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    JoinGroup(JoinGroupResponse),
    SyncGroup(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    LeaveGroup(LeaveGroupResponse),
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatResponse),
    OffsetCommit(OffsetCommitResponse),
    CopyOffsets(Result<(), kafka_protocol::error::ResponseError>),
    ListCopied(GroupPartitions),
    TxnOffsetCommit(TxnOffsetCommitResponse),
    Marker,
    OffsetFetch(OffsetFetchResponseGroup),
    OffsetDelete(OffsetDeleteResponse),
    DescribeGroup(DescribedGroup),
    /// The description, without the authorized operations.
    ConsumerGroupDescribe(DescribedConsumerGroup),
    /// `None` if the group has not rebalanced since it was loaded.
    LastRebalance(Option<LastRebalance>),
    ListGroups(Vec<ListedGroup>),
    DeleteGroup(DeletableGroupResult),
    /// The response, and the topics that the member is assigned.
    ShareGroupHeartbeat(ShareGroupHeartbeatResponse, Vec<TopicId>),
    ShareGroupDescribe(DescribedShareGroup),
    EmptyShareGroup(Result<(), ControllerError>),
    StreamsGroupHeartbeat(Box<StreamsAnswer>),
    StreamsGroupDescribe(Box<DescribedStreamsGroup>),
    StreamsTopicsCreated,
}

/// The result of a call or a tick. The records of a call form one batch. Those of a tick and tombstones may exceed
/// [`GroupConfig::max_batch_bytes`], and can be split into several batches, in this order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Step {
    pub records: Vec<GroupRecord>,
    /// The producer whose transaction the records belong to.
    pub producer: Option<(ProducerId, ProducerEpoch)>,
    /// Written instead of records.
    pub marker: Option<EndMarker>,
    pub answers: Vec<(Ticket, Answer)>,
    /// The offsets and groups that have expired, for the caller to log.
    pub expired: Vec<Expired>,
    pub events: Vec<Event>,
    /// Why requests were refused whose error codes do not say it, for the caller to log.
    pub refusals: Vec<String>,
}

/// The content of a shard: classic groups by state, groups of the consumer protocol, and committed offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub empty: usize,
    pub preparing_rebalance: usize,
    pub completing_rebalance: usize,
    pub stable: usize,
    /// Always 0: unlike Kafka's, dead groups are removed.
    pub dead: usize,
    pub consumer: ConsumerCounts,
    pub empty_share: usize,
    pub stable_share: usize,
    pub streams: ConsumerCounts,
    pub not_ready_streams: usize,
    pub offsets: usize,
}

/// The number of groups of the consumer protocol, or of streams groups, in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerCounts {
    pub empty: usize,
    pub assigning: usize,
    pub reconciling: usize,
    pub stable: usize,
}

#[derive(Debug)]
enum Group {
    Classic(ClassicGroup),
    Consumer(ConsumerGroup),
    Share(ShareGroup),
    Streams(Box<StreamsGroup>),
}

/// All groups, by id.
type Groups = ById<Group>;

/// All groups of one partition of `__consumer_offsets`.
#[derive(Debug)]
pub struct Shard {
    config: GroupConfig,
    image: Arc<MetadataImage>,
    groups: Groups,
    offsets: Offsets,
    timers: Timers,
    last_rebalances: LastRebalances,
}

impl Shard {
    pub fn new(config: GroupConfig) -> Shard {
        Shard {
            config,
            image: Arc::new(MetadataImage::empty(Arc::new(LocalConfig::default()))),
            groups: Groups::default(),
            offsets: Offsets::default(),
            timers: Timers::default(),
            last_rebalances: LastRebalances::default(),
        }
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.config.max_batch_bytes = limits.batch_bytes_max;
        self.config.has_room = limits.has_room;
    }

    /// About how much memory the groups and their offsets take. Members do not count: they end with their sessions.
    pub fn memory_bytes(&self) -> usize {
        self.groups.memory_bytes() + self.offsets.memory_bytes() + self.last_rebalances.memory_bytes()
    }

    /// Whether [`Shard::metadata`] would have to visit all groups.
    pub fn may_have_deleted_topics(&self, image: &MetadataImage) -> bool {
        self.offsets.may_have_deleted_topics(&self.image, image)
    }

    /// Sets the current metadata: topics and group settings. Must be called before anything is replayed, and after each
    /// change. Removes the offsets of deleted topics.
    pub fn metadata(&mut self, now: impl Into<Now>, image: Arc<MetadataImage>) -> Step {
        let before = std::mem::replace(&mut self.image, image);
        let mut ctx = Context::new(now.into(), &self.config, &self.image, &mut self.timers);
        if self.offsets.may_have_deleted_topics(&before, ctx.image) {
            self.offsets.delete_topics_since(&mut ctx, &before);
        }
        ctx.step
    }

    /// Applies a record of this broker while loading. Records must come in offset order. `producer` is set for records of a
    /// transaction.
    ///
    /// # Errors
    /// When the record cannot be decoded. The state is unchanged then.
    pub fn replay(
        &mut self,
        producer: Option<ProducerId>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        self.replay_at(None, producer, key, value)
    }

    /// Like [`Shard::replay`], for a record that another broker may have written. That broker's clock cannot be trusted, so
    /// `at_ms`, if set, [replaces](chronik_logic_data::terms::Terms) the times in the record. A `value` of `None` is a tombstone.
    ///
    /// # Errors
    /// When the record cannot be decoded. The state is unchanged then.
    pub fn replay_at(
        &mut self,
        at_ms: Option<i64>,
        producer: Option<ProducerId>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        match (Key::decode(key)?, value) {
            (Key::Offset { group, topic, partition }, Some(value)) => {
                let mut value = OffsetValue::decode(value)?;
                if let Some(at_ms) = at_ms {
                    value = value.committed_at(at_ms);
                }

                // A record of an earlier version has only the topic's name. It gets the id that this name has now, and is
                // noted below, to be written again with that id.
                let has_id = value.topic_id.is_some();
                value.topic_id = value.topic_id.or_else(|| self.image.topic(&topic).map(|topic| topic.id));

                // Groups that only commit offsets have no other record.
                if !self.groups.contains_key(&group) {
                    let simple = ClassicGroup::new(group.clone(), value.commit_timestamp_ms);
                    self.groups.insert(group.clone(), Group::Classic(simple));
                }

                self.offsets.put(producer, &group, &topic, partition, value);
                if !has_id {
                    self.offsets.note_missing_id();
                }
            }
            (Key::Offset { group, topic, partition }, None) => self.offsets.remove(&group, &topic, partition),

            (Key::Group(id), Some(value)) => {
                let mut value = GroupValue::decode(value)?;
                value.state_since_ms = value.state_since_ms.map(|stored_ms| at_ms.unwrap_or(stored_ms));
                let group = ClassicGroup::load(id.clone(), value)?;
                self.groups.insert(id, Group::Classic(group));
            }
            (Key::Group(id), None) => {
                // This tombstone is about a classic group only. A group of another kind may have the id by now.
                if let Some(Group::Classic(_)) = self.groups.get(&id) {
                    self.groups.remove(&id);
                }
            }

            (Key::Consumer(id, key), value) => {
                let is_tombstone = value.is_none();
                self.replay_consumer(id, ConsumerRecord::decode(key, value)?, is_tombstone);
            }
            (Key::Share(id, member), value) => share::replay(&mut self.groups, id, member, value)?,
            (Key::Streams(id, key), value) => {
                streams::replay(&mut self.groups, id, StreamsRecord::decode(key, value)?, value.is_none());
            }
        }
        Ok(())
    }

    fn replay_consumer(&mut self, id: StrBytes, record: ConsumerRecord, is_tombstone: bool) {
        match self.groups.get_mut(&id) {
            Some(Group::Consumer(_)) if record == ConsumerRecord::Epoch(None) => {
                self.groups.remove(&id);
            }
            Some(Group::Consumer(group)) => group.apply(record),
            // A tombstone for a group that was removed or has become a classic one.
            _ if is_tombstone => {}
            // The group has only committed offsets so far.
            _ => {
                let mut group = ConsumerGroup::new(id.clone());
                group.apply(record);
                self.groups.insert(id, Group::Consumer(group));
            }
        }
    }

    /// Ends a producer's transaction while loading.
    pub fn replay_end(&mut self, producer: ProducerId, commit: bool) {
        self.offsets.end(producer, commit);
    }

    /// While loading: all records so far are from before a restore. `later_restores` is the number of restores after that one.
    pub fn replayed_restored(&mut self, later_restores: usize) {
        self.offsets.clamp_to_restored(&self.image, later_restores);
    }

    /// Ends loading. The sessions of all members start again, and the offsets of topics that were deleted meanwhile are removed.
    pub fn loaded(&mut self, now: impl Into<Now>) -> Step {
        let mut ctx = Context::new(now.into(), &self.config, &self.image, &mut self.timers);
        for group in self.groups.values_mut() {
            match group {
                Group::Classic(group) => group.loaded(&mut ctx),
                Group::Consumer(group) => group.loaded(&mut ctx),
                Group::Share(group) => group.loaded(&mut ctx),
                Group::Streams(group) => group.loaded(&mut ctx),
            }
        }
        self.offsets.delete_topics(&mut ctx);
        self.offsets.store_amended(&mut ctx);
        schedule_expiry(&mut ctx);
        self.last_rebalances.keep(ctx)
    }

    /// Handles a call. Its answer carries the `ticket`, and is in the returned step unless it waits for other members. `random`
    /// becomes part of a new member's id.
    #[expect(clippy::too_many_lines, reason = "a flat table from each call to its handler")]
    pub fn handle(&mut self, now: impl Into<Now>, ticket: Ticket, call: Call, random: Uuid) -> Step {
        let Shard { config, image, groups, offsets, timers, last_rebalances } = self;
        let mut ctx = Context::new(now.into(), config, image, timers);

        let answer = match call {
            // These two answer by themselves, since they may have to wait for other members.
            Call::JoinGroup(request, version, caller) => {
                classic_requests::join_group(&mut ctx, groups, (ticket, version), &request, caller, random);
                return last_rebalances.keep(ctx);
            }
            Call::SyncGroup(request, version) => {
                classic_requests::sync_group(&mut ctx, groups, ticket, &request, version);
                return last_rebalances.keep(ctx);
            }

            Call::Heartbeat(request, _) => {
                Answer::Heartbeat(classic_requests::heartbeat(&mut ctx, groups, &request))
            }
            Call::LeaveGroup(request, version) => {
                Answer::LeaveGroup(classic_requests::leave_group(&mut ctx, groups, &request, version))
            }
            Call::ConsumerGroupHeartbeat(request, version, caller) => {
                let heartbeat = (&request, version);
                let response = consumer::heartbeat(&mut ctx, groups, heartbeat, &caller, random);
                Answer::ConsumerGroupHeartbeat(response)
            }

            Call::OffsetCommit(request, version) => {
                Answer::OffsetCommit(offsets::commit(&mut ctx, groups, offsets, &request, version))
            }
            Call::ListCopied(link) => Answer::ListCopied(offsets::copied(&ctx, offsets, &link)),
            Call::CopyOffsets(request) => {
                Answer::CopyOffsets(offsets::copy(&mut ctx, groups, offsets, request))
            }
            Call::TxnOffsetCommit(request, _, version) => Answer::TxnOffsetCommit(
                offsets::commit_in_transaction(&mut ctx, groups, offsets, &request, version),
            ),
            Call::Marker(marker) => {
                offsets.end(marker.producer_id, marker.commit);
                ctx.step.marker = Some(marker);
                Answer::Marker
            }
            Call::OffsetFetch(request, stable, _) => {
                Answer::OffsetFetch(offsets::fetch(groups, offsets, &request, stable))
            }
            Call::OffsetDelete(request) => {
                Answer::OffsetDelete(offsets::delete(&mut ctx, groups, offsets, &request))
            }

            Call::DescribeGroup(id, version) => {
                Answer::DescribeGroup(describe::describe(groups, id, version))
            }
            Call::ConsumerGroupDescribe(id, version) => {
                Answer::ConsumerGroupDescribe(consumer::describe(&ctx, groups, id, version))
            }
            Call::LastRebalance(id) => Answer::LastRebalance(last_rebalances.of(&ctx, &id)),
            Call::ListGroups { states, types } => Answer::ListGroups(describe::list(groups, &states, &types)),
            Call::DeleteGroup(id) => {
                let result = expiry::delete_group(&mut ctx, groups, offsets, id);
                if result.error_code == 0 {
                    last_rebalances.remove(&result.group_id);
                }
                Answer::DeleteGroup(result)
            }

            Call::ShareGroupHeartbeat(request, caller) => {
                let (response, topics) = share::heartbeat(&mut ctx, groups, &request, caller);
                Answer::ShareGroupHeartbeat(response, topics)
            }
            Call::ShareGroupDescribe(id) => Answer::ShareGroupDescribe(share::describe(&ctx, groups, id)),
            Call::EmptyShareGroup { id, change } => {
                let checked = share::check_empty(&mut ctx, groups, &id, change);
                Answer::EmptyShareGroup(checked.map_err(|e| ControllerError::new(e.error, e.message)))
            }

            Call::StreamsGroupHeartbeat(request, caller) => Answer::StreamsGroupHeartbeat(Box::new(
                streams::heartbeat(&mut ctx, groups, &request, &caller),
            )),
            Call::StreamsGroupDescribe(id) => {
                Answer::StreamsGroupDescribe(Box::new(streams::describe(&ctx, groups, id)))
            }
            Call::StreamsTopicsCreated(id, failure) => {
                if let Some(Group::Streams(group)) = groups.get_mut(&id) {
                    group.creation_ended(failure);
                }
                Answer::StreamsTopicsCreated
            }
        };

        ctx.answer(ticket, answer);
        last_rebalances.keep(ctx)
    }

    /// Handles all timers that are due: sessions, joins, syncs, and the expiry of offsets.
    pub fn tick(&mut self, now: impl Into<Now>) -> Step {
        let Shard { config, image, groups, offsets, timers, last_rebalances } = self;
        let mut ctx = Context::new(now.into(), config, image, timers);

        // The group may be gone, or of another kind, since its timer was set. Nothing happens then.
        while let Some(timer) = ctx.timers.pop(ctx.now.steady_ms) {
            match timer {
                Timer::Join(id) => {
                    if let Some(Group::Classic(group)) = groups.get_mut(&id) {
                        group.join_timed_out(&mut ctx);
                    }
                }
                Timer::Sync(id) => {
                    if let Some(Group::Classic(group)) = groups.get_mut(&id) {
                        group.sync_timed_out(&mut ctx);
                    }
                }

                Timer::Session(id, member_id) => match groups.get_mut(&id) {
                    Some(Group::Classic(group)) => group.session_expired(&mut ctx, &member_id),
                    Some(Group::Consumer(_)) => {
                        consumer::expel(&mut ctx, groups, &id, member_id, Timeout::Session)
                    }
                    Some(Group::Share(group)) => group.session_expired(&mut ctx, &member_id),
                    Some(Group::Streams(group)) => group.expel(&mut ctx, &member_id, Timeout::Session),
                    None => {}
                },

                // A member that is late would hold up the others.
                Timer::Revocation(id, member_id) => match groups.get_mut(&id) {
                    Some(Group::Streams(group)) => group.expel(&mut ctx, &member_id, Timeout::Revocation),
                    _ => consumer::expel(&mut ctx, groups, &id, member_id, Timeout::Revocation),
                },
                Timer::MemberJoin(id, member_id) => {
                    consumer::expel(&mut ctx, groups, &id, member_id, Timeout::Join)
                }
                Timer::MemberSync(id, member_id) => {
                    consumer::expel(&mut ctx, groups, &id, member_id, Timeout::Sync)
                }

                Timer::OffsetExpiry => {
                    expiry::expire(&mut ctx, groups, offsets);
                    last_rebalances.remove_others(groups);
                    schedule_expiry(&mut ctx);
                }
            }
        }
        last_rebalances.keep(ctx)
    }

    /// The numbers for the metrics. Takes time in proportion to the number of groups and members.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts { offsets: self.offsets.count(), ..Counts::default() };
        for group in self.groups.values() {
            let count = match group {
                Group::Classic(group) => match group.state() {
                    classic::State::Empty => &mut counts.empty,
                    classic::State::PreparingRebalance(_) => &mut counts.preparing_rebalance,
                    classic::State::CompletingRebalance => &mut counts.completing_rebalance,
                    classic::State::Stable => &mut counts.stable,
                },
                Group::Consumer(group) => match group.state() {
                    consumer::State::Empty => &mut counts.consumer.empty,
                    consumer::State::Assigning => &mut counts.consumer.assigning,
                    consumer::State::Reconciling => &mut counts.consumer.reconciling,
                    consumer::State::Stable => &mut counts.consumer.stable,
                },
                Group::Share(group) if group.member_count() == 0 => &mut counts.empty_share,
                Group::Share(_) => &mut counts.stable_share,
                Group::Streams(group) => match group.state() {
                    streams::State::Empty => &mut counts.streams.empty,
                    streams::State::NotReady => &mut counts.not_ready_streams,
                    streams::State::Assigning => &mut counts.streams.assigning,
                    streams::State::Reconciling => &mut counts.streams.reconciling,
                    streams::State::Stable => &mut counts.streams.stable,
                },
            };
            *count += 1;
        }
        counts
    }

    /// When [`Shard::tick`] must be called next, if at all, by [`Now::steady_ms`].
    pub fn next_tick_ms(&self) -> Option<i64> {
        self.timers.next_ms()
    }
}

fn schedule_expiry(ctx: &mut Context<'_>) {
    let interval_ms = ctx.config.offsets_retention_check_interval_ms.max(1);
    let at_ms = ctx.now.steady_ms.saturating_add(interval_ms);
    ctx.timers.schedule(Timer::OffsetExpiry, at_ms);
}

/// Operations that all kinds of groups support.
impl Group {
    fn is_empty(&self) -> bool {
        match self {
            Group::Classic(group) => group.is_empty(),
            Group::Consumer(group) => group.is_empty(),
            Group::Share(group) => group.member_count() == 0,
            Group::Streams(group) => group.is_empty(),
        }
    }

    fn is_subscribed_to(&self, topic: &StrBytes) -> bool {
        match self {
            Group::Classic(group) => group.is_subscribed_to(topic),
            Group::Consumer(group) => group.is_subscribed_to(topic),
            Group::Streams(group) => group.is_subscribed_to(topic),
            // This matters only for committed offsets, and a share group has none.
            Group::Share(_) => false,
        }
    }
}
