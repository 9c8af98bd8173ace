//! What a follower asks its leader for while the brake (`wal/brake`) makes it wait for its disk.
//!
//! It stops only the topics that have caused the wait, so that offset commits and quiet topics are still replicated at once.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_protocol::ids::TopicId;

use crate::wal::brake::Debt;

/// A topic is stopped once it has brought this many bytes during a debt.
const BUSY_BYTES: usize = 64 << 10;
/// With a longer wait, all topics are stopped: many small ones are the cause, or a leader of an older version, which sends all
/// topics as long as it may send any.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The records that a leader may send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credit {
    /// None at all.
    pub is_withheld: bool,
    pub stopped_topics: Vec<TopicId>,
}

impl Credit {
    /// Whether this allows anything that `earlier` has not.
    pub fn exceeds(&self, earlier: &Credit) -> bool {
        let resumes_topics =
            || earlier.stopped_topics.iter().any(|topic| !self.stopped_topics.contains(topic));
        !self.is_withheld && (earlier.is_withheld || resumes_topics())
    }
}

/// What one fetcher has received during the current debt of its broker's followers.
#[derive(Debug, Default)]
pub struct Received {
    debt_number: Option<u64>,
    by_topic: BTreeMap<TopicId, usize>,
    /// Lasts until the debt is paid. Otherwise this fetcher could keep it just below [`WAIT_MAX`], and the others stopped.
    is_withheld: bool,
}

impl Received {
    fn forget_unless_during(&mut self, debt: Option<Debt>) {
        let debt_number = debt.map(|debt| debt.number);
        if debt_number != self.debt_number {
            *self = Received { debt_number, ..Received::default() };
        }
    }

    pub fn add(&mut self, debt: Debt, topic: TopicId, bytes: usize) {
        self.forget_unless_during(Some(debt));
        *self.by_topic.entry(topic).or_default() += bytes;
    }

    pub fn credit(&mut self, debt: Option<Debt>) -> Credit {
        self.forget_unless_during(debt);
        let Some(debt) = debt else { return Credit::default() };

        self.is_withheld |= debt.wait > WAIT_MAX;
        let busy = self.by_topic.iter().filter(|(_, bytes)| **bytes >= BUSY_BYTES);
        Credit { is_withheld: self.is_withheld, stopped_topics: busy.map(|(topic, _)| *topic).collect() }
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::ids::Uuid;

    use super::*;

    fn debt(number: u64, wait_ms: u64) -> Debt {
        Debt { wait: Duration::from_millis(wait_ms), number }
    }

    #[test]
    fn only_busy_topics_are_stopped_unless_that_does_not_help() {
        let [busy, quiet] = [1, 2].map(|id| TopicId(Uuid::from_u128(id)));
        let mut received = Received::default();
        (0..10).for_each(|_| received.add(debt(0, 100), busy, 16 << 10));
        received.add(debt(0, 100), quiet, 300);

        let braked = received.credit(Some(debt(0, 100)));
        assert_eq!(braked, Credit { is_withheld: false, stopped_topics: vec![busy] });
        let withheld = received.credit(Some(debt(0, 2_000)));
        assert!(withheld.is_withheld && braked.exceeds(&withheld) && !withheld.exceeds(&braked));
        assert_eq!(received.credit(Some(debt(0, 100))), withheld, "until the debt is paid");

        let free = received.credit(None);
        assert!(free.exceeds(&braked) && !braked.exceeds(&free) && !free.exceeds(&free));
    }

    #[test]
    fn a_fetcher_has_its_turn_although_another_has_begun_the_next_debt() {
        let mut received = Received::default();
        received.add(debt(0, 2_000), TopicId::default(), 1 << 20);
        assert!(received.credit(Some(debt(0, 2_000))).is_withheld);
        assert_eq!(received.credit(Some(debt(1, 100))), Credit::default());
    }
}
