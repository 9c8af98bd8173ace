//! The batches that are sent to both brokers, and the expected results of compaction.

use std::collections::{BTreeSet, HashMap};

use anyhow::Result;
use bytes::Bytes;
use chronik_base_protocol::compression::Codec;
use chronik_client::{BatchBuilder, NewRecord, Producer};

/// A record to be sent.
#[derive(Debug, Clone, Default)]
pub struct Sent {
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(&'static str, Option<&'static [u8]>)>,
    /// The timestamp, relative to the start of the round.
    pub time_ms: i64,
}

impl Sent {
    pub fn put(key: &str, value: &str) -> Self {
        Self { key: Some(key.into()), value: Some(value.into()), ..Self::default() }
    }

    pub fn tombstone(key: &str) -> Self {
        Self { key: Some(key.into()), ..Self::default() }
    }

    pub fn keyless(value: &str) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    pub fn at(mut self, time_ms: i64) -> Self {
        self.time_ms = time_ms;
        self
    }

    pub fn header(mut self, name: &'static str, value: Option<&'static [u8]>) -> Self {
        self.headers.push((name, value));
        self
    }
}

/// A batch to be sent.
#[derive(Debug, Clone)]
pub struct Batch {
    /// The number of the idempotent producer that sends it, if any.
    pub producer: Option<usize>,
    pub codec: Codec,
    pub records: Vec<Sent>,
}

impl Batch {
    pub fn of(records: impl Into<Vec<Sent>>) -> Self {
        Self { producer: None, codec: Codec::None, records: records.into() }
    }

    pub fn by(mut self, producer: usize) -> Self {
        self.producer = Some(producer);
        self
    }

    pub fn compressed(mut self, codec: Codec) -> Self {
        self.codec = codec;
        self
    }

    /// Encodes the batch. `sender` is the producer and the first sequence number.
    ///
    /// # Errors
    /// When the batch cannot be compressed.
    pub fn build(&self, begins_ms: i64, sender: Option<(Producer, i32)>) -> Result<Bytes> {
        let mut builder = BatchBuilder::new();
        if let Some((producer, sequence)) = sender {
            builder = builder.producer(producer, sequence);
        }
        for Sent { key, value, headers, time_ms } in &self.records {
            let timestamp = begins_ms + time_ms;
            builder.push(NewRecord { timestamp, key: key.as_deref(), value: value.as_deref(), headers });
        }
        Ok(builder.build_compressed(self.codec)?)
    }
}

/// Which records must remain after a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remaining {
    /// All, since the log must not be compacted.
    Everything,
    /// The newest record of each key, including tombstones.
    Newest,
    /// The newest record of each key, except tombstones.
    Values,
    /// Not checked, since tombstones can be removed at any moment.
    Unsure,
}

/// A round of a case: some batches, and the actions before and after sending them.
#[derive(Debug, Clone)]
pub struct Round {
    /// Settings of the topic that are altered at the beginning.
    pub alter: &'static [(&'static str, &'static str)],
    /// Whether retention deletes all records because of these settings, which is waited for.
    pub empties: bool,
    /// The batches, in order. The last two contain the witness and the closing record.
    pub batches: Vec<Batch>,
    pub left: Remaining,
}

/// A test case with its own topic, which has one partition.
#[derive(Debug, Clone)]
pub struct Case {
    pub name: &'static str,
    pub settings: Vec<(&'static str, &'static str)>,
    pub rounds: [Round; 2],
    /// Batches that both brokers must reject, sent at the end.
    pub refused: Vec<Batch>,
}

/// The key of a record that is immediately overwritten by another one. When it has been removed, compaction has processed
/// all records of the round.
const WITNESS: &str = "~witness";
/// The timestamp of the last record in a round. It is late enough for Kafka to begin a new segment, so that all earlier
/// records are in closed ones.
const CLOSING_TIME_MS: i64 = 30_000;

/// Describes the result of a batch that was accepted, or recognized as a duplicate.
pub fn acknowledged_at(base: i64) -> String {
    format!("offset {base}")
}

impl Round {
    pub fn of(batches: impl Into<Vec<Batch>>, left: Remaining) -> Self {
        let mut batches = batches.into();
        batches.push(Batch::of([Sent::put(WITNESS, "first"), Sent::put(WITNESS, "second")]));
        batches.push(Batch::of([]));
        Self { alter: &[], empties: false, batches, left }
    }

    pub fn altering(mut self, alter: &'static [(&'static str, &'static str)]) -> Self {
        self.alter = alter;
        self
    }

    pub fn emptying(mut self) -> Self {
        self.empties = true;
        self
    }

    fn len(&self) -> i64 {
        self.batches.iter().map(|batch| batch.records.len() as i64).sum()
    }

    /// All batches except the last one, and the last one with the closing record.
    pub fn split(&self) -> (&[Batch], &[Batch]) {
        self.batches.split_at(self.batches.len().saturating_sub(1))
    }
}

impl Case {
    pub fn new(name: &'static str, rounds: [Round; 2]) -> Self {
        let mut case = Self { name, settings: Vec::new(), rounds, refused: Vec::new() };
        for (number, round) in case.rounds.iter_mut().enumerate() {
            if let Some(closing) = round.batches.last_mut() {
                closing.records.push(Sent::put(&format!("~end-{number}"), "").at(CLOSING_TIME_MS));
            }
        }
        case
    }

    pub fn with(mut self, settings: &[(&'static str, &'static str)]) -> Self {
        self.settings.extend(settings);
        self
    }

    pub fn refusing(mut self, refused: impl Into<Vec<Batch>>) -> Self {
        self.refused = refused.into();
        self
    }

    pub fn topic(&self) -> String {
        format!("compare-{}", self.name)
    }

    /// `delete.retention.ms`.
    pub fn delete_retention_ms(&self) -> i64 {
        let set = self.settings.iter().rev().find(|(name, _)| *name == "delete.retention.ms");
        set.and_then(|(_, value)| value.parse().ok()).unwrap_or_default()
    }

    /// Every batch of the rounds up to this one, with its first offset and its round.
    fn batches(&self, round: usize) -> impl Iterator<Item = (i64, usize, &Batch)> {
        let batches = self.rounds.iter().take(round + 1).enumerate();
        let batches = batches.flat_map(|(number, round)| round.batches.iter().map(move |b| (number, b)));
        batches.scan(0, |end, (number, batch)| {
            let base = *end;
            *end += batch.records.len() as i64;
            Some((base, number, batch))
        })
    }

    /// The end offset after a round.
    pub fn end(&self, round: usize) -> i64 {
        self.rounds.iter().take(round + 1).map(Round::len).sum()
    }

    /// The offset of the witness of a round.
    pub fn witness(&self, round: usize) -> i64 {
        // The witness is followed by its successor and the closing record.
        self.end(round) - 3
    }

    /// The start offset after a round.
    pub fn start(&self, round: usize) -> i64 {
        let empties = self.rounds.iter().take(round + 1).rposition(|round| round.empties);
        empties.filter(|number| *number > 0).map_or(0, |number| self.end(number - 1))
    }

    /// The last batch of a producer, and its base offset.
    fn last_batch_of(&self, producer: usize, round: usize) -> Option<(i64, &Batch)> {
        let of = self.batches(round).filter(|(_, _, batch)| batch.producer == Some(producer));
        of.last().map(|(base, _, batch)| (base, batch))
    }

    /// The base offset of a producer's last batch.
    pub fn last_of(&self, producer: usize, round: usize) -> Option<i64> {
        self.last_batch_of(producer, round).map(|(base, _)| base)
    }

    /// The expected results when the last batch of each producer is sent again, and of the batches that must be rejected.
    pub fn retry_results(&self) -> Vec<String> {
        let again = (0..).map_while(|producer| self.last_batch_of(producer, 1));
        let refused = self.refused.iter().map(|batch| (-1, batch));
        let all = again.chain(refused);
        let has_keys = |batch: &Batch| batch.records.iter().all(|record| record.key.is_some());
        let answer = |(base, batch)| {
            // Records are validated before duplicates are detected.
            if has_keys(batch) { acknowledged_at(base) } else { "INVALID_RECORD".to_owned() }
        };
        all.map(answer).collect()
    }

    /// The offsets that must remain after a round; `None` if they are not determined.
    pub fn left(&self, round: usize) -> Option<BTreeSet<i64>> {
        let left = self.rounds.get(round)?.left;
        let start = self.start(round);
        let sent = self.batches(round).flat_map(|(base, _, batch)| (base..).zip(&batch.records));
        let sent = sent.filter(|(offset, _)| *offset >= start);
        let mut newest = HashMap::new();
        match left {
            Remaining::Everything => return Some(sent.map(|(offset, _)| offset).collect()),
            Remaining::Unsure => return None,
            Remaining::Newest | Remaining::Values => {
                for (offset, record) in sent {
                    if let Some(key) = &record.key {
                        newest.insert(key, (offset, record.value.is_some()));
                    }
                }
            }
        }
        let stays = |has_value: bool| has_value || left == Remaining::Newest;
        Some(newest.into_values().filter(|(_, has_value)| stays(*has_value)).map(|(o, _)| o).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn case(left: Remaining) -> Case {
        let first = Round::of(
            [
                Batch::of([Sent::put("a", "1"), Sent::put("b", "1")]).by(0),
                Batch::of([Sent::tombstone("a"), Sent::keyless("x")]),
            ],
            left,
        );
        Case::new("test", [first, Round::of([Batch::of([Sent::put("b", "2")]).by(0)], Remaining::Newest)])
    }

    #[test]
    fn the_model_keeps_the_newest_of_each_key() {
        let left =
            |left, round| case(left).left(round).map(|offsets| offsets.into_iter().collect::<Vec<_>>());
        assert_eq!(left(Remaining::Everything, 0), Some((0..7).collect()));
        assert_eq!(left(Remaining::Newest, 0), Some(vec![1, 2, 5, 6]));
        assert_eq!(left(Remaining::Values, 0), Some(vec![1, 5, 6]));
        assert_eq!(left(Remaining::Unsure, 0), None);
        assert_eq!(left(Remaining::Newest, 1), Some(vec![2, 6, 7, 9, 10]));
    }

    #[test]
    fn offsets_continue_in_the_second_round() {
        let mut case = case(Remaining::Newest);
        assert_eq!([0, 1].map(|round| (case.witness(round), case.end(round))), [(4, 7), (8, 11)]);
        assert_eq!([0, 1].map(|round| case.last_of(0, round)), [Some(0), Some(7)]);
        assert_eq!((case.last_of(1, 1), case.start(1)), (None, 0));
        assert_eq!(
            case.clone().refusing([Batch::of([Sent::keyless("x")])]).retry_results(),
            ["offset 7", "INVALID_RECORD"]
        );
        case.rounds[1].empties = true;
        assert_eq!((case.start(0), case.start(1)), (0, 7));
        assert_eq!(case.left(1).map(|left| left.len()), Some(3));
    }
}
