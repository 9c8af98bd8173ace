//! Compares the logs of all brokers with what was promised. The invariants are numbered as in ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, ProducerId, TopicIdPartition};
use chronik_core::log::{ProducerStateMap, ReadRequest, ReadUpTo};
use chronik_core::metadata::image::NO_LEADER;
use chronik_core::metadata::{MetadataImage, PartitionImage};
use chronik_core::record_batch::{Batches, Crc, RecordIter};

use crate::env::{Env, Halt};
use crate::invariants::Violation;
use crate::shell::{Broker, partition_in};
use crate::stats::{Activity, Stats};
use crate::topics::Topic;

const KEPT: &str = "invariant_2_every_leader_has_what_was_acknowledged";
const FLUSHED: &str = "invariant_3_committed_records_are_flushed_on_all_in_sync_replicas";
const FORWARD: &str = "invariant_4_the_high_watermark_only_advances";
const ENOUGH: &str = "invariant_4_nothing_is_committed_below_min_in_sync";
const ONE: &str = "invariant_5_an_epoch_has_one_leader";
const ALIKE: &str = "invariant_6_replicas_are_alike";
const DELETED: &str = "invariant_23_a_committed_deletion_is_never_undone";
const LAST: &str = "invariant_24_replicas_have_the_same_last_value_of_each_key";
const MEMBERS: &str = "invariant_8_leaders_are_in_sync_and_nobody_fenced_is";
const CURRENT: &str = "invariant_8_no_earlier_incarnation_is_in_sync";
const KNOWN: &str = "invariant_9_every_leader_knows_the_last_batch_of_each_producer";
const ONCE: &str = "invariant_9_idempotent_batches_are_stored_once";

/// `min.insync.replicas`
pub const MIN_IN_SYNC: usize = 2;

/// A partition with fewer replicas needs only those. Replicas that are being added do not count.
pub fn min_in_sync(partition: &PartitionImage) -> usize {
    MIN_IN_SYNC.min(partition.original().len())
}

/// A batch in the log of a broker. Producers use a new timestamp for each batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub offset: Offset,
    pub last_offset: Offset,
    pub epoch: LeaderEpoch,
    pub batch: i64,
    /// If it is idempotent, and not part of a transaction.
    producer: Option<ProducerId>,
    /// What compaction has left of it.
    pub records: Vec<(Offset, Keyed)>,
}

/// A record, as far as compaction is concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyed {
    key: Vec<u8>,
    is_tombstone: bool,
    is_transactional: bool,
}

/// The offset of the last record of each key that is not deleted.
fn last_values<'a>(records: impl Iterator<Item = (Offset, &'a Keyed)>) -> BTreeMap<&'a [u8], Offset> {
    let mut last = BTreeMap::new();
    for (offset, record) in records {
        match record.is_tombstone {
            true => last.remove(&record.key[..]),
            false => last.insert(&record.key[..], offset),
        };
    }
    last
}

/// The batches that have records. Others have no timestamp.
fn with_records(log: &[Stored]) -> impl Iterator<Item = &Stored> {
    log.iter().filter(|stored| !stored.records.is_empty())
}

/// What was promised about one partition.
#[derive(Default)]
pub struct Observer {
    leaders: BTreeMap<LeaderEpoch, BrokerId>,
    /// The incarnations of followers that have told a leader what they have.
    pub heard: BTreeSet<(BrokerId, BrokerEpoch)>,
    /// Every batch that was ever in a log, by epoch and offset.
    written: BTreeMap<(LeaderEpoch, Offset), i64>,
    /// What consumers could read, and what was acknowledged with `acks=all`.
    committed: BTreeMap<Offset, i64>,
    /// Everything below is committed.
    end: Offset,
    idempotent: BTreeSet<i64>,
    places: BTreeMap<i64, Offset>,
    last_offsets: BTreeMap<ProducerId, Offset>,
    /// Whether the topic is compacted, and then its committed records.
    pub is_compacted: bool,
    records: BTreeMap<Offset, Keyed>,
    /// Everything below may have been deleted.
    pub deleted: Offset,
    /// A leader has said that everything below is deleted.
    pub deletion_committed: Offset,
}

/// Reads the batches of a partition from `from` on.
pub fn read(
    env: &mut Env,
    broker: &Broker,
    tp: TopicIdPartition,
    from: Offset,
    up_to: ReadUpTo,
) -> Result<Vec<Stored>, Halt> {
    let (mut found, mut at): (Vec<Stored>, Offset) = (Vec::new(), from);
    loop {
        let request = ReadRequest { from: at, max_bytes: 1 << 16, at_least_one: true, up_to };
        let bytes = broker.read(env, tp, &request)?.concat();
        for batch in Batches::new(&bytes, Crc::Check) {
            let (header, range) = batch.map_err(|e| Violation::new(ALIKE, e.to_string()))?;
            let is_transactional = header.is_transactional();
            let records = RecordIter::new(&bytes[range]).into_iter().flatten().flatten().map(|record| {
                let key = record.key.unwrap_or_default().to_vec();
                (record.offset, Keyed { key, is_tombstone: record.value.is_none(), is_transactional })
            });
            found.push(Stored {
                offset: header.base_offset,
                last_offset: header.last_offset(),
                epoch: header.leader_epoch,
                batch: header.max_timestamp,
                producer: (header.has_producer() && !is_transactional).then_some(header.producer_id),
                records: records.collect(),
            });
        }
        match found.last() {
            Some(last) if last.last_offset >= at => at = last.last_offset + 1,
            _ => return Ok(found),
        }
    }
}

impl Observer {
    pub fn of(topic: &Topic) -> Observer {
        Observer { is_compacted: topic.compact, ..Observer::default() }
    }

    /// A producer that repeats its batches until they are acknowledged has sent this one.
    pub fn sent(&mut self, batch: i64) {
        self.idempotent.insert(batch);
    }

    /// The same epoch and offset are the same batch on every broker.
    pub fn found(&mut self, stats: &mut Stats, log: &[Stored]) -> Result<(), Violation> {
        stats.checked(ALIKE);
        for stored in with_records(log) {
            let known = *self.written.entry((stored.epoch, stored.offset)).or_insert(stored.batch);
            if known != stored.batch {
                return Err(Violation::new(ALIKE, format!("{stored:?} is batch {known} elsewhere")));
            }
        }
        Ok(())
    }

    /// Consumers can read these batches.
    pub fn committed(&mut self, stats: &mut Stats, log: &[Stored]) -> Result<(), Violation> {
        self.found(stats, log)?;
        stats.checked(ONCE);
        self.end = log.last().map_or(self.end, |last| self.end.max(last.last_offset + 1));
        for stored in with_records(log) {
            if self.is_compacted {
                self.records.extend(stored.records.iter().cloned());
            }
            if let Some(producer) = stored.producer {
                let last = self.last_offsets.entry(producer).or_default();
                *last = stored.last_offset.max(*last);
            }
            self.promised(stored.offset, stored.batch)?;
            let place = *self.places.entry(stored.batch).or_insert(stored.offset);
            if place != stored.offset && self.idempotent.contains(&stored.batch) {
                return Err(Violation::new(ONCE, format!("{stored:?} is also at offset {place}")));
            }
        }
        Ok(())
    }

    /// A producer or consumer relies on it that this batch stays.
    pub fn promised(&mut self, offset: Offset, batch: i64) -> Result<(), Violation> {
        let known = *self.committed.entry(offset).or_insert(batch);
        match known == batch {
            true => Ok(()),
            false => Err(Violation::new(
                KEPT,
                format!("batch {batch} is at offset {offset}, where batch {known} was committed"),
            )),
        }
    }

    /// A broker begins to lead.
    pub fn leads(&mut self, stats: &mut Stats, epoch: LeaderEpoch, id: BrokerId) -> Result<(), Violation> {
        stats.checked(ONE);
        let leader = *self.leaders.entry(epoch).or_insert(id);
        match leader == id {
            true => Ok(()),
            false => {
                Err(Violation::new(ONE, format!("{id} leads in epoch {epoch}, in which {leader} has led")))
            }
        }
    }

    /// The log of a new leader has everything that was promised, as all logs do in the end.
    pub fn has_all(&mut self, stats: &mut Stats, log_start: Offset, log: &[Stored]) -> Result<(), Violation> {
        self.found(stats, log)?;
        stats.checked(DELETED);
        let allowed = self.deletion_committed..=self.deleted;
        if !allowed.contains(&log_start) {
            return Err(Violation::new(
                DELETED,
                format!("the log starts at {log_start}, not within {allowed:?}"),
            ));
        }
        if self.is_compacted {
            return self.has_last_values(stats, log_start, log);
        }
        stats.checked(KEPT);
        let there: BTreeMap<Offset, i64> = log.iter().map(|stored| (stored.offset, stored.batch)).collect();
        match self.committed.range(log_start..).find(|(offset, batch)| there.get(offset) != Some(batch)) {
            None => Ok(()),
            Some((offset, batch)) => {
                let what = there.get(offset);
                let what =
                    format!("batch {batch} was committed at offset {offset}, the new leader has {what:?}");
                Err(Violation::new(KEPT, what))
            }
        }
    }

    /// A new leader would recognise the retry of any producer, even if the original was deleted.
    pub fn knows_producers(&self, stats: &mut Stats, producers: &ProducerStateMap) -> Result<(), Violation> {
        stats.checked(KNOWN);
        let known = BTreeMap::from_iter(producers.last_offsets());
        match self.last_offsets.iter().find(|(id, last)| known.get(id) < Some(last)) {
            None => Ok(()),
            Some((id, last)) => Err(Violation::new(
                KNOWN,
                format!("producer {id} has committed offset {last}, not {:?}", known.get(id)),
            )),
        }
    }

    fn has_last_values(&self, stats: &mut Stats, log_start: Offset, log: &[Stored]) -> Result<(), Violation> {
        stats.checked(LAST);
        let offsets = log_start..self.end.max(log_start);
        let expected =
            last_values(self.records.range(offsets.clone()).map(|(offset, record)| (*offset, record)));
        let records = log.iter().flat_map(|stored| &stored.records).map(|(offset, record)| (*offset, record));
        let found = last_values(records.filter(|(offset, _)| offsets.contains(offset)));
        // What transactions have written is checked by their outcome.
        let is_plain =
            |key: &[u8]| !self.records.values().any(|record| record.is_transactional && record.key == key);
        match expected
            .keys()
            .chain(found.keys())
            .find(|key| expected.get(*key) != found.get(*key) && is_plain(key))
        {
            None => Ok(()),
            Some(key) => {
                let (expected, found) = (expected.get(key), found.get(key));
                Err(Violation::new(
                    LAST,
                    format!("key {key:?} has its value at {found:?}, not at {expected:?}"),
                ))
            }
        }
    }

    /// An in-sync replica has flushed its log up to `flushed`.
    pub fn flushed(&self, stats: &mut Stats, id: BrokerId, flushed: Offset) -> Result<(), Violation> {
        stats.checked(FLUSHED);
        match self.end <= flushed {
            true => Ok(()),
            false => {
                let what = format!("{} is committed, but broker {id} has flushed {flushed}", self.end);
                Err(Violation::new(FLUSHED, what))
            }
        }
    }

    /// The high watermark of a broker may have moved. If it leads, `led` is what it knows of the partition.
    pub fn moved(
        stats: &mut Stats,
        before: Offset,
        high_watermark: Offset,
        led: Option<&PartitionImage>,
    ) -> Result<(), Violation> {
        stats.checked(FORWARD);
        let what = || format!("from {before} to {high_watermark}, leading {led:?}");
        if high_watermark < before {
            return Err(Violation::new(FORWARD, what()));
        }
        stats.checked(ENOUGH);
        match high_watermark > before && led.is_some_and(|p| p.isr.len() < min_in_sync(p)) {
            true => Err(Violation::new(ENOUGH, what())),
            false => Ok(()),
        }
    }

    /// The controller has decided, and everybody will do what it says.
    pub fn decided(
        &mut self,
        stats: &mut Stats,
        tp: TopicIdPartition,
        before: &MetadataImage,
        after: &MetadataImage,
    ) -> Result<(), Violation> {
        let (Some((_, old)), Some((_, new))) = (partition_in(before, tp), partition_in(after, tp)) else {
            return Ok(());
        };
        stats.checked(MEMBERS);
        let is_fenced = |id: &BrokerId| after.broker(*id).is_none_or(|broker| broker.fenced);
        if new.isr.iter().any(is_fenced) || new.leader != NO_LEADER && !new.isr.contains(&new.leader) {
            return Err(Violation::new(MEMBERS, format!("{new:?}, after {old:?}")));
        }
        stats.checked(CURRENT);
        for id in new.isr.iter().filter(|id| !old.isr.contains(id) && **id != new.leader) {
            let epoch = after.broker(*id).map(|broker| broker.broker_epoch).unwrap_or_default();
            if !self.heard.contains(&(*id, epoch)) {
                let what = format!("no leader has heard of broker {id} with epoch {epoch}: {new:?}");
                return Err(Violation::new(CURRENT, what));
            }
        }
        if new.leader != old.leader && new.leader != NO_LEADER {
            stats.activity(Activity::LeaderElected);
            if !old.isr.contains(&new.leader) {
                stats.activity(Activity::EligibleLeaderElected);
            }
        }
        if old.isr.iter().any(|id| !new.isr.contains(id)) {
            stats.activity(Activity::ReplicaLeft);
        }
        if new.isr.iter().any(|id| !old.isr.contains(id)) {
            stats.activity(Activity::ReplicaJoined);
        }
        Ok(())
    }
}
