//! Which record has which offset, and which of them a read may lack.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use chronik_base_clock::now_ms;
use uuid::Uuid;

use crate::mix::{BROKERS_MAX, Fault, Feature, Mix};
use crate::os::{now, world};
use crate::random::one_in;
use crate::report::{count_feature, ensure, fail};

pub type RecordId = usize;
pub type TransactionId = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// Keeps every record.
    Plain,
    /// Has the compaction, retention and deletions of the mix.
    Mixed,
    /// May lose records by unclean elections, which are then set aside. Its replicas must still become equal.
    Unclean,
    /// May lose records that no consumer has seen, if several brokers crash.
    Replicated,
    /// Is created for each round of [`crate::damage`].
    Damaged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition(pub Topic, pub i32);

impl Topic {
    /// `retention.ms` of the mixed topic, if it has any.
    pub const RETENTION: Duration = Duration::from_secs(6);

    pub fn name(self) -> &'static str {
        match self {
            Topic::Plain => "plain",
            Topic::Mixed => "mixed",
            Topic::Unclean => "unclean",
            Topic::Replicated => "replicated",
            Topic::Damaged => "damaged",
        }
    }

    /// Whether a producer may find that its earlier batches are gone.
    pub fn may_lose_records(self) -> bool {
        matches!(self, Topic::Unclean | Topic::Replicated | Topic::Damaged)
    }

    pub fn partitions(self) -> impl Iterator<Item = Partition> {
        (0..if self.may_lose_records() { 1 } else { 2 }).map(move |index| Partition(self, index))
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0.name(), self.1)
    }
}

/// What a producer knows of its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Its commit has not been requested.
    Uncommitted,
    InDoubt,
    Committed,
}

struct Record {
    key: u64,
    is_tombstone: bool,
    transaction: Option<TransactionId>,
    sent: Duration,
    /// As soon as an acknowledgement or a read has shown it.
    offset: Option<i64>,
}

#[derive(Default)]
struct Log {
    by_offset: BTreeMap<i64, RecordId>,
    by_key: BTreeMap<u64, Vec<RecordId>>,
    /// The leader epochs of batches, by their first offsets.
    epochs: BTreeMap<i64, i32>,
    /// The highest offset that DeleteRecords has asked for.
    deletion_requested: i64,
    /// The system time at which each such offset was first asked for, in milliseconds.
    deletion_requested_ms: BTreeMap<i64, i64>,
    /// The highest offset whose deletion was acknowledged.
    deleted: i64,
    /// When the newest acknowledged record was sent.
    written: Duration,
    /// The system time of each acknowledgement, in milliseconds, and the offset after its records.
    acknowledged: Vec<(i64, i64)>,
}

/// What a consumer has got from one replica for the offsets `from..next`.
pub struct Read {
    pub broker: usize,
    pub from: i64,
    pub next: i64,
    pub is_read_committed: bool,
    pub records: BTreeMap<i64, RecordId>,
    pub log_start: i64,
    pub last_stable: i64,
    pub high_watermark: i64,
}

#[derive(Default)]
pub struct Records {
    mix: Mix,
    /// `delete.retention.ms` of the mixed topic.
    pub tombstone_retention: Duration,
    pub topic_ids: BTreeMap<Topic, Uuid>,
    records: Vec<Record>,
    logs: BTreeMap<Partition, Log>,
    transactions: Vec<Outcome>,
    /// The acknowledged records of the unclean topic, whose offsets may be used again.
    pub unclean: BTreeSet<RecordId>,
    /// The acknowledged records of the damaged topic, with their offsets.
    pub damaged: BTreeMap<RecordId, i64>,
    /// The acknowledged records of the replicated topic that no read has shown to be committed yet, with their offsets.
    unflushed: Vec<(RecordId, i64)>,
    /// Those whose offsets were committed before several brokers had crashed.
    flushed: Vec<(RecordId, i64)>,
}

impl Records {
    pub fn new(mix: &Mix) -> Records {
        let partitions = [Topic::Plain, Topic::Mixed, Topic::Unclean, Topic::Replicated]
            .into_iter()
            .flat_map(Topic::partitions);
        Records {
            mix: mix.clone(),
            tombstone_retention: Duration::from_millis(if one_in(3) { 15_000 } else { 200 }),
            logs: partitions.map(|it| (it, Log::default())).collect(),
            ..Records::default()
        }
    }

    fn log(&mut self, partition: Partition) -> &mut Log {
        self.logs.entry(partition).or_default()
    }

    pub fn mixed_topic_id(&self) -> Uuid {
        self.topic_ids[&Topic::Mixed]
    }

    pub fn begin_transaction(&mut self) -> TransactionId {
        self.transactions.push(Outcome::Uncommitted);
        self.transactions.len() - 1
    }

    pub fn outcome(&self, transaction: TransactionId) -> Outcome {
        self.transactions[transaction]
    }

    /// A read may have shown the commit before its producer learns of it.
    pub fn decide(&mut self, transaction: TransactionId, outcome: Outcome) {
        if self.transactions[transaction] != Outcome::Committed {
            self.transactions[transaction] = outcome;
        }
    }

    /// Decides the transactions that are still in doubt, after the plain topic was read: each one has a record there.
    pub fn abort_unseen(&mut self) {
        (0..self.transactions.len()).for_each(|transaction| self.decide(transaction, Outcome::Uncommitted));
    }

    pub fn transaction_of(&self, id: RecordId) -> Option<TransactionId> {
        self.records[id].transaction
    }

    pub fn outcome_of(&self, id: RecordId) -> Outcome {
        self.records[id].transaction.map_or(Outcome::Committed, |transaction| self.outcome(transaction))
    }

    /// Notes a record before it is sent.
    pub fn add(
        &mut self,
        partition: Partition,
        key: u64,
        is_tombstone: bool,
        transaction: Option<TransactionId>,
    ) -> RecordId {
        let id = self.records.len();
        self.records.push(Record { key, is_tombstone, transaction, sent: now(), offset: None });
        self.log(partition).by_key.entry(key).or_default().push(id);
        id
    }

    /// A record has one offset, and an offset one record, whoever says so and however often it was sent.
    fn locate(&mut self, partition: Partition, id: RecordId, offset: i64) {
        let before = *self.records[id].offset.get_or_insert(offset);
        ensure!(
            before == offset,
            "no duplicates",
            "record {id} of {partition} is at {before} and at {offset}"
        );
        let other = *self.log(partition).by_offset.entry(offset).or_insert(id);
        ensure!(
            other == id,
            "one record for each offset",
            "{partition} has records {other} and {id} at {offset}"
        );
    }

    /// A batch has the same leader epoch on all replicas, and epochs increase with offsets.
    pub fn check_epoch(&mut self, partition: Partition, offset: i64, epoch: i32) {
        let epochs = &mut self.log(partition).epochs;
        let (before, after) = (epochs.range(..=offset).next_back(), epochs.range(offset..).next());
        ensure!(
            before.is_none_or(|(_, known)| *known <= epoch) && after.is_none_or(|(_, known)| *known >= epoch),
            "leader epochs",
            "{partition} has epoch {epoch} at {offset}, between {before:?} and {after:?}"
        );
        epochs.insert(offset, epoch);
    }

    /// Each epoch but the last, with an offset that is known to be of a later one.
    pub fn epoch_ends(&mut self, partition: Partition) -> Vec<(i32, i64)> {
        let epochs = &self.log(partition).epochs;
        let pairs = epochs.values().zip(epochs.iter().skip(1));
        pairs.filter(|(old, (_, new))| old < new).map(|(old, (offset, _))| (*old, *offset)).collect()
    }

    pub fn acknowledged(&mut self, partition: Partition, ids: &[RecordId], base_offset: i64) {
        match partition.0 {
            Topic::Unclean => self.unclean.extend(ids),
            Topic::Damaged => self.damaged.extend(ids.iter().copied().zip(base_offset..)),
            Topic::Replicated => self.unflushed.extend(ids.iter().copied().zip(base_offset..)),
            _ => ids.iter().zip(base_offset..).for_each(|(id, offset)| self.locate(partition, *id, offset)),
        }
        self.log(partition).acknowledged.push((now_ms(), base_offset + ids.len() as i64));
        let sent = self.records[ids[0]].sent;
        self.log(partition).written = self.logs[&partition].written.max(sent);
    }

    /// A partition of the plain topic that has acknowledged nothing which was sent after `time`.
    pub fn not_written_since(&self, time: Duration) -> Option<Partition> {
        Topic::Plain.partitions().find(|partition| self.logs[partition].written < time)
    }

    /// The offset after the last known record.
    pub fn end(&self, partition: Partition) -> i64 {
        self.logs[&partition].by_offset.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// A partition was restored up to `end`, which must cover what was acknowledged before the recovery point.
    pub fn restored(&mut self, partition: Partition, end: i64, recovery_point_ms: Option<i64>) {
        let log = self.log(partition);
        let lost =
            log.acknowledged.iter().find(|(at_ms, next)| Some(*at_ms) < recovery_point_ms && *next > end);
        ensure!(lost.is_none(), "recovery point", "{partition} ends at {end}, before {lost:?}");
        // Later offsets are used again.
        log.by_offset.split_off(&end);
        log.epochs.split_off(&end);
        log.acknowledged.retain(|(_, next)| *next <= end);
    }

    pub fn deleted(&self, partition: Partition) -> i64 {
        self.logs[&partition].deleted
    }

    pub fn request_deletion(&mut self, partition: Partition, offset: i64) {
        let log = self.log(partition);
        log.deletion_requested = log.deletion_requested.max(offset);
        log.deletion_requested_ms.entry(offset).or_insert_with(now_ms);
    }

    /// When the deletion was requested that has made a partition start here. `None` if the start may have another cause, or the
    /// deletion need not have waited for the recovery point.
    pub fn deletion_ms(&self, partition: Partition, start: i64) -> Option<i64> {
        let mix = &self.mix;
        let has_other_cause = start == 0 || mix.has(Feature::Retention) || mix.has(Feature::Compaction);
        let may_be_urgent =
            mix.faults.contains(&Fault::FullDisk) || mix.has(Feature::Balancing) || mix.destroys_data();
        if has_other_cause || may_be_urgent || mix.faults.contains(&Fault::ClockStep) {
            return None;
        }
        self.logs[&partition].deletion_requested_ms.get(&start).copied()
    }

    pub fn deletion_acknowledged(&mut self, partition: Partition, offset: i64) {
        self.log(partition).deleted = self.deleted(partition).max(offset);
    }

    /// Whether a record is this old by any broker's clock.
    fn is_older(&self, id: RecordId, age: Duration) -> bool {
        self.mix.faults.contains(&Fault::ClockStep)
            || now() + Duration::from_millis(2) >= self.records[id].sent + age
    }

    /// Whether some replica may lack the record at this offset, although another one has it.
    pub fn may_be_compacted_at(&self, partition: Partition, offset: i64) -> bool {
        self.logs[&partition].by_offset.get(&offset).is_some_and(|id| self.may_be_compacted(partition, *id))
    }

    fn may_be_compacted(&self, partition: Partition, id: RecordId) -> bool {
        let record = &self.records[id];
        let is_newer = |other: &RecordId| {
            let offset = self.records[*other].offset;
            self.outcome_of(*other) != Outcome::Uncommitted && (offset.is_none() || offset > record.offset)
        };
        partition.0 == Topic::Mixed
            && self.mix.has(Feature::Compaction)
            && (self.outcome_of(id) != Outcome::Committed
                || self.logs[&partition].by_key[&record.key].iter().any(is_newer)
                || record.is_tombstone && self.is_older(id, self.tombstone_retention))
    }

    /// `ack: replicated` keeps a record unless all in-sync replicas, which are at least two, crash before they have flushed it.
    fn committed_up_to(&mut self, high_watermark: i64) {
        let committed: Vec<_> =
            self.unflushed.extract_if(.., |(_, offset)| *offset < high_watermark).collect();
        self.flushed
            .extend(committed.into_iter().filter(|(id, _)| crashed_since(self.records[*id].sent) < 2));
    }

    /// Checks the whole log of the replicated topic.
    pub fn check_replicated(&mut self, read: &Read) {
        self.committed_up_to(i64::MAX);
        for (id, offset) in &self.flushed {
            ensure!(
                read.records.get(offset) == Some(id),
                "no loss",
                "the replicated topic lacks record {id} at {offset}"
            );
        }
    }

    /// Checks a read from any replica, however far that is behind.
    pub fn check_read(&mut self, partition: Partition, read: &Read) {
        let place = format!("{partition} on broker {}", read.broker);
        if partition.0 == Topic::Replicated {
            self.committed_up_to(read.high_watermark);
        }
        for (&offset, &id) in &read.records {
            self.locate(partition, id, offset);
            if let Some(transaction) = self.records[id].transaction.filter(|_| read.is_read_committed) {
                let outcome = self.outcome(transaction);
                ensure!(
                    outcome != Outcome::Uncommitted,
                    "read committed",
                    "{place} returns offset {offset} of transaction {transaction}"
                );
                self.decide(transaction, Outcome::Committed);
            }
        }
        let log = &self.logs[&partition];
        for (offset, &id) in
            log.by_offset.range(read.from..read.next).filter(|(offset, _)| !read.records.contains_key(offset))
        {
            if !read.is_read_committed || self.outcome_of(id) == Outcome::Committed {
                ensure!(
                    self.may_be_compacted(partition, id),
                    "no loss",
                    "{place} lacks record {id} at {offset}"
                );
                count_feature(Feature::Compaction);
            }
        }
        for (offset, &id) in log.by_offset.range(log.deletion_requested.min(read.log_start)..read.log_start) {
            match partition.0 == Topic::Mixed
                && self.mix.has(Feature::Retention)
                && self.is_older(id, Topic::RETENTION)
            {
                true => count_feature(Feature::Retention),
                false => ensure!(
                    self.may_be_compacted(partition, id),
                    "no loss",
                    "{place} starts at {}, after {offset}",
                    read.log_start
                ),
            }
        }
    }

    /// Checks all that an in-sync replica returns with `read_committed`, when the outcome of each transaction is known.
    pub fn check_whole(&self, partition: Partition, read: &Read) {
        let (place, log) = (format!("{partition} on broker {}", read.broker), &self.logs[&partition]);
        ensure!(
            read.log_start >= log.deleted,
            "deletions stay",
            "{place} starts at {}, not at {}",
            read.log_start,
            log.deleted
        );
        let keys: BTreeSet<u64> = read.records.values().map(|id| self.records[*id].key).collect();
        for key in keys {
            let committed = log.by_key[&key].iter().filter(|id| self.outcome_of(**id) == Outcome::Committed);
            let last = committed.filter_map(|id| self.records[*id].offset).max().unwrap_or_default();
            if !read.records.contains_key(&last) {
                fail(
                    "last value of each key",
                    format!("{place} has an old value of key {key}, and not that at {last}"),
                );
            }
        }
    }
}

/// How many brokers have lost their memory since `time`.
fn crashed_since(time: Duration) -> usize {
    world(|world| world.hosts[..=BROKERS_MAX].iter().filter(|host| host.ended_at >= Some(time)).count())
}
