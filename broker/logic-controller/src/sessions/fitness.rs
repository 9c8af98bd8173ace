//! Whether a broker that sends heartbeats can also do its work.

use chronik_logic_data::metadata::Impairment;
use chronik_logic_data::simulated_bug;
use serde::{Deserialize, Serialize};

use crate::{Backoff, HEARTBEAT_MS, Heartbeat, Phase};

/// After a slow write, a broker takes over nothing for this long. Brokers that share a disk report its stall, and the end of it,
/// up to a heartbeat apart.
const SLOW_MS: i64 = 3 * HEARTBEAT_MS as i64;

/// The delay of writes to a broker's disks, as its heartbeats report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskDelay {
    /// The age of the oldest unfinished write to one of its disks.
    pub write_age_ms: i64,
    /// Its `chronik.disk.stall.timeout.ms`; 0: there is no limit.
    pub limit_ms: i64,
}

impl DiskDelay {
    pub fn is_stalled(self) -> bool {
        simulated_bug!(HungDiskIgnored => return false);
        self.limit_ms > 0 && self.write_age_ms >= self.limit_ms
    }

    fn is_slow(self) -> bool {
        self.limit_ms > 0 && self.write_age_ms >= self.limit_ms / 2
    }
}

/// The health of one broker, as the active controller derives it from the heartbeats.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Fitness {
    /// The impairment according to the last heartbeat.
    observed: Option<Impairment>,
    /// The impairment that the controller acts on. It outlasts `observed` by a back-off.
    pub held: Option<Impairment>,
    /// Whether the back-off for `held` has begun.
    is_recovering: bool,
    backoff: Backoff,
    slow_at_ms: Option<i64>,
    /// The metadata offset at which the broker has stayed although newer entries exist, and since when no slow write
    /// explains that.
    stuck: Option<(u64, i64)>,
    /// The broker is impaired, and its metadata does not advance.
    pub is_outdated: bool,
}

impl Fitness {
    /// Starts with the impairment that is recorded in the metadata.
    pub fn new(held: Option<Impairment>) -> Fitness {
        Fitness { held, ..Fitness::default() }
    }

    /// Takes a heartbeat. `offset` is that of the controller's metadata.
    pub fn observe(&mut self, heartbeat: &Heartbeat, offset: u64, timeout_ms: i64, now_ms: i64) {
        let Heartbeat { disk, metadata_offset, phase, .. } = *heartbeat;
        if disk.is_slow() {
            self.slow_at_ms = Some(now_ms);
        }

        // A broker whose metadata stays behind for a whole session is outdated, unless a slow write explains that.
        let before = self.stuck.filter(|(at, _)| *at == metadata_offset);
        let is_writing = disk.write_age_ms >= HEARTBEAT_MS as i64;
        let since_ms = before.filter(|_| !is_writing).map_or(now_ms, |(_, since_ms)| since_ms);
        self.stuck = (metadata_offset < offset).then_some((metadata_offset, since_ms));

        self.observed = if disk.is_stalled() {
            Some(Impairment::Stalled)
        } else if now_ms.saturating_sub(since_ms) >= timeout_ms {
            Some(Impairment::Outdated)
        } else {
            (phase == Phase::Full).then_some(Impairment::Full)
        };
        self.is_outdated = before.is_some() && self.is_unable();
    }

    /// Brings `held` up to date. A broker is only drained if `others_are_fit`.
    pub fn review(&mut self, others_are_fit: bool, now_ms: i64) {
        if self.is_unable() {
            if others_are_fit || self.is_drained() {
                self.hold_observed();
            }
        } else if self.observed.is_some() && !self.is_drained() {
            self.hold_observed();
        } else if self.held.is_some() {
            self.recover(now_ms);
        }
    }

    fn hold_observed(&mut self) {
        self.held = self.observed;
        self.is_recovering = false;
    }

    /// The broker is better than `held` says. That counts only after a back-off, in case the fault comes back.
    fn recover(&mut self, now_ms: i64) {
        if !self.is_recovering {
            self.is_recovering = true;
            if !self.is_drained() {
                // The first pause is enough to keep a nearly full disk from filling the metadata log.
                self.backoff = Backoff::default();
            }
            self.backoff.begin(now_ms);
        } else if self.backoff.is_over(now_ms) {
            self.hold_observed();
        }
    }

    /// Whether the broker cannot even work as a follower at the moment.
    pub fn is_unable(&self) -> bool {
        self.observed.is_some_and(Impairment::drains)
    }

    pub fn is_drained(&self) -> bool {
        self.held.is_some_and(Impairment::drains)
    }

    /// Whether the broker can take over work at the moment.
    pub fn is_fit(&self, now_ms: i64) -> bool {
        self.observed.is_none() && self.slow_at_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) >= SLOW_MS)
    }
}
