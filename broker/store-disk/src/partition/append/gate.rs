//! What the leader has decided about a partition's next appends. They read it without a lock.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use chronik_base_clock::steady_ms;

#[derive(Default)]
pub(in crate::partition) struct Gate {
    /// Until this time of the steady clock, producers wait for a follower that does not keep up. 0 if they do not.
    paused_until_ms: AtomicI64,
    /// Producers are refused, because the disk of a replica that must stay in sync is full.
    has_full_replica: AtomicBool,
    /// A copy of [`chronik_logic_data::log::PartitionLog::acknowledges_early`].
    acknowledges_early: AtomicBool,
}

impl Gate {
    /// How long producers have to wait for other replicas, if at all.
    pub fn pause(&self) -> Option<Duration> {
        let until_ms = Some(self.paused_until_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0)?;
        let pause_ms = until_ms - steady_ms();
        u64::try_from(pause_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis)
    }

    /// Never shortens a pause.
    pub fn pause_until(&self, steady_ms: i64) {
        self.paused_until_ms.fetch_max(steady_ms, Ordering::Relaxed);
    }

    pub fn end_pause(&self) {
        self.paused_until_ms.store(0, Ordering::Relaxed);
    }

    pub fn has_full_replica(&self) -> bool {
        self.has_full_replica.load(Ordering::Relaxed)
    }

    pub fn set_has_full_replica(&self, has_full_replica: bool) {
        self.has_full_replica.store(has_full_replica, Ordering::Relaxed);
    }

    pub fn acknowledges_early(&self) -> bool {
        self.acknowledges_early.load(Ordering::Relaxed)
    }

    pub fn set_acknowledges_early(&self, acknowledges_early: bool) {
        self.acknowledges_early.store(acknowledges_early, Ordering::Relaxed);
    }
}
