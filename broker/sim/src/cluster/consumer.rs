//! A consumer that reads from any broker, leader or follower (KIP-392), each time from another.

use chronik_core::ids::Offset;
use chronik_core::log::ReadUpTo;

use super::{Cluster, Event, observer};
use crate::invariants::Violation;
use crate::shell::replicated;
use crate::stats::Activity;

const GAPLESS: &str = "invariant_10_a_consumer_misses_nothing_at_any_broker";

#[derive(Default)]
pub struct Consumer {
    /// Everything before was read or deleted.
    pub position: Offset,
}

impl Cluster {
    pub fn consume(&mut self) -> Result<(), Violation> {
        let delay_us = self.rng.between(300, 3000);
        self.after(delay_us, Event::Consume);
        let (broker, position) = (self.rng.index(self.nodes.len()), self.consumer.position);
        let read = self.on_broker(broker, |broker, env| {
            let Some(partition) = broker.partitions.get(&replicated()) else { return Ok(None) };
            let log = &partition.replica.log;
            if position >= log.high_watermark() {
                return Ok(None);
            }
            if broker.led_epoch(replicated()).is_none() {
                env.stats.activity(Activity::ReadFromFollower);
            }
            let from = position.max(log.log_start());
            Ok(Some((from, observer::read(env, broker, replicated(), from, ReadUpTo::HighWatermark)?)))
        })?;
        let Some((from, read)) = read else { return Ok(()) };
        let Some(observer) = self.observers.get_mut(&replicated()) else { return Ok(()) };
        observer.committed(&mut self.stats, &read)?;
        self.stats.checked(GAPLESS);
        let mut next = from;
        for batch in &read {
            let is_gap = batch.offset > next && !observer.is_compacted;
            if is_gap || from > position && from > observer.deleted {
                let what = format!("{batch:?} at broker {broker}, after offset {next}, from {position}");
                return Err(Violation::new(GAPLESS, what));
            }
            next = batch.last_offset + 1;
        }
        self.consumer.position = next;
        Ok(())
    }
}
