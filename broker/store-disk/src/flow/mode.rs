//! How groups are written, and how a running log chooses that (`logic-data/flow/tuning`).

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use chronik_logic_data::flow::estimates::Speed;
use chronik_logic_data::flow::tuning::Tuner;

/// How a group is made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// The file is opened with `O_DSYNC`: a write returns when the data is durable.
    Dsync,
    /// `fdatasync` after each complete write.
    Fdatasync,
    /// No flush. Only for tests, to prove that the power-loss test can fail.
    #[cfg(debug_assertions)]
    Never,
}

impl fmt::Display for FlushMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FlushMode::Dsync => "O_DSYNC",
            FlushMode::Fdatasync => "fdatasync",
            #[cfg(debug_assertions)]
            FlushMode::Never => "never (test switch)",
        })
    }
}

/// How groups are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteMode {
    pub flush: FlushMode,
    /// The number of groups written at the same time.
    pub in_flight: usize,
}

impl fmt::Display for WriteMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = if self.in_flight == 1 { "group" } else { "groups" };
        write!(f, "{} with {} {groups} in flight", self.flush, self.in_flight)
    }
}

/// The current write mode of a log, and why it was chosen.
#[derive(Clone, Debug)]
pub struct ChosenMode {
    pub mode: WriteMode,
    pub reason: String,
}

impl ChosenMode {
    pub fn new(flush: FlushMode, in_flight: usize, reason: &str) -> Arc<ArcSwap<ChosenMode>> {
        let mode = WriteMode { flush, in_flight };
        Arc::new(ArcSwap::from_pointee(ChosenMode { mode, reason: reason.to_string() }))
    }
}

/// Chooses among the modes that the configuration allows, and publishes its choice.
pub(crate) struct ModeChooser {
    chosen: Arc<ArcSwap<ChosenMode>>,
    allowed: Vec<WriteMode>,
    speed: Speed,
    tuner: Tuner<WriteMode>,
}

impl ModeChooser {
    pub fn new(chosen: Arc<ArcSwap<ChosenMode>>, others: &[WriteMode]) -> ModeChooser {
        let mode = chosen.load().mode;
        let allowed = [&[mode], others].concat();
        ModeChooser {
            tuner: Tuner::new(mode, candidates(mode, &allowed)),
            chosen,
            allowed,
            speed: Speed::default(),
        }
    }

    /// How to write the next group.
    pub fn mode(&self) -> WriteMode {
        self.tuner.way()
    }

    /// Counts a durable group, after which the disk has this `speed`. `is_contended` tells whether entries wait for each other's flushes.
    pub fn flushed(&mut self, bytes: u64, speed: Speed, is_contended: bool, now_us: u64) {
        if std::mem::replace(&mut self.speed, speed) != speed {
            let mode = WriteMode { in_flight: speed.in_flight(), ..self.chosen.load().mode };
            if self.allowed.contains(&mode) && mode != self.chosen.load().mode {
                let reason = if speed == Speed::Fast { "flushes are fast" } else { "flushes are slow" };
                // Not logged: with other work on the disk, this may happen every second.
                self.chosen.store(Arc::new(ChosenMode { mode, reason: reason.to_string() }));
                self.tuner.restart(mode, candidates(mode, &self.allowed));
            }
        }
        if let Some(gain) = self.tuner.wrote(bytes, is_contended, now_us) {
            let mode = self.tuner.way();
            let previous = self.chosen.load().mode;
            let reason = format!("measured under load: {gain:.2} times as fast as {previous}");
            tracing::info!("the write-ahead log changes to {mode} ({reason})");
            self.chosen.store(Arc::new(ChosenMode { mode, reason }));
        }
    }
}

/// The first comparison is with the mode for the other speed, the second with the other way to flush.
fn candidates(current: WriteMode, allowed: &[WriteMode]) -> Vec<WriteMode> {
    let other_speed = if current.in_flight == 1 { Speed::Slow } else { Speed::Fast };
    let first = WriteMode { in_flight: other_speed.in_flight(), ..current };
    let mut others: Vec<WriteMode> = allowed.iter().copied().filter(|mode| *mode != current).collect();
    others.sort_by_key(|mode| (*mode != first, mode.in_flight != current.in_flight));
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_in_flight_follow_the_disk_unless_they_are_configured() {
        let after_each_second = |others: &[WriteMode]| {
            let mut chooser = ModeChooser::new(ChosenMode::new(FlushMode::Dsync, 1, "test"), others);
            let mut now_us = 0;
            [(Speed::Fast, 100), (Speed::Slow, 5_000), (Speed::Fast, 100)].map(|(speed, flush_us)| {
                for _ in 0..1_000_000 / flush_us {
                    now_us += flush_us;
                    chooser.flushed(4096, speed, true, now_us);
                }
                assert_eq!(chooser.mode(), chooser.chosen.load().mode);
                chooser.mode().in_flight
            })
        };
        assert_eq!(after_each_second(&[WriteMode { flush: FlushMode::Dsync, in_flight: 4 }]), [1, 4, 1]);
        assert_eq!(after_each_second(&[WriteMode { flush: FlushMode::Fdatasync, in_flight: 1 }]), [1, 1, 1]);
    }
}
