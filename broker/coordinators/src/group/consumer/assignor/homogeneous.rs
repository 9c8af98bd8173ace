//! The `uniform` assignor for members with the same subscriptions. Partition counts differ by at most one, and
//! otherwise members keep their partitions.

use super::super::super::record::Partitions;
use super::{Problem, partitions_of};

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
    let (least, mut extra) = (total / members, total % members);
    let mut quotas = vec![least; members];
    // Members that already have one more keep it, as long as there are extra partitions.
    for (quota, _) in
        quotas.iter_mut().zip(&assignments).filter(|(_, assignment)| assignment.len() > least).take(extra)
    {
        *quota += 1;
    }
    extra -= quotas.iter().filter(|quota| **quota > least).count();
    for quota in &mut quotas {
        if extra > 0 && *quota == least {
            extra -= 1;
            *quota += 1;
        }
    }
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
