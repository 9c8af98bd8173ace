//! The `uniform` assignor for members with the same subscriptions. Partition counts differ by at most one, and
//! otherwise members keep their partitions.

use super::super::super::record::Partitions;
use super::{Partition, Problem, partitions_of};

pub(super) fn assign(problem: &Problem<'_>) -> Vec<Partitions> {
    let members = problem.subscribers.len();
    if members == 0 {
        return Vec::new();
    }

    let all = problem
        .topics
        .iter()
        .flat_map(|(topic, count)| (0..*count).map(move |partition| (*topic, partition)));
    let total = all.clone().count();
    let (mut assignments, taken) = problem.kept();
    let mut free: Vec<_> = all.filter(|partition| !taken.contains(partition)).collect();
    let quotas = quotas(&assignments, total);

    // Members give up what is above their quotas, and those below them take it.
    for (assignment, quota) in assignments.iter_mut().zip(&quotas) {
        if assignment.len() > *quota {
            free.extend(assignment.drain(*quota..));
        }
    }
    let mut free = free.into_iter();
    for (assignment, quota) in assignments.iter_mut().zip(&quotas) {
        let missing = quota.saturating_sub(assignment.len());
        assignment.extend(free.by_ref().take(missing));
    }
    assignments.into_iter().map(partitions_of).collect()
}

/// How many of the `total` partitions each member gets. The quotas differ by at most one.
fn quotas(kept: &[Vec<Partition>], total: usize) -> Vec<usize> {
    let least = total / kept.len();
    let mut extra = total % kept.len();
    let mut quotas = vec![least; kept.len()];

    // Members that already have one more keep it, as long as there are extra partitions.
    for (quota, assignment) in quotas.iter_mut().zip(kept) {
        if extra > 0 && assignment.len() > least {
            extra -= 1;
            *quota += 1;
        }
    }

    for quota in &mut quotas {
        if extra > 0 && *quota == least {
            extra -= 1;
            *quota += 1;
        }
    }
    quotas
}
