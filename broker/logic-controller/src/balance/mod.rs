//! Balances disks and traffic by moving replicas and reordering them.
//!
//! One planner serves the controller's advice, its own moves, and the plans that people and the operator request.
//! [`Balancer`] adds what depends on time, and is forgotten with the term of a controller.
//!
//! | module | job |
//! |---|---|
//! | `draft`, `stalls` | the state of a plan, and the moves in progress that it cannot count on |
//! | `faults` | the brokers' faults, of which some prevent a plan |
//! | `limits` | the reasons against a change |
//! | `goals` | chooses the changes |
//! | `unmet`, `sentences` | what stays unbalanced, and why |
//! | `summary` | the plan that people see |

mod draft;
mod faults;
mod goals;
mod limits;
mod sentences;
mod stalls;
mod summary;
#[cfg(test)]
mod tests;
mod unmet;

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_logic_data::balance::{BalancePlan, DISK_LIMIT_PERCENT, DISK_TARGET_PERCENT, PlannedMove};
use chronik_logic_data::metadata::config::{BalanceMode, settings};
use chronik_logic_data::metadata::{ConfigResource, MetadataDelta, MetadataImage, MetadataRecord};
use draft::{Draft, Scope};
use faults::why_no_plan;
use goals::{BUSY_PERCENT, Goals};
use kafka_protocol::error::ResponseError;
use limits::EVEN_PERCENT;
use stalls::Stalls;

use crate::ControllerError;
use crate::placement::is_plan_current;
use crate::replicas::{ENTRY_PARTITIONS_MAX, NewEpoch, all_partitions, partition_change};
use crate::topics::reassignments::{moving_to, restored_mark};

/// The most moves that the controller runs on one broker at once, as their source or their target.
const MOVES_PER_BROKER: u64 = 2;
/// How many intervals a broker's writes must be above the mean before replicas are moved: half an hour by default.
const BUSY_INTERVALS: i64 = 60;
/// How many intervals a moved partition rests, unless its disk needs relief: six hours by default.
const REST_INTERVALS: i64 = 720;
/// How many intervals a partition keeps a new preferred leader: half an hour by default.
const LEADER_REST_INTERVALS: i64 = 60;

/// `chronik.balance.interval.ms`, of which all other times of balancing are multiples.
pub fn balance_interval_ms(image: &MetadataImage) -> i64 {
    settings::BALANCE_INTERVAL_MS.get(image)
}

/// Whether a plan may move the partitions whose replicas a person has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManualPartitions {
    Included,
    Excluded,
}

/// The plan for `chronik cluster rebalance` and for new brokers. It waits for nothing, and begins at the thresholds at which the
/// advice ends, so that it includes all that is advised.
pub fn requested_plan(image: &MetadataImage, manual: ManualPartitions) -> BalancePlan {
    let includes_manual = manual == ManualPartitions::Included;
    let draft = Draft::new(image, Scope { includes_manual, ..Scope::default() });
    let goals = Goals {
        full: draft.fuller_than(DISK_TARGET_PERCENT),
        busy: draft.writing_more_than(EVEN_PERCENT),
        evens_all_counts: true,
    };
    plan(draft, &goals)
}

/// The image as it would be with this throttle for the whole cluster, for the preview of a plan.
///
/// # Errors
/// If the setting cannot have this value.
pub fn with_throttle(image: &MetadataImage, bytes_per_second: u64) -> Result<MetadataImage, ControllerError> {
    let record = MetadataRecord::Config {
        resource: ConfigResource::BrokerDefault,
        name: settings::REASSIGNMENT_BYTES_PER_SECOND.name().to_string(),
        value: Some(bytes_per_second.to_string()),
    };
    let mut delta = MetadataDelta::new(image);
    delta.replay(&record).map_err(|e| ControllerError::new(ResponseError::InvalidRequest, e.to_string()))?;
    Ok(delta.finish(image.offset()).0)
}

/// The number of reassignments that make no progress. This costs much less than a plan.
pub fn stalled_moves(image: &MetadataImage) -> usize {
    let stalls = Stalls::of(image);
    all_partitions(image).filter(|(_, _, p)| stalls.of_partition(p).is_some()).count()
}

fn plan(mut draft: Draft<'_>, goals: &Goals) -> BalancePlan {
    if let Some(why) = why_no_plan(draft.image) {
        return summary::blocked(&draft, why);
    }
    let leftovers = goals.pursue(&mut draft);
    summary::explained(&draft, goals, &leftovers)
}

/// What the active controller remembers between its plans. All times are those of one monotonic clock.
#[derive(Debug, Default)]
pub struct Balancer {
    /// Brokers that have passed the limit of their disks, and are not down to the target yet.
    full: BTreeSet<BrokerId>,
    /// Since when brokers have been written to more than the others.
    busy_since_ms: BTreeMap<BrokerId, i64>,
    /// When partitions were last seen moving.
    moved_ms: BTreeMap<TopicIdPartition, i64>,
    /// When partitions got another preferred leader.
    reordered_ms: BTreeMap<TopicIdPartition, i64>,
    waiting_since_ms: Option<i64>,
}

impl Balancer {
    /// Takes in new reports, and returns all moves that are advisable now.
    pub fn advise(&mut self, image: &MetadataImage, now_ms: i64) -> BalancePlan {
        // A partition rests after a change, so that it does not follow each fluctuation of the load.
        let interval_ms = balance_interval_ms(image);
        self.moved_ms.retain(|_, moved_ms| now_ms - *moved_ms < REST_INTERVALS * interval_ms);
        self.reordered_ms.retain(|_, changed_ms| now_ms - *changed_ms < LEADER_REST_INTERVALS * interval_ms);
        let moving = all_partitions(image).filter(|(_, _, p)| p.adding().next().is_some());
        let moving = moving.map(|(topic, partition, _)| TopicIdPartition { topic_id: topic.id, partition });
        self.moved_ms.extend(moving.map(|id| (id, now_ms)));

        let draft = Draft::new(image, self.scope(None));
        if why_no_plan(image).is_none() {
            self.observe(&draft, now_ms);
        }
        let mut advice = plan(draft, &self.goals(image, now_ms));

        let is_auto = settings::BALANCE.get(image) == BalanceMode::Auto;
        let is_progressing = is_auto && advice.moving > advice.stalled;
        let is_waiting = advice.stalled > 0 || advice.move_count > 0 && !is_progressing;
        // A restart of a broker does not end the wait.
        if !advice.is_blocked {
            self.waiting_since_ms = is_waiting.then(|| self.waiting_since_ms.unwrap_or(now_ms));
        }
        advice.waiting_seconds = self.waiting_since_ms.map_or(0, |since_ms| now_ms.abs_diff(since_ms) / 1000);

        if is_auto && advice.move_count > 0 {
            advice.obstacles.extend(why_no_start(image));
            if !image.usage().has_rates() {
                advice
                    .notes
                    .push("Until all brokers have measured their load, only lost replicas move.".to_string());
            }
        }
        advice
    }

    /// The advised moves that may start now, beside those in progress.
    pub fn next_moves(&self, image: &MetadataImage, now_ms: i64) -> Vec<PlannedMove> {
        if why_no_plan(image).is_some() {
            return Vec::new();
        }
        let mut draft = Draft::new(image, self.scope(Some(MOVES_PER_BROKER)));
        // Without the rates, nothing shows that a new replica would catch up.
        if image.usage().has_rates() {
            self.goals(image, now_ms).pursue(&mut draft);
        } else {
            goals::repair(&mut draft);
        }
        summary::moves(&draft)
    }

    /// Notes that these moves have begun. A small one may end before the next plan sees it.
    pub fn started(&mut self, image: &MetadataImage, moves: &[PlannedMove], now_ms: i64) {
        for one in moves.iter().filter(|one| !one.is_withdrawal()) {
            let Some(topic) = image.topic(&one.topic) else { continue };
            let times = if one.adds_replicas() { &mut self.moved_ms } else { &mut self.reordered_ms };
            times.insert(TopicIdPartition { topic_id: topic.id, partition: one.partition }, now_ms);
        }
        self.waiting_since_ms.take_if(|_| !moves.is_empty());
    }

    /// Each condition begins at one threshold and ends at a lower one, so that nothing hovers around it.
    fn observe(&mut self, draft: &Draft<'_>, now_ms: i64) {
        let above_target = draft.fuller_than(DISK_TARGET_PERCENT);
        self.full.retain(|id| above_target.contains(id));
        self.full.extend(draft.fuller_than(DISK_LIMIT_PERCENT));

        let uneven = draft.writing_more_than(EVEN_PERCENT);
        let busy = draft.writing_more_than(BUSY_PERCENT);
        let due = self.goals(draft.image, now_ms).busy;
        self.busy_since_ms.retain(|id, _| busy.contains(id) || due.contains(id) && uneven.contains(id));
        for id in busy {
            self.busy_since_ms.entry(id).or_insert(now_ms);
        }
    }

    fn scope(&self, moves_per_broker: Option<u64>) -> Scope {
        Scope {
            includes_manual: false,
            resting_replicas: self.moved_ms.keys().copied().collect(),
            resting_leaders: self.reordered_ms.keys().copied().collect(),
            moves_per_broker,
        }
    }

    fn goals(&self, image: &MetadataImage, now_ms: i64) -> Goals {
        let wait_ms = BUSY_INTERVALS * balance_interval_ms(image);
        let busy = self.busy_since_ms.iter().filter(|(_, since_ms)| now_ms - **since_ms >= wait_ms);
        Goals { full: self.full.clone(), busy: busy.map(|(id, _)| *id).collect(), evens_all_counts: false }
    }
}

fn why_no_start(image: &MetadataImage) -> Option<String> {
    // Balancing never holds the lease itself, or a rolling restart would wait for hours.
    let lease = image.lease()?;
    Some(format!("No move starts while the operation {:?} holds the disruption lease.", lease.operation_id))
}

/// Begins the moves that were planned on the image `planned_on`. Returns those that have begun: none if the brokers or any
/// reassignments have changed since, because the limits may no longer hold.
///
/// # Errors
/// If a partition has no epochs left.
pub fn start_moves(
    image: &MetadataImage,
    planned_on: &MetadataImage,
    moves: &[PlannedMove],
) -> Result<(Vec<MetadataRecord>, Vec<PlannedMove>), ControllerError> {
    let is_allowed = settings::BALANCE.get(image) == BalanceMode::Auto
        && why_no_plan(image).or_else(|| why_no_start(image)).is_none()
        && is_plan_current(image, planned_on);
    let mut records = Vec::new();
    let mut started = Vec::new();
    if !is_allowed {
        return Ok((records, started));
    }

    for one in moves.iter().take(ENTRY_PARTITIONS_MAX) {
        let Some(topic) = planned_on.topic(&one.topic).and_then(|topic| image.topic_by_id(topic.id)) else {
            continue;
        };
        let Some(p) = topic.partition(one.partition).filter(|p| p.replicas == one.from) else { continue };
        let next = moving_to(topic, p, one.to.clone());
        if let Some(record) = partition_change(topic, one.partition, p, next, NewEpoch::IfNeeded)? {
            records.push(record);
            records.extend(restored_mark((topic, one.partition, p)));
            started.push(one.clone());
        }
    }
    Ok((records, started))
}
