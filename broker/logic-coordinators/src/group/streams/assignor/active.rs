//! Shares the active tasks. The members' numbers of them differ by at most one, and so do their numbers of stateful ones.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use super::{Candidate, Problem, Task, WithState};

struct Shares {
    tasks: Vec<Vec<Task>>,
    taken: BTreeSet<Task>,
    /// What each member gets, and how many more members may get one more.
    least: usize,
    extras: usize,
}

impl Shares {
    /// Makes room for this many further tasks.
    fn grow(&mut self, count: usize) {
        let (total, members) = (self.taken.len() + count, self.tasks.len());
        self.least = total / members;
        self.extras = total % members - self.tasks.iter().filter(|tasks| tasks.len() > self.least).count();
    }

    fn has_room(&self, member: usize) -> bool {
        self.tasks[member].len() < self.least + usize::from(self.extras > 0)
    }

    fn give(&mut self, member: usize, task: Task) {
        self.extras -= usize::from(self.tasks[member].len() == self.least);
        self.tasks[member].push(task);
        self.taken.insert(task);
    }
}

pub(super) fn assign(problem: &Problem, with_state: &WithState) -> Vec<Vec<Task>> {
    let mut shares = Shares {
        tasks: vec![Vec::new(); problem.candidates.len()],
        taken: BTreeSet::new(),
        least: 0,
        extras: 0,
    };
    let (stateful, stateless): (Vec<Task>, Vec<Task>) =
        problem.tasks().partition(|task| problem.is_stateful(*task));

    shares.grow(stateful.len());
    keep_previous(problem, with_state, &mut shares, |task| problem.is_stateful(task));
    give_to_processes_with_state(problem, with_state, &mut shares);
    deal_the_rest(problem, &stateful, &mut shares);

    // Tasks without state cost little to move, so they even out the totals.
    shares.grow(stateless.len());
    keep_previous(problem, with_state, &mut shares, |task| !problem.is_stateful(task));
    deal_the_rest(problem, &stateless, &mut shares);
    shares.tasks
}

/// A member with too many of the chosen tasks gives up those first whose state is on the disk of a member with too few.
fn keep_previous(
    problem: &Problem,
    with_state: &WithState,
    shares: &mut Shares,
    is_chosen: impl Fn(Task) -> bool,
) {
    let chosen = |candidate: &Candidate| {
        candidate.previous.active.iter().copied().filter(|task| is_chosen(*task)).collect()
    };
    let previous: Vec<Vec<Task>> = problem.candidates.iter().map(chosen).collect();
    let is_short: Vec<bool> = previous.iter().map(|tasks| tasks.len() < shares.least).collect();
    let is_wanted = |task: &Task| {
        with_state.get(task).is_some_and(|members| members.iter().any(|member| is_short[*member]))
    };

    for (member, mut tasks) in previous.into_iter().enumerate() {
        tasks.sort_by_cached_key(|task| (is_wanted(task), *task));
        for task in tasks {
            if shares.has_room(member) && !shares.taken.contains(&task) {
                shares.give(member, task);
            }
        }
    }
}

/// The threads of a process share their disk, so any of them saves restoring the state.
fn give_to_processes_with_state(problem: &Problem, with_state: &WithState, shares: &mut Shares) {
    let mut threads_with_room = problem.processes();
    for (task, members) in with_state.iter().filter(|(task, _)| problem.is_stateful(**task)) {
        if shares.taken.contains(task) {
            continue;
        }
        let itself = members.iter().copied().find(|member| shares.has_room(*member));
        let neighbour = || {
            members.iter().find_map(|member| {
                let threads = &mut threads_with_room[problem.candidates[*member].process];
                while threads.pop_if(|thread| !shares.has_room(*thread)).is_some() {}
                threads.last().copied()
            })
        };
        if let Some(member) = itself.or_else(neighbour) {
            shares.give(member, *task);
        }
    }
}

/// Gives each remaining task to the member with the fewest. Among equals, the processes take turns in proportion to their threads.
fn deal_the_rest(problem: &Problem, tasks: &[Task], shares: &mut Shares) {
    let mut queue = BinaryHeap::new();
    for threads in problem.processes() {
        let mut by_load = threads.clone();
        by_load.sort_by_key(|member| Reverse(shares.tasks[*member].len()));
        for (place, member) in by_load.into_iter().enumerate() {
            let turn = ((2 * place + 1) << 20) / threads.len();
            queue.push(Reverse((shares.tasks[member].len(), turn, member)));
        }
    }

    for &task in tasks {
        if !shares.taken.contains(&task)
            && let Some(Reverse((load, turn, member))) = queue.pop()
        {
            shares.give(member, task);
            queue.push(Reverse((load + 1, turn, member)));
        }
    }
}
