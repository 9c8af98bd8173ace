//! Gives new brokers their share of the partitions.
//!
//! The brokers' plans follow the load, so there may never be an empty one. Their number is therefore limited, and counted on the
//! claims of the new brokers.

use chronik_client::Move;
use chronik_logic_data::balance::{BalancePlan, PlannedMove};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;

use crate::cluster::plan::waiting::describe_remaining;
use crate::cluster::plan::{Action, Broker, Claim, Decision, Input, Spread};
use crate::crd::cluster::{Operation, OperationKind, Step};

/// One plan may not be enough: it leaves out partitions that lag, and those whose writes the throttle could not keep up with.
const PLANS_MAX: u32 = 10;
/// How long to wait for a plan or for stalled moves while all brokers are in service.
const WAIT_MINUTES: i64 = 5;
const NO_PLAN: &str = "the brokers have no plan";
const NO_PROGRESS: &str = "the moves make no progress";

/// The next step for the brokers that need their share. `id` is the first of them.
pub fn decide(input: &Input<'_>, id: i32, spread: &Spread) -> Decision {
    let share = Share { input, id };
    if spread.moving > 0 {
        return share.while_moving(spread);
    }
    if !spread.moves.is_empty() {
        return share.act(Action::Rebalance(spread.moves.clone()));
    }

    match &spread.plan {
        None => share.finish(Vec::new()),
        Some(Err(why)) => share.wait_or_finish(NO_PLAN, why.clone()),
        Some(Ok(plan)) if plan.is_blocked => share.wait_or_finish(NO_PLAN, plan.obstacles.join(" ")),
        Some(Ok(plan)) if plan.moves.is_empty() || share.plans_used() >= PLANS_MAX => {
            share.finish(plan.obstacles.clone())
        }
        Some(Ok(plan)) => share.follow(plan.moves.iter().map(to_move).collect(), share.plans_used_with(plan)),
    }
}

struct Share<'a> {
    input: &'a Input<'a>,
    id: i32,
}

impl Share<'_> {
    fn new_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.input.brokers.iter().filter(|broker| broker.needs_share && !broker.leaving)
    }

    fn claims(&self) -> Vec<Claim> {
        self.new_brokers().filter_map(|broker| broker.claims.first().cloned()).collect()
    }

    fn plans_used(&self) -> u32 {
        self.new_brokers().map(|broker| broker.plans_used).min().unwrap_or(0)
    }

    /// The count after this plan has begun.
    fn plans_used_with(&self, plan: &BalancePlan) -> u32 {
        let gains = |broker: &Broker| plan.moves.iter().any(|one| adds_replica(one, broker.id));
        if plan.is_partial && plan.moves.iter().any(PlannedMove::adds_replicas) {
            self.plans_used()
        } else if plan.is_partial || self.new_brokers().any(gains) {
            self.plans_used() + 1
        } else {
            // The new brokers have their replicas. What later plans find is for `chronik.balance`.
            PLANS_MAX
        }
    }

    /// Withdraws the moves that cannot end, and waits for the others.
    fn while_moving(&self, spread: &Spread) -> Decision {
        let mut waits_for = Vec::new();
        if let Some(Ok(plan)) = &spread.plan
            && plan.stalled > 0
        {
            let withdrawals: Vec<Move> =
                plan.moves.iter().filter(|one| one.is_withdrawal()).map(to_move).collect();
            if !withdrawals.is_empty() {
                return self.follow(withdrawals, self.plans_used() + 1);
            }
            if plan.stalled == plan.moving {
                return self.wait_or_finish(NO_PROGRESS, plan.obstacles.join(" "));
            }
            waits_for.clone_from(&plan.obstacles);
        }
        waits_for.push(describe_remaining(spread.moving, spread.bytes_left));
        self.input.wait(OperationKind::ScaleUp, self.id, Step::Rebalancing, waits_for)
    }

    /// Waits without the lease, for a limited time. It counts from the beginning of this wait, since earlier steps may
    /// have taken hours.
    fn wait_or_finish(&self, problem: &str, why: String) -> Decision {
        let Share { input, id } = *self;
        let waiting =
            input.last.filter(|last| last.blocked_by.first().is_some_and(|first| first.starts_with(problem)));
        let since = waiting.and_then(|last| last.started_at.as_ref()).map_or(input.now, |time| time.0);
        let has_time = input.now.duration_since(since) < SignedDuration::from_mins(WAIT_MINUTES);
        if !has_time || self.plans_used() >= PLANS_MAX {
            return self.finish(vec![why]);
        }

        let blocked_by = vec![
            format!("{problem}: {why}"),
            format!("after {WAIT_MINUTES} minutes, the scale-up ends without further moves"),
        ];
        let operation = input.operation(OperationKind::ScaleUp, id, Step::Pending, blocked_by);
        Decision::Wait(Operation { started_at: Some(Time(since)), ..operation })
    }

    fn follow(&self, moves: Vec<Move>, plans_used: u32) -> Decision {
        self.act(Action::FollowPlan { moves, claims: self.claims(), plans_used })
    }

    fn finish(&self, obstacles: Vec<String>) -> Decision {
        self.act(Action::FinishJoining { claims: self.claims(), obstacles })
    }

    fn act(&self, action: Action) -> Decision {
        self.input.act(OperationKind::ScaleUp, self.id, Step::Rebalancing, action)
    }
}

fn adds_replica(one: &PlannedMove, broker: i32) -> bool {
    one.added().any(|id| id.0 == broker)
}

fn to_move(one: &PlannedMove) -> Move {
    let replicas = Some(one.to.iter().map(|id| id.0).collect());
    Move { topic: one.topic.clone(), partition: one.partition, replicas }
}
