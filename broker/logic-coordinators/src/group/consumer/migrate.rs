//! Migration between protocols, as far as `group.consumer.migration.policy` allows it. A classic group of consumers
//! becomes a group of the consumer protocol when the first member with that protocol joins, and a classic group again
//! when the last of them has left.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::super::classic::{self, ClassicGroup};
use super::super::context::Context;
use super::super::embedded::{self, Assignment, Subscription};
use super::super::epochs::MemberState;
use super::super::events::Cause;
use super::super::record::{
    self, ClassicValue, ConsumerMemberValue, ConsumerRecord, CurrentValue, EpochValue, PartitionEpochs,
    TargetEpochValue,
};
use super::super::{Group, GroupRecord, Groups, RecordError};
use super::update::NewGroup;
use super::updated_group::UpdatedGroup;
use super::{ConsumerGroup, Refusal, State, plain};

/// The consumer group that a classic group with members is converted to, with the records for it. The generation
/// becomes the epoch. The members keep their partitions, and later notice that they must rejoin.
pub(super) fn upgrade(ctx: &Context<'_>, classic: &ClassicGroup) -> Result<NewGroup, Refusal> {
    let id = classic.id();
    let epoch = classic.generation();
    let mut taken = BTreeSet::new();
    let members = upgraded_members(ctx, classic, &mut taken).map_err(|why| {
        let message = format!("Cannot upgrade classic group {id} to consumer group because {why}.");
        Refusal::new(ResponseError::GroupIdNotFound, message)
    })?;

    // The members come first, since the hash depends on their subscriptions.
    let mut group = ConsumerGroup::new(id.clone());
    let mut member_records = Vec::new();
    for member in &members {
        let record = ConsumerRecord::Member(member.id.clone(), Some(member.metadata.clone()));
        group.apply(record.clone());
        member_records.push(record);
    }

    // The member that joins may change no subscription. Without a hash, the group gets a new assignment all the same.
    let updated = UpdatedGroup { group: &group, without: &[], member: None, regexes: Default::default() };
    let is_settled = classic.state() == classic::State::Stable
        && updated.subscribed_partitions(ctx.image).all(|partition| taken.contains(&partition));
    let metadata_hash = if is_settled { updated.metadata_hash(ctx) } else { 0 };

    let assignment_records = stable_assignment(members, EpochValue { epoch, metadata_hash });
    for record in &assignment_records {
        group.apply(record.clone());
    }

    let tombstone = GroupRecord { key: record::group_key(id), value: None };
    let written = member_records.iter().chain(&assignment_records).map(|record| record.encode(id));
    Ok(NewGroup { before: [tombstone].into_iter().chain(written).collect(), group })
}

/// A member of a classic group, in the terms of a consumer group.
struct UpgradedMember {
    id: StrBytes,
    metadata: ConsumerMemberValue,
    assigned: PartitionEpochs,
}

/// Converts the members, and adds their partitions to `taken`. The error says why the group cannot be upgraded.
fn upgraded_members(
    ctx: &Context<'_>,
    classic: &ClassicGroup,
    taken: &mut BTreeSet<(TopicId, i32)>,
) -> Result<Vec<UpgradedMember>, &'static str> {
    const MALFORMED: &str = "the embedded consumer protocol is malformed";
    if !ctx.config.consumer_migration_policy.allows_upgrade() {
        return Err("online upgrade is disabled");
    }
    if !classic.has_consumer_type() {
        return Err("the group does not use the consumer embedded protocol");
    }
    if classic.members().len() > ctx.config.consumer_max_size {
        return Err("the group size exceeds the consumer group maximum size");
    }

    let mut members = Vec::with_capacity(classic.members().len());
    for (id, member) in classic.members() {
        let metadata = metadata_of(classic, member).map_err(|_| MALFORMED)?;
        let assignment = if member.assignment.is_empty() {
            Assignment::default()
        } else {
            Assignment::decode(&member.assignment).map_err(|_| MALFORMED)?
        };
        if assignment.has_user_data {
            return Err(
                "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default \
                 assignor before re-attempting the upgrade",
            );
        }

        let assigned = assigned(&assignment, classic.generation(), taken, ctx.image);
        members.push(UpgradedMember { id: id.clone(), metadata, assigned });
    }
    Ok(members)
}

/// The records of an epoch in which each member's target is what it has.
fn stable_assignment(members: Vec<UpgradedMember>, group_epoch: EpochValue) -> Vec<ConsumerRecord> {
    let epoch = group_epoch.epoch;
    let mut records = vec![ConsumerRecord::Epoch(Some(group_epoch))];
    for member in &members {
        records.push(ConsumerRecord::Target(member.id.clone(), Some(plain(&member.assigned))));
    }
    records.push(ConsumerRecord::TargetEpoch(Some(TargetEpochValue { epoch, timestamp_ms: 0 })));

    for UpgradedMember { id, assigned, .. } in members {
        let current = CurrentValue {
            epoch,
            previous_epoch: epoch,
            state: MemberState::Stable,
            assigned,
            pending_revocation: PartitionEpochs::new(),
        };
        records.push(ConsumerRecord::Current(id, Some(current)));
    }
    records
}

fn metadata_of(group: &ClassicGroup, member: &classic::Member) -> Result<ConsumerMemberValue, RecordError> {
    // Before the first generation no protocol is selected. The subscription is the same for all protocols.
    let first = member.protocols.first().map(|protocol| &protocol.name);
    let metadata = group.protocol_name().or(first).map(|name| member.metadata(name)).unwrap_or_default();
    let subscription = Subscription::decode(&metadata)?;
    Ok(ConsumerMemberValue {
        instance_id: member.instance_id.clone(),
        rack_id: subscription.rack_id,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscribed_topics: subscription.topics.into_iter().collect(),
        subscribed_regex: StrBytes::new(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        server_assignor: None,
        classic: Some(ClassicValue {
            session_timeout_ms: member.session_timeout_ms,
            protocols: member.protocols.clone(),
        }),
    })
}

/// The partitions of a member. If the leader has assigned a partition to two members, the first one gets it.
fn assigned(
    assignment: &Assignment,
    epoch: i32,
    taken: &mut BTreeSet<(TopicId, i32)>,
    image: &MetadataImage,
) -> PartitionEpochs {
    let mut assigned = PartitionEpochs::new();
    for (topic, partitions) in embedded::by_id(&assignment.partitions, image) {
        for partition in partitions {
            if taken.insert((topic, partition)) {
                assigned.entry(topic).or_default().insert(partition, epoch);
            }
        }
    }
    assigned
}

/// Whether the group can become a classic one without these members, because only members of the classic protocol are
/// left. `joining` is the number of members that replace some of them.
pub(super) fn can_downgrade(
    ctx: &Context<'_>,
    group: &ConsumerGroup,
    without: &[StrBytes],
    joining: usize,
) -> bool {
    let mut left = group.members.iter().filter(|(id, _)| !without.contains(id));
    let count = group.members.len() - without.len() + joining;
    let replaces_classic = joining > 0 && without.iter().all(|id| group.is_of_classic_protocol(id));
    ctx.config.consumer_migration_policy.allows_downgrade()
        && !replaces_classic
        && (1..=ctx.config.max_size).contains(&count)
        && left.all(|(_, member)| member.metadata.classic.is_some())
}

/// Why a group has no member of the consumer protocol any more.
#[derive(Clone, Copy)]
pub(super) enum Departure<'a> {
    /// These members leave, and are still in the group.
    Leaving(&'a [StrBytes], &'a Cause),
    /// A classic member has replaced the last one, which is removed already.
    Replaced { resubscribed: bool },
}

/// Converts the group to a classic one. Returns false if the records would exceed the size limit.
pub(super) fn downgrade(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    id: &StrBytes,
    departure: Departure<'_>,
) -> bool {
    let without = match departure {
        Departure::Leaving(members, _) => members,
        Departure::Replaced { .. } => &[],
    };
    let resubscribed = matches!(departure, Departure::Replaced { resubscribed: true });

    let Some(Group::Consumer(group)) = groups.get(id) else { return false };
    let mut classic = group.as_classic(ctx, without);
    let mut records = group.tombstones();
    records.push(classic.record());
    if !ctx.fits(ctx.step.records.iter().chain(&records)) {
        return false;
    }

    for member_id in group.members.keys() {
        group.cancel_timers(ctx, member_id);
    }
    // The members' assignments may not cover all partitions.
    let rebalances = !without.is_empty() || resubscribed || group.state() != State::Stable;
    ctx.step.records.extend(records);
    classic.loaded(ctx);
    if rebalances {
        let cause = match departure {
            Departure::Leaving(_, cause) => cause.clone(),
            Departure::Replaced { .. } => {
                Cause::of_group("its last member of the consumer protocol was replaced")
            }
        };
        classic.prepare_rebalance(ctx, cause);
    }
    groups.insert(classic.id().clone(), Group::Classic(classic));
    true
}

impl ConsumerGroup {
    fn as_classic(&self, ctx: &Context<'_>, without: &[StrBytes]) -> ClassicGroup {
        let members =
            self.members.iter().filter(|(id, _)| !without.contains(id)).filter_map(|(id, member)| {
                let ClassicValue { session_timeout_ms, protocols } = member.metadata.classic.clone()?;
                let version = protocols.first().and_then(|p| Subscription::version(&p.metadata).ok())?;
                let classic = classic::Member {
                    instance_id: member.metadata.instance_id.clone(),
                    client_id: member.metadata.client_id.clone(),
                    client_host: member.metadata.client_host.clone(),
                    rebalance_timeout_ms: member.metadata.rebalance_timeout_ms,
                    session_timeout_ms,
                    protocols,
                    assignment: embedded::encode_assignment(version, &member.current.assigned, ctx.image),
                    is_new: false,
                    awaiting_join: None,
                    awaiting_sync: None,
                };
                Some((id.clone(), classic))
            });
        ClassicGroup::with_members(self.id.clone(), self.epoch, ctx.now_ms, members)
    }
}
