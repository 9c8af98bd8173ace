//! The assignor `sticky`. It is deterministic, and moves as few active tasks as an even share allows.

mod active;
mod standby;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

/// Ordered by partition first, so that any stretch of a sorted list has tasks of all subtopologies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Task {
    pub partition: i32,
    /// An index into [`Problem::subtopologies`].
    pub subtopology: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Subtopology {
    pub tasks: i32,
    pub is_stateful: bool,
}

/// The tasks of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Share {
    pub active: Vec<Task>,
    pub standby: Vec<Task>,
}

/// A member. All its tasks exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidate {
    /// Processes are numbered from 0.
    pub process: usize,
    /// Its part of the last target.
    pub previous: Share,
    /// The tasks of which it has reported state on its disk, and how much.
    pub local_state: Vec<(Task, i64)>,
}

#[derive(Clone, Debug)]
pub(super) struct Problem {
    pub subtopologies: Vec<Subtopology>,
    pub candidates: Vec<Candidate>,
    /// For each stateful task, if there are enough processes.
    pub standbys: usize,
}

/// Returns the share of each candidate, in their order.
pub(super) fn assign(problem: &Problem) -> Vec<Share> {
    if problem.candidates.is_empty() {
        return Vec::new();
    }
    let with_state = problem.members_with_state();
    let active = active::assign(problem, &with_state);
    let standby = standby::assign(problem, &with_state, &active);
    active.into_iter().zip(standby).map(|(active, standby)| Share { active, standby }).collect()
}

/// For each task, the candidates that have some of its state, the most complete first.
type WithState = BTreeMap<Task, Vec<usize>>;

impl Problem {
    /// The stateful tasks first, subtopology by subtopology.
    fn tasks(&self) -> impl Iterator<Item = Task> {
        [true, false].into_iter().flat_map(move |is_stateful| {
            let chosen =
                self.subtopologies.iter().enumerate().filter(move |(_, of)| of.is_stateful == is_stateful);
            chosen.flat_map(|(subtopology, of)| {
                (0..of.tasks).map(move |partition| Task { partition, subtopology })
            })
        })
    }

    fn is_stateful(&self, task: Task) -> bool {
        self.subtopologies[task.subtopology].is_stateful
    }

    /// The candidates of each process.
    fn processes(&self) -> Vec<Vec<usize>> {
        let count = self.candidates.iter().map(|candidate| candidate.process + 1).max().unwrap_or(0);
        let mut processes = vec![Vec::new(); count];
        for (member, candidate) in self.candidates.iter().enumerate() {
            processes[candidate.process].push(member);
        }
        processes
    }

    /// The last owner, then the standbys, then those that report state.
    fn members_with_state(&self) -> WithState {
        let members = || self.candidates.iter().enumerate();
        let owners =
            members().flat_map(|(member, of)| of.previous.active.iter().map(move |task| (*task, member)));
        let standbys =
            members().flat_map(|(member, of)| of.previous.standby.iter().map(move |task| (*task, member)));
        let mut reported: Vec<(i64, Task, usize)> = members()
            .flat_map(|(member, of)| {
                of.local_state.iter().map(move |(task, offset)| (*offset, *task, member))
            })
            .collect();
        reported.sort_by_key(|(offset, ..)| std::cmp::Reverse(*offset));

        let mut with_state = WithState::new();
        for (task, member) in
            owners.chain(standbys).chain(reported.into_iter().map(|(_, task, member)| (task, member)))
        {
            with_state.entry(task).or_default().push(member);
        }
        with_state
    }
}
