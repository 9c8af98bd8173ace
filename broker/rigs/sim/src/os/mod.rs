//! A simulated operating system, below the C library's interface ([`calls`]).
//!
//! Threads are real, but only one of them runs at a time, and the seed decides which ([`threads`]). Time passes only between
//! them. Sockets ([`net`]), `epoll` and timers ([`poll`]) and files ([`files`]) are in memory. So code that knows nothing of
//! the simulation, including tokio and openraft, takes the same course each time.

mod calls;
#[cfg(target_arch = "x86_64")]
mod context;
mod device;
mod files;
mod memory;
mod net;
mod poll;
mod threads;
mod turn;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use chronik_base_threads::lock;
use chronik_faultfs::limited::Limits;
use chronik_faultfs::seed::Seed;
use chronik_faultfs::state::CutMode;
pub use files::Disk;
pub use net::{Cut, Trap, address_of};
pub use threads::{enter, exit_process, spawn_process};

/// Virtual time, in nanoseconds since the start of the run.
type Nanos = u64;
type Errno = i32;
/// The index of a machine.
pub type HostId = usize;

/// The system clocks begin here, in nanoseconds since 1970.
const EPOCH: i64 = 1_800_000_000_000_000_000;
/// Lower descriptors are real ones.
const FIRST_FD: i32 = 1 << 20;

/// A machine. It runs at most one process.
#[derive(Default)]
pub struct Host {
    pub disks: [Disk; 2],
    /// Disk 0 reports no more free space than its segments leave of this. Writes succeed nevertheless.
    pub segment_space_bytes: Option<u64>,
    /// What each of its disks can transfer, if that is limited.
    pub disk_limits: Option<Limits>,
    /// By how much its system clock is wrong, in milliseconds.
    pub clock_error_ms: i64,
    /// The power fails at the disk operation that counts this down to zero.
    pub operations_left: Option<u64>,
    /// When its last process has ended, in whichever way.
    pub ended_at: Option<Duration>,
    is_off: bool,
    is_paused: bool,
    /// Counts its processes; threads of earlier ones never run again.
    process: u32,
    is_running: bool,
}

impl Host {
    pub fn is_running(&self) -> bool {
        self.is_running
    }
}

/// What a file descriptor refers to.
#[derive(Clone, Copy)]
enum Object {
    File(files::OpenFile),
    Socket(usize),
    Epoll(usize),
    Counter(usize),
}

/// What happens at a certain time.
enum Event {
    Wake(threads::ThreadId),
    Deliver(usize),
    Expire(usize),
}

/// All machines, and the network between them.
pub struct World {
    pub hosts: Vec<Host>,
    pub random: Seed,
    /// No segment is delayed by more than a usual one in a data centre.
    pub has_steady_network: bool,
    now: Nanos,
    /// By time, then in the order in which they were added.
    events: BTreeMap<(Nanos, u64), Event>,
    events_added: u64,
    descriptors: BTreeMap<i32, (HostId, Object)>,
    next_fd: i32,
    scheduler: threads::Scheduler,
    net: net::Network,
    polls: poll::Polls,
    trace: DefaultHasher,
}

/// Only the running thread locks it, so nobody ever waits for it.
static WORLD: LazyLock<Mutex<World>> = LazyLock::new(|| {
    Mutex::new(World {
        hosts: Vec::new(),
        random: Seed::new(0),
        has_steady_network: false,
        now: 0,
        events: BTreeMap::new(),
        events_added: 0,
        descriptors: BTreeMap::new(),
        next_fd: FIRST_FD,
        scheduler: threads::Scheduler::default(),
        net: net::Network::default(),
        polls: poll::Polls::default(),
        trace: DefaultHasher::new(),
    })
});

thread_local! {
    /// Whether this thread's calls of the C library are simulated.
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on the real operating system.
pub fn outside<T>(work: impl FnOnce() -> T) -> T {
    let was_simulated = IS_SIMULATED.replace(false);
    let result = work();
    IS_SIMULATED.set(was_simulated);
    result
}

/// Ends the simulation of this thread's calls. No other thread runs any more.
pub fn leave() {
    IS_SIMULATED.set(false);
}

/// Reads or changes the world. `work` must not wait for anything.
pub fn world<T>(work: impl FnOnce(&mut World) -> T) -> T {
    outside(|| work(&mut lock(&WORLD)))
}

impl World {
    /// The time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.now)
    }

    /// The machine of the running thread.
    pub fn host(&self) -> HostId {
        self.scheduler.host()
    }

    /// A hash of all switches between threads, and the beginning of all that was sent or stored.
    pub fn trace_hash(&self) -> u64 {
        self.trace.finish()
    }

    fn trace(&mut self, what: impl Hash) {
        (self.now, what).hash(&mut self.trace);
    }

    /// Hashing all bytes would take most of the time of a large transfer.
    fn trace_bytes(&mut self, bytes: &[u8]) {
        self.trace((bytes.len(), &bytes[..bytes.len().min(256)]));
    }

    /// Reading changes nothing, so that a run takes the same course with and without its logs.
    fn read_clock(&self, is_system_clock: bool) -> Duration {
        let offset =
            if is_system_clock { EPOCH + self.hosts[self.host()].clock_error_ms * 1_000_000 } else { 0 };
        Duration::from_nanos(self.now.saturating_add_signed(offset))
    }

    fn add_event(&mut self, at: Nanos, event: Event) -> (Nanos, u64) {
        self.events_added += 1;
        self.events.insert((at, self.events_added), event);
        (at, self.events_added)
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Wake(thread) => self.wake(thread),
            Event::Deliver(socket) => self.deliver(socket),
            Event::Expire(timer) => self.expire(timer),
        }
    }

    fn add_descriptor(&mut self, object: Object) -> i32 {
        self.next_fd += 1;
        self.descriptors.insert(self.next_fd, (self.host(), object));
        self.next_fd
    }

    fn object(&self, fd: i32) -> Result<Object, Errno> {
        self.descriptors.get(&fd).map(|(_, object)| *object).ok_or(libc::EBADF)
    }

    fn close(&mut self, fd: i32) -> Result<(), Errno> {
        match self.descriptors.remove(&fd).ok_or(libc::EBADF)? {
            (host, Object::File(file)) => self.close_file(host, file),
            (_, Object::Socket(socket)) => self.close_socket(socket),
            (_, Object::Epoll(_) | Object::Counter(_)) => {}
        }
        Ok(())
    }

    /// Ends a machine's process at once, like SIGKILL. What it has written stays in the page cache.
    pub fn kill(&mut self, host: HostId) {
        let now = self.elapsed();
        let machine = &mut self.hosts[host];
        machine.ended_at = machine.is_running.then_some(now).or(machine.ended_at);
        (machine.process, machine.is_running, machine.is_paused) = (machine.process + 1, false, false);
        let open = self.descriptors.iter().filter(|(_, (owner, _))| *owner == host);
        for fd in open.map(|(fd, _)| *fd).collect::<Vec<_>>() {
            let _ = self.close(fd);
        }
    }

    /// Switches a machine off until its next process starts. Nobody is told, and unflushed data is lost or torn.
    pub fn cut_power(&mut self, host: HostId) {
        self.hosts[host].is_off = true;
        self.hosts[host].operations_left = None;
        self.kill(host);
        for disk in &mut self.hosts[host].disks {
            let mode = if self.random.one_in(2) { CutMode::Forget } else { CutMode::Mixed };
            disk.files.cut(mode, self.random.draw());
            disk.files.power_on();
        }
    }

    /// Stops or continues a machine's process, like SIGSTOP and SIGCONT.
    pub fn set_paused(&mut self, host: HostId, is_paused: bool) {
        self.hosts[host].is_paused = is_paused;
    }
}

/// The time since the start of the run.
pub fn now() -> Duration {
    world(|world| world.elapsed())
}
