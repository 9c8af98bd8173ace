//! The deadline of all states that count as progress. A cluster that says the same for too long is stalled, and needs a user.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;

use super::Input;
use super::pods::awaits_new_node;
use super::problem::Problem;
use crate::crd::cluster::{OperationKind, Step};

const DEADLINE: SignedDuration = SignedDuration::from_mins(5);
/// For moves and restarted brokers, whose messages count terabytes or whole partitions, and so change seldom.
const REPLICATION_DEADLINE: SignedDuration = SignedDuration::from_hours(1);
const NO_PROGRESS: &str = "; no progress since ";

/// Turns the problem that the condition Ready reports into `Stalled`, if it should have gone away by now. Returns since when
/// the cluster waits for it to go away.
pub fn apply_deadline(input: &Input<'_>, problems: &mut [Problem]) -> Option<Time> {
    let problem =
        problems.iter_mut().find(|problem| problem.unready).filter(|problem| !problem.needs_action)?;
    let since = waiting_since(input, problem).unwrap_or_else(|| input.now.clone());

    // The warning is only read once the cluster has waited for a while.
    let warning = input.facts.last_warning.as_ref().filter(|_| since != input.now);
    let is_explained =
        warning.is_some() && !input.operations().any(|one| awaits_new_node(input, one.broker_id));
    if is_explained || input.now.0.duration_since(since.0) >= deadline(input) {
        let cause = warning.map(|warning| format!("; last warning of {warning}")).unwrap_or_default();
        problem.message = format!("{}{NO_PROGRESS}{:.0}{cause}", problem.message, since.0);
        problem.reason = "Stalled";
        problem.needs_action = true;
    }
    Some(since)
}

/// The time in the last status, if that has reported the same problem.
fn waiting_since(input: &Input<'_>, problem: &Problem) -> Option<Time> {
    let status = input.cluster.status.as_ref()?;
    let before = &status.conditions.iter().find(|condition| condition.type_ == "Ready")?.message;
    let before = before.split_once(NO_PROGRESS).map_or(before.as_str(), |(before, _)| before);
    status.waiting_since.clone().filter(|_| before == problem.message)
}

fn deadline(input: &Input<'_>) -> SignedDuration {
    match input.decision.operation().map(|operation| (operation.kind, operation.step)) {
        Some((OperationKind::ReplaceDisk, Step::Pending)) => {
            DEADLINE + input.cluster.spec.on_node_lost.after.parse::<SignedDuration>().unwrap_or_default()
        }
        Some((OperationKind::ReplaceDisk, _)) => DEADLINE,
        Some((_, Step::Decommissioning | Step::Rebalancing | Step::CatchingUp)) => REPLICATION_DEADLINE,
        _ => DEADLINE,
    }
}
