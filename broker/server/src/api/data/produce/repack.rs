//! Decompresses batches whose records the broker has to check or to recompress.
//!
//! A batch is recompressed if its topic has another `compression.type`. A compressed batch is checked if its topic has
//! `max.decompressed.message.bytes`, or is compacted: then every record needs a key, and the cleaner must be able to
//! read it.

use bytes::Bytes;
use chronik_core::metadata::config::StoredCompression;
use chronik_protocol::compression::{Codec, DECOMPRESSED_BYTES_MAX, decompress_up_to};
use chronik_protocol::record_batch::{
    BatchError, BatchLimits, BatchSummary, Compression, HEADER_LEN, check_decompressed, check_record_sizes,
};
use kafka_protocol::error::ResponseError;
use tokio::sync::Semaphore;

use super::{Checked, Rejection};

/// A small batch may be large when decompressed. So the memory for the largest batch is divided into shares: a batch
/// takes one, or all if it needs more, and keeps them until it is in the WAL's queue. This also limits the number of
/// threads that compress.
const SHARES: u32 = 8;
static FREE_SHARES: Semaphore = Semaphore::const_new(SHARES as usize);

/// Whether the batch has to pass through [`as_stored`].
pub fn is_needed(checked: &Checked) -> bool {
    let (config, codec) = (checked.partition.config(), checked.summary.compression);
    let needs_records = config.cleanup.compact || config.max_decompressed_bytes.is_some();
    config.compression.is_some_and(|wanted| wanted.codec != codec)
        || codec != Compression::None && needs_records
}

/// Returns the batch as the topic stores it. The work is done outside of the async workers.
pub async fn as_stored(checked: Checked) -> Result<Checked, Rejection> {
    let config = &checked.partition.config();
    let codec = checked.summary.compression;
    let wanted = config.compression.filter(|wanted| wanted.codec != codec);
    let record_bytes_max = config.max_decompressed_bytes;
    for shares in [1, SHARES] {
        let share = FREE_SHARES.acquire_many(shares).await;
        let bytes_max = DECOMPRESSED_BYTES_MAX / u64::from(SHARES) * u64::from(shares);
        let (summary, body, limits) = (checked.summary, checked.body.clone(), checked.limits);
        let partition = checked.partition.clone();
        let work = move || {
            let repacked = repack(&summary, &body, &limits, wanted, bytes_max, record_bytes_max);
            let repacked = repacked.map_err(|error| match error {
                RepackError::TooLarge => None,
                RepackError::Batch(e, batch) => Some(Rejection::of_batch(&*partition, e, &batch, &limits)),
                RepackError::Records(why) => {
                    Some(Rejection::of_log(&*partition, ResponseError::InvalidRecord, why))
                }
            });
            (repacked, share)
        };
        let done = tokio::task::spawn_blocking(work).await;
        let done =
            done.map_err(|e| Rejection::of_request(ResponseError::KafkaStorageError, e.to_string()))?;
        match done {
            (Ok((summary, body)), share) => {
                return Ok(Checked { summary, body, memory: share.ok(), ..checked });
            }
            (Err(Some(rejected)), _) => return Err(rejected),
            // With more memory, it may fit.
            (Err(None), _) => {}
        }
    }
    let why = format!("the batch has more than {DECOMPRESSED_BYTES_MAX} bytes when it is decompressed");
    Err(Rejection::of_log(&*checked.partition, ResponseError::InvalidRecord, why))
}

/// Why a batch cannot be repacked.
#[derive(Debug, PartialEq)]
enum RepackError {
    /// The decompressed records exceed the memory of this attempt.
    TooLarge,
    /// The batch is invalid. It is included uncompressed, to find the offending records.
    Batch(BatchError, Bytes),
    /// The records cannot be decompressed or compressed.
    Records(String),
}

/// Checks the records of a batch, and compresses them as `wanted`. If that is `None`, the batch stays as it is.
fn repack(
    summary: &BatchSummary,
    body: &Bytes,
    limits: &BatchLimits,
    wanted: Option<StoredCompression>,
    bytes_max: u64,
    record_bytes_max: Option<i32>,
) -> Result<(BatchSummary, Bytes), RepackError> {
    let unreadable = |e: std::io::Error| RepackError::Records(e.to_string());
    let records = decompress_up_to(bytes_max, summary.header.attributes, &body.slice(HEADER_LEN..));
    let records = records.map_err(|e| match e.kind() {
        std::io::ErrorKind::FileTooLarge => RepackError::TooLarge,
        _ => unreadable(e),
    })?;
    if let Some(max) = record_bytes_max.filter(|_| summary.compression != Compression::None) {
        check_record_sizes(summary, &records, max).map_err(|e| RepackError::Batch(e, body.clone()))?;
    }
    let summary = match summary.compression {
        Compression::None => *summary,
        _ => check_decompressed(summary, &records, limits).map_err(|e| {
            let any_size = BatchLimits { max_message_bytes: usize::MAX, ..*limits };
            let plain = summary.repacked(Compression::None, &records, &any_size);
            RepackError::Batch(e, plain.map(|(_, batch)| batch.into()).unwrap_or_default())
        })?,
    };
    let Some(StoredCompression { codec, level }) = wanted else { return Ok((summary, body.clone())) };
    let packed = Codec::of(codec as i16).and_then(|codec| codec.compress_at(level, &records));
    let repacked = summary.repacked(codec, &packed.map_err(unreadable)?, limits);
    let (summary, body) = repacked.map_err(|e| RepackError::Batch(e, body.clone()))?;
    Ok((summary, body.into()))
}

#[cfg(test)]
mod tests {
    use chronik_client::{BatchBuilder, NewRecord, Producer, batches};
    use chronik_protocol::ids::LeaderEpoch;
    use chronik_protocol::record_batch::{
        BatchHeader, Origin, Stamp, TimestampType, check_produced, invalid_records, patch_log_append_time,
    };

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
                let (new, body) = repack(&summary, &sent, &limits, to(into), 1 << 20, None).unwrap();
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
            let (new, _) = repack(&summary, &wrong, &limits(), to(Compression::Zstd), 1 << 20, None).unwrap();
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
            repack(&summary, body, limits, wanted, bytes_max, None).unwrap_err()
        };
        let gzip = batch(Compression::Gzip);
        let keyed = BatchLimits { needs_keys: true, ..limits() };
        let RepackError::Batch(BatchError::NoKey(1), plain) = refused(&gzip, &keyed, None, 1 << 20) else {
            panic!("accepted without a key");
        };
        assert_eq!(invalid_records(&plain, &keyed), [(1, BatchError::NoKey(1))]);
        // The header does not tell of the record that is too old.
        let recent = BatchLimits { before_max_ms: 10, ..limits() };
        let error = refused(&gzip, &recent, to(Compression::Lz4), 1 << 20);
        assert!(
            matches!(error, RepackError::Batch(BatchError::Timestamp { timestamp_ms, .. }, _) if timestamp_ms == NOW - 50)
        );
        assert_eq!(refused(&gzip, &limits(), to(Compression::Lz4), 100), RepackError::TooLarge);
        let mut damaged = gzip.to_vec();
        damaged.truncate(gzip.len() - 12);
        let length = (damaged.len() - 12) as i32;
        damaged[8..12].copy_from_slice(&length.to_be_bytes());
        let damaged = with_checksum(damaged);
        assert!(matches!(
            refused(&damaged, &limits(), to(Compression::None), 1 << 20),
            RepackError::Records(_)
        ));
    }

    #[test]
    fn a_batch_may_become_too_large() {
        let zstd = batch(Compression::Zstd);
        let plain = batch(Compression::None).len();
        for (max, fits) in [(plain, true), (plain - 1, false)] {
            let limits = BatchLimits { max_message_bytes: max, ..limits() };
            let summary = check_produced(&zstd, &limits).unwrap();
            let done = repack(&summary, &zstd, &limits, to(Compression::None), 1 << 20, None);
            assert_eq!(
                done.err(),
                (!fits).then(|| RepackError::Batch(BatchError::TooLarge { size: plain, max }, zstd.clone()))
            );
        }
    }

    #[test]
    fn log_append_time_is_set_in_the_new_batch() {
        let limits = BatchLimits { timestamp_type: TimestampType::LogAppendTime, ..limits() };
        let sent = batch(Compression::None);
        let summary = check_produced(&sent, &limits).unwrap();
        let (new, body) = repack(&summary, &sent, &limits, to(Compression::Snappy), 1 << 20, None).unwrap();
        let mut expected = body.to_vec();
        patch_log_append_time(&mut expected, NOW).unwrap();
        let mut stored = body.to_vec();
        new.patch(&mut stored, 0, LeaderEpoch(-1)).unwrap();
        assert_eq!(stored, expected);
    }
}
