use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// Subtopologies with these numbers of tasks, of which every second is stateful, for processes with these numbers of threads.
fn problem(tasks: &[i32], threads: &[usize], standbys: usize) -> Problem {
    let subtopologies =
        (0..).zip(tasks).map(|(n, tasks)| Subtopology { tasks: *tasks, is_stateful: n % 2 == 0 });
    let processes = threads.iter().enumerate().flat_map(|(process, threads)| vec![process; *threads]);
    Problem {
        subtopologies: subtopologies.collect(),
        candidates: processes.map(|process| Candidate { process, ..Candidate::default() }).collect(),
        standbys,
    }
}

/// Assigns, checks what must always hold, and makes the result the previous assignment. Returns the active tasks that have moved,
/// with state and without.
fn solve(problem: &mut Problem) -> [usize; 2] {
    let shares = assign(problem);
    let mut active: Vec<Task> = shares.iter().flat_map(|share| share.active.clone()).collect();
    active.sort();
    assert_eq!(active, problem.tasks().collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>());
    let sizes = || shares.iter().map(|share| share.active.len());
    assert!(sizes().max().unwrap() - sizes().min().unwrap() <= 1);
    let stateful =
        || shares.iter().map(|share| share.active.iter().filter(|task| problem.is_stateful(**task)).count());
    assert!(stateful().max().unwrap() - stateful().min().unwrap() <= 1);

    for threads in problem.processes() {
        let count: usize = threads.iter().map(|thread| stateful().nth(*thread).unwrap()).sum();
        let due = (stateful().sum::<usize>() * threads.len()) as f64 / shares.len() as f64;
        assert!((count as f64 - due).abs() < 1.0, "{count} stateful tasks instead of {due}");
    }

    let processes = problem.processes().iter().filter(|threads| !threads.is_empty()).count();
    for task in problem.tasks() {
        let mut holders = Vec::new();
        for (share, candidate) in shares.iter().zip(&problem.candidates) {
            holders.extend(
                share
                    .active
                    .iter()
                    .chain(&share.standby)
                    .filter(|it| **it == task)
                    .map(|_| candidate.process),
            );
        }
        let copies = if problem.is_stateful(task) { (1 + problem.standbys).min(processes) } else { 1 };
        assert_eq!((holders.len(), BTreeSet::from_iter(&holders).len()), (copies, copies), "{task:?}");
    }

    let mut moved = [0; 2];
    for (share, candidate) in shares.into_iter().zip(&mut problem.candidates) {
        for task in candidate.previous.active.iter().filter(|task| !share.active.contains(task)) {
            moved[usize::from(!problem.subtopologies[task.subtopology].is_stateful)] += 1;
        }
        candidate.previous = share;
    }
    moved
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(chronik_rig::level::cases(200)))]

    #[test]
    fn only_the_tasks_move_that_have_to(
        tasks in prop::collection::vec(1..20, 1..5),
        threads in prop::collection::vec(1..4_usize, 2..6),
        standbys in 0..3_usize,
    ) {
        let mut problem = problem(&tasks, &threads, standbys);
        solve(&mut problem);
        prop_assert_eq!(solve(&mut problem), [0; 2], "nothing has changed");

        // Rounding the shares of processes and members anew may move one task for each.
        let left = problem.candidates.remove(0);
        let [stateful, stateless] = solve(&mut problem);
        prop_assert!(stateful < threads.len() && stateless < problem.candidates.len(), "the others keep theirs");

        problem.candidates.push(Candidate { previous: Share::default(), ..left });
        let ([stateful, stateless], members) = (solve(&mut problem), problem.candidates.len());
        prop_assert!(stateful < problem.tasks().filter(|task| problem.is_stateful(*task)).count() / members + threads.len());
        prop_assert!(stateless < problem.tasks().count() / members + members);
    }
}

#[test]
fn processes_and_members_get_even_parts_of_each_subtopology() {
    let mut few = problem(&[4], &[4, 4], 0);
    solve(&mut few);
    let of_first = few.candidates.iter().filter(|candidate| candidate.process == 0);
    assert_eq!(of_first.map(|candidate| candidate.previous.active.len()).sum::<usize>(), 2);

    let mut growing = problem(&[8, 8], &[1], 0);
    solve(&mut growing);
    growing.candidates.push(Candidate { process: 1, ..Candidate::default() });
    solve(&mut growing);
    let stateful = growing.candidates[1].previous.active.iter().filter(|task| task.subtopology == 0);
    assert_eq!(stateful.count(), 4);
}

#[test]
fn the_tasks_of_a_member_that_has_left_go_to_their_standbys() {
    let mut problem = problem(&[6], &[1, 1, 1], 1);
    solve(&mut problem);
    let left = problem.candidates.remove(0).previous.active;
    let had_copies: Vec<Vec<Task>> =
        problem.candidates.iter().map(|it| it.previous.standby.clone()).collect();
    solve(&mut problem);

    let owner = |task| problem.candidates.iter().position(|it| it.previous.active.contains(task)).unwrap();
    assert!(left.iter().all(|task| had_copies[owner(task)].contains(task)), "{left:?} {had_copies:?}");
}

#[test]
fn a_member_that_returns_with_state_gets_those_tasks() {
    let mut problem = problem(&[6], &[1], 0);
    solve(&mut problem);
    let on_disk = [0, 2, 3].map(|partition| Task { partition, subtopology: 0 });
    let local_state = on_disk.map(|task| (task, 100)).to_vec();
    problem.candidates.push(Candidate { process: 1, local_state, ..Candidate::default() });
    solve(&mut problem);
    assert_eq!(problem.candidates[1].previous.active, on_disk);
}

#[test]
fn a_restart_does_not_gather_the_stateful_tasks_on_one_member() {
    let mut problem = problem(&[12, 12], &[1, 1, 1], 1);
    solve(&mut problem);
    let Share { active, standby } = problem.candidates.remove(0).previous;
    solve(&mut problem);

    let on_disk = active.into_iter().chain(standby).filter(|task| problem.is_stateful(*task));
    let local_state = on_disk.map(|task| (task, 100)).collect();
    problem.candidates.push(Candidate { process: 0, local_state, ..Candidate::default() });
    assert_eq!(solve(&mut problem), [4, 4]);
}

#[test]
fn a_new_process_gets_stateful_tasks_although_no_member_has_two() {
    let mut problem = problem(&[12, 12], &[4, 4, 4], 1);
    solve(&mut problem);
    problem.candidates.extend(vec![Candidate { process: 3, ..Candidate::default() }; 4]);
    assert_eq!(solve(&mut problem)[0], 3);
}
