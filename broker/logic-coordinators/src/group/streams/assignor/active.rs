//! Shares the active tasks. The members' numbers of them differ by at most one, and so do their numbers of stateful ones.
//! Each process gets stateful tasks in proportion to its members.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use super::{Problem, Task, WithState};

struct Shares<'a> {
    problem: &'a Problem,
    tasks: Vec<Vec<Task>>,
    taken: BTreeSet<Task>,
    /// What each member gets. Some get one more, an *extra*.
    least: usize,
    /// The extras that are left, by process.
    extras: Vec<Extras>,
    shared_extras: usize,
}

#[derive(Clone, Copy)]
struct Extras {
    own: usize,
    /// How many of the shared ones it may take.
    shared_max: usize,
}

impl<'a> Shares<'a> {
    /// Makes room for the stateful tasks.
    fn new(problem: &'a Problem, count: usize) -> Shares<'a> {
        let members = problem.candidates.len();
        let of_process = |threads: &Vec<usize>| {
            let part = count % members * threads.len();
            Extras { own: part / members, shared_max: usize::from(!part.is_multiple_of(members)) }
        };
        let extras: Vec<Extras> = problem.processes().iter().map(of_process).collect();
        let shared_extras = count % members - extras.iter().map(|extras| extras.own).sum::<usize>();
        Shares {
            problem,
            tasks: vec![Vec::new(); members],
            taken: BTreeSet::new(),
            least: count / members,
            extras,
            shared_extras,
        }
    }

    /// Makes room for this many further tasks, in any process.
    fn grow(&mut self, count: usize) {
        let (total, members) = (self.taken.len() + count, self.tasks.len());
        self.least = total / members;
        self.extras.fill(Extras { own: 0, shared_max: usize::MAX });
        self.shared_extras =
            total % members - self.tasks.iter().filter(|tasks| tasks.len() > self.least).count();
    }

    fn has_room(&self, member: usize) -> bool {
        let Extras { own, shared_max } = self.extras[self.problem.candidates[member].process];
        self.tasks[member].len() < self.least + usize::from(own > 0 || shared_max.min(self.shared_extras) > 0)
    }

    fn give(&mut self, member: usize, task: Task) {
        if self.tasks[member].len() == self.least {
            let extras = &mut self.extras[self.problem.candidates[member].process];
            if extras.own > 0 {
                extras.own -= 1;
            } else {
                extras.shared_max -= 1;
                self.shared_extras -= 1;
            }
        }
        self.tasks[member].push(task);
        self.taken.insert(task);
    }
}

pub(super) fn assign(problem: &Problem, with_state: &WithState) -> Vec<Vec<Task>> {
    let (stateful, stateless): (Vec<Task>, Vec<Task>) =
        problem.tasks().partition(|task| problem.is_stateful(*task));

    let mut shares = Shares::new(problem, stateful.len());
    keep_previous(problem, with_state, &mut shares, |task| problem.is_stateful(task));
    give_to_processes_with_state(problem, with_state, &mut shares);
    deal_the_rest(problem, &stateful, &mut shares);

    // Tasks without state cost little to move, so they even out the totals.
    shares.grow(stateless.len());
    keep_previous(problem, with_state, &mut shares, |task| !problem.is_stateful(task));
    deal_the_rest(problem, &stateless, &mut shares);
    shares.tasks
}

/// Whoever has too many of the chosen tasks gives up those first whose state is on the disk of a process with too few.
fn keep_previous(
    problem: &Problem,
    with_state: &WithState,
    shares: &mut Shares<'_>,
    is_chosen: impl Fn(Task) -> bool,
) {
    let mut previous = Vec::new();
    let mut lacking: Vec<isize> = shares.extras.iter().map(|extras| extras.own as isize).collect();
    for (member, candidate) in problem.candidates.iter().enumerate() {
        let chosen: Vec<Task> =
            candidate.previous.active.iter().copied().filter(|task| is_chosen(*task)).collect();
        lacking[candidate.process] += shares.least as isize - chosen.len() as isize;
        previous.extend(chosen.into_iter().map(|task| (member, task)));
    }

    let is_short = |member: &usize| lacking[problem.candidates[*member].process] > 0;
    let is_wanted = |task: &Task| with_state.get(task).is_some_and(|members| members.iter().any(is_short));
    previous.sort_by_cached_key(|(_, task)| (is_wanted(task), *task));
    for (member, task) in previous {
        if shares.has_room(member) && !shares.taken.contains(&task) {
            shares.give(member, task);
        }
    }
}

/// The threads of a process share their disk, so any of them saves restoring the state.
fn give_to_processes_with_state(problem: &Problem, with_state: &WithState, shares: &mut Shares<'_>) {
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
fn deal_the_rest(problem: &Problem, tasks: &[Task], shares: &mut Shares<'_>) {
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
        while queue.peek().is_some_and(|Reverse((.., member))| !shares.has_room(*member)) {
            queue.pop();
        }
        if !shares.taken.contains(&task)
            && let Some(Reverse((load, turn, member))) = queue.pop()
        {
            shares.give(member, task);
            queue.push(Reverse((load + 1, turn, member)));
        }
    }
}
