//! What an operation waits for, in words for the status.

use chronik_client::readable;

use super::{Broker, Input};
use crate::broker::admin::{PartitionReason, SafetyCheck};
use crate::crd::cluster::Step;

/// How many partitions a message lists.
const LISTED_MAX: usize = 5;

/// Why the brokers consider a restart, or the loss of a disk, unsafe. `None` if it is safe.
pub fn objections(answer: &SafetyCheck) -> Option<Vec<String>> {
    let mut reasons = answer.reasons.clone();
    reasons.extend(list_partitions(&answer.blocking, answer.blocking_count));
    if reasons.is_empty() && !answer.safe {
        reasons.push("the brokers report that this is not safe".to_string());
    }
    Some(reasons).filter(|reasons| !reasons.is_empty())
}

/// What the drain or decommission of a broker still has to do. `None` only if it is known to be done.
pub fn pending(broker: &Broker) -> Option<Vec<String>> {
    let progress = match &broker.progress {
        Some(Ok(progress)) if progress.done => return None,
        Some(Ok(progress)) => progress,
        Some(Err(why)) => return Some(vec![why.clone()]),
        None => return Some(vec!["no broker reports the progress".to_string()]),
    };
    let mut reasons = progress.reasons.clone();
    if progress.pending_count > 0 || reasons.is_empty() {
        reasons.insert(0, describe_remaining(progress.pending_count, progress.bytes_left));
    }
    reasons.extend(list_partitions(&progress.pending, progress.pending_count));
    Some(reasons)
}

pub fn describe_remaining(partitions: u64, bytes: u64) -> String {
    let noun = if partitions == 1 { "partition" } else { "partitions" };
    match bytes {
        0 => format!("{partitions} {noun} left"),
        _ => format!("{partitions} {noun} left, {} to replicate", readable(bytes)),
    }
}

/// The first partitions with their reasons, and how many more there are.
pub fn list_partitions(partitions: &[PartitionReason], count: u64) -> Vec<String> {
    let mut names: Vec<String> = partitions
        .iter()
        .take(LISTED_MAX)
        .map(|p| match p.reason.as_str() {
            "" => format!("{}-{}", p.topic, p.partition),
            reason => format!("{}-{}: {reason}", p.topic, p.partition),
        })
        .collect();
    let count = count.max(u64::try_from(partitions.len()).unwrap_or(u64::MAX));
    let more = count.saturating_sub(u64::try_from(names.len()).unwrap_or(u64::MAX));
    if more > 0 {
        names.push(format!("and {more} more"));
    }
    names
}

/// A broker that is not ready or has not caught up. No other broker may be restarted meanwhile.
pub struct Unsettled {
    pub id: i32,
    pub step: Step,
    pub waits_for: Vec<String>,
}

/// Whether the operation of the previous reconciliation has begun to give this broker a new pod, as all but a scaling do.
fn is_being_restarted(input: &Input<'_>, broker: &Broker) -> bool {
    input.last.is_some_and(|last| last.broker_id == broker.id && last.has_begun() && !last.is_scaling())
}

/// What a broker lacks to be in service; `None` if it is. To be in service, it must be ready, not be fenced by the other
/// brokers, and have caught up if the operator has just restarted it.
pub fn unsettled(input: &Input<'_>, broker: &Broker) -> Option<Unsettled> {
    let found = |step, waits_for| Some(Unsettled { id: broker.id, step, waits_for });
    let name = &broker.pod_name;
    if broker.retired {
        return found(Step::Removing, vec![format!("broker {} is being removed", broker.id)]);
    }

    let Some(pod) = &broker.pod else {
        return found(Step::Starting, vec![format!("pod {name} does not exist yet")]);
    };
    if pod.terminating {
        return found(Step::Stopping, vec![format!("pod {name} is terminating")]);
    }
    if let Some(not_running) = &pod.not_running {
        return found(Step::Starting, vec![format!("pod {name}: {}", not_running.message())]);
    }
    if !pod.ready {
        let waits_for: Vec<String> =
            broker.waits_for.iter().map(|why| format!("broker {}: {why}", broker.id)).collect();
        let unknown = || vec![format!("pod {name} is not ready")];
        return found(Step::Starting, if waits_for.is_empty() { unknown() } else { waits_for });
    }
    if broker.is_fenced() {
        return found(
            Step::Starting,
            vec![format!("the other brokers have lost contact with broker {}", broker.id)],
        );
    }

    // Only a broker with a new disk, or that the operator has restarted, has to catch up. Others may lag for other reasons.
    if !broker.is_copying && !is_being_restarted(input, broker) {
        return None;
    }
    let waits_for = match &broker.post_restart {
        Some(Ok(answer)) if answer.caught_up => return None,
        Some(Ok(answer)) => {
            let progress = broker.copy_progress.clone().unwrap_or_else(|| format!("{:.1} %", answer.percent));
            let mut waits_for = vec![format!("broker {} is catching up: {progress}", broker.id)];
            waits_for.extend(answer.waiting_for.iter().take(LISTED_MAX).cloned());
            waits_for
        }
        Some(Err(why)) => vec![why.clone()],
        None => vec![format!("broker {} does not report whether it has caught up", broker.id)],
    };
    found(Step::CatchingUp, waits_for)
}
