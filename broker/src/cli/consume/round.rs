//! One *round* of requests to a leader: it either locates partitions, or fetches from all of them with one request.

use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::{ClientError, FetchOffset, FetchOptions, ReplicaFetched, ResponseError};
use uuid::Uuid;

use super::cursor::{Cursor, End, OffsetReset, Position, Start, TopicPartition};
use super::reader::{Page, Reader, client_error};
use crate::cli::{is_refused, note_without_blocking};

const PARTITION_BYTES: i32 = 4 << 20;
const FETCH_BYTES: i32 = 8 << 20;
/// A round that has located partitions for this long ends, so that its progress is seen.
const LOCATE_TIME: Duration = Duration::from_millis(200);
/// The least time of a fetch without records. A broker does not wait if a partition has an error.
const IDLE_ROUND: Duration = Duration::from_millis(100);

/// What a round has found out about a partition.
pub enum Outcome {
    Located(Cursor),
    Fetched(Page),
    /// The position was not in the leader's log, and reading continues at this offset.
    Moved(i64),
}

/// The outcomes of a round. An error of the whole concerns all of its partitions.
pub type Outcomes = Result<Vec<(TopicPartition, Result<Outcome>)>, ClientError>;

pub async fn locate(reader: &mut Reader, partitions: Vec<(TopicPartition, Start)>, end: End) -> Outcomes {
    let began = Instant::now();
    let mut outcomes = Vec::new();
    for (at, start) in partitions {
        let located = Cursor::locate(reader, &at, start, end).await;
        outcomes.push((at, located.map(Outcome::Located)));
        if began.elapsed() >= LOCATE_TIME {
            break;
        }
    }
    Ok(outcomes)
}

pub struct Wanted {
    pub at: TopicPartition,
    pub topic_id: Uuid,
    pub position: Position,
}

pub struct Fetch {
    pub leader: i32,
    /// The broker fills its response in this order.
    pub partitions: Vec<Wanted>,
    pub wait: Duration,
    /// `None` if an offset that is out of range is an error.
    pub reset: Option<OffsetReset>,
}

impl Fetch {
    pub async fn run(self, reader: &mut Reader) -> Outcomes {
        let began = Instant::now();
        let options = FetchOptions {
            bytes_max: FETCH_BYTES,
            partition_bytes_max: PARTITION_BYTES,
            wait: self.wait,
            read_committed: reader.read_committed,
        };
        let offsets = self.partitions.iter().map(|Wanted { at: (topic, partition), topic_id, position }| {
            FetchOffset { topic, topic_id: *topic_id, partition: *partition, offset: position.next }
        });
        let offsets: Vec<_> = offsets.collect();
        let answers = reader.client.fetch_many(self.leader, &offsets, options).await?;

        // Otherwise an empty page may only mean that the response was full.
        let is_idle = answers.iter().flatten().all(|answer| answer.fetched.records.is_empty());
        let mut outcomes = Vec::new();
        for (Wanted { at, position, .. }, answer) in self.partitions.iter().zip(answers) {
            let page = page_of(reader, at, position.next, answer, is_idle).await;
            outcomes.push((at.clone(), self.outcome(reader, at, *position, page).await));
        }

        if is_idle {
            tokio::time::sleep(IDLE_ROUND.min(self.wait).saturating_sub(began.elapsed())).await;
        }
        Ok(outcomes)
    }

    async fn outcome(
        &self,
        reader: &mut Reader,
        at: &TopicPartition,
        position: Position,
        page: Result<Page>,
    ) -> Result<Outcome> {
        let may_be_truncated = match &page {
            Ok(page) => page.leader_epoch > position.leader_epoch,
            Err(error) => is_out_of_range(error),
        };
        if may_be_truncated && let Some(offset) = truncated_at(reader, at, position).await? {
            return Ok(Outcome::Moved(offset));
        }

        match (page, self.reset) {
            (Err(error), Some(reset)) if is_out_of_range(&error) => {
                let offset = reset.offset_in(&reader.bounds(at).await?);
                note_without_blocking(format_args!("{error}; continuing at offset {offset}"));
                Ok(Outcome::Moved(offset))
            }
            (page, _) => page.map(Outcome::Fetched),
        }
    }
}

async fn page_of(
    reader: &mut Reader,
    at: &TopicPartition,
    from: i64,
    answer: Result<ReplicaFetched, ClientError>,
    is_idle: bool,
) -> Result<Page> {
    let answer = answer?;
    let stable = answer.last_stable_offset;
    let mut page = Page::of(at, from, answer)?;
    if is_idle {
        reader.skip_gap(at, from, stable, &mut page).await?;
    }
    Ok(page)
}

/// The offset from which the leader lacks records that have been read, as after an unclean election. Unless reading goes back
/// there, the new records at their offsets are skipped.
async fn truncated_at(reader: &mut Reader, at: &TopicPartition, position: Position) -> Result<Option<i64>> {
    let (topic, partition) = at;
    let Some(leader_epoch) = position.leader_epoch else { return Ok(None) };
    let epoch_end = reader.client.epoch_end(topic, *partition, leader_epoch).await?;
    if !(0..position.next).contains(&epoch_end) {
        return Ok(None);
    }

    note_without_blocking(format_args!(
        "{topic}-{partition} was truncated: its new leader lacks the records from offset {epoch_end} on; continuing there"
    ));
    Ok(Some(epoch_end))
}

fn is_out_of_range(error: &anyhow::Error) -> bool {
    client_error(error).is_some_and(|error| is_refused(error, ResponseError::OffsetOutOfRange.code()))
}
