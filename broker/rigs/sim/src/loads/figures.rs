//! What a load has achieved, and whether that is what was promised.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::Load;
use crate::clients::load::History;

/// What the clients have seen.
pub(super) struct Measured {
    /// In the order of [`Load::bulk`].
    pub bulk: Vec<History>,
    pub quiet: Vec<History>,
    /// The time after the warm-up.
    pub period: Range<Duration>,
}

pub struct Figures {
    /// The bytes of the bulk topics that each broker has stored, as a part of its disk's bandwidth.
    share: f64,
    /// The bytes of the first bulk topic over those of the second.
    ratio: Option<f64>,
    /// The longest time in which a bulk topic has got no response.
    silence: Duration,
    /// The median and the 99th percentile of the quiet topic or the commits, whichever are higher.
    quiet_latency: Option<(Duration, Duration)>,
}

#[derive(Clone)]
pub(super) struct Promises {
    pub share_min: f64,
    pub ratio: Range<f64>,
    pub silence_max: Duration,
    pub quiet_p99_max: Duration,
}

impl Figures {
    pub const HEADING: &str = "share   ratio   silence ms   quiet p50 ms   quiet p99 ms";

    pub(super) fn of(load: &Load, Measured { bulk, quiet, period }: &Measured) -> Figures {
        let responses: Vec<Vec<Duration>> =
            bulk.iter().map(|history| responses_in(period, history)).collect();
        let bytes: Vec<f64> = (responses.iter().zip(load.bulk))
            .map(|(times, traffic)| (times.len() * traffic.batch_bytes) as f64)
            .collect();
        let bandwidth = load.later_disk.unwrap_or(load.disk).bytes_per_second;

        let latencies: Vec<Vec<Duration>> =
            quiet.iter().map(|history| latencies_in(period, history)).collect();
        let percentile =
            |percent: usize| latencies.iter().map(|sorted| sorted[(sorted.len() - 1) * percent / 100]).max();
        Figures {
            share: bytes.iter().sum::<f64>() / (bandwidth * load.measured.as_secs_f64()),
            ratio: bytes.get(1).map(|second| bytes[0] / second),
            silence: responses.iter().map(|times| longest_gap(period, times)).max().unwrap_or_default(),
            quiet_latency: percentile(50).zip(percentile(99)),
        }
    }
}

/// The times of the responses, in order.
fn responses_in(period: &Range<Duration>, history: &History) -> Vec<Duration> {
    let requests = history.0.borrow();
    let mut times: Vec<Duration> = requests
        .iter()
        .filter_map(|request| request.answered.get())
        .filter(|at| period.contains(at))
        .collect();
    times.sort();
    times
}

/// The sorted latencies of the requests that were not answered before the period. One without a response counts with its age.
fn latencies_in(period: &Range<Duration>, history: &History) -> Vec<Duration> {
    let requests = history.0.borrow();
    let spans = requests.iter().map(|request| request.sent..request.answered.get().unwrap_or(period.end));
    let mut latencies: Vec<Duration> =
        spans.filter(|span| span.end >= period.start).map(|span| span.end - span.start).collect();
    latencies.sort();
    latencies
}

fn longest_gap(period: &Range<Duration>, times: &[Duration]) -> Duration {
    let all = [&[period.start], times, &[period.end]].concat();
    all.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let in_ms = |time: Duration| format!("{:.1}", time.as_secs_f64() * 1e3);
        let ratio = self.ratio.map(|ratio| format!("{ratio:.1}")).unwrap_or_default();
        let (p50, p99) = self.quiet_latency.map(|(p50, p99)| (in_ms(p50), in_ms(p99))).unwrap_or_default();
        write!(f, "{:5.3} {ratio:>7} {:>12} {p50:>14} {p99:>14}", self.share, in_ms(self.silence))
    }
}

impl Promises {
    /// Says how the figures differ from each promise that they break.
    pub fn broken_by(&self, figures: &Figures) -> Vec<String> {
        let &Figures { share, ratio, silence, quiet_latency } = figures;
        let mut broken = Vec::new();
        if share < self.share_min {
            broken.push(format!("a share of {share:.3} instead of {}", self.share_min));
        }
        if let Some(ratio) = ratio.filter(|ratio| !self.ratio.contains(ratio)) {
            broken.push(format!("a ratio of {ratio:.1} instead of {:?}", self.ratio));
        }
        if silence > self.silence_max {
            broken.push(format!("no response for {silence:.1?}"));
        }
        if let Some((_, p99)) = quiet_latency.filter(|(_, p99)| *p99 > self.quiet_p99_max) {
            broken.push(format!("a quiet p99 of {p99:.1?} instead of {:?}", self.quiet_p99_max));
        }
        broken
    }
}
