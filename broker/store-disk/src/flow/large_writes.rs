//! Measures the large writes of a disk: the log's large groups, and the runs that bypass it (`logic-data/flow/bypass`).

use std::sync::Mutex;
use std::time::{Duration, Instant};

use chronik_base_threads::lock;
use chronik_logic_data::flow::bypass::Load;
use chronik_logic_data::flow::sizes::Bypassed;

pub struct LargeWrites {
    origin: Instant,
    load: Mutex<Load>,
    /// The runs of which the WAL thread does not know yet.
    bypassed: Mutex<Bypassed>,
}

impl Default for LargeWrites {
    fn default() -> LargeWrites {
        LargeWrites { origin: Instant::now(), load: Mutex::default(), bypassed: Mutex::default() }
    }
}

impl LargeWrites {
    fn now_us(&self) -> u64 {
        self.origin.elapsed().as_micros() as u64
    }

    /// Counts a large write that has just ended, and for which other records have waited.
    pub fn count_contended(&self, took: Duration) {
        let now_us = self.now_us();
        lock(&self.load).wrote(took.as_micros() as u64, now_us);
    }

    pub fn is_load_high(&self) -> bool {
        let now_us = self.now_us();
        lock(&self.load).is_high(now_us)
    }

    pub fn count_bypassed(&self, bytes: u64, took: Duration) {
        let mut bypassed = lock(&self.bypassed);
        bypassed.bytes += bytes;
        bypassed.write_us = bypassed.write_us.max(took.as_micros() as u64);
    }

    pub(crate) fn take_bypassed(&self) -> Bypassed {
        std::mem::take(&mut lock(&self.bypassed))
    }
}
