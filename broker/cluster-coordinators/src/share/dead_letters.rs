//! Writes the records that a share group could not process to its dead-letter topic. They stay in the window until that
//! is committed.
//!
//! The *window* has the state of a share-partition's records in flight; those that wait for this module are *archiving*. A
//! *letter* is the record in the dead-letter topic that stands for one of them.

use std::iter::Peekable;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_logging::LineLimit;
use chronik_base_protocol::compression;
use chronik_base_protocol::ids::{BrokerId, Offset, TopicIdPartition};
use chronik_base_protocol::record_batch::{
    self, BatchLimits, Batches, Crc, HEADER_LEN, Origin, RecordIter, check_produced,
};
use chronik_cluster_peer::message::share::ShareRequest;
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_controller::{BrokerRequest, ControllerError, dead_letter_topic};
use chronik_logic_coordinators::share::config::ShareConfig;
use chronik_logic_coordinators::share::dead_letter::DeadLetterBatch;
use chronik_logic_coordinators::share::window::Delivery;
use chronik_logic_data::blob::Blob;
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::metadata::config::TimestampType;
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use chronik_store_disk::handle::Acks;
use chronik_store_disk::partition::{Acknowledge, ReadError};
use kafka_protocol::error::ResponseError;
use tokio::time::{sleep, timeout};

use super::{SharePartition, Shares};

const RETRY: Duration = Duration::from_millis(500);
/// How many times the pause between attempts doubles. It grows because each attempt writes the state.
const DOUBLINGS_MAX: u64 = 5;
/// Fewer failures in a row are not logged: the topic may be new, or getting another leader.
const WARN_FROM: u64 = 4;
const WRITE_LIMIT: Duration = Duration::from_secs(10);
/// The maximum size of the records that are read at a time, and of a batch of dead letters unless one letter is larger.
const BYTES_MAX: usize = 1 << 20;
/// The largest batch of dead letters, which still fits into a message to another broker.
const BATCH_BYTES_MAX: usize = 32 << 20;

static WARNINGS: LineLimit = LineLimit::new();

/// Where a group's dead letters go. A change ends the pause after a failure.
#[derive(PartialEq)]
struct Destination {
    config: ShareConfig,
    /// `None` unless the group has a dead-letter topic that can be used.
    topic: Option<Arc<TopicImage>>,
}

/// Writes letters for the waiting records, and then marks those as archived in the window. A failure is retried after a
/// growing pause. Runs as long as the share-partition is open.
pub(super) async fn run(shares: &Shares, partition: &SharePartition) {
    let mut stored = partition.stored.subscribe();
    let mut failures = 0;
    loop {
        let (waiting, version): (Vec<Delivery>, _) = match &partition.state().window {
            Some(window) => (window.archiving().collect(), window.version()),
            None => return,
        };
        if waiting.is_empty() {
            // Waits for the next stored window. This cannot fail, since the partition has the sender.
            let _ = stored.changed().await;
            continue;
        }

        // The window that marks the records as waiting is stored first. Otherwise the next leader might deliver a record
        // that has a letter.
        if partition.until_stored(version).await.is_err() {
            return;
        }
        // The group's state for this partition may have been reset while the records waited. The lease (the leader's right
        // to deliver records) is renewed by a write of that state, which reveals such a reset.
        partition.until_leased().await;

        let tried = destination(shares, partition);
        match dispose_of(shares, partition, &tried.config, waiting).await {
            Ok(done) => {
                failures = 0;
                partition.change(&tried.config, |window| {
                    for offsets in &done {
                        window.archived(offsets);
                    }
                });
            }
            Err(e) => {
                shares.metrics.dead_letter_failures.inc();
                failures += 1;
                if failures >= WARN_FROM {
                    warn_of_failure(partition, &e);
                }
                pause(shares, partition, &tried, failures).await;
            }
        }
    }
}

/// Writes letters for the first waiting records, or drops all if the group has no topic for them. Returns their offsets.
async fn dispose_of(
    shares: &Shares,
    partition: &SharePartition,
    config: &ShareConfig,
    waiting: Vec<Delivery>,
) -> Result<Vec<Range<Offset>>> {
    // A group that reads its own dead letters would multiply them.
    let is_source = |name: &&String| {
        shares.metadata.image().topic(name).is_some_and(|topic| topic.id == partition.key.partition.topic_id)
    };
    let Some(topic) = config.dead_letter_topic.as_ref().filter(|name| !is_source(name)) else {
        return Ok(waiting.into_iter().map(|delivery| delivery.offsets).collect());
    };

    let written = timeout(WRITE_LIMIT, write(shares, partition, topic, config, waiting)).await;
    written
        .unwrap_or_else(|_| Err(anyhow!("the write timed out")))
        .with_context(|| format!("cannot write to {topic}"))
}

fn warn_of_failure(partition: &SharePartition, error: &anyhow::Error) {
    let group = &partition.key.group;
    let line =
        || format!("the dead letters of share group {group:?} are not written yet, retrying: {error:#}");
    if let Some(line) = WARNINGS.admit(line) {
        tracing::warn!("{line}");
    }
}

/// Waits longer after each failure in a row, but only until the destination changes: somebody may have mended it.
async fn pause(shares: &Shares, partition: &SharePartition, tried: &Destination, failures: u64) {
    for _ in 0..1_u32 << (failures - 1).min(DOUBLINGS_MAX) {
        sleep(RETRY).await;
        if destination(shares, partition) != *tried {
            break;
        }
    }
}

fn destination(shares: &Shares, partition: &SharePartition) -> Destination {
    let image = shares.metadata.image();
    let config = ShareConfig::of(&image, &partition.key.group);
    let name =
        config.dead_letter_topic.as_ref().filter(|name| dead_letter_topic::topic(&image, name).is_ok());
    let topic = name.and_then(|name| image.topic(name).cloned());
    Destination { config, topic }
}

/// Writes one batch with the first of the waiting records, and returns their offsets.
async fn write(
    shares: &Shares,
    partition: &SharePartition,
    name: &str,
    config: &ShareConfig,
    waiting: Vec<Delivery>,
) -> Result<Vec<Range<Offset>>> {
    let image = shares.metadata.image();
    let Some(topic) = dead_letter_topic::topic(&image, name).map_err(|why| anyhow!(why))? else {
        // The next attempt writes the letters.
        shares.metadata.request(BrokerRequest::CreateDeadLetterTopic { name: name.to_owned() }).await?;
        return shares.metadata.image().topic(name).map(|_| Vec::new()).context("it cannot be created");
    };

    // All letters of one partition go to the same one.
    let index = partition
        .key
        .partition
        .partition
        .checked_rem(topic.partitions.len() as i32)
        .context("it has no partitions")?;
    let id = TopicIdPartition { topic_id: topic.id, partition: index };
    let leader = topic.partition(index).context("no partition")?.leader;

    let (batch, done) = read_and_compose(shares, partition, &image, topic, config, waiting).await?;
    send(shares, leader, id, batch).await?;
    shares.metrics.dead_letters.inc_by(done.len() as u64);
    Ok(done)
}

/// Builds a batch of dead letters for `topic`, with copies of the records if the group asks for them. See [`compose`].
async fn read_and_compose(
    shares: &Shares,
    partition: &SharePartition,
    image: &MetadataImage,
    topic: &TopicImage,
    config: &ShareConfig,
    waiting: Vec<Delivery>,
) -> Result<(Bytes, Vec<Range<Offset>>)> {
    let from = waiting.first().map_or(0, |first| first.offsets.start);
    let end = partition.log.offsets().high_watermark;
    let (pieces, copied_from) = if config.copies_dead_letters {
        let pieces = match partition.log.read(from, end, BYTES_MAX, FirstBatch::Always).await {
            // Retention has deleted it.
            Err(ReadError::OutOfRange { .. }) => Vec::new(),
            read => read.context("the records cannot be read")?.pieces,
        };
        (pieces, partition.log.committed_start())
    } else {
        (Vec::new(), Offset::MAX)
    };

    let source = partition.key.partition;
    let source_name =
        image.topic_by_id(source.topic_id).context("the records' topic was deleted")?.name.clone();
    let bytes_max = usize::try_from(topic.config.max_message_bytes).unwrap_or(0).min(BATCH_BYTES_MAX);
    let needs_keys = topic.config.cleanup.compact;
    let group = partition.key.group.clone();
    let config = config.clone();

    // Decompressing may take long.
    let turn = shares.composing.clone().lock_owned().await;
    let composing = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let source = (&*source_name, source.partition);
        let letters = DeadLetterBatch::new(&group, source, &config, bytes_max, needs_keys, now_ms());
        compose(letters, &waiting, &pieces, copied_from)
    });
    Ok(composing.await?)
}

/// Has the leader of a partition [`append`] a batch of dead letters.
async fn send(shares: &Shares, leader: BrokerId, id: TopicIdPartition, batch: Bytes) -> Result<()> {
    if leader == shares.broker_id {
        return Ok(append(shares, id, batch).await?);
    }

    let request = PeerRequest::Share(ShareRequest::DeadLetters(id, Blob(batch)));
    match shares.metadata.peers().context("it has no leader")?.call(leader, request).await? {
        PeerResponse::Share(appended) => _ = appended?,
        _ => bail!("its leader gave an unexpected answer"),
    }
    Ok(())
}

/// Builds one batch of dead letters, and returns it with the offsets that it covers. From `copied_from` on, only offsets up to
/// the end of the `pieces` get letters, and at least one.
fn compose(
    letters: DeadLetterBatch<'_>,
    waiting: &[Delivery],
    pieces: &[Bytes],
    copied_from: Offset,
) -> (Bytes, Vec<Range<Offset>>) {
    let mut dead = waiting
        .iter()
        .flat_map(|delivery| {
            delivery.offsets.clone().map(|offset| Dead { offset, deliveries: delivery.deliveries })
        })
        .peekable();
    let first = dead.peek().copied();
    let mut draft = Draft { letters, done: Vec::new() };

    if draft.add_copies(&mut dead, pieces).is_continue() {
        // These have no record to copy. The first one gets its letter in any case, so that each batch makes progress.
        for next in dead.take_while(|next| next.offset < copied_from || Some(*next) == first) {
            if draft.add(next, None, None).is_break() {
                break;
            }
        }
    }
    (draft.letters.finish().into(), draft.done)
}

/// A record that waits for its letter.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Dead {
    offset: Offset,
    deliveries: i16,
}

/// A batch of dead letters, and the offsets that it covers so far.
struct Draft<'a> {
    letters: DeadLetterBatch<'a>,
    done: Vec<Range<Offset>>,
}

impl Draft<'_> {
    /// Breaks if the batch is full.
    fn add(&mut self, dead: Dead, key: Option<&[u8]>, value: Option<&[u8]>) -> ControlFlow<()> {
        if !self.letters.add(dead.offset, dead.deliveries, key, value) {
            return ControlFlow::Break(());
        }
        self.done.push(dead.offset..dead.offset + 1);
        ControlFlow::Continue(())
    }

    /// Adds the letters up to the end of `pieces`, with the keys and values of their records. Breaks if the batch is full, or
    /// no record waits any more.
    fn add_copies(
        &mut self,
        dead: &mut Peekable<impl Iterator<Item = Dead>>,
        pieces: &[Bytes],
    ) -> ControlFlow<()> {
        for piece in pieces {
            for (header, range) in Batches::new(piece, Crc::Skip).flatten() {
                let Some(first) = dead.peek() else { return ControlFlow::Break(()) };
                if first.offset >= header.next_offset() {
                    continue;
                }

                // The broker does not check the content of every compressed batch. The letters of a bad one have only headers.
                let body = piece.slice(range.start + HEADER_LEN..range.end);
                let body = compression::decompress(header.attributes, &body).unwrap_or_default();
                let mut records = RecordIter::decompressed(&header, &body).map_while(Result::ok).peekable();

                while let Some(next) = dead.next_if(|next| next.offset < header.next_offset()) {
                    while records.next_if(|record| record.offset < next.offset).is_some() {}
                    match records.next_if(|record| record.offset == next.offset) {
                        Some(record) => self.add(next, record.key, record.value)?,
                        None => self.add(next, None, None)?,
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }
}

/// Appends a batch of dead letters, as the leader of their partition. Resolves when the batch is committed.
pub(super) async fn append(
    shares: &Shares,
    id: TopicIdPartition,
    batch: Bytes,
) -> Result<(), ControllerError> {
    let failed = |e: ResponseError| ControllerError::new(e, e.to_string());
    let led = shares.led(id).map_err(failed)?;
    if !led.can_commit() {
        return Err(failed(ResponseError::NotEnoughReplicas));
    }
    let log = led.log().map_err(failed)?;

    // The batch is checked like a producer's, except that its timestamps may be any distance from now.
    let config = log.config();
    let limits = BatchLimits {
        max_message_bytes: usize::try_from(config.max_message_bytes).unwrap_or(0),
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
        timestamp_type: match config.timestamp_type {
            TimestampType::CreateTime => record_batch::TimestampType::CreateTime,
            TimestampType::LogAppendTime => record_batch::TimestampType::LogAppendTime,
        },
        now_ms: now_ms(),
        needs_keys: config.cleanup.compact,
        origin: Origin::Client,
    };
    let summary = check_produced(&batch, &limits)
        .map_err(|e| ControllerError::new(e.response_error(), e.to_string()))?;

    let accepted = log.produce(&summary, batch, Acks::All, limits.now_ms).finish().await.result;
    let accepted = accepted.map_err(|e| ControllerError::new(e.response_error(), e.to_string()))?;

    let until = Instant::now() + WRITE_LIMIT;
    if let Acknowledge::When(mut stored) = accepted.acknowledge {
        stored.until(until).await.map_err(|e| failed(e.response_error()))?;
    }
    // The topic's WAL profile may acknowledge records before they are committed, so the commit is awaited, too.
    match log.until_committed(accepted.base_offset + i64::from(summary.record_count)) {
        Some(mut committed) => committed.until(until).await.map_err(|e| failed(e.response_error())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_letters_of_deleted_records_share_a_batch() {
        let config = ShareConfig::of(&chronik_logic_controller::testing::brokers(1), "g");
        let letters = |log_start| {
            let batch = DeadLetterBatch::new("g", ("t", 0), &config, BYTES_MAX, false, 0);
            compose(batch, &[Delivery { offsets: 0..100, deliveries: 1 }], &[], log_start).1.len()
        };
        assert_eq!([0, 90, Offset::MAX].map(letters), [1, 90, 100]);
    }
}
