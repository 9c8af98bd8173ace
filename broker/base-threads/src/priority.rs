//! Thread priorities: which threads run first when all CPUs are busy.

use std::time::Duration;

/// The niceness (`nice(2)`) of background threads.
const BACKGROUND_NICENESS: i32 = 10;
/// The shortest time slice that Linux allows.
const SLICE: Duration = Duration::from_micros(100);

/// Gives this thread a lower priority than those that serve requests and write the log. For work on old records.
pub fn lower_priority() {
    // On Linux, this applies to the calling thread only. If it is not permitted, the priority stays unchanged.
    let _ = rustix::process::setpriority_process(None, BACKGROUND_NICENESS);
}

/// Requests short time slices for this thread (`sched_setattr(2)`). Since Linux 6.12, the scheduler (EEVDF) runs a thread
/// that wakes up the sooner, the shorter its slices are. Threads that serve requests or write the log have little to do at a
/// time, and others wait for them; otherwise they would wait for the slices of busy threads, which are longer than a flush.
/// The thread's share of CPU time does not change, so no privilege is needed.
pub fn request_short_slices() {
    let attr = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: libc::SCHED_OTHER as u32,
        sched_flags: 0,
        sched_nice: rustix::process::getpriority_process(None).unwrap_or(0),
        sched_priority: 0,
        sched_runtime: SLICE.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the structure contains its own size, and the kernel keeps no pointer to it.
    #[allow(unsafe_code)]
    let done = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attr, 0) };
    if done != 0 {
        // An older kernel, or a seccomp profile forbids it. The thread works without it.
        tracing::debug!("cannot request short time slices: {}", std::io::Error::last_os_error());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time slice of this thread in nanoseconds, if the kernel reports it.
    fn slice_ns() -> Option<u64> {
        let sched = std::fs::read_to_string("/proc/thread-self/sched").ok()?;
        let line = sched.lines().find(|line| line.starts_with("se.slice"))?;
        line.rsplit_once(':')?.1.trim().parse().ok()
    }

    #[test]
    fn short_slices_keep_the_niceness() {
        let thread = std::thread::spawn(|| {
            lower_priority();
            let before = slice_ns();
            request_short_slices();
            (rustix::process::getpriority_process(None), before, slice_ns())
        });
        let (nice, before, after) = thread.join().unwrap();
        assert_eq!(nice, Ok(BACKGROUND_NICENESS));
        if let (Some(before), Some(after)) = (before, after) {
            assert!(after < before, "{before} {after}");
        }
    }
}
