//! The limits of each change. A goal makes a change only if no [`Reason`] is against it, and a plan shows these same
//! reasons for the goals that it does not meet.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{DISK_TARGET_PERCENT, Goal};
use chronik_logic_data::layout::Conflict;
use chronik_logic_data::metadata::image::NO_LEADER;

use super::draft::{Draft, LEADER_TRAFFIC, WRITES};

/// A broker with up to this percentage of the mean traffic has its share.
pub const EVEN_PERCENT: u64 = 110;
/// A change of the leader must lower the traffic of the busier of its brokers by this percentage of the mean.
pub const LEADER_MARGIN_PERCENT: u64 = 1;
/// It must also lower it by this percentage of the partition's own traffic. Otherwise, of several equal partitions, the
/// one that is left over would follow each fluctuation.
const LEADER_GAIN_PERCENT: u64 = 50;
/// The replacement of a lost replica may fill a disk to this percentage. A full one would reject producers, and never
/// end the copy.
pub const REPAIR_DISK_PERCENT: u64 = 95;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    // Of the partition.
    Manual,
    Stalled,
    NoLeader,
    OutOfSync,
    Resting,
    /// A new replica might have to copy all that is in the tier.
    StoreOutage,

    // Of the broker that would get its replica or its leadership.
    NoBroker,
    Cordoned,
    Impaired,
    Conflict(Conflict),
    /// It would be filled above this percentage.
    NoSpace(u64),
    TooFast,
    /// The moves to it that are in progress do not advance, and this one would not either.
    TargetStalled,
    Busy,
    /// Other moves take the throttle, all slots, or this partition. The change can follow when they have ended.
    OtherMoves,

    // Of the goal.
    SharedFileSystem,
    LeadersNeverReturn,
    HotPartition,
    TopicSpread,
    NothingWorthMoving,
}

impl Reason {
    pub fn concerns_target(self) -> bool {
        (Reason::Cordoned..=Reason::Busy).contains(&self)
    }
}

fn those_that_hold<const N: usize>(reasons: [(bool, Reason); N]) -> impl Iterator<Item = Reason> {
    reasons.into_iter().filter_map(|(holds, reason)| holds.then_some(reason))
}

pub fn is_allowed(mut reasons: impl Iterator<Item = Reason>) -> bool {
    reasons.next().is_none()
}

/// Whether a change can be made when the other moves have ended.
pub fn is_allowed_later(reasons: impl Iterator<Item = Reason>) -> bool {
    is_allowed(reasons.filter(|reason| *reason != Reason::OtherMoves))
}

impl Draft<'_> {
    /// Why a partition's replicas and their order must stay.
    fn against_any_change(&self, at: usize) -> impl Iterator<Item = Reason> + use<> {
        let part = &self.parts[at];
        let is_stalled = part.stall.is_some() && !self.changed.contains_key(&at);
        let is_moving = part.state.reassignment.is_some() && !is_stalled;
        let is_plan_full = self.is_at_move_limit() && !self.changed.contains_key(&at);
        those_that_hold([
            (part.is_left_to_person, Reason::Manual),
            (is_stalled, Reason::Stalled),
            (part.state.leader == NO_LEADER, Reason::NoLeader),
            (is_moving || is_plan_full, Reason::OtherMoves),
        ])
    }

    /// Why none of a partition's replicas may move for this goal.
    pub fn against_move(&self, at: usize, goal: Goal) -> impl Iterator<Item = Reason> + use<> {
        let part = &self.parts[at];
        // A replica on a full disk leaves the ISR.
        let can_wait = !matches!(goal, Goal::Disk | Goal::Placement);
        let is_out_of_sync =
            part.state.reassignment.is_none() && part.state.isr.len() < part.state.replicas.len();
        self.against_any_change(at).chain(those_that_hold([
            (can_wait && is_out_of_sync, Reason::OutOfSync),
            (can_wait && part.are_replicas_resting, Reason::Resting),
            (part.is_tier_in_doubt, Reason::StoreOutage),
        ]))
    }

    pub fn against_broker(&self, id: BrokerId) -> impl Iterator<Item = Reason> + use<> {
        // No plan is made while a broker is stopped or drained.
        let is_cordoned = !self.layout.takes_replicas(id) && self.image.is_cordoned(id);
        let is_impaired = self.image.broker(id).is_none_or(|broker| broker.impairment.is_some());
        those_that_hold([(is_cordoned, Reason::Cordoned), (is_impaired, Reason::Impaired)])
    }

    /// Why the broker `to` cannot copy a partition for this goal, wherever the other replicas are.
    pub fn against_copy(
        &self,
        at: usize,
        (from, to): (BrokerId, BrokerId),
        goal: Goal,
    ) -> impl Iterator<Item = Reason> + use<> {
        let rate = self.parts[at].load.write_rate;
        let adds_writes = matches!(goal, Goal::WriteTraffic | Goal::ReplicaCount) && rate > 0;
        let writes = WRITES(&self.load(to)).saturating_add(rate);
        let is_busy = adds_writes && writes > self.rate_limit(WRITES, EVEN_PERCENT);
        let lacks_slot = self.is_occupied(from) || self.is_occupied(to);
        those_that_hold([(is_busy, Reason::Busy)])
            .chain(self.against_transfer(at, to, DISK_TARGET_PERCENT))
            .chain(those_that_hold([(lacks_slot, Reason::OtherMoves)]))
    }

    /// Why the broker `to` cannot replace a lost replica. Only its throttle limits how many it copies at once.
    pub fn against_repair(&self, at: usize, to: BrokerId) -> impl Iterator<Item = Reason> + use<> {
        self.against_transfer(at, to, REPAIR_DISK_PERCENT)
    }

    /// Why a copy of the partition would not fit within this percentage of the disk, or would not catch up.
    fn against_transfer(
        &self,
        at: usize,
        to: BrokerId,
        disk_percent: u64,
    ) -> impl Iterator<Item = Reason> + use<> {
        let load = self.parts[at].load;
        let target = self.member(to);
        let is_too_fast = load.write_rate > target.incoming_rate_max;
        let is_throttled = !is_too_fast
            && load.write_rate > 0
            && target.incoming_rate.saturating_add(load.write_rate) > target.incoming_rate_max;
        let is_stalled = self.image.usage().has_idle_copies(to) || is_throttled && target.cannot_catch_up;
        those_that_hold([
            (!self.layout.fits(to, load.bytes, disk_percent), Reason::NoSpace(disk_percent)),
            (is_too_fast, Reason::TooFast),
            (is_stalled, Reason::TargetStalled),
            (is_throttled, Reason::OtherMoves),
        ])
    }

    /// Each broker without a replica of the partition, and why it cannot take the one on `from`.
    pub fn against_targets(
        &self,
        at: usize,
        from: BrokerId,
        goal: Goal,
    ) -> impl Iterator<Item = (BrokerId, impl Iterator<Item = Reason>)> {
        let (topic, replicas) = &self.targets[at];
        let conflict_on = self.layout.conflicts(topic, replicas, from);
        let others = self.image.brokers().keys().copied().filter(|id| !replicas.contains(id));
        others.map(move |to| {
            let of_place = self.against_broker(to).chain(conflict_on(to).map(Reason::Conflict));
            (to, of_place.chain(self.against_copy(at, (from, to), goal)))
        })
    }

    /// Why the replica on `to` may not become the partition's preferred leader.
    pub fn against_leader(
        &self,
        at: usize,
        to: BrokerId,
        goal: Goal,
    ) -> impl Iterator<Item = Reason> + use<> {
        let part = &self.parts[at];
        let (topic, replicas) = &self.targets[at];
        let is_added_by_plan = !part.state.replicas.contains(&to);
        let is_too_far = !self.layout.is_in_best_rack(topic, replicas, to);
        self.against_any_change(at).chain(self.against_broker(to)).chain(those_that_hold([
            (!is_added_by_plan && !part.state.isr.contains(&to), Reason::OutOfSync),
            (part.is_leader_resting, Reason::Resting),
            (is_too_far, Reason::Conflict(Conflict::LeaderRacks)),
            (self.is_too_busy_to_lead(at, to, goal), Reason::Busy),
        ]))
    }

    fn is_too_busy_to_lead(&self, at: usize, to: BrokerId, goal: Goal) -> bool {
        let rate = self.parts[at].load.leader_rate();
        let afterwards = LEADER_TRAFFIC(&self.load(to)).saturating_add(rate);
        if goal == Goal::LeaderCount {
            return rate > 0 && afterwards > self.leader_traffic_max_for_counts;
        }
        let now = self.targets[at].1.first().map_or(0, |from| LEADER_TRAFFIC(&self.load(*from)));
        let margin = self.of_mean(LEADER_TRAFFIC, LEADER_MARGIN_PERCENT).max(1);
        afterwards.saturating_add(margin.max(rate.saturating_mul(LEADER_GAIN_PERCENT) / 100)) > now
    }
}
