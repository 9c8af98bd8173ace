//! Rebuilds the fenced logs that no other replica can replace (ADR 0021).
//!
//! An attempt looks for the batches of the damaged end on this disk ([`found`]), and asks the other replicas and the tier for the
//! rest ([`fetch`]). If nothing is missing then, or the loss is accepted, it writes them to a new segment ([`write`]). Otherwise it
//! says what is missing and who may have it, and is repeated: another broker may start.

mod fetch;
mod found;
mod offsets;
#[cfg(test)]
mod tests;
mod write;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::fence_report::{FenceState, Missing};
use tokio::time::sleep;

use self::found::Found;
use super::repair::{check_running, repair_fenced};
use crate::partition::Partition;
use crate::partition::replica::{Coordinators, DamagedLog};

/// The pause between two rounds of attempts grows from the first to the second.
const PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// With many fenced partitions, the pause is this multiple of a round's time, up to [`BUSY_PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 4;
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Works on the partitions in which the start has found damage.
pub struct Rebuilder {
    broker_id: BrokerId,
    coordinators: Arc<dyn Coordinators>,
    pending: Vec<Pending>,
}

struct Pending {
    partition: Arc<Partition>,
    /// What the disk has. It is kept between attempts, since the search reads the whole damaged end.
    found: Option<Found>,
    /// Whether the last attempt has ended with what only an administrator or another broker can change.
    is_stuck: bool,
}

impl Rebuilder {
    pub(crate) fn new(
        broker_id: BrokerId,
        mut all: Vec<Arc<Partition>>,
        coordinators: Arc<dyn Coordinators>,
    ) -> Self {
        all.sort_by_key(|partition| partition.id);
        let damaged = all.into_iter().filter(|partition| partition.rebuilding().is_pending());
        let pending = damaged.map(|partition| Pending { partition, found: None, is_stuck: false }).collect();
        Rebuilder { broker_id, coordinators, pending }
    }

    /// Runs until no such partition is fenced any more. Calls `on_settled` as soon as the remaining ones have to wait for others.
    pub async fn run(mut self, on_settled: impl FnOnce()) {
        let mut on_settled = Some(on_settled);
        let [mut pause, pause_max] = PAUSES;
        while !self.pending.is_empty() {
            let began = Instant::now();
            // An error means that the broker is stopping.
            let Ok(after) = tokio::task::spawn_blocking(move || self.round()).await else { return };
            self = after;

            if self.pending.iter().all(|pending| pending.is_stuck)
                && let Some(on_settled) = on_settled.take()
            {
                on_settled();
            }
            sleep(pause.max(PAUSE_FACTOR * began.elapsed()).min(BUSY_PAUSE_MAX)).await;
            pause = (2 * pause).min(pause_max);
        }
    }

    /// Makes one attempt for each partition. Blocks, on a thread of the runtime.
    fn round(mut self) -> Self {
        self.pending.retain(|pending| pending.partition.rebuilding().is_pending());
        for pending in &mut self.pending {
            let partition = pending.partition.clone();
            let Some(damaged) = partition.rebuilding().damaged_log() else {
                // Unless it only waits for its checkpoint, another replica replaces it.
                pending.is_stuck = partition.status().is_loss_accepted().is_some();
                continue;
            };

            let attempted = pending.attempt(&damaged, &self.coordinators);
            let state = attempted.unwrap_or_else(|e| FenceState::Blocked(e.to_string()));
            if check_running(&partition).is_err() {
                break;
            }

            // An accepted loss may only wait for the coordinators, which are loading.
            pending.is_stuck = state != FenceState::Rebuilding && !damaged.loss.is_accepted;
            if partition.rebuilding().found(state)
                && let Some(report) = partition.rebuilding().report(self.broker_id)
                && report.needs_administrator()
            {
                tracing::error!("{report}");
            }
        }
        self
    }
}

impl Pending {
    fn attempt(
        &mut self,
        damaged: &DamagedLog,
        coordinators: &Arc<dyn Coordinators>,
    ) -> io::Result<FenceState> {
        let partition = &*self.partition;
        let loss = &damaged.loss;
        let found = match &mut self.found {
            Some(found) => found,
            None => self.found.insert(Found::on_disk(partition, damaged)?),
        };

        found.short_files.retain(|base, _| repair_fenced(partition, *base).is_err());
        let fetched = fetch::fetch_missing(partition, damaged, found);

        let offsets: Vec<_> = found.short_files.values().cloned().chain(found.missing.ranges()).collect();
        let is_complete = offsets.is_empty() && !loss.is_end_unknown;
        if !is_complete && !loss.is_accepted {
            let mut missing = Missing {
                offsets,
                log_end: damaged.log_end,
                is_end_unknown: loss.is_end_unknown,
                holders: Vec::new(),
            };
            missing.holders = fetch::holders(partition, damaged, &missing);
            return Ok(FenceState::Lacks(missing));
        }

        // A loss is final only when all that run have answered.
        if !is_complete {
            fetched?;
        }
        let decided = write::decide(partition, damaged, found, coordinators)?;
        // The files may have changed since the search, so the next attempt searches again.
        let found = self.found.take().expect("it was searched for above");
        write::write(partition, damaged, &found, decided).map(|()| FenceState::Rebuilding)
    }
}
