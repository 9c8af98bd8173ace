//! Loads a coordinator's partition completely, in offset order (`broker/server/src/coordinator/load.rs`).

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chronik_core::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_core::log::{EndMarker, ReadRequest, ReadUpTo};
use chronik_core::record_batch::{Batches, Crc, RecordIter};
use chronik_core::wal::commit::max_entry_bytes;

use super::machine::{Machine, ongoing};
use super::{Broker, Slot};
use crate::bugs::Bugs;
use crate::env::{Env, Event, Halt};
use crate::history::BatchInfo;
use crate::invariants::{self, INPUTS, Violation};
use crate::stats::Activity;
use crate::topics::{Kind, image, partition_of};

impl Broker {
    /// Starts loading the coordinators of all served partitions. Those of replicated ones follow their leaders.
    pub fn open_coordinators(&mut self, env: &mut Env) -> Result<(), Violation> {
        let own = self.partitions.iter().filter(|(_, partition)| !partition.topic.is_replicated);
        let own: Vec<_> = own.map(|(tp, _)| *tp).collect();
        let epoch = LeaderEpoch(self.incarnation as i32);
        own.into_iter().try_for_each(|tp| self.open_coordinator(env, tp, epoch))
    }

    /// This broker leads a partition from now on. Starts loading its coordinator, if it has one.
    pub(in super::super) fn open_coordinator(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        epoch: LeaderEpoch,
    ) -> Result<(), Violation> {
        let kind = self.partitions.get(&tp).map(|partition| partition.topic.kind);
        let Some(kind) = kind.filter(|kind| *kind != Kind::Clients) else { return Ok(()) };
        let max_batch_bytes = max_entry_bytes(self.settings.file_bytes) as usize / 2;
        let mut machine = Machine::new(kind, max_batch_bytes);
        machine.metadata(env.now(), image(INPUTS)?);
        self.coordinators.slots.insert(tp, Slot::new(machine, epoch));
        self.load_soon(env, tp);
        Ok(())
    }

    fn load_soon(&self, env: &mut Env, tp: TopicIdPartition) {
        let delay_us = env.rng.between(20, 1500);
        env.after(delay_us, Event::Load { incarnation: self.incarnation, tp });
    }

    pub fn load(&mut self, env: &mut Env, tp: TopicIdPartition) -> Result<(), Halt> {
        if self.stopping || self.has_failed() {
            return Ok(());
        }
        let bugs = self.settings.bugs;
        let Some(partition) = self.partitions.get(&tp) else { return Ok(()) };
        // Nothing else writes to this partition.
        let (mut at, end) = (partition.replica.log.log_start(), partition.replica.log.log_end());
        if partition.replica.log.high_watermark() < end {
            self.load_soon(env, tp);
            return Ok(());
        }
        // Another leader may have had the partition since this was begun.
        let slots = &mut self.coordinators.slots;
        if slots.get(&tp).is_none_or(|slot| slot.is_loaded) {
            return Ok(());
        }
        let Some(Slot { mut machine, epoch, .. }) = slots.remove(&tp) else { return Ok(()) };
        while at < end {
            let max_bytes = env.rng.between(1, 1 << 17) as usize;
            let up_to = ReadUpTo::HighWatermark;
            let read = self.read(env, tp, &ReadRequest { from: at, max_bytes, at_least_one: true, up_to })?;
            let from = at;
            for piece in &read {
                at = replay(&mut machine, piece, &bugs)?.max(at);
            }
            if at == from && partition.topic.compact {
                // Compaction has removed everything up to the end.
                break;
            }
            if at == from {
                return Err(invariants::nothing_there(tp, at, end).into());
            }
        }
        env.note("loaded", &[end as u64]);
        let mut step = machine.loaded(env.now());
        if self.settings.bugs.markers_forgotten {
            step.decisions.clear();
        }
        self.between_markers(env, &step);
        if !partition.topic.is_replicated {
            invariants::coordinator_loaded(env, self, tp, &mut machine)?;
        }
        self.coordinators.slots.insert(tp, Slot { is_loaded: true, ..Slot::new(machine, epoch) });
        self.process_step(env, tp, step, BatchInfo::default())
    }

    /// Records whether the crash happened between the markers of a transaction.
    fn between_markers(&self, env: &mut Env, step: &super::Step) {
        for due in &step.decisions {
            env.stats.activity(Activity::DecisionFoundAtStart);
            let logs = due.partitions.iter().filter_map(|(topic, partition)| {
                self.partitions.get(&partition_of(topic, *partition)).map(|p| &p.replica.log)
            });
            let (left, done): (Vec<_>, Vec<_>) =
                logs.partition(|log| ongoing(log).contains(&due.producer.id));
            if !left.is_empty() && !done.is_empty() {
                env.stats.activity(Activity::CrashBetweenMarkers);
            }
        }
    }
}

impl Slot {
    fn new(machine: Machine, epoch: LeaderEpoch) -> Slot {
        Slot {
            machine,
            epoch,
            is_loaded: false,
            last_ticket: 0,
            waiting: BTreeMap::new(),
            releases: VecDeque::new(),
            tick_at_ms: None,
        }
    }
}

/// Replays complete batches. Returns the offset after them.
fn replay(machine: &mut Machine, piece: &Bytes, bugs: &Bugs) -> Result<Offset, Violation> {
    let unreadable = |why: String| Violation::new("coordinators_understand_their_records", why);
    let mut next = 0;
    for batch in Batches::new(piece, Crc::Check) {
        let (header, range) = batch.map_err(|e| unreadable(e.to_string()))?;
        next = header.next_offset();
        if header.is_control() {
            EndMarker::of(&header, &piece[range]).into_iter().for_each(|marker| machine.replay_end(marker));
            continue;
        }
        let producer = header.has_producer().then_some(header.producer_id);
        for record in RecordIter::new(&piece[range]).map_err(|e| unreadable(e.to_string()))? {
            let record = record.map_err(|e| unreadable(e.to_string()))?;
            let key = record.key.unwrap_or_default();
            machine.replay(producer, key, record.value, bugs).map_err(unreadable)?;
        }
    }
    Ok(next)
}
