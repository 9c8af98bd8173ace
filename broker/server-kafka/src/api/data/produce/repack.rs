//! Checks the records of compressed batches, and recompresses batches whose topic has another `compression.type`.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use chronik_base_protocol::compression::{Codec, DECOMPRESSED_BYTES_MAX, decompress_up_to};
use chronik_base_protocol::record_batch::{
    BatchError, BatchLimits, BatchSummary, Compression, HEADER_LEN, RecordStream, check_records,
};
use chronik_logic_data::metadata::TopicConfig;
use chronik_logic_data::metadata::config::StoredCompression;
use chronik_node_config::Config;
use chronik_store_disk::handle::PartitionHandle;
use kafka_protocol::error::ResponseError;
use tokio::sync::Semaphore;

use super::{Checked, Rejection};
use crate::broker::Broker;

/// A batch up to this size is checked on the worker, since handing it to another thread would take about as long.
const SMALL_BATCH_BYTES: usize = 16 << 10;
/// The worker gives up on a small batch that decompresses to more than this.
const SMALL_RECORDS_BYTES: u64 = 128 << 10;

/// A small batch may be large when decompressed. So half as much memory as requests have is divided into shares: a batch
/// takes one, or all if it needs more. A recompressed one keeps them until it is in the WAL's queue. This also limits the
/// number of threads that decompress.
static SHARES: OnceLock<Shares> = OnceLock::new();

struct Shares {
    count: u32,
    free: Semaphore,
}

/// Whether the batch has to pass through [`as_stored`].
pub fn is_needed(checked: &Checked, broker: &Config) -> bool {
    let topic = checked.partition.config();
    let summary = &checked.summary;
    if other_compression(&topic, summary).is_some() {
        return true;
    }
    if summary.compression == Compression::None {
        return false;
    }
    // For compaction, every record needs a key, and the cleaner must be able to read it.
    let topic_needs_records = topic.cleanup.compact || topic.max_decompressed_bytes.is_some();
    topic_needs_records || !broker.trusts_batch_headers || !summary.has_plausible_timestamps(&checked.limits)
}

fn other_compression(topic: &TopicConfig, batch: &BatchSummary) -> Option<StoredCompression> {
    topic.compression.filter(|wanted| wanted.codec != batch.compression)
}

/// Returns the batch as the topic stores it.
pub async fn as_stored(checked: Checked, broker: &Broker) -> Result<Checked, Rejection> {
    let job = Job::new(&checked);
    let partition = &checked.partition;

    if job.wanted.is_none() && job.body.len() <= SMALL_BATCH_BYTES {
        let attempt = job.attempt(SMALL_RECORDS_BYTES, &**partition)?;
        // A request may have a batch for each of a thousand partitions.
        tokio::task::yield_now().await;
        if let Some((summary, body)) = attempt {
            return Ok(Checked { summary, body, ..checked });
        }
    }

    let memory_bytes = DECOMPRESSED_BYTES_MAX.min(broker.config.request_memory_bytes as u64 / 2);
    let Shares { count, free } = SHARES.get_or_init(|| {
        let count = broker.config.decompressions_max;
        Shares { count, free: Semaphore::new(count as usize) }
    });
    for (shares, bytes_max) in [(1, memory_bytes / u64::from(*count)), (*count, DECOMPRESSED_BYTES_MAX)] {
        if free.available_permits() < shares as usize {
            broker.metrics.network.memory_waits("decompression").inc();
        }
        let share = free.acquire_many(shares).await.ok();
        let job = job.clone();
        let partition = Arc::clone(partition);
        let work = move || {
            let attempt = job.attempt(bytes_max, &*partition);
            (attempt, share.filter(|_| job.wanted.is_some()))
        };
        let done = tokio::task::spawn_blocking(work).await;
        let (attempt, memory) =
            done.map_err(|e| Rejection::of_request(ResponseError::KafkaStorageError, e.to_string()))?;
        if let Some((summary, body)) = attempt? {
            return Ok(Checked { summary, body, memory, ..checked });
        }
    }
    Err(Rejection::of_batch(&**partition, BatchError::TooLargeDecompressed, &job.body, &job.limits))
}

/// A batch, and what its topic asks for.
#[derive(Clone)]
struct Job {
    summary: BatchSummary,
    body: Bytes,
    limits: BatchLimits,
    /// With `None`, the compressed bytes stay as they are.
    wanted: Option<StoredCompression>,
    record_bytes_max: Option<i32>,
}

impl Job {
    fn new(checked: &Checked) -> Job {
        let topic = checked.partition.config();
        Job {
            summary: checked.summary,
            body: checked.body.clone(),
            limits: checked.limits,
            wanted: other_compression(&topic, &checked.summary),
            record_bytes_max: topic.max_decompressed_bytes,
        }
    }

    /// `None` if the decompressed records have more than `bytes_max`.
    fn attempt(
        &self,
        bytes_max: u64,
        partition: &dyn PartitionHandle,
    ) -> Result<Option<(BatchSummary, Bytes)>, Rejection> {
        match self.run(bytes_max) {
            Ok(stored) => Ok(Some(stored)),
            Err(BatchError::TooLargeDecompressed) => Ok(None),
            Err(error) => Err(Rejection::of_batch(partition, error, &self.body, &self.limits)),
        }
    }

    fn run(&self, bytes_max: u64) -> Result<(BatchSummary, Bytes), BatchError> {
        match self.wanted {
            None => Ok((self.check(RecordStream::open(&self.body, bytes_max)?)?, self.body.clone())),
            Some(wanted) => self.recompress(wanted, bytes_max),
        }
    }

    fn check(&self, records: RecordStream<'_>) -> Result<BatchSummary, BatchError> {
        check_records(&self.summary, records.with_record_limit(self.record_bytes_max), &self.limits)
    }

    fn recompress(
        &self,
        wanted: StoredCompression,
        bytes_max: u64,
    ) -> Result<(BatchSummary, Bytes), BatchError> {
        let records =
            decompress_up_to(bytes_max, self.summary.header.attributes, &self.body.slice(HEADER_LEN..))
                .map_err(|error| BatchError::of_input(self.summary.compression, &error))?;
        let summary = match self.summary.compression {
            Compression::None => self.summary,
            _ => self.check(RecordStream::decompressed(&records))?,
        };

        let StoredCompression { codec, level } = wanted;
        let packed = Codec::of(codec as i16).and_then(|codec| codec.compress_at(level, &records));
        let packed = packed.map_err(|_| BatchError::Compression(codec as u8))?;
        let (summary, body) = summary.repacked(codec, &packed, &self.limits)?;
        Ok((summary, body.into()))
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::LeaderEpoch;
    use chronik_base_protocol::record_batch::{
        BatchHeader, Origin, Stamp, TimestampType, check_produced, invalid_records, patch_log_append_time,
    };
    use chronik_client::{BatchBuilder, NewRecord, Producer, batches};

    use super::*;

    const NOW: i64 = 1_700_000_000_000;
    const CODECS: [Compression; 5] =
        [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    const TRANSACTIONAL: u8 = 0x10;

    fn limits() -> BatchLimits {
        BatchLimits {
            max_message_bytes: 1 << 20,
            before_max_ms: i64::MAX,
            after_max_ms: 3_600_000,
            timestamp_type: TimestampType::CreateTime,
            now_ms: NOW,
            needs_keys: false,
            origin: Origin::Client,
        }
    }

    /// A batch of a transaction whose timestamps neither begin nor end with the latest one.
    fn batch(codec: Compression) -> Bytes {
        let mut batch = BatchBuilder::new().producer(Producer { id: 4000, epoch: 3 }, i32::MAX - 1);
        let headers: [(&str, Option<&[u8]>); 3] = [("h", Some(b"1")), ("h", None), ("trace", Some(b""))];
        for (n, late) in [(0, 0), (1, 900), (2, -50), (3, 20)] {
            let (key, value) = (format!("key-{n}"), format!("value {n} ").repeat(40));
            batch.push(NewRecord {
                timestamp: NOW + late,
                key: (n != 1).then_some(key.as_bytes()),
                value: (n != 2).then_some(value.as_bytes()),
                headers: &headers[..n],
            });
        }
        let mut bytes = batch.build_compressed(Codec::of(codec as i16).unwrap()).unwrap().to_vec();
        bytes[22] |= TRANSACTIONAL;
        with_checksum(bytes)
    }

    fn with_checksum(mut bytes: Vec<u8>) -> Bytes {
        let crc = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        bytes.into()
    }

    fn to(codec: Compression) -> Option<StoredCompression> {
        // Kafka's default levels.
        let level = match codec {
            Compression::Gzip => -1,
            Compression::Lz4 => 9,
            Compression::Zstd => 3,
            Compression::None | Compression::Snappy => 0,
        };
        Some(StoredCompression { codec, level })
    }

    fn repack(
        summary: &BatchSummary,
        body: &Bytes,
        limits: &BatchLimits,
        wanted: Option<StoredCompression>,
        bytes_max: u64,
    ) -> Result<(BatchSummary, Bytes), BatchError> {
        Job { summary: *summary, body: body.clone(), limits: *limits, wanted, record_bytes_max: None }
            .run(bytes_max)
    }

    #[test]
    fn only_the_compression_changes() {
        for timestamp_type in [TimestampType::CreateTime, TimestampType::LogAppendTime] {
            let limits = BatchLimits { timestamp_type, ..limits() };
            let stored = |summary: &BatchSummary, body: &Bytes| {
                let mut bytes = body.to_vec();
                summary.patch(&mut bytes, 70, LeaderEpoch(5)).unwrap();
                let batch = batches(bytes.into()).next().unwrap().unwrap();
                let records = batch.records().unwrap();
                (batch, records)
            };
            for (from, into) in CODECS.iter().flat_map(|from| CODECS.iter().map(move |into| (*from, *into))) {
                let sent = batch(from);
                let summary = check_produced(&sent, &limits).unwrap();
                let (new, body) = repack(&summary, &sent, &limits, to(into), 1 << 20).unwrap();
                assert_eq!((new.compression, new.size), (into, body.len()), "{from:?} to {into:?}");
                // It would be accepted again, with the same result.
                assert_eq!(check_produced(&body, &limits).unwrap(), new, "{from:?} to {into:?}");
                let (before, after) = (BatchHeader::parse(&sent).unwrap(), new.header);
                assert_eq!(after.compression(), Ok(into));
                let BatchHeader { batch_length, crc, attributes, .. } = after;
                assert_eq!(BatchHeader { batch_length, crc, attributes, ..before }, after);
                assert_eq!(before.attributes & !7, attributes & !7, "transactional, like the original");
                assert_eq!(stored(&summary, &sent).1, stored(&new, &body).1, "{from:?} to {into:?}");
                assert_eq!(new.log_append_time_ms(), summary.log_append_time_ms());
            }
        }
    }

    #[test]
    fn the_latest_timestamp_of_compressed_records_is_corrected() {
        for codec in CODECS {
            let mut wrong = batch(codec).to_vec();
            wrong[35..43].copy_from_slice(&(NOW - 7).to_be_bytes());
            let wrong = with_checksum(wrong);
            let summary = check_produced(&wrong, &limits()).unwrap();
            let (new, _) = repack(&summary, &wrong, &limits(), to(Compression::Zstd), 1 << 20).unwrap();
            assert_eq!(
                (new.max_timestamp, new.stamp),
                (NOW + 900, Stamp::MaxTimestamp(NOW + 900)),
                "{codec:?}"
            );
        }
    }

    #[test]
    fn records_are_checked_as_if_they_were_sent_uncompressed() {
        let refused = |body: &Bytes, limits: &BatchLimits, wanted, bytes_max| {
            let summary = check_produced(body, limits).unwrap();
            repack(&summary, body, limits, wanted, bytes_max).unwrap_err()
        };
        let gzip = batch(Compression::Gzip);
        let keyed = BatchLimits { needs_keys: true, ..limits() };
        assert_eq!(refused(&gzip, &keyed, None, 1 << 20), BatchError::NoKey(1));
        assert_eq!(invalid_records(&gzip, &keyed), [(1, BatchError::NoKey(1))]);
        // The header does not tell of the record that is too old.
        let recent = BatchLimits { before_max_ms: 10, ..limits() };
        let error = refused(&gzip, &recent, to(Compression::Lz4), 1 << 20);
        assert!(matches!(error, BatchError::Timestamp { timestamp_ms, .. } if timestamp_ms == NOW - 50));
        assert_eq!(refused(&gzip, &limits(), to(Compression::Lz4), 100), BatchError::TooLargeDecompressed);
        let mut damaged = gzip.to_vec();
        damaged.truncate(gzip.len() - 12);
        let length = (damaged.len() - 12) as i32;
        damaged[8..12].copy_from_slice(&length.to_be_bytes());
        let damaged = with_checksum(damaged);
        assert!(matches!(
            refused(&damaged, &limits(), to(Compression::None), 1 << 20),
            BatchError::NotOfCodec(Compression::Gzip)
        ));
    }

    #[test]
    fn a_batch_may_become_too_large() {
        let zstd = batch(Compression::Zstd);
        let plain = batch(Compression::None).len();
        for (max, fits) in [(plain, true), (plain - 1, false)] {
            let limits = BatchLimits { max_message_bytes: max, ..limits() };
            let summary = check_produced(&zstd, &limits).unwrap();
            let done = repack(&summary, &zstd, &limits, to(Compression::None), 1 << 20);
            assert_eq!(done.err(), (!fits).then_some(BatchError::TooLarge { size: plain, max }));
        }
    }

    #[test]
    fn log_append_time_is_set_in_the_new_batch() {
        let limits = BatchLimits { timestamp_type: TimestampType::LogAppendTime, ..limits() };
        let sent = batch(Compression::None);
        let summary = check_produced(&sent, &limits).unwrap();
        let (new, body) = repack(&summary, &sent, &limits, to(Compression::Snappy), 1 << 20).unwrap();
        let mut expected = body.to_vec();
        patch_log_append_time(&mut expected, NOW).unwrap();
        let mut stored = body.to_vec();
        new.patch(&mut stored, 0, LeaderEpoch(-1)).unwrap();
        assert_eq!(stored, expected);
    }
}
