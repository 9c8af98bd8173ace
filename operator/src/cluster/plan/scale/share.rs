//! Gives new brokers their share of the partitions.
//!
//! The brokers' plans follow the load, so there may never be an empty one. Their number is therefore limited, and counted on the
//! claims of the new brokers.

use chronik_client::Move;
use chronik_core::balance::PlannedMove;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;

use crate::cluster::plan::waiting::describe_remaining;
use crate::cluster::plan::{Action, Broker, Decision, Input, Spread};
use crate::crd::cluster::{Operation, OperationKind, Step};

/// One plan may not be enough: it leaves out partitions that lag, and those whose writes the throttle could not keep up with.
const PLANS_MAX: u32 = 10;
/// How long to wait for a plan while all brokers are in service.
const PLAN_WAIT_MINUTES: i64 = 5;
const NO_PLAN: &str = "the brokers have no plan";

/// The next step for the brokers that need their share. `id` is the first of them.
pub fn decide(input: &Input<'_>, id: i32, spread: &Spread) -> Decision {
    let new = || input.brokers.iter().filter(|b| b.needs_share && !b.leaving);
    let claims = || Vec::from_iter(new().filter_map(|b| b.claims.first().cloned()));
    let act = |action: Action| input.act(OperationKind::ScaleUp, id, Step::Rebalancing, action);
    let finish = |obstacles: Vec<String>| act(Action::FinishJoining { claims: claims(), obstacles });
    if spread.moving > 0 {
        let left = describe_remaining(spread.moving, spread.bytes_left);
        return input.wait(OperationKind::ScaleUp, id, Step::Rebalancing, vec![left]);
    }
    if !spread.moves.is_empty() {
        return act(Action::Rebalance(spread.moves.clone()));
    }
    let used = new().map(|b| b.plans_used).min().unwrap_or(0);
    let without_plan = |why: String| {
        wait_for_plan(input, id, &why).filter(|_| used < PLANS_MAX).unwrap_or_else(|| finish(vec![why]))
    };
    match &spread.plan {
        None => finish(Vec::new()),
        Some(Err(why)) => without_plan(why.clone()),
        Some(Ok(plan)) if plan.is_blocked => without_plan(plan.obstacles.join(" ")),
        Some(Ok(plan)) if plan.moves.is_empty() || used >= PLANS_MAX => finish(plan.obstacles.clone()),
        Some(Ok(plan)) => {
            let gains = |broker: &Broker| plan.moves.iter().any(|one| adds_replica(one, broker.id));
            let plans_used = match (plan.is_partial, new().any(gains)) {
                (true, _) => used,
                (false, true) => used + 1,
                // The new brokers have their replicas. What later plans find is for `chronik.balance`.
                (false, false) => PLANS_MAX,
            };
            let moves = plan.moves.iter().map(to_move).collect();
            act(Action::FollowPlan { moves, claims: claims(), plans_used })
        }
    }
}

fn adds_replica(one: &PlannedMove, broker: i32) -> bool {
    one.added().any(|id| id.0 == broker)
}

fn to_move(one: &PlannedMove) -> Move {
    let replicas = Some(one.to.iter().map(|id| id.0).collect());
    Move { topic: one.topic.clone(), partition: one.partition, replicas }
}

/// `None` when the time is up. It counts from the beginning of this wait, since earlier steps may have taken hours.
fn wait_for_plan(input: &Input<'_>, id: i32, why: &str) -> Option<Decision> {
    let waiting = input.last.filter(|last| last.blocked_by.first().is_some_and(|it| it.starts_with(NO_PLAN)));
    let since = waiting.and_then(|last| last.started_at.as_ref()).map_or(input.now, |time| time.0);
    let blocked_by = vec![
        format!("{NO_PLAN}: {why}"),
        format!("after {PLAN_WAIT_MINUTES} minutes, the scale-up ends without further moves"),
    ];
    let operation = input.operation(OperationKind::ScaleUp, id, Step::Pending, blocked_by);
    let has_time = input.now.duration_since(since) < SignedDuration::from_mins(PLAN_WAIT_MINUTES);
    has_time.then_some(Decision::Wait(Operation { started_at: Some(Time(since)), ..operation }))
}
