//! How a member's request changes its group: the changes are computed as records first, then written and applied.
//!
//! The *target* assignment is what the members should have; the *current* one is what a member has now. A member's *metadata* is
//! what it says about itself, such as its subscription; the cluster's metadata is the `image`.

use std::borrow::Cow;

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_logic_data::pattern;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::super::context::{Context, own};
use super::super::epochs::{Reconciling, Roster, is_assignment_due};
use super::super::events::{Cause, JOINED, RESUBSCRIBED, TOPICS_CHANGED};
use super::super::record::{ConsumerMemberValue, ConsumerRecord, CurrentValue, Partitions, RegexValue};
use super::super::{Caller, Group, GroupConfig, GroupRecord, Groups, overrides};
use super::heartbeat::not_found;
use super::member::name_of;
use super::target::{self, Target};
use super::updated_group::{UpdatedGroup, is_subscribed};
use super::{ConsumerGroup, Matched, Member, Refusal, Regexes, next_epoch, regex};

/// The minimum time between two evaluations of regular expressions, however often topics change.
const MATCHING_INTERVAL_MIN_MS: i64 = 10_000;

/// A group to be created or converted, and the records to write first.
pub(super) struct NewGroup {
    pub group: ConsumerGroup,
    pub before: Vec<GroupRecord>,
}

/// Collects the changes of a request.
pub(super) struct GroupUpdate<'a, 'b> {
    pub ctx: &'a Context<'b>,
    pub caller: &'a Caller,
    pub group: &'a ConsumerGroup,
    pub member_id: &'a StrBytes,
    /// The partitions that the member reports as owned; `None` if it did not send them.
    pub owned: Option<&'a Partitions>,
    pub records: Vec<ConsumerRecord>,
}

/// The requesting member, and what has changed about it.
pub(super) struct MemberUpdate<'a> {
    /// The member before the request; a default one if it is new.
    pub member: Cow<'a, Member>,
    /// The id of the static member that it replaces.
    pub replaced: Option<StrBytes>,
    /// Its new metadata, if it has changed.
    pub metadata: Option<ConsumerMemberValue>,
}

/// Whether a new target assignment may be computed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetMode {
    /// Compute a new target if it is due.
    Refresh,
    /// The group is about to become a classic one: use the existing target, unless the subscription has changed.
    Existing,
}

/// The computed changes.
pub(super) struct UpdateResult {
    pub records: Vec<ConsumerRecord>,
    /// The member's current assignment record has changed.
    moved: bool,
    /// The member's assigned partitions have changed.
    pub reassigned: bool,
    /// The member's subscription has changed.
    pub resubscribed: bool,
    /// Set if all regular expressions were matched again.
    matched: Option<Matched>,
    /// The hash of the subscribed topics was computed for the current image.
    refreshed: bool,
    /// The new epoch of the group, if it gets one, and why.
    rebalance: Option<(i32, Cause)>,
}

impl<'a> GroupUpdate<'a, '_> {
    /// Computes the records for a member's heartbeat or join. The group changes only with [`commit_update`].
    pub fn run(mut self, update: MemberUpdate<'a>, mode: TargetMode) -> Result<UpdateResult, Refusal> {
        let MemberUpdate { member, replaced, metadata: changed } = update;
        let is_new = replaced.is_none() && !self.group.members.contains_key(self.member_id);
        let metadata = changed.as_ref().unwrap_or(&member.metadata);
        if is_new || changed.is_some() {
            self.records.push(ConsumerRecord::Member(self.member_id.clone(), Some(metadata.clone())));
        }

        // The group gets a new epoch if any input of the assignor has changed.
        let MatchedRegexes { regexes, matched, rematched } =
            self.match_regexes(&member.metadata, metadata, replaced.is_some())?;
        let resubscribed =
            changed.as_ref().is_some_and(|changed| has_other_topics(&member.metadata, changed));
        let without: Vec<_> = replaced.into_iter().collect();
        let updated_member = Some((self.member_id, metadata));
        let updated = UpdatedGroup { group: self.group, without: &without, member: updated_member, regexes };
        let action = changed.as_ref().and_then(|changed| change_of(&member.metadata, changed, is_new));
        // The range assignor orders the members by their instance ids.
        let has_other_instance = !is_new && metadata.instance_id != member.metadata.instance_id;
        let must_raise = resubscribed || rematched || has_other_instance;
        let is_hash_current = action.is_none() && self.group.hashed == Some(self.ctx.image.offset());
        let refreshed = must_raise || !is_hash_current;
        let epoch = if refreshed { self.refresh_epoch(&updated, must_raise) } else { self.group.epoch };

        let cause = || match action {
            Some(action) => Cause::of_member(name_of(self.member_id, metadata), action),
            None => Cause::of_group(TOPICS_CHANGED),
        };

        let mut result = UpdateResult {
            records: Vec::new(),
            moved: false,
            reassigned: false,
            resubscribed,
            matched,
            refreshed,
            rebalance: (epoch != self.group.epoch).then(|| (epoch, cause())),
        };

        // Then the member takes its next step towards the target assignment.
        // The step is left out if the group becomes a classic one and the subscription has changed: that group rebalances.
        if mode == TargetMode::Refresh || !resubscribed {
            let target = self.target(&updated, epoch, metadata, mode);
            if let Some(next) = self.reconcile(&updated, &member, metadata, &target, resubscribed)? {
                result.moved = true;
                result.reassigned = next.assigned != member.current.assigned;
                self.records.push(ConsumerRecord::Current(self.member_id.clone(), Some(next)));
            }
        }

        result.records = self.records;
        Ok(result)
    }

    fn reconcile(
        &self,
        updated: &UpdatedGroup<'_>,
        member: &Member,
        metadata: &ConsumerMemberValue,
        target: &Target<'_>,
        resubscribed: bool,
    ) -> Result<Option<CurrentValue>, Refusal> {
        if !resubscribed && member.current.is_reconciled_to(target.epoch) {
            return Ok(None);
        }
        let reconciling = Reconciling {
            current: &member.current,
            target_epoch: target.epoch,
            target: &target.partitions,
            is_subscribed: &|id| {
                let topic = self.ctx.image.topic_by_id(*id);
                topic.is_some_and(|topic| is_subscribed(metadata, &updated.regexes, &topic.name))
            },
            subscription_changed: resubscribed,
            owned: self.owned,
            is_owned_by_others: &|topic_id, partition| {
                let owner = self.group.owners.get(&TopicIdPartition { topic_id: *topic_id, partition });
                owner.is_some_and(|owner| owner != self.member_id && !updated.without.contains(owner))
            },
        };
        reconciling.step()
    }

    /// Evaluates regular expressions if that is due. Kafka does this asynchronously, and the group gets its new epoch
    /// afterwards; here it is done synchronously. `before` and `after` are the requesting member's metadata, and `replaced` says
    /// whether it replaces a static member. Fails if the member brings a new expression that is not valid.
    fn match_regexes(
        &mut self,
        before: &ConsumerMemberValue,
        after: &ConsumerMemberValue,
        replaced: bool,
    ) -> Result<MatchedRegexes<'a>, Refusal> {
        let group = self.group;
        let mut regexes = Cow::Borrowed(&group.regexes);
        let mut subscribers = Cow::Borrowed(&group.regex_subscribers);
        let old = &before.subscribed_regex;
        let new = &after.subscribed_regex;

        // `subscribers` counts the member's old expression if the member is in the group, or replaces one that is.
        let counted = replaced || group.members.contains_key(self.member_id);
        // An expression is removed with its last subscriber, and checked with its first.
        if counted && old != new && subscribers.get(old).is_some_and(|count| *count <= 1) {
            subscribers.to_mut().remove(old);
            if regexes.contains_key(old) {
                regexes.to_mut().remove(old);
                self.records.push(ConsumerRecord::Regex(old.clone(), None));
            }
        }
        if !new.is_empty() && !subscribers.contains_key(new) {
            pattern::compile_re2(new).map_err(|why| invalid_regex(new, &why))?;
            subscribers.to_mut().insert(new.clone(), 1);
        }
        if subscribers.is_empty() {
            return Ok(MatchedRegexes { regexes, matched: None, rematched: false });
        }

        // A new expression is matched at once. The others are matched again after a change of the metadata, or after the
        // refresh interval, but in both cases only if `MATCHING_INTERVAL_MIN_MS` have passed.
        let steady_ms = self.ctx.now.steady_ms;
        let version = self.ctx.image.offset();
        let is_due = group.regexes_matched.is_none_or(|last| {
            let refresh_ms = i64::from(self.ctx.config.consumer_regex_refresh_interval_ms);
            let age_ms = steady_ms.saturating_sub(last.at_ms);
            age_ms > MATCHING_INTERVAL_MIN_MS && (last.version != version || age_ms > refresh_ms)
        });

        let mut rematched = false;
        for regex in subscribers.keys() {
            let known = regexes.get(regex);
            if known.is_some() && !is_due {
                continue;
            }
            // Only topics that the requesting client may describe match, even if the expression is another member's.
            let topics = regex::matching(regex, self.ctx.image, self.caller.subject.as_ref());
            if known.is_some_and(|known| known.topics == topics) {
                continue;
            }
            let value = RegexValue { topics, version: version as i64, timestamp_ms: self.ctx.now_ms };
            self.records.push(ConsumerRecord::Regex(regex.clone(), Some(value.clone())));
            regexes.to_mut().insert(regex.clone(), value);
            rematched = true;
        }
        let matched = is_due.then_some(Matched { version, at_ms: steady_ms });
        Ok(MatchedRegexes { regexes, matched, rematched })
    }

    /// Gives the group a new epoch if it must, or its hash has changed. Returns its epoch.
    fn refresh_epoch(&mut self, updated: &UpdatedGroup<'_>, must_raise: bool) -> i32 {
        let group = self.group;
        let hash = updated.metadata_hash(self.ctx);
        let mut epoch = group.epoch;
        if must_raise || hash != group.metadata_hash {
            let (next, record) = next_epoch(group.epoch, hash);
            epoch = next;
            self.records.push(record);
        }
        if group.has_partition_metadata {
            self.records.push(ConsumerRecord::PartitionMetadata(false));
        }
        epoch
    }

    /// The member's target assignment: a new one, if the group's epoch is newer than the existing target and the
    /// minimum interval has passed.
    fn target(
        &mut self,
        updated: &UpdatedGroup<'_>,
        epoch: i32,
        metadata: &ConsumerMemberValue,
        mode: TargetMode,
    ) -> Target<'a> {
        let Context { now_ms, config, image, .. } = self.ctx;
        let group = self.group;
        // Evaluated last, so that heartbeats without changes do not look up the setting.
        let is_due = || {
            is_assignment_due(
                group.assignment_ms,
                *now_ms,
                overrides::assignment_interval_ms(image, config, &group.id),
            )
        };
        if mode == TargetMode::Refresh && epoch > group.assignment_epoch && is_due() {
            return target::assign(
                updated,
                (epoch, *now_ms),
                &config.consumer_assignors,
                image,
                &mut self.records,
            );
        }
        group.target_of(self.member_id, metadata.instance_id.as_ref())
    }
}

fn has_other_topics(before: &ConsumerMemberValue, after: &ConsumerMemberValue) -> bool {
    after.subscribed_topics != before.subscribed_topics || after.subscribed_regex != before.subscribed_regex
}

/// What a member has done that matters to the assignor, if anything.
fn change_of(
    before: &ConsumerMemberValue,
    after: &ConsumerMemberValue,
    is_new: bool,
) -> Option<&'static str> {
    if is_new {
        Some(JOINED)
    } else if has_other_topics(before, after) {
        Some(RESUBSCRIBED)
    } else if after.server_assignor != before.server_assignor {
        Some("has asked for another assignor")
    } else if after.instance_id != before.instance_id {
        Some("has become a static member")
    } else {
        None
    }
}

/// The regular expressions of a group after an update.
struct MatchedRegexes<'a> {
    /// All expressions, with their topics.
    regexes: Cow<'a, Regexes>,
    /// Set if all of them were matched again.
    matched: Option<Matched>,
    /// Whether the topics of any expression have changed.
    rematched: bool,
}

/// Writes and applies the changes, renews the member's session, and returns the member as it is now. With `new_group`, that
/// group is created first. If the records exceed the size limit, nothing is changed.
pub(super) fn commit_update<'g>(
    ctx: &mut Context<'_>,
    groups: &'g mut Groups,
    (id, member_id): (&StrBytes, &StrBytes),
    new_group: Option<NewGroup>,
    result: UpdateResult,
) -> Result<&'g Member, Refusal> {
    let records: Vec<_> = result.records.iter().map(|record| record.encode(id)).collect();
    let before = new_group.as_ref().map(|new_group| new_group.before.as_slice()).unwrap_or_default();
    if !ctx.fits(before.iter().chain(&records)) {
        return Err(ctx.too_large(id));
    }

    // A new consumer group takes the place of a classic one with its id.
    if let Some(NewGroup { group, before }) = new_group {
        if let Some(Group::Classic(classic)) = groups.remove(id) {
            classic.close(ctx);
        }
        group.loaded(ctx);
        groups.insert(own(id), Group::Consumer(group));
        ctx.step.records.extend(before);
    }

    let Some(Group::Consumer(group)) = groups.get_mut(id) else { return Err(not_found(id)) };
    // The group remembers which checks were made, so that the next requests can skip them.
    if result.matched.is_some() {
        group.regexes_matched = result.matched;
    }
    if result.refreshed {
        group.hashed = Some(ctx.image.offset());
    }
    ctx.step.records.extend(records);
    group.apply_all(ctx, result.records);
    if let Some((epoch, cause)) = result.rebalance {
        ctx.rebalance(id, Some(epoch), cause);
    }

    let member = group.member(member_id)?;
    group.renew_session(ctx, member_id, member);
    if result.moved {
        group.watch_revocation(ctx, member_id, member);
    }
    Ok(member)
}

impl ConsumerGroup {
    /// Checks `group.consumer.max.size`.
    pub(super) fn check_max_size(&self, config: &GroupConfig, member_id: &StrBytes) -> Result<(), Refusal> {
        let max = config.consumer_max_size;
        if self.members.len() < max || self.members.contains_key(member_id) {
            return Ok(());
        }
        let message = format!("The consumer group has reached its maximum capacity of {max} members.");
        Err(Refusal::new(ResponseError::GroupMaxSizeReached, message))
    }

    /// The member that replaces a static member, and the records for that.
    pub(super) fn replacement_of(
        &self,
        old_id: &StrBytes,
        old: &Member,
        new_id: &StrBytes,
    ) -> (Member, [ConsumerRecord; 6]) {
        let member = Member { metadata: old.metadata.clone(), current: old.current.inherited() };
        let target = self.target.get(old_id).cloned().unwrap_or_default();
        let records = [
            ConsumerRecord::Current(old_id.clone(), None),
            ConsumerRecord::Target(old_id.clone(), None),
            ConsumerRecord::Member(old_id.clone(), None),
            ConsumerRecord::Member(new_id.clone(), Some(member.metadata.clone())),
            ConsumerRecord::Target(new_id.clone(), Some(target)),
            ConsumerRecord::Current(new_id.clone(), Some(member.current.clone())),
        ];
        (member, records)
    }
}

fn invalid_regex(expression: &StrBytes, why: &str) -> Refusal {
    let message = format!("SubscribedTopicRegex `{expression}` is not a valid regular expression: {why}.");
    Refusal::new(ResponseError::InvalidRegularExpression, message)
}
