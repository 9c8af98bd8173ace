//! How busy the machine's processors are during a load, from `/proc/stat`.

use std::fs;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use serde::{Deserialize, Serialize};

use super::rows::median;

/// The kernel counts in hundredths of a second, so a much shorter interval would be too coarse.
const INTERVAL: Duration = Duration::from_millis(250);

/// Parts of the time of all processors, from 0 to 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Pressure {
    /// The part that was not idle. It is the median of short intervals, so that the pauses before and after the
    /// load do not lower it.
    pub busy: f64,
    /// The part in which the hypervisor ran something else, although there was work.
    pub stolen: f64,
}

/// Runs a load, and returns its result with the pressure on the processors meanwhile.
///
/// # Errors
/// When the load fails, or `/proc/stat` cannot be read.
pub fn watch<T>(load: impl FnOnce() -> Result<T>) -> Result<(T, Pressure)> {
    let mut readings = vec![Ticks::now()?];
    let (stop, stopped) = mpsc::channel::<()>();
    let watcher = std::thread::spawn(move || {
        while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            readings.push(Ticks::now()?);
        }
        readings.push(Ticks::now()?);
        anyhow::Ok(readings)
    });

    let result = load();
    drop(stop);
    let readings = watcher.join().map_err(|_| anyhow!("the watcher of the processors has panicked"))??;
    Ok((result?, Pressure::of(&readings)))
}

impl Pressure {
    fn of(readings: &[Ticks]) -> Pressure {
        let intervals = readings.windows(2).filter_map(|pair| Pressure::between(&pair[0], &pair[1]));
        let whole = readings.first().zip(readings.last());
        let whole = whole.and_then(|(first, last)| Pressure::between(first, last)).unwrap_or_default();
        Pressure {
            busy: median(intervals.map(|interval| interval.busy)).unwrap_or(0.0),
            stolen: whole.stolen,
        }
    }

    /// `None` if no tick has passed.
    fn between(before: &Ticks, after: &Ticks) -> Option<Pressure> {
        let all = after.all - before.all;
        (all > 0.0).then(|| Pressure {
            busy: 1.0 - (after.idle - before.idle) / all,
            stolen: (after.stolen - before.stolen) / all,
        })
    }
}

/// The time of all processors since boot.
struct Ticks {
    all: f64,
    idle: f64,
    stolen: f64,
}

impl Ticks {
    fn now() -> Result<Ticks> {
        Ticks::parse(&fs::read_to_string("/proc/stat")?).context("unexpected content of /proc/stat")
    }

    fn parse(stat: &str) -> Option<Ticks> {
        let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace();
        let ticks: Vec<f64> = fields.map_while(|field| field.parse().ok()).collect();
        // The remaining fields are the time of guests, which `user` and `nice` already contain.
        let [user, nice, system, idle, iowait, irq, softirq, stolen, ..] = ticks[..] else { return None };
        let all = user + nice + system + idle + iowait + irq + softirq + stolen;
        Some(Ticks { all, idle: idle + iowait, stolen })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_before_the_load_does_not_hide_saturation() {
        let readings = [
            "cpu  0 0 0 0 0 0 0 0 0 0",
            "cpu  0 0 0 40 10 0 0 0 0 0",
            "cpu  30 0 10 40 10 0 5 5 7 0",
            "cpu  60 0 20 40 10 0 5 15 9 0",
        ];
        let readings = readings.map(|stat| Ticks::parse(stat).unwrap());
        assert_eq!(Pressure::of(&readings), Pressure { busy: 1.0, stolen: 0.1 });
        assert_eq!(Pressure::of(&readings[..2]), Pressure { busy: 0.0, stolen: 0.0 });
    }
}
