//! Fetches from partitions in turn, prints their records, and knows when to stop.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::{Batch, ClientError, Record, ResponseError};

use super::reader::{Reader, WAIT_MS};
use crate::cli::retry::note_wait;
use crate::cli::topics::NO_SUCH_TOPIC;
use crate::cli::{is_refused, note};

const FETCH_BYTES: i32 = 4 << 20;
/// The least time between two rounds without records.
const IDLE_ROUND: Duration = Duration::from_millis(100);

pub trait Printer {
    fn print(&mut self, at: (&str, i32), batch: &Batch, record: &Record) -> io::Result<()>;

    fn flush(&mut self) -> io::Result<()>;
}

/// Where to stop in each partition.
#[derive(Debug, Clone, Copy)]
pub struct End {
    /// Whether to wait for new records, instead of stopping at the end that the partition has at first.
    pub waits: bool,
    pub before_offset: Option<i64>,
    /// In milliseconds since 1970.
    pub before_time: Option<i64>,
}

impl End {
    pub const NEVER: End = End { waits: true, before_offset: None, before_time: None };
}

/// The position in a partition.
pub struct Cursor {
    pub topic: String,
    pub partition: i32,
    /// All records before this offset are printed.
    pub next: i64,
    end: End,
    /// The leader epoch of the last batch that was read.
    pub leader_epoch: Option<i32>,
}

impl Cursor {
    pub fn new((topic, partition): (&str, i32), next: i64) -> Cursor {
        Cursor { topic: topic.to_owned(), partition, next, end: End::NEVER, leader_epoch: None }
    }

    /// Makes it stop at `end`, in a partition that has these `bounds` now.
    pub fn until(self, end: End, bounds: &Range<i64>) -> Cursor {
        let limits = end.before_offset.into_iter().chain((!end.waits).then_some(bounds.end));
        Cursor { end: End { before_offset: limits.min(), ..end }, ..self }
    }

    pub fn at(&self) -> (&str, i32) {
        (&self.topic, self.partition)
    }

    pub fn is_done(&self) -> bool {
        self.end.before_offset.is_some_and(|end| self.next >= end)
    }

    /// Goes back if the leader lacks records that have been read, as after an unclean election. Otherwise the new
    /// records at their offsets would be skipped. Returns whether it has gone back.
    async fn rewind_if_truncated(&mut self, reader: &mut Reader<'_>) -> Result<bool> {
        let Some(leader_epoch) = self.leader_epoch else { return Ok(false) };
        let epoch_end = reader.client.epoch_end(&self.topic, self.partition, leader_epoch).await?;
        if !(0..self.next).contains(&epoch_end) {
            return Ok(false);
        }

        let (topic, partition) = self.at();
        note(format_args!(
            "{topic}-{partition} was truncated: its new leader lacks the records from offset {epoch_end} on; continuing there"
        ));
        self.next = epoch_end;
        self.leader_epoch = None;
        Ok(true)
    }
}

/// Where a partition continues when its offset is not in the log, as with Kafka's `auto.offset.reset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
}

impl OffsetReset {
    pub fn offset_in(self, bounds: &Range<i64>) -> i64 {
        match self {
            OffsetReset::Earliest => bounds.start,
            OffsetReset::Latest => bounds.end,
        }
    }
}

pub struct Poller<P> {
    printer: P,
    printed: u64,
    max: u64,
    timeout: Duration,
    last_record: Instant,
    has_timed_out: bool,
    /// `None` if an error of one partition ends the reading.
    recovery: Option<OffsetReset>,
    has_noted_wait: bool,
}

impl<P: Printer> Poller<P> {
    /// It is done after `max` records, or when none has arrived for `timeout_ms`.
    pub fn new(printer: P, max: Option<u64>, timeout_ms: Option<u64>) -> Self {
        Poller {
            printer,
            printed: 0,
            max: max.unwrap_or(u64::MAX),
            timeout: timeout_ms.map_or(Duration::MAX, Duration::from_millis),
            last_record: Instant::now(),
            has_timed_out: false,
            recovery: None,
            has_noted_wait: false,
        }
    }

    /// Like Kafka's consumer, it then reads the other partitions while one is unavailable, and resets offsets that are
    /// out of range.
    pub fn with_recovery(self, reset: OffsetReset) -> Self {
        Poller { recovery: Some(reset), ..self }
    }

    pub fn printed(&self) -> u64 {
        self.printed
    }

    pub fn is_done(&self) -> bool {
        self.printed >= self.max || self.has_timed_out
    }

    /// Leaves out the time that finding the partitions has taken.
    pub fn restart_timeout(&mut self) {
        self.last_record = Instant::now();
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.printer.flush()
    }

    /// Fetches once from each partition that has not reached its end.
    pub async fn poll(&mut self, reader: &mut Reader<'_>, cursors: &mut [Cursor]) -> Result<()> {
        let began = Instant::now();
        let is_alone = cursors.len() == 1;
        let mut has_advanced = false;
        for cursor in cursors.iter_mut().filter(|cursor| !cursor.is_done()) {
            // Waiting for new records in one partition would hold up the others.
            let wait_ms = if !cursor.end.waits || is_alone { WAIT_MS } else { 0 };
            let left_ms = self.timeout.saturating_sub(self.last_record.elapsed()).as_millis();
            let before = cursor.next;
            let wait_ms = wait_ms.min(i32::try_from(left_ms).unwrap_or(i32::MAX));
            match self.recovery {
                Some(reset) => self.advance_or_recover(reader, cursor, wait_ms, reset).await?,
                None => self.advance(reader, cursor, wait_ms).await?,
            }
            self.flush()?;
            has_advanced |= cursor.next != before || cursor.is_done();
            if self.is_done() {
                break;
            }
        }

        if has_advanced {
            self.restart_timeout();
        } else if self.last_record.elapsed() >= self.timeout {
            self.has_timed_out = true;
        } else {
            tokio::time::sleep(IDLE_ROUND.saturating_sub(began.elapsed())).await;
        }
        Ok(())
    }

    async fn advance_or_recover(
        &mut self,
        reader: &mut Reader<'_>,
        cursor: &mut Cursor,
        wait_ms: i32,
        reset: OffsetReset,
    ) -> Result<()> {
        let usual = reader.client.set_retry_limit(Duration::ZERO);
        let result = self.advance(reader, cursor, wait_ms).await;
        reader.client.set_retry_limit(usual);

        match result.as_ref().err().and_then(|error| error.downcast_ref::<ClientError>()) {
            // A leader may not know a new partition yet.
            Some(error) if error.is_transient() || is_refused(error, NO_SUCH_TOPIC) => {
                if !std::mem::replace(&mut self.has_noted_wait, true) {
                    note_wait(error);
                }
                Ok(())
            }
            Some(error) if is_out_of_range(error) => {
                cursor.next = reset.offset_in(&reader.bounds(cursor.at()).await?);
                cursor.leader_epoch = None;
                note(format_args!("{error}; continuing at offset {}", cursor.next));
                Ok(())
            }
            _ => result,
        }
    }

    async fn advance(&mut self, reader: &mut Reader<'_>, cursor: &mut Cursor, wait_ms: i32) -> Result<()> {
        let page = reader.read(cursor.at(), cursor.next, FETCH_BYTES, wait_ms).await;
        let may_be_truncated = match &page {
            Ok(page) => page.leader_epoch > cursor.leader_epoch,
            Err(error) => error.downcast_ref().is_some_and(is_out_of_range),
        };
        if may_be_truncated && cursor.rewind_if_truncated(reader).await? {
            return Ok(());
        }

        let page = page?;
        let wanted = cursor.next..cursor.end.before_offset.unwrap_or(i64::MAX);
        for batch in &page.batches {
            for record in batch.records()?.iter().filter(|record| wanted.contains(&record.offset)) {
                if cursor.end.before_time.is_some_and(|time| record.timestamp >= time) {
                    cursor.end.before_offset = Some(cursor.next);
                    return Ok(());
                }

                self.printer.print(cursor.at(), batch, record)?;
                self.printed += 1;
                cursor.next = record.offset + 1;
                cursor.leader_epoch = Some(batch.leader_epoch);
                if self.is_done() {
                    return Ok(());
                }
            }
        }

        // A group commits this position, so it must not pass records that were left out.
        cursor.next = page.next.min(wanted.end);
        if cursor.next == page.next {
            cursor.leader_epoch = page.leader_epoch.or(cursor.leader_epoch);
        }
        Ok(())
    }
}

fn is_out_of_range(error: &ClientError) -> bool {
    is_refused(error, ResponseError::OffsetOutOfRange.code())
}
