//! Writes the records that a share group could not process to its dead-letter topic. They stay in the window until that is committed.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use chronik_common::logging::LineLimit;
use chronik_controller::{BrokerRequest, ControllerError, dead_letter_topic};
use chronik_coordinators::share::config::ShareConfig;
use chronik_coordinators::share::dead_letter::DeadLetterBatch;
use chronik_coordinators::share::window::Delivery;
use chronik_core::metadata::TopicImage;
use chronik_core::metadata::config::TimestampType;
use chronik_peer::message::share::ShareRequest;
use chronik_peer::{PeerRequest, PeerResponse};
use chronik_protocol::compression;
use chronik_protocol::ids::{Offset, TopicIdPartition};
use chronik_protocol::record_batch::{
    self, BatchLimits, Batches, Crc, HEADER_LEN, Origin, RecordIter, check_produced,
};
use chronik_storage::Blob;
use chronik_storage::clock::now_ms;
use chronik_storage::handle::Acks;
use chronik_storage::partition::{Acknowledge, ReadError};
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

/// Runs as long as the share-partition is open.
pub(super) async fn run(shares: &Shares, partition: &SharePartition) {
    let (mut stored, mut failures) = (partition.stored.subscribe(), 0);
    loop {
        let waiting = partition
            .state()
            .window
            .as_ref()
            .map(|window| (Vec::from_iter(window.archiving()), window.version()));
        let Some((waiting, version)) = waiting else { return };
        if waiting.is_empty() {
            // The partition has the sender.
            let _ = stored.changed().await;
            continue;
        }
        // Otherwise the next leader might deliver a record that has a letter.
        if partition.until_stored(version).await.is_err() {
            return;
        }
        // The letters may have waited since before a reset of the group.
        partition.until_leased().await;
        let tried = destination(shares, partition);
        let config = tried.0.clone();
        // A group that reads its own dead letters would multiply them.
        let is_source = |name: &&String| {
            shares.metadata.image().topic(name).is_some_and(|it| it.id == partition.key.partition.topic_id)
        };
        let done = match config.dead_letter_topic.as_ref().filter(|name| !is_source(name)) {
            None => Ok(waiting.into_iter().map(|it| it.offsets).collect()),
            Some(topic) => {
                let written = timeout(WRITE_LIMIT, write(shares, partition, topic, &config, waiting)).await;
                written
                    .unwrap_or_else(|_| Err(anyhow!("the write timed out")))
                    .with_context(|| format!("cannot write to {topic}"))
            }
        };
        match done {
            Ok(done) => {
                failures = 0;
                partition.change(&config, |window| done.iter().for_each(|offsets| window.archived(offsets)));
            }
            Err(e) => {
                shares.metrics.dead_letter_failures.inc();
                failures += 1;
                let line = || {
                    format!(
                        "the dead letters of share group {:?} are not written yet, retrying: {e:#}",
                        partition.key.group
                    )
                };
                if let Some(line) = (failures >= WARN_FROM).then(|| WARNINGS.admit(line)).flatten() {
                    tracing::warn!("{line}");
                }
                for _ in 0..1_u32 << (failures - 1).min(DOUBLINGS_MAX) {
                    sleep(RETRY).await;
                    if destination(shares, partition) != tried {
                        break;
                    }
                }
            }
        }
    }
}

/// The group's settings, and its dead-letter topic if that can be used.
fn destination(shares: &Shares, partition: &SharePartition) -> (ShareConfig, Option<Arc<TopicImage>>) {
    let image = shares.metadata.image();
    let config = ShareConfig::of(&image, &partition.key.group);
    let name =
        config.dead_letter_topic.as_ref().filter(|name| dead_letter_topic::topic(&image, name).is_ok());
    let topic = name.and_then(|name| image.topic(name).cloned());
    (config, topic)
}

/// Writes one batch with the first of the waiting records, and returns their offsets.
async fn write(
    shares: &Shares,
    partition: &SharePartition,
    name: &str,
    config: &ShareConfig,
    waiting: Vec<Delivery>,
) -> Result<Vec<Range<Offset>>> {
    let (image, source) = (shares.metadata.image(), partition.key.partition);
    let Some(topic) = dead_letter_topic::topic(&image, name).map_err(|why| anyhow!(why))? else {
        shares.metadata.request(BrokerRequest::CreateDeadLetterTopic { name: name.to_owned() }).await?;
        return shares.metadata.image().topic(name).map(|_| Vec::new()).context("it cannot be created");
    };
    let index =
        source.partition.checked_rem(topic.partitions.len() as i32).context("it has no partitions")?;
    let (id, leader) = (
        TopicIdPartition { topic_id: topic.id, partition: index },
        topic.partition(index).context("no partition")?.leader,
    );
    let (from, end) =
        (waiting.first().map_or(0, |first| first.offsets.start), partition.log.offsets().high_watermark);
    let pieces = match config.copies_dead_letters {
        false => Vec::new(),
        true => match partition.log.read(from, end, BYTES_MAX, true).await {
            // Retention has deleted it.
            Err(ReadError::OutOfRange { .. }) => Vec::new(),
            read => read.context("the records cannot be read")?.pieces,
        },
    };
    let copied_from = if config.copies_dead_letters { partition.log.committed_start() } else { Offset::MAX };
    let source_name =
        image.topic_by_id(source.topic_id).context("the records' topic was deleted")?.name.clone();
    let bytes_max = usize::try_from(topic.config.max_message_bytes).unwrap_or(0).min(BATCH_BYTES_MAX);
    let (group, config) = (partition.key.group.clone(), config.clone());
    let (needs_keys, turn) = (topic.config.cleanup.compact, shares.composing.clone().lock_owned().await);
    // Decompressing may take long.
    let (batch, done) = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let letters = DeadLetterBatch::new(
            &group,
            (&source_name, source.partition),
            &config,
            bytes_max,
            needs_keys,
            now_ms(),
        );
        compose(letters, &waiting, &pieces, copied_from)
    })
    .await?;
    if leader == shares.broker_id {
        append(shares, id, batch).await?;
    } else {
        let request = PeerRequest::Share(ShareRequest::DeadLetters(id, Blob(batch)));
        match shares.metadata.peers().context("it has no leader")?.call(leader, request).await? {
            PeerResponse::Share(appended) => _ = appended?,
            _ => bail!("its leader gave an unexpected answer"),
        }
    }
    shares.metrics.dead_letters.inc_by(done.len() as u64);
    Ok(done)
}

/// Builds one batch of dead letters, and returns it with the offsets that it covers. From `copied_from` on, only offsets up to
/// the end of the `pieces` get letters, and at least one.
fn compose(
    mut letters: DeadLetterBatch<'_>,
    waiting: &[Delivery],
    pieces: &[Bytes],
    copied_from: Offset,
) -> (Bytes, Vec<Range<Offset>>) {
    let mut offsets =
        waiting.iter().flat_map(|it| it.offsets.clone().map(|offset| (offset, it.deliveries))).peekable();
    let mut done = Vec::new();
    let mut add = |(offset, deliveries): (Offset, i16), key: Option<&[u8]>, value: Option<&[u8]>| {
        letters.add(offset, deliveries, key, value).then(|| done.push(offset..offset + 1))
    };
    let mut copy = || {
        let first = offsets.peek().copied();
        for (piece, (header, range)) in pieces
            .iter()
            .flat_map(|piece| Batches::new(piece, Crc::Skip).flatten().map(move |it| (piece, it)))
        {
            if offsets.peek()?.0 >= header.next_offset() {
                continue;
            }
            // The broker does not check the content of every compressed batch. The letters of a bad one have only headers.
            let body =
                compression::decompress(header.attributes, &piece.slice(range.start + HEADER_LEN..range.end))
                    .unwrap_or_default();
            let mut records = RecordIter::decompressed(&header, &body).map_while(Result::ok).peekable();
            while let Some(next) = offsets.next_if(|(offset, _)| *offset < header.next_offset()) {
                while records.next_if(|record| record.offset < next.0).is_some() {}
                let record = records.next_if(|record| record.offset == next.0);
                add(next, record.as_ref().and_then(|it| it.key), record.as_ref().and_then(|it| it.value))?;
            }
        }
        offsets
            .by_ref()
            .take_while(|next| next.0 < copied_from || Some(*next) == first)
            .try_for_each(|next| add(next, None, None))
    };
    // It ends early when the batch is full.
    let _ = copy();
    (letters.finish().into(), done)
}

/// Appends a batch of dead letters, as the leader of their partition. Resolves when the batch is committed.
pub(super) async fn append(
    shares: &Shares,
    id: TopicIdPartition,
    batch: Bytes,
) -> Result<(), ControllerError> {
    let failed = |e: ResponseError| ControllerError::new(e, e.to_string());
    let led = shares.led(id).map_err(failed)?;
    let log =
        if led.can_commit() { led.log() } else { Err(ResponseError::NotEnoughReplicas) }.map_err(failed)?;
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
    // The topic's profile may acknowledge early.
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
        let config = ShareConfig::of(&chronik_controller::testing::brokers(1), "g");
        let letters = |log_start| {
            let batch = DeadLetterBatch::new("g", ("t", 0), &config, BYTES_MAX, false, 0);
            compose(batch, &[Delivery { offsets: 0..100, deliveries: 1 }], &[], log_start).1.len()
        };
        assert_eq!([0, 90, Offset::MAX].map(letters), [1, 90, 100]);
    }
}
