//! What follows when a record has become durable (in `GroupFile::write` of `wal/engine.rs`): the WAL thread reports
//! each flushed run to its partition, which acknowledges the requests that wait for it, and wakes consumers and other
//! replicas.

use std::sync::Arc;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::log::{Closed, Effect};
use chronik_logic_data::wal::format::EntryKind;

use super::waiting::Waiter;
use super::{Partition, State};
use crate::wal::{LoggedRun, WalClient};

/// The offsets that a leader passes on to its followers, as far as a flush can change them.
#[derive(PartialEq, Eq)]
struct SentToFollowers {
    sealed_end: Offset,
    high_watermark: Offset,
    log_start: Offset,
}

impl SentToFollowers {
    fn of(state: &State) -> SentToFollowers {
        let log = &state.log;
        SentToFollowers {
            sealed_end: log.sealed_end(),
            high_watermark: log.high_watermark(),
            log_start: log.log_start(),
        }
    }
}

impl WalClient for Partition {
    fn sealed(&self, run: LoggedRun) {
        let is_sent = self.state().sealed(&run.item, run.position, run.bytes);
        if is_sent {
            self.replication().notify_subscribers();
        }
    }

    /// Applies a flushed run to the log, answers the requests that waited for it, and wakes the tasks that it concerns.
    fn durable(self: Arc<Self>, run: LoggedRun) {
        if run.item.kind == EntryKind::Truncate {
            // The segment writer applies the truncation, so that it writes no segment at the same time.
            return self.disk.work.request(|tasks| tasks.truncations.push((self.clone(), run)));
        }

        let LoggedRun { item, position, bytes } = run;
        let len = bytes.len();
        // Sending fails if the request was cancelled.
        let answer = |waiter: Waiter| _ = waiter.send(Ok(()));
        let (effect, concerns_other_replicas) = self.change(|state| {
            let before = SentToFollowers::of(state);
            let effect = state.durable(&item, position, bytes, answer);

            // A follower reports each flush to its leader. A leader has usually sent appended records already, and commits
            // them later: it has news only for another kind of entry, or if the flush has moved an offset that it passes on.
            let has_news = state.log.leading().is_none()
                || !item.kind.adds_records()
                || SentToFollowers::of(state) != before;
            (effect, has_news && state.log.has_other_replicas())
        });

        match effect {
            Ok(Effect::Records) => {
                self.listeners.wake();
                if concerns_other_replicas {
                    self.replication().notify_subscribers();
                }
                if item.kind == EntryKind::SegmentAppend {
                    self.disk.cached_bypassed(&self, item.last, len);
                } else {
                    self.disk.cached(&self, item.last, len);
                    self.segment_writing().queue_for_writer();
                    self.bypass().note_flushed();
                }
            }
            Ok(Effect::LogStart) => {
                self.listeners.wake();
                if concerns_other_replicas {
                    // Followers delete the same, and the leader must learn their log start offsets.
                    self.replication().notify_subscribers();
                }
                // Files whose records are all deleted are removed after the next checkpoint. Their space may be needed soon.
                self.disk.work.request(|tasks| tasks.checkpoint_soon = true);
            }
            Ok(Effect::None | Effect::Truncated) => {}
            // The entry was made from this very log, so its state can no longer be trusted. A restart rebuilds it from the disk.
            Err(e) => panic!("a durable WAL entry does not match the log of {}: {e}", self.name()),
        }
    }

    fn failed(self: Arc<Self>) {
        self.close(Closed::Failed);
    }
}
