//! Which other brokers this one cannot reach. The controller learns it with the heartbeats, and replaces a leader that too few of
//! its followers reach.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId};

use crate::Backoff;

/// A broker counts as unreachable once it has answered no probe for this long.
const UNREACHABLE_MS: i64 = 4_000;

#[derive(Clone, Copy, Debug, Default)]
struct Probed {
    failing_since_ms: Option<i64>,
    /// Begins when the broker answers again, so that leadership does not follow a flapping connection.
    pause: Backoff,
}

impl Probed {
    fn is_failing(&self, now_ms: i64) -> bool {
        self.failing_since_ms.is_some_and(|since_ms| now_ms - since_ms >= UNREACHABLE_MS)
    }
}

/// The recent results of this broker's probes of its peers. All times are those of one monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Probes(BTreeMap<(BrokerId, BrokerEpoch), Probed>);

impl Probes {
    /// Takes the results of a probe of all other brokers that are not fenced: whether each has answered. Returns those
    /// that count as unreachable.
    pub fn round(
        &mut self,
        results: &BTreeMap<(BrokerId, BrokerEpoch), bool>,
        now_ms: i64,
    ) -> BTreeSet<BrokerId> {
        self.0.retain(|broker, _| results.contains_key(broker));
        for (broker, has_answered) in results {
            let probed = self.0.entry(*broker).or_default();
            if *has_answered && probed.is_failing(now_ms) {
                probed.pause.begin(now_ms);
            }
            probed.failing_since_ms = (!has_answered).then(|| probed.failing_since_ms.unwrap_or(now_ms));
        }
        let unreachable =
            self.0.iter().filter(|(_, probed)| probed.is_failing(now_ms) || !probed.pause.is_over(now_ms));
        unreachable.map(|((id, _), _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_unreachable_after_some_seconds_and_until_it_has_answered_for_longer() {
        let mut probes = Probes::default();
        for (now_ms, epoch, has_answered, is_unreachable) in [
            (0, 1, false, false),
            (3_000, 1, true, false),
            (4_000, 1, false, false),
            (8_000, 1, false, true),
            (9_000, 1, true, true),
            (19_000, 1, true, false),
            (20_000, 1, false, false),
            (24_000, 1, false, true),
            (25_000, 2, true, false),
        ] {
            let results = BTreeMap::from([((BrokerId(2), BrokerEpoch(epoch)), has_answered)]);
            assert_eq!(!probes.round(&results, now_ms).is_empty(), is_unreachable, "at {now_ms} ms");
        }
    }
}
