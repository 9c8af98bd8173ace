//! Passes the processor from one simulated thread to the next.
//!
//! Through the kernel, that takes several microseconds, and a run does it a hundred thousand times. So on x86-64, the real thread
//! of each simulated one only provides a stack and thread-local storage. It sleeps while the process's main thread runs on them,
//! and wakes when it has to end. Elsewhere, real threads wake each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::futex;

use super::outside;

/// The right of one thread to run.
#[derive(Clone, Default)]
pub(super) struct Turn(Arc<State>);

#[derive(Default)]
struct State {
    /// The real thread may continue.
    wake: Signal,
    #[cfg(target_arch = "x86_64")]
    context: super::context::Context,
}

#[derive(Default)]
pub(super) struct Signal(pub(super) AtomicU32);

impl Signal {
    fn give(&self) {
        self.0.store(1, Ordering::Release);
        let _ = outside(|| futex::wake(&self.0, futex::Flags::PRIVATE, 1));
    }

    pub(super) fn wait(&self) {
        while self.0.swap(0, Ordering::Acquire) == 0 {
            let _ = outside(|| futex::wait(&self.0, futex::Flags::PRIVATE, 0, None));
        }
    }
}

impl Turn {
    /// Called by a new thread. Returns when it has its first turn.
    pub(super) fn wait_for_first(&self) {
        #[cfg(target_arch = "x86_64")]
        if super::context::is_supported() {
            return self.0.context.lend(&self.0.wake);
        }
        self.0.wake.wait();
    }

    /// Lets `next` run. Returns when this thread has its turn again.
    pub(super) fn pass_to(&self, next: &Turn) {
        #[cfg(target_arch = "x86_64")]
        if super::context::is_supported() {
            return self.0.context.switch_to(&next.0.context, None);
        }
        next.0.wake.give();
        self.0.wake.wait();
    }

    /// Lets `next` run. Returns at once, for this thread to end outside the simulation.
    pub(super) fn leave_to(&self, next: &Turn) {
        #[cfg(target_arch = "x86_64")]
        if super::context::is_supported() {
            return self.0.context.switch_to(&next.0.context, Some(&self.0.wake));
        }
        next.0.wake.give();
    }
}
