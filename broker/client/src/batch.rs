//! Record batches of format v2 (KIP-98): a builder for producing, and a reader for consumed batches. Both keep
//! headers as a list, since Kafka allows duplicate keys.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chronik_base_protocol::compression::{self, Codec};
use thiserror::Error;

/// The positions of the fields of a v2 batch, in bytes from its start.
pub mod header {
    /// `i64`, set by the broker; outside the CRC.
    pub const BASE_OFFSET: usize = 0;
    /// `i32`, the number of bytes after this field.
    pub const LENGTH: usize = 8;
    /// `i8`, 2.
    pub const MAGIC: usize = 16;
    /// `u32`, CRC32C from [`ATTRIBUTES`] to the end.
    pub const CRC: usize = 17;
    /// `i16`.
    pub const ATTRIBUTES: usize = 21;
    /// `i32`.
    pub const LAST_OFFSET_DELTA: usize = 23;
    /// `i64`, milliseconds.
    pub const BASE_TIMESTAMP: usize = 27;
    /// `i64`, milliseconds.
    pub const MAX_TIMESTAMP: usize = 35;
    /// `i64`, -1 for none.
    pub const PRODUCER_ID: usize = 43;
    /// `i16`, -1 for none.
    pub const PRODUCER_EPOCH: usize = 51;
    /// `i32`, -1 for none.
    pub const BASE_SEQUENCE: usize = 53;
    /// `i32`, the number of records.
    pub const COUNT: usize = 57;
    /// The length of the header. The records follow.
    pub const BYTES: usize = 61;
}

/// The minimum size of a record: length, attributes, two deltas, two null lengths, no headers.
const RECORD_BYTES_MIN: usize = 7;

/// The attribute of a batch that belongs to a transaction.
const TRANSACTIONAL: i16 = 0x10;

/// Why a batch is invalid.
#[derive(Debug, Error)]
pub enum BatchError {
    /// Kafka 4 no longer supports magic 0 and 1, and there are no higher ones yet.
    #[error("batch at offset {offset} has magic {magic}, not 2")]
    Magic {
        /// The batch's base offset.
        offset: i64,
        /// The magic found.
        magic: i8,
    },
    /// The bytes were changed in transit or on disk.
    #[error("batch at offset {offset} has CRC {found:#010x} but its header says {expected:#010x}")]
    Crc {
        /// The batch's base offset.
        offset: i64,
        /// The CRC in the header.
        expected: u32,
        /// The CRC of the bytes.
        found: u32,
    },
    /// The records cannot be decompressed.
    #[error("batch at offset {offset} cannot be decompressed")]
    Compression {
        /// The batch's base offset.
        offset: i64,
        /// The cause.
        source: std::io::Error,
    },
    /// A length or count is invalid.
    #[error("batch at offset {offset} is malformed: {what}")]
    Malformed {
        /// The batch's base offset.
        offset: i64,
        /// What is invalid.
        what: &'static str,
    },
}

/// The identity of an idempotent producer, as returned by InitProducerId.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: i64,
    /// Its epoch.
    pub epoch: i16,
}

/// A record to produce.
#[derive(Debug, Clone, Copy, Default)]
pub struct NewRecord<'a> {
    /// Milliseconds since 1970.
    pub timestamp: i64,
    /// `None` is Kafka's null.
    pub key: Option<&'a [u8]>,
    /// `None` is Kafka's null, a tombstone in a compacted topic.
    pub value: Option<&'a [u8]>,
    /// In order, possibly with duplicate keys.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

/// Builds a batch from records.
#[derive(Debug)]
pub struct BatchBuilder {
    buffer: BytesMut,
    producer: Option<(Producer, i32)>,
    attributes: i16,
    base_timestamp: i64,
    max_timestamp: i64,
    count: i32,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchBuilder {
    /// An empty batch without a producer identity.
    pub fn new() -> Self {
        let mut buffer = BytesMut::with_capacity(1024);
        buffer.put_bytes(0, header::BYTES);
        Self { buffer, producer: None, attributes: 0, base_timestamp: 0, max_timestamp: 0, count: 0 }
    }

    /// Sets the identity of the idempotent producer, and the sequence number of the first record.
    pub fn producer(mut self, producer: Producer, base_sequence: i32) -> Self {
        self.producer = Some((producer, base_sequence));
        self
    }

    /// Marks the batch as part of its producer's transaction.
    pub fn transactional(mut self) -> Self {
        self.attributes |= TRANSACTIONAL;
        self
    }

    /// Appends a record.
    pub fn push(&mut self, record: NewRecord<'_>) {
        let headers = record.headers.iter().map(|(name, value)| (name.as_bytes(), *value));
        self.push_parts(record.timestamp, record.key, record.value, headers);
    }

    /// Appends a record as it was read, even if the name of a header is not UTF-8. Its offset is ignored.
    pub fn push_copy(&mut self, record: &Record) {
        let headers = record.headers.iter().map(|(name, value)| (name.as_ref(), value.as_deref()));
        self.push_parts(record.timestamp, record.key.as_deref(), record.value.as_deref(), headers);
    }

    fn push_parts<'a>(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl ExactSizeIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) {
        if self.count == 0 {
            self.base_timestamp = timestamp;
            self.max_timestamp = timestamp;
        }
        self.max_timestamp = self.max_timestamp.max(timestamp);

        let mut body = Vec::with_capacity(32 + value.map_or(0, <[u8]>::len));
        body.put_i8(0);
        put_varint(&mut body, timestamp.wrapping_sub(self.base_timestamp));
        put_varint(&mut body, i64::from(self.count));
        put_nullable(&mut body, key);
        put_nullable(&mut body, value);
        put_varint(&mut body, headers.len() as i64);
        for (name, value) in headers {
            put_nullable(&mut body, Some(name));
            put_nullable(&mut body, value);
        }

        put_varint(&mut self.buffer, body.len() as i64);
        self.buffer.put_slice(&body);
        self.count += 1;
    }

    /// The number of records.
    pub fn count(&self) -> i32 {
        self.count
    }

    /// The size in bytes, including the header.
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the finished batch with compressed records.
    ///
    /// # Errors
    /// When compressing fails.
    pub fn build_compressed(mut self, codec: Codec) -> std::io::Result<Bytes> {
        let records = codec.compress(&self.buffer[header::BYTES..])?;
        self.buffer.truncate(header::BYTES);
        self.buffer.extend_from_slice(&records);
        Ok(self.finish(codec))
    }

    /// Returns the finished batch, with base offset 0 and leader epoch -1.
    pub fn build(self) -> Bytes {
        self.finish(Codec::None)
    }

    fn finish(mut self, codec: Codec) -> Bytes {
        let (producer, sequence) = self.producer.unwrap_or((Producer { id: -1, epoch: -1 }, -1));
        let mut head = Vec::with_capacity(header::BYTES);
        head.put_i64(0);
        head.put_i32((self.buffer.len() - header::LENGTH - 4) as i32);
        head.put_i32(-1);
        head.put_i8(2);
        head.put_u32(0);
        head.put_i16(self.attributes | codec as i16);
        head.put_i32((self.count - 1).max(0));
        head.put_i64(self.base_timestamp);
        head.put_i64(self.max_timestamp);
        head.put_i64(producer.id);
        head.put_i16(producer.epoch);
        head.put_i32(sequence);
        head.put_i32(self.count);
        self.buffer[..header::BYTES].copy_from_slice(&head);
        let crc = crc32c::crc32c(&self.buffer[header::ATTRIBUTES..]);
        self.buffer[header::CRC..header::ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
        self.buffer.freeze()
    }
}

/// A decoded record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Its offset in the partition.
    pub offset: i64,
    /// Milliseconds since 1970. The broker's time if the topic uses LogAppendTime.
    pub timestamp: i64,
    /// `None` is Kafka's null.
    pub key: Option<Bytes>,
    /// `None` is Kafka's null.
    pub value: Option<Bytes>,
    /// In order, possibly with duplicate keys.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

/// A batch with a valid CRC.
#[derive(Debug, Clone)]
pub struct Batch {
    /// The offset of its first record.
    pub base_offset: i64,
    /// The offset after its last record, even if compaction has removed that record.
    pub next_offset: i64,
    /// Compression (bits 0-2), LogAppendTime (3), transactional (4), control (5), delete horizon (6).
    pub attributes: i16,
    /// The number of records according to the header.
    pub count: i32,
    /// The largest timestamp of its records, or the append time with LogAppendTime, in milliseconds since 1970.
    pub max_timestamp: i64,
    /// The idempotent producer, if any.
    pub producer: Option<Producer>,
    /// The sequence number of the first record; -1 for none.
    pub base_sequence: i32,
    /// The epoch of the leader that appended it.
    pub leader_epoch: i32,
    base_timestamp: i64,
    payload: Bytes,
}

impl Batch {
    /// The time from which compaction may remove its tombstones, in milliseconds since 1970. Set once a cleaner has
    /// seen them (KIP-534).
    pub fn delete_horizon_ms(&self) -> Option<i64> {
        (self.attributes & 0x40 != 0).then_some(self.base_timestamp)
    }

    /// Whether it belongs to a transaction.
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether this is a control batch, such as a transaction marker, and not data.
    pub fn is_control(&self) -> bool {
        self.attributes & 0x20 != 0
    }

    /// Decodes its records, and decompresses them if necessary.
    ///
    /// # Errors
    /// When the compressed data or a record is invalid.
    pub fn records(&self) -> Result<Vec<Record>, BatchError> {
        let offset = self.base_offset;
        let malformed = |what| BatchError::Malformed { offset, what };
        let mut data = compression::decompress(self.attributes, &self.payload)
            .map_err(|source| BatchError::Compression { offset, source })?;
        let count = usize::try_from(self.count).map_err(|_| malformed("negative record count"))?;
        if count > data.len() / RECORD_BYTES_MIN {
            return Err(malformed("more records than bytes for them"));
        }
        let mut records = Vec::with_capacity(count);
        for _ in 0..count {
            let length = varint(&mut data).and_then(|n| usize::try_from(n).ok());
            let length = length.filter(|n| *n <= data.len()).ok_or_else(|| malformed("record length"))?;
            let mut body = data.split_to(length);
            records.push(self.record(&mut body).ok_or_else(|| malformed("record body"))?);
        }
        Ok(records)
    }

    fn record(&self, body: &mut Bytes) -> Option<Record> {
        body.try_get_i8().ok()?;
        let timestamp_delta = varint(body)?;
        let offset_delta = varint(body)?;
        let key = nullable(body)?;
        let value = nullable(body)?;
        let count = usize::try_from(varint(body)?).ok()?;
        if count > body.len() {
            return None;
        }
        let mut headers = Vec::with_capacity(count);
        for _ in 0..count {
            headers.push((nullable(body)??, nullable(body)?));
        }
        let log_append_time = self.attributes & 0x8 != 0;
        let timestamp = if log_append_time {
            self.max_timestamp
        } else {
            self.base_timestamp.checked_add(timestamp_delta)?
        };
        let offset = self.base_offset.checked_add(offset_delta)?;
        Some(Record { offset, timestamp, key, value, headers })
    }
}

/// Iterates over the complete batches of a Fetch response. An incomplete batch at the end, which Kafka may send, is
/// ignored.
pub fn batches(data: Bytes) -> impl Iterator<Item = Result<Batch, BatchError>> {
    Batches { data }
}

struct Batches {
    data: Bytes,
}

impl Iterator for Batches {
    type Item = Result<Batch, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.data.len() < header::BYTES {
            return None;
        }
        let mut head = self.data.slice(..header::BYTES);
        let offset = head.get_i64();
        let length = head.get_i32();
        let leader_epoch = head.get_i32();
        let magic = head.get_i8();
        let result = if magic != 2 {
            Err(BatchError::Magic { offset, magic })
        } else {
            match usize::try_from(length).ok().filter(|n| *n >= header::BYTES - 12) {
                None => Err(BatchError::Malformed { offset, what: "length smaller than the header" }),
                Some(length) if length + 12 > self.data.len() => return None,
                Some(length) => self.read(offset, length + 12, leader_epoch, head),
            }
        };
        if result.is_err() {
            // The start of the next batch is unknown after an invalid one.
            self.data.clear();
        }
        Some(result)
    }
}

impl Batches {
    /// Takes the first batch from `data`, which must have all its `length` bytes, including the header. `offset` is its base
    /// offset, and `head` is the rest of its header, from the CRC on. The records are not decoded yet.
    fn read(
        &mut self,
        offset: i64,
        length: usize,
        leader_epoch: i32,
        mut head: Bytes,
    ) -> Result<Batch, BatchError> {
        let bytes = self.data.split_to(length);
        let expected = head.get_u32();
        let found = crc32c::crc32c(&bytes[header::ATTRIBUTES..]);
        if found != expected {
            return Err(BatchError::Crc { offset, expected, found });
        }

        // The fields are read in the order in which the header has them.
        let attributes = head.get_i16();
        let last_offset_delta = head.get_i32();
        let next_offset = offset
            .checked_add(i64::from(last_offset_delta) + 1)
            .filter(|next| *next > offset && offset >= 0)
            .ok_or(BatchError::Malformed { offset, what: "offsets out of range" })?;
        let base_timestamp = head.get_i64();
        let max_timestamp = head.get_i64();
        let producer = Producer { id: head.get_i64(), epoch: head.get_i16() };
        let base_sequence = head.get_i32();
        let count = head.get_i32();

        let payload = bytes.slice(header::BYTES..);
        Ok(Batch {
            base_offset: offset,
            next_offset,
            attributes,
            count,
            max_timestamp,
            // A negative id means that the batch has no idempotent producer.
            producer: Some(producer).filter(|producer| producer.id >= 0),
            base_sequence,
            leader_epoch,
            base_timestamp,
            payload,
        })
    }
}

/// A zig-zag variable-length integer, as used in records.
pub(crate) fn put_varint(out: &mut impl BufMut, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest >= 0x80 {
        out.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.put_u8(rest as u8);
}

fn put_nullable(out: &mut impl BufMut, bytes: Option<&[u8]>) {
    match bytes {
        None => put_varint(out, -1),
        Some(bytes) => {
            put_varint(out, bytes.len() as i64);
            out.put_slice(bytes);
        }
    }
}

fn varint(data: &mut Bytes) -> Option<i64> {
    let mut value = 0u64;
    for shift in (0..70).step_by(7) {
        let byte = data.try_get_u8().ok()?;
        value |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some((value >> 1) as i64 ^ -((value & 1) as i64));
        }
    }
    None
}

/// `None` if the input is invalid, `Some(None)` for Kafka's null.
fn nullable(data: &mut Bytes) -> Option<Option<Bytes>> {
    let length = varint(data)?;
    if length == -1 {
        return Some(None);
    }
    let length = usize::try_from(length).ok().filter(|n| *n <= data.len())?;
    Some(Some(data.split_to(length)))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::RecordBatchDecoder;
    use proptest::prelude::*;

    use super::*;

    fn built() -> Bytes {
        let mut builder = BatchBuilder::new().producer(Producer { id: 77, epoch: 3 }, 500);
        builder.push(NewRecord { timestamp: 1_000, key: Some(b"k"), value: Some(b"v"), headers: &[] });
        let headers: &[(&str, Option<&[u8]>)] = &[("a", Some(b"1")), ("a", Some(b"2")), ("b", None)];
        builder.push(NewRecord { timestamp: 900, key: None, value: None, headers });
        builder.push(NewRecord { timestamp: 70_000, key: Some(b""), value: Some(&[7; 300]), headers: &[] });
        assert_eq!(builder.count(), 3);
        let bytes = builder.bytes();
        let batch = builder.build();
        assert_eq!(batch.len(), bytes);
        batch
    }

    #[test]
    fn compressed_batches_are_read() {
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let mut builder = BatchBuilder::new();
            for _ in 0..3 {
                builder.push(NewRecord { key: Some(b"k"), value: Some(&[7; 3000]), ..NewRecord::default() });
            }
            let batch = batches(builder.build_compressed(codec).unwrap()).next().unwrap().unwrap();
            assert_eq!(batch.attributes, codec as i16);
            let records = batch.records().unwrap();
            assert!(records.len() == 3 && records.iter().all(|r| r.value.as_deref() == Some(&[7; 3000])));
        }
    }

    #[test]
    fn an_independent_decoder_reads_built_batches() {
        let set = RecordBatchDecoder::decode(&mut built()).unwrap();
        let seen: Vec<_> = set
            .records
            .iter()
            .map(|r| (r.offset, r.sequence, r.timestamp, r.key.clone(), r.value.as_ref().map(Bytes::len)))
            .collect();
        assert_eq!(
            seen,
            [
                (0, 500, 1_000, Some(Bytes::from("k")), Some(1)),
                (1, 501, 900, None, None),
                (2, 502, 70_000, Some(Bytes::new()), Some(300)),
            ]
        );
        assert!(set.records.iter().all(|r| r.producer_id == 77 && r.producer_epoch == 3));
    }

    #[test]
    fn duplicate_headers_and_nulls_are_preserved() {
        let batches: Vec<_> = batches(built()).collect::<Result<_, _>>().unwrap();
        let [batch] = batches.as_slice() else { panic!("one batch") };
        assert_eq!((batch.base_offset, batch.next_offset, batch.count), (0, 3, 3));
        assert_eq!((batch.producer, batch.base_sequence), (Some(Producer { id: 77, epoch: 3 }), 500));
        assert_eq!((batch.max_timestamp, batch.delete_horizon_ms()), (70_000, None));
        let records = batch.records().unwrap();
        assert_eq!(records[0].value.as_deref(), Some(b"v".as_slice()));
        assert_eq!((records[1].timestamp, &records[1].key, &records[1].value), (900, &None, &None));
        let two = |k: &'static str, v: Option<&'static str>| (Bytes::from(k), v.map(Bytes::from));
        assert_eq!(records[1].headers, [two("a", Some("1")), two("a", Some("2")), two("b", None)]);
        assert_eq!(records[2].key.as_deref(), Some(b"".as_slice()));
    }

    #[test]
    fn an_incomplete_last_batch_is_ignored() {
        let whole = built();
        let mut data = BytesMut::from(whole.as_ref());
        data.put_slice(&whole[..whole.len() - 1]);
        assert_eq!(batches(data.freeze()).count(), 1);
    }

    #[test]
    fn a_changed_byte_is_detected_and_ends_the_iteration() {
        let whole = built();
        let mut data = BytesMut::from(whole.as_ref());
        data[70] ^= 1;
        data.put_slice(&whole);
        let read: Vec<_> = batches(data.freeze()).collect();
        assert!(matches!(read.as_slice(), [Err(BatchError::Crc { offset: 0, .. })]));
    }

    proptest! {
        #[test]
        fn no_input_panics(mut data in proptest::collection::vec(any::<u8>(), 0..400), make_valid in any::<bool>()) {
            if make_valid && data.len() >= header::BYTES {
                // Make the header valid, so that the records are decoded, too.
                let length = (data.len() - 12) as i32;
                data[header::LENGTH..12].copy_from_slice(&length.to_be_bytes());
                data[header::MAGIC] = 2;
                let crc = crc32c::crc32c(&data[header::ATTRIBUTES..]);
                data[header::CRC..header::ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
                data[header::LAST_OFFSET_DELTA..header::BASE_TIMESTAMP].copy_from_slice(&[0, 0, 0, 9]);
                data[0] = 0;
                let crc = crc32c::crc32c(&data[header::ATTRIBUTES..]);
                data[header::CRC..header::ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
            }
            for batch in batches(data.into()).flatten() {
                let _ = batch.records();
            }
        }

        #[test]
        fn varints_round_trip(value in any::<i64>()) {
            let mut out = BytesMut::new();
            put_varint(&mut out, value);
            prop_assert_eq!(varint(&mut out.freeze()), Some(value));
        }
    }
}
