//! The scheduler. A thread runs until it waits or is preempted in a call, and then hands its turn to the next one.

use std::collections::{BTreeMap, VecDeque};
use std::hash::RandomState;

use chronik_faultfs::seed::Seed;

use super::turn::Turn;
use super::{Event, Host, HostId, IS_SIMULATED, Nanos, World, outside, world};

pub(super) type ThreadId = usize;

/// The time that a thread takes until it hands its turn on.
const TURN: Nanos = 2000;
/// One in this many calls that wake another thread also let others run first.
const PREEMPT_ONE_IN: u64 = 16;

struct Thread {
    host: HostId,
    process: u32,
    turn: Turn,
    is_waiting: bool,
    /// The event that ends its wait.
    timeout: Option<(Nanos, u64)>,
    has_ended: bool,
    joiner: Option<ThreadId>,
}

#[derive(Default)]
pub(super) struct Scheduler {
    threads: Vec<Thread>,
    running: ThreadId,
    ready: Vec<ThreadId>,
    /// The threads that wait for a futex, by its address.
    futexes: BTreeMap<usize, VecDeque<ThreadId>>,
    by_handle: BTreeMap<libc::pthread_t, ThreadId>,
    /// The machine of the next new thread, if it is the first of a process.
    next_host: Option<HostId>,
}

impl Scheduler {
    pub(super) fn host(&self) -> HostId {
        self.threads[self.running].host
    }
}

impl World {
    pub(super) fn running(&self) -> ThreadId {
        self.scheduler.running
    }

    fn is_alive(&self, thread: ThreadId) -> bool {
        let Thread { host, process, .. } = self.scheduler.threads[thread];
        self.hosts[host].process == process
    }

    fn add_thread(&mut self, host: HostId) -> (ThreadId, Turn) {
        let (process, turn) = (self.hosts[host].process, Turn::default());
        let thread = Thread {
            host,
            process,
            turn: turn.clone(),
            is_waiting: true,
            timeout: None,
            has_ended: false,
            joiner: None,
        };
        self.scheduler.threads.push(thread);
        (self.scheduler.threads.len() - 1, turn)
    }

    /// Ends the wait of a thread, if it waits.
    pub(super) fn wake(&mut self, id: ThreadId) {
        let thread = &mut self.scheduler.threads[id];
        if std::mem::take(&mut thread.is_waiting) {
            thread.timeout.take().and_then(|timeout| self.events.remove(&timeout));
            self.scheduler.ready.push(id);
        }
    }

    /// Chooses the next thread, and lets time pass until there is one.
    fn choose(&mut self) -> ThreadId {
        self.now += TURN;
        loop {
            while let Some(due) = self.events.first_entry().filter(|event| event.key().0 <= self.now) {
                let event = due.remove();
                self.happen(event);
            }
            let mut ready = std::mem::take(&mut self.scheduler.ready);
            ready.retain(|thread| self.is_alive(*thread));
            let can_run = |index: &usize| !self.hosts[self.scheduler.threads[ready[*index]].host].is_paused;
            let count = (0..ready.len()).filter(can_run).count();
            let chosen = (0..ready.len()).filter(can_run).nth(self.random.below(count as u64) as usize);
            let chosen = chosen.map(|index| ready.swap_remove(index));
            self.scheduler.ready = ready;
            if let Some(thread) = chosen {
                self.scheduler.running = thread;
                self.trace(thread);
                return thread;
            }
            self.now = self.events.first_key_value().expect("all threads wait without a time limit").0.0;
        }
    }
}

/// Hands the turn on, after `prepare` has said how this thread gets it back.
fn switch(prepare: impl FnOnce(&mut World, ThreadId)) {
    let turns = world(|world| {
        let me = world.running();
        prepare(world, me);
        let next = world.choose();
        (next != me).then(|| [me, next].map(|id| world.scheduler.threads[id].turn.clone()))
    });
    if let Some([mine, next]) = turns {
        mine.pass_to(&next);
    }
}

/// Waits for [`World::wake`], or until a time.
pub(super) fn wait(until: Option<Nanos>) {
    switch(|world, me| {
        let timeout = until.map(|at| world.add_event(at, Event::Wake(me)));
        let thread = &mut world.scheduler.threads[me];
        (thread.is_waiting, thread.timeout) = (true, timeout);
    });
}

pub(super) fn sleep(time: Nanos) {
    let until = world(|world| world.now.saturating_add(time));
    while world(|world| world.now < until) {
        wait(Some(until));
    }
}

pub(super) fn yield_now() {
    switch(|world, me| world.scheduler.ready.push(me));
}

pub(super) fn maybe_preempt() {
    if world(|world| world.random.one_in(PREEMPT_ONE_IN)) {
        yield_now();
    }
}

/// Waits until the futex at `address` is woken. False after a timeout.
pub(super) fn futex_wait(address: usize, until: Option<Nanos>) -> bool {
    world(|world| {
        let me = world.running();
        world.scheduler.futexes.entry(address).or_default().push_back(me);
    });
    wait(until);
    world(|world| {
        let me = world.running();
        let Some(waiting) = world.scheduler.futexes.get_mut(&address) else { return true };
        let is_woken =
            waiting.iter().position(|thread| *thread == me).and_then(|at| waiting.remove(at)).is_none();
        if waiting.is_empty() {
            world.scheduler.futexes.remove(&address);
        }
        is_woken
    })
}

/// Wakes at most `count` threads, and returns their number.
pub(super) fn futex_wake(address: usize, count: usize) -> usize {
    let woken = world(|world| {
        let mut woken = 0;
        while woken < count
            && let Some(thread) = world.scheduler.futexes.get_mut(&address).and_then(VecDeque::pop_front)
        {
            woken += usize::from(world.is_alive(thread));
            world.wake(thread);
        }
        woken
    });
    maybe_preempt();
    woken
}

/// Adds a thread that is ready to run. `create` starts the real one, which must call [`begin`] first.
pub(super) fn add(create: impl FnOnce(Turn) -> libc::pthread_t) {
    let (id, turn) = world(|world| {
        let host = world.scheduler.next_host.take().unwrap_or_else(|| world.host());
        world.add_thread(host)
    });
    let handle = outside(|| create(turn));
    world(|world| {
        world.scheduler.by_handle.insert(handle, id);
        world.wake(id);
    });
}

/// Hands the turn on when its thread ends.
struct Ending;

impl Drop for Ending {
    fn drop(&mut self) {
        // It has left the simulation to end the real process.
        if !IS_SIMULATED.get() {
            return;
        }
        let [mine, next] = world(|world| {
            let me = world.running();
            world.scheduler.threads[me].has_ended = true;
            if let Some(joiner) = world.scheduler.threads[me].joiner {
                world.wake(joiner);
            }
            [me, world.choose()].map(|id| world.scheduler.threads[id].turn.clone())
        });
        IS_SIMULATED.set(false);
        mine.leave_to(&next);
    }
}

/// The first step of a new thread: waits for its turn.
pub(super) fn begin(turn: &Turn) {
    thread_local! {
        /// The first thread-local value is dropped last, so that the destructors of all others are simulated.
        static ENDING: Ending = const { Ending };
    }
    turn.wait_for_first();
    IS_SIMULATED.set(true);
    ENDING.with(|_| ());
    // A thread draws the keys of its hash maps once. That must not happen outside the simulation.
    let _ = RandomState::new();
}

/// Waits until a thread has ended.
pub(super) fn join(handle: libc::pthread_t) {
    let has_ended = |world: &mut World| {
        let (me, id) = (world.running(), world.scheduler.by_handle[&handle]);
        world.scheduler.threads[id].joiner = Some(me);
        world.scheduler.threads[id].has_ended
    };
    while !world(has_ended) {
        wait(None);
    }
}

/// Starts a simulation of `hosts` machines, in which machine 0 runs `main`. That must end the real process.
pub fn enter(seed: Seed, hosts: usize, main: impl FnOnce() + Send + 'static) -> ! {
    world(|world| {
        world.random = seed;
        world.hosts.resize_with(hosts, Host::default);
        world.add_thread(0);
    });
    IS_SIMULATED.set(true);
    spawn_process(0, main);
    loop {
        wait(None);
    }
}

/// Switches a machine on, and starts its process, which ends with `main`.
pub fn spawn_process(host: HostId, main: impl FnOnce() + Send + 'static) {
    world(|world| {
        assert!(!world.hosts[host].is_running, "machine {host} has a process already");
        (world.hosts[host].is_running, world.hosts[host].is_off) = (true, false);
        world.scheduler.next_host = Some(host);
        world.retransmit();
    });
    std::thread::spawn(move || {
        main();
        exit_process();
    });
}

/// Ends the process of the calling thread. Its threads never get a turn again, and so run no destructors.
pub fn exit_process() -> ! {
    world(|world| world.kill(world.host()));
    loop {
        wait(None);
    }
}
