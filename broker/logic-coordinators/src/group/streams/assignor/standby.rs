//! Places the standbys of stateful tasks, each in a process that has the task in no other role.

use std::collections::{BTreeMap, BTreeSet};

use super::{Problem, Task, WithState};

/// The members by their number of tasks in both roles.
struct Loads {
    of_member: Vec<usize>,
    /// For each process, the loads and numbers of its members.
    in_process: Vec<BTreeSet<(usize, usize)>>,
    /// The first entry of each process, and the process.
    lightest: BTreeSet<((usize, usize), usize)>,
}

impl Loads {
    fn new(problem: &Problem, active: &[Vec<Task>]) -> Loads {
        let of_member: Vec<usize> = active.iter().map(Vec::len).collect();
        let in_process: Vec<BTreeSet<_>> = problem
            .processes()
            .into_iter()
            .map(|members| members.into_iter().map(|member| (of_member[member], member)).collect())
            .collect();
        let firsts =
            in_process.iter().enumerate().filter_map(|(process, members)| Some((*members.first()?, process)));
        Loads { lightest: firsts.collect(), of_member, in_process }
    }

    fn add(&mut self, process: usize, member: usize) {
        let members = &mut self.in_process[process];
        if let Some(first) = members.first() {
            self.lightest.remove(&(*first, process));
        }
        members.remove(&(self.of_member[member], member));
        self.of_member[member] += 1;
        members.insert((self.of_member[member], member));
        self.lightest.extend(members.first().map(|first| (*first, process)));
    }

    fn lightest_outside(&self, processes: &[usize]) -> Option<usize> {
        self.lightest.iter().find(|(_, process)| !processes.contains(process)).map(|((_, member), _)| *member)
    }
}

pub(super) fn assign(problem: &Problem, with_state: &WithState, active: &[Vec<Task>]) -> Vec<Vec<Task>> {
    let mut loads = Loads::new(problem, active);
    let copies = 1 + problem.standbys.min(loads.lightest.len() - 1);
    let mut standby = vec![Vec::new(); active.len()];

    // The processes that have each stateful task.
    let mut placed: BTreeMap<Task, Vec<usize>> = BTreeMap::new();
    for (tasks, candidate) in active.iter().zip(&problem.candidates) {
        let stateful = tasks.iter().filter(|task| problem.is_stateful(**task));
        placed.extend(stateful.map(|task| (*task, vec![candidate.process])));
    }
    let total = loads.of_member.iter().sum::<usize>() + placed.len() * (copies - 1);
    let even_load = total.div_ceil(active.len());

    let mut place = |loads: &mut Loads, processes: &mut Vec<usize>, task: Task, member: usize| {
        let process = problem.candidates[member].process;
        processes.push(process);
        loads.add(process, member);
        standby[member].push(task);
    };

    // Members that have the state keep it, unless they would have more than an even share.
    for (task, processes) in &mut placed {
        for &member in with_state.get(task).into_iter().flatten() {
            let is_possible =
                processes.len() < copies && !processes.contains(&problem.candidates[member].process);
            if is_possible && loads.of_member[member] < even_load {
                place(&mut loads, processes, *task, member);
            }
        }
    }

    for (task, processes) in &mut placed {
        while processes.len() < copies
            && let Some(member) = loads.lightest_outside(processes)
        {
            place(&mut loads, processes, *task, member);
        }
    }
    standby
}
