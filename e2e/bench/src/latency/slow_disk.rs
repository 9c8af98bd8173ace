//! Three brokers, of which one has its WAL on a file system that the benchmark stops for a moment, again and again.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::Result;
use chronik_faultfs::mount::{Mounted, unavailable};

use super::{CLUSTER, Comparison, DURABLE, Measured, Program, QUORUM, RATES, even_load};

const STALL: Duration = Duration::from_millis(200);
const EVERY: Duration = Duration::from_secs(2);

impl Comparison<'_> {
    /// For each `ack`, a run without stalls and one with them. None where no file system can be mounted.
    pub(super) fn with_a_slow_disk(&self) -> Result<Vec<(Measured, Measured)>> {
        if let Some(why) = unavailable() {
            eprintln!("no runs with a slow disk: {why}");
            return Ok(Vec::new());
        }
        let dir = self.bed.dir.join("slow");
        let disk = Mounted::new(&dir.join(format!("broker-{CLUSTER}/data/wal")), true)?;
        let brokers = self.start(Program::Current, &dir, CLUSTER)?;
        let measure = |variant| self.measure(variant, &brokers, &even_load(RATES[0]));
        let disturbed = |variant| {
            let (stop, stopped) = mpsc::channel::<()>();
            let state = disk.state().clone();
            let stalls = std::thread::spawn(move || {
                while stopped.recv_timeout(EVERY - STALL) == Err(RecvTimeoutError::Timeout) {
                    let _stalled = state.lock();
                    std::thread::sleep(STALL);
                }
            });
            let measured = measure(variant);
            drop(stop);
            let _ = stalls.join();
            measured
        };
        [DURABLE, QUORUM].into_iter().map(|variant| Ok((measure(variant)?, disturbed(variant)?))).collect()
    }
}
