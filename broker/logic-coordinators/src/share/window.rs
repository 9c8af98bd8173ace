//! The records of a share-partition that are in flight, as ranges of offsets in the same state.
//!
//! A *share-partition* is a partition as one share group (KIP-932) reads it. A member *acquires* records: they are locked for it
//! until it acknowledges them or the lock ends. Records that were delivered often without success are *suspect*; see
//! `suspect_from`.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::BatchHeader;
use chronik_logic_data::log::AbortedTransaction;
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;

use super::acknowledgement::{Acknowledgement, Verdict};
use super::config::ShareConfig;
use super::{Snapshot, StoredRange, StoredState};

/// A window grows beyond its size to the end of a batch, but never beyond this, which limits the size of a snapshot.
pub const OFFSETS_MAX: i64 = 20_000;
/// Before the records in flight, a snapshot may have this many ranges that are done or wait for the dead-letter topic.
pub const WAITING_RANGES_MAX: usize = 4_000;

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Available,
    Acquired { member: Arc<str>, until_ms: i64 },
    Archiving,
    Done,
}

/// The offsets from `first` up to `end`, exclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    first: Offset,
    end: Offset,
    state: State,
    /// The delivery count, including the current delivery. 0 if the span is done.
    deliveries: i16,
}

/// The offsets of a batch that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub offsets: Range<Offset>,
    /// False for markers, and for aborted records that the group does not read.
    pub is_deliverable: bool,
}

impl Batch {
    pub fn of(header: &BatchHeader, aborted: &[AbortedTransaction]) -> Batch {
        let mut is_aborted = aborted.iter().any(|transaction| transaction.contains(header));
        simulated_bug!(AbortedRecordShared => is_aborted = false);
        Batch {
            offsets: header.base_offset..header.next_offset(),
            is_deliverable: !header.is_control() && header.record_count > 0 && !is_aborted,
        }
    }
}

/// The member that fetches, and its limits for the acquisition.
#[derive(Clone, Debug)]
pub struct Demand {
    pub member: Arc<str>,
    /// How many more records it takes. An acquisition lowers it.
    pub records: i64,
    /// Whether `records` is a limit even within a batch (KIP-1206).
    pub is_strict: bool,
    /// Acquired ranges end with the batch in which they reach this many offsets.
    pub range_size: i64,
}

/// Offsets that were given to a member, or that wait for the dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub offsets: Range<Offset>,
    pub deliveries: i16,
}

/// How many offsets have changed their state, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub delivered: u64,
    pub accepted: u64,
    pub released: u64,
    pub rejected: u64,
    /// Offsets that were archived because they reached the delivery limit.
    pub exhausted: u64,
}

/// The delivery state of one share-partition, from its start offset on.
#[derive(Clone, Debug)]
pub struct Window {
    start: Offset,
    /// Without gaps, from `start` on. The first is not done.
    spans: Vec<Span>,
    /// The records that last became suspect together. Not stored: without it, deliveries only shrink faster.
    suspects: Range<Offset>,
    version: u64,
    counts: Counts,
}

impl Window {
    /// The snapshot must have a start.
    pub fn new(snapshot: &Snapshot) -> Window {
        let mut window = Window {
            start: snapshot.start,
            spans: Vec::new(),
            suspects: 0..0,
            version: 0,
            counts: Counts::default(),
        };
        for range in &snapshot.ranges {
            simulated_bug!(ShareHoleSkipped => window.extend(range.first, State::Done, 0));
            window.extend(range.first, State::Available, 0);
            let state = match range.state {
                StoredState::Available => State::Available,
                StoredState::Done => State::Done,
                StoredState::Archiving => State::Archiving,
            };
            window.extend(range.last + 1, state, range.deliveries);
        }
        window.normalize();
        window
    }

    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::at(self.start);
        for span in &self.spans {
            let (state, deliveries) = match span.state {
                State::Available => (StoredState::Available, span.deliveries),
                State::Acquired { .. } => (StoredState::Available, span.deliveries - 1),
                State::Archiving => (StoredState::Archiving, span.deliveries),
                State::Done => (StoredState::Done, 0),
            };
            if (state, deliveries) != (StoredState::Available, 0) {
                snapshot.ranges.push(StoredRange {
                    first: span.first,
                    last: span.end - 1,
                    state,
                    deliveries,
                });
            }
        }
        snapshot
    }

    /// Rises with each change that has to be stored.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The counts since the last call.
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    fn end(&self) -> Offset {
        self.spans.last().map_or(self.start, |span| span.end)
    }

    /// The offset from which the window's size counts. Records that wait for the dead-letter topic do not count, since
    /// the group's progress may be needed to free space for them.
    fn base(&self) -> Offset {
        let decided =
            self.spans.iter().take_while(|span| matches!(span.state, State::Archiving | State::Done));
        decided.take(WAITING_RANGES_MAX).last().map_or(self.start, |span| span.end)
    }

    /// The first offset that can be acquired; `None` while the window is full.
    pub fn next_offset(&self, config: &ShareConfig) -> Option<Offset> {
        let available = self.spans.iter().find(|span| span.state == State::Available);
        available.map(|span| span.first).or((self.end() - self.base() < config.window).then(|| self.end()))
    }

    /// Acquires records of the batches that a read from the offset `from` has returned. Offsets between them have no records.
    /// Returns the acquired ranges, and lowers `demand.records`: to 0 if the member is to get nothing more with them.
    pub fn acquire(
        &mut self,
        from: Offset,
        batches: &[Batch],
        demand: &mut Demand,
        config: &ShareConfig,
        now_ms: i64,
    ) -> Vec<Delivery> {
        let mut acquired = Vec::new();
        let mut at = from;
        let lock =
            State::Acquired { member: demand.member.clone(), until_ms: now_ms + i64::from(config.lock_ms) };
        // Records are *suspect* once they have been delivered `suspect_from` times: one of them may crash its consumers. If
        // the next records are suspect, this delivery has only those before `suspects_end`.
        let suspects_end = self.suspects_end(from, config);
        let limit = suspects_end.unwrap_or(Offset::MAX);

        for Batch { offsets, is_deliverable } in batches {
            // Beyond the window's end, continuing would skip offsets that the window has not taken in.
            if at > self.end() || at >= limit || demand.records <= 0 {
                break;
            }

            // Offsets without records, and batches that nobody may get, are done without a delivery.
            self.skip(at..if *is_deliverable { offsets.start } else { offsets.end });
            if *is_deliverable {
                // A window that is not full grows to take in the whole batch, up to `OFFSETS_MAX`. Only a strict demand,
                // whose limit applies even within a batch (KIP-1206), keeps it to its configured size.
                if offsets.end > self.end() && self.end() - self.base() < config.window {
                    let size = if demand.is_strict { config.window } else { OFFSETS_MAX };
                    self.extend(offsets.end.min(self.base() + size), State::Available, 0);
                }

                let end = offsets.end.min(limit);
                let wanted = offsets.start.max(at).min(end)..end;
                // A delivery of suspect records withholds none (`i16::MAX`); any other stops before the first suspect one.
                let withheld_from = if suspects_end.is_some() { i16::MAX } else { suspect_from(config) };
                self.acquire_in(&wanted, &lock, demand, withheld_from, &mut acquired);
            }

            at = at.max(offsets.end);
            // Otherwise each of many small batches would leave a span.
            self.normalize();
        }

        // Suspect records are delivered alone, so that they take no others with them if they fail again.
        if suspects_end.is_some() && !acquired.is_empty() {
            demand.records = 0;
        }
        acquired
    }

    /// If the next records are suspect, where their delivery ends. Each delivery is half the size of the one before,
    /// and the last has one record.
    fn suspects_end(&mut self, from: Offset, config: &ShareConfig) -> Option<Offset> {
        let span = self.spans.iter().find(|span| span.end > from && span.state == State::Available)?;
        let Span { end, deliveries, .. } = *span;
        let first = span.first.max(from);
        if deliveries < suspect_from(config) {
            return None;
        } else if deliveries + 1 >= config.deliveries_max {
            return Some(first + 1);
        }
        if !self.suspects.contains(&first) {
            self.suspects = first..end;
        }
        let count = (self.suspects.end - self.suspects.start) >> (deliveries - suspect_from(config) + 1);
        Some(end.min(first + count.max(1)))
    }

    /// Gives the available records of one batch the `lock`, and adds them to `acquired`. Stops before records that were
    /// delivered `withheld_from` times or more.
    fn acquire_in(
        &mut self,
        batch: &Range<Offset>,
        lock: &State,
        demand: &mut Demand,
        withheld_from: i16,
        acquired: &mut Vec<Delivery>,
    ) {
        for index in self.indexes(batch) {
            let Span { first, end, deliveries, state: State::Available } = self.spans[index] else {
                continue;
            };
            // Suspect records must not be delivered with others, so a member that has got some already gets no more.
            if deliveries >= withheld_from {
                if !acquired.is_empty() {
                    demand.records = 0;
                }
                return;
            }

            let count = if demand.is_strict { demand.records.min(end - first) } else { end - first };
            self.split(first + count);
            let deliveries = deliveries.saturating_add(1);
            self.spans[index].state = lock.clone();
            self.spans[index].deliveries = deliveries;
            demand.records -= count;
            self.counts.delivered += count.unsigned_abs();

            // Adjacent records with the same delivery count are one range in the response. Unless the demand is strict, a
            // range is not continued once it has `range_size` offsets, which is the request's `batch_size`.
            let continues = |last: &&mut Delivery| {
                let is_full = !demand.is_strict && first - last.offsets.start >= demand.range_size;
                last.offsets.end == first && last.deliveries == deliveries && !is_full
            };
            match acquired.last_mut().filter(continues) {
                Some(last) => last.offsets.end += count,
                None => acquired.push(Delivery { offsets: first..first + count, deliveries }),
            }

            if demand.is_strict && demand.records <= 0 {
                return;
            }
        }
    }

    /// Marks these offsets as done without a delivery, unless they are acquired or wait for the dead-letter topic.
    fn skip(&mut self, offsets: Range<Offset>) {
        if offsets.is_empty() {
            return;
        }
        let mut is_changed = offsets.end > self.end();
        for index in self.indexes(&offsets) {
            let span = &mut self.spans[index];
            if span.state == State::Available {
                span.state = State::Done;
                is_changed = true;
            }
        }
        self.extend(offsets.end, State::Done, 0);
        self.version += u64::from(is_changed);
        self.normalize();
    }

    /// Applies all of a member's acknowledgements, or none. Those of offsets below the window have no effect.
    ///
    /// # Errors
    /// Kafka's error if the member does not hold one of the records.
    pub fn acknowledge(
        &mut self,
        member: &str,
        all: &[Acknowledgement],
        config: &ShareConfig,
        now_ms: i64,
    ) -> Result<(), (ResponseError, &'static str)> {
        let all = &all[all.partition_point(|acknowledgement| acknowledgement.last < self.start)..];
        for acknowledgement in all {
            self.check(member, acknowledgement, config)?;
        }

        for Acknowledgement { first, last, verdict } in all {
            for index in self.indexes(&(*first..last + 1)) {
                let span = &mut self.spans[index];
                match (verdict, &mut span.state) {
                    (Verdict::Renew, State::Acquired { until_ms, .. }) => {
                        *until_ms = now_ms + i64::from(config.lock_ms)
                    }
                    (Verdict::Release, _) => span.release(config, &mut self.counts),
                    (Verdict::Reject, _) => {
                        span.archive(config);
                        self.counts.rejected += span.len();
                    }
                    _ => {
                        span.state = State::Done;
                        self.counts.accepted += if *verdict == Verdict::Accept { span.len() } else { 0 };
                    }
                }
            }
        }

        // Locks are not stored, so a renewal needs no new snapshot.
        self.version +=
            u64::from(all.iter().any(|acknowledgement| acknowledgement.verdict != Verdict::Renew));
        self.normalize();
        Ok(())
    }

    fn check(
        &self,
        member: &str,
        acknowledgement: &Acknowledgement,
        config: &ShareConfig,
    ) -> Result<(), (ResponseError, &'static str)> {
        let invalid = |why| Err((ResponseError::InvalidRecordState, why));
        if self.spans.is_empty() {
            return invalid("No records are acquired.");
        } else if acknowledgement.last >= self.end() {
            return Err((ResponseError::InvalidRequest, "The offsets are beyond the acquired records."));
        }

        let spans = self.spans[self.spans.partition_point(|span| span.end <= acknowledgement.first)..].iter();
        for span in spans.take_while(|span| span.first <= acknowledgement.last) {
            match &span.state {
                State::Acquired { member: owner, .. } if **owner == *member => {}
                State::Acquired { .. } => return invalid("Another member has acquired the record."),
                _ => return invalid("The record is not acquired. Its lock may have expired."),
            }
        }

        if acknowledgement.verdict == Verdict::Renew && !config.may_renew {
            return invalid(
                "The group does not allow renewing locks: share.renew.acknowledge.enable is false.",
            );
        }
        Ok(())
    }

    /// Releases the records whose member and end of the lock match.
    pub fn release(&mut self, config: &ShareConfig, matches: impl Fn(&str, i64) -> bool) {
        for span in &mut self.spans {
            if matches!(&span.state, State::Acquired { member, until_ms } if matches(member, *until_ms)) {
                span.release(config, &mut self.counts);
                self.version += 1;
            }
        }
        self.normalize();
    }

    /// When the next lock ends.
    pub fn next_expiry_ms(&self) -> Option<i64> {
        let ends = self.spans.iter().filter_map(|span| match span.state {
            State::Acquired { until_ms, .. } => Some(until_ms),
            _ => None,
        });
        ends.min()
    }

    /// The records below `log_start` were deleted. Those that members hold, or that wait for the dead-letter topic, may
    /// still become dead letters.
    pub fn advance(&mut self, log_start: Offset) {
        if log_start <= self.start {
            return;
        }
        let mut is_changed = log_start > self.end();
        for index in self.indexes(&(self.start..log_start)) {
            let span = &mut self.spans[index];
            if span.state == State::Available {
                span.state = State::Done;
                is_changed = true;
            }
        }
        self.extend(log_start, State::Done, 0);
        self.version += u64::from(is_changed);
        self.normalize();
    }

    /// The records that wait for the dead-letter topic.
    pub fn archiving(&self) -> impl Iterator<Item = Delivery> {
        let spans = self.spans.iter().filter(|span| span.state == State::Archiving);
        spans.map(|span| Delivery { offsets: span.first..span.end, deliveries: span.deliveries })
    }

    /// These records of [`Window::archiving`] are in the dead-letter topic.
    pub fn archived(&mut self, offsets: &Range<Offset>) {
        for index in self.indexes(offsets) {
            self.spans[index].state = State::Done;
        }
        self.version += 1;
        self.normalize();
    }

    fn extend(&mut self, end: Offset, state: State, deliveries: i16) {
        let first = self.end();
        if end > first {
            self.spans.push(Span { first, end, state, deliveries });
        }
    }

    /// Makes a span begin at this offset, if it is in the window. Returns the index of the first span from there on.
    fn split(&mut self, at: Offset) -> usize {
        let index = self.spans.partition_point(|span| span.end <= at);
        let Some(span) = self.spans.get_mut(index).filter(|span| span.first < at) else { return index };
        let second = Span { first: at, ..span.clone() };
        span.end = at;
        self.spans.insert(index + 1, second);
        index + 1
    }

    /// Splits spans at both ends of `offsets`, and returns the indexes of the spans between them.
    fn indexes(&mut self, offsets: &Range<Offset>) -> Range<usize> {
        self.split(offsets.start)..self.split(offsets.end)
    }

    /// Merges equal neighbours, and moves the start past what is done.
    fn normalize(&mut self) {
        for span in self.spans.iter_mut().filter(|span| span.state == State::Done) {
            span.deliveries = 0;
        }
        self.spans.dedup_by(|span, before| {
            let is_equal = span.state == before.state && span.deliveries == before.deliveries;
            if is_equal {
                before.end = span.end;
            }
            is_equal
        });
        if self.spans.first().is_some_and(|span| span.state == State::Done) {
            self.start = self.spans.remove(0).end;
        }
    }
}

/// After this many deliveries, records are suspect: they are delivered in ever smaller ranges, so that a record which
/// crashes its consumers takes no others with it.
fn suspect_from(config: &ShareConfig) -> i16 {
    ((config.deliveries_max + 1) / 2).max(2)
}

impl Span {
    fn len(&self) -> u64 {
        self.end.abs_diff(self.first)
    }

    fn release(&mut self, config: &ShareConfig, counts: &mut Counts) {
        if self.deliveries < config.deliveries_max {
            self.state = State::Available;
            counts.released += self.len();
        } else {
            self.archive(config);
            counts.exhausted += self.len();
        }
    }

    fn archive(&mut self, config: &ShareConfig) {
        self.state = if config.dead_letter_topic.is_some() { State::Archiving } else { State::Done };
    }
}
