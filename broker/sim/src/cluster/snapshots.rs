//! What one disk has of the committed metadata: a snapshot, and the entries after it.

use super::{Cluster, Event, id};
use crate::invariants::Violation;
use crate::stats::Activity;

const RESTORED: &str = "a_start_restores_the_committed_metadata";

/// Offsets of the metadata log. `purged <= snapshot <= end`
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredMetadata {
    /// The entries up to here are removed.
    pub purged: u64,
    snapshot: u64,
    pub end: u64,
}

impl Cluster {
    /// A broker gets the entries up to `offset`, or a snapshot for those that the leader has `purged`.
    pub fn store(&mut self, broker: usize, offset: u64, purged: u64) {
        if self.nodes[broker].stored.end < purged {
            self.stats.activity(Activity::SnapshotInstalled);
            self.snapshot_written(broker, purged);
        }
        let stored = &mut self.nodes[broker].stored;
        stored.end = stored.end.max(offset).max(purged);
    }

    /// Now and then, a broker writes a snapshot of what it has applied. That takes a while.
    pub fn begin_snapshot(&mut self, broker: usize) {
        let node = &mut self.nodes[broker];
        if node.writes_snapshot || node.offset <= node.stored.snapshot || !self.rng.percent(20) {
            return;
        }
        node.writes_snapshot = true;
        let event = Event::Snapshot { broker, incarnation: node.incarnation, offset: node.offset };
        let longest_us = if self.rng.percent(30) { 30_000 } else { 1000 };
        let delay_us = self.rng.between(100, longest_us);
        self.after(delay_us, event);
    }

    pub fn snapshot_written(&mut self, broker: usize, offset: u64) {
        let stored = &mut self.nodes[broker].stored;
        if offset < stored.snapshot && !self.settings.bugs.old_snapshot_replaces_newer {
            return self.stats.activity(Activity::SnapshotOvertaken);
        }
        (stored.snapshot, stored.purged) = (offset, stored.purged.max(offset));
    }

    /// A process that starts reads its snapshot, and applies the entries that it has.
    pub fn restore(&mut self, broker: usize) -> Result<(), Violation> {
        let node = &mut self.nodes[broker];
        let stored = node.stored;
        node.offset = node.offset.max(stored.purged);
        self.stats.checked(RESTORED);
        let restored = self.quorum.restored(stored.snapshot, stored.purged + 1..=node.offset)?;
        let committed = self.quorum.image(node.offset);
        if restored.brokers() == committed.brokers()
            && restored.topics().eq(committed.topics())
            && (restored.lease(), restored.chosen_voters()) == (committed.lease(), committed.chosen_voters())
        {
            return Ok(());
        }
        let what = format!("broker {} has other metadata at offset {}: {stored:?}", id(broker), node.offset);
        Err(Violation::new(RESTORED, what))
    }
}
