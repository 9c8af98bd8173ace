//! Members that come, go, miss responses and revoke slowly, while the coordinator restarts.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Action {
    Beat,
    LoseResponse,
    /// The member lets go of the tasks that the last response has taken away.
    Revoke,
    Leave,
    /// It comes back as a member of another process.
    Move,
    Standbys,
    Wait,
    Restart,
}

/// A member, and the tasks that it still runs.
#[derive(Clone)]
struct Running {
    thread: Thread,
    active: Vec<TaskIds>,
    standby: Vec<TaskIds>,
}

impl Running {
    fn new(number: usize, process: usize) -> Running {
        let instance = [Some("first"), Some("second")].get(number).copied().flatten();
        let thread = Thread { instance, ..Thread::new(&number.to_string(), &process.to_string()) };
        Running { thread, active: Vec::new(), standby: Vec::new() }
    }

    fn revoke(&mut self) {
        (self.active, self.standby) = (self.thread.active.clone(), self.thread.standby.clone());
    }

    fn request(&self) -> StreamsHeartbeatRequest {
        Thread { active: self.active.clone(), standby: self.standby.clone(), ..self.thread.clone() }.request()
    }

    fn beat(&mut self, fixture: &mut Fixture) {
        let response = fixture.streams(self.request()).response;
        if response.error_code != 0 {
            self.restart();
            return;
        }
        self.thread.receive(&response);
        self.active.extend(self.thread.active.clone());
        self.standby.extend(self.thread.standby.clone());
    }

    fn restart(&mut self) {
        self.thread = Thread { epoch: 0, active: Vec::new(), standby: Vec::new(), ..self.thread.clone() };
        self.revoke();
    }

    fn leave(&mut self, fixture: &mut Fixture) {
        let epoch = if self.thread.instance.is_some() { -2 } else { -1 };
        fixture.streams(Thread { epoch, ..self.thread.clone() }.request());
        self.restart();
    }
}

fn check_owners(members: &[Running]) {
    let mut active = BTreeSet::new();
    let mut in_process = BTreeSet::new();
    for member in members {
        for task in tasks(&member.active) {
            assert!(active.insert(task.clone()), "{task} has two active owners");
        }
        for task in tasks(&member.active).into_iter().chain(tasks(&member.standby)) {
            assert!(in_process.insert((&member.thread.process, task.clone())), "a process has {task} twice");
        }
    }
}

fn stored(shard: &Shard) -> Option<StreamsGroup> {
    let Group::Streams(group) = shard.groups.get(&text(GROUP))? else { return None };
    Some(group.as_loaded())
}

/// The log loads to the same group, however far the cleaner has come.
fn check_loading(fixture: &Fixture) {
    for cleaned_to in 0..=fixture.records.len() {
        let last: BTreeMap<_, _> =
            fixture.records[..cleaned_to].iter().zip(0..).map(|(it, at)| (&it.key, at)).collect();
        let is_replaced = |at: usize| at < cleaned_to && last[&fixture.records[at].key] != at;
        assert_eq!(
            stored(&fixture.replayed_without(is_replaced)),
            stored(&fixture.shard),
            "up to {cleaned_to}"
        );
    }
}

fn actions() -> impl Strategy<Value = Action> {
    use Action::*;
    prop::sample::select(
        &[Beat, Beat, Beat, Beat, Revoke, Revoke, Wait, Wait, LoseResponse, Leave, Move, Standbys, Restart][..],
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(chronik_rig::level::cases(40)))]

    #[test]
    fn a_task_has_one_active_owner_and_no_process_has_it_twice(steps in prop::collection::vec((actions(), 0..5_usize), 120)) {
        let mut fixture = Fixture::with_topics(&TOPICS);
        let mut members: Vec<Running> = (0..5).map(|number| Running::new(number, number % 3)).collect();
        // Less than the shortest timeout in all, since a member that is expelled does not know it.
        let mut waits = 15;
        for (action, number) in steps {
            let member = &mut members[number];
            match action {
                Action::Beat => member.beat(&mut fixture),
                Action::LoseResponse => _ = fixture.streams(member.request()),
                Action::Revoke => member.revoke(),
                Action::Leave => member.leave(&mut fixture),
                Action::Move => {
                    member.leave(&mut fixture);
                    member.thread.process = (fixture.records.len() % 3).to_string();
                }
                Action::Standbys => fixture.set_standbys(number % 3),
                Action::Wait if waits > 0 => {
                    waits -= 1;
                    fixture.advance(1_000);
                }
                Action::Wait | Action::Restart => fixture.restart(),
            }
            check_owners(&members);
        }

        for _ in 0..12 {
            for number in 0..members.len() {
                members[number].revoke();
                members[number].beat(&mut fixture);
                check_owners(&members);
            }
            fixture.advance(1_000);
        }
        prop_assert_eq!(&*fixture.describe_streams().group_state, "Stable");
        prop_assert_eq!(members.iter().map(|member| tasks(&member.active).len()).sum::<usize>(), 4);
        check_loading(&fixture);
    }
}
