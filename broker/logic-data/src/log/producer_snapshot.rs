//! The format of producer state snapshots.

use std::collections::{BTreeMap, VecDeque};

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};

use super::codec::{Reader, SnapshotError, Writer};
use super::producer_state::{BATCHES_KEPT, Batch, KnownCrc, Producer, ProducerStateMap};

/// Version 1 had no transactions, version 2 no checksums of batches. The [`UndoLog`](super::UndoLog) has the same versions.
pub(super) const VERSION: u16 = 3;

impl ProducerStateMap {
    /// A snapshot at `end_offset`. It may be used only with a log that reaches that offset: before writing it, wait
    /// until all earlier batches are durable.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new(VERSION);
        out.put(self.end_offset.to_be_bytes());
        out.put((self.len() as i32).to_be_bytes());
        for (id, producer) in &self.producers {
            out.put(id.0.to_be_bytes());
            write_producer(&mut out, producer);
        }
        out.seal()
    }

    /// # Errors
    /// For anything but the undamaged result of [`ProducerStateMap::encode`], of this version or an older one.
    pub fn decode(bytes: &[u8], max_producers: usize) -> Result<ProducerStateMap, SnapshotError> {
        let (version, mut reader) = Reader::open(bytes, VERSION)?;
        let map = ProducerStateMap::new(reader.i64()?, max_producers);
        let mut producers = BTreeMap::new();
        for _ in 0..reader.i32()? {
            let id = ProducerId(reader.i64()?);
            producers.insert(id, read_producer(&mut reader, version)?);
        }
        reader.end()?;
        Ok(map.with(producers))
    }

    /// Reads another broker's snapshot, with the same limit. Its producers expire from `now_ms` on: the stored times
    /// come from that broker's clock.
    pub(super) fn decode_foreign(
        &self,
        bytes: &[u8],
        now_ms: i64,
    ) -> Result<ProducerStateMap, SnapshotError> {
        let map = ProducerStateMap::decode(bytes, self.limit())?;
        let renewed = map
            .producers
            .iter()
            .map(|(id, producer)| (*id, Producer { last_append_ms: now_ms, ..producer.clone() }));
        Ok(self.begin_at(map.end_offset).with(renewed))
    }
}

pub(super) fn write_producer(out: &mut Writer, producer: &Producer) {
    out.put(producer.epoch.0.to_be_bytes());
    out.put(producer.last_append_ms.to_be_bytes());
    out.put(producer.ongoing.unwrap_or(-1).to_be_bytes());
    out.put(producer.marker_offset.to_be_bytes());
    out.put(producer.coordinator_epoch.to_be_bytes());
    out.put([producer.batches.len() as u8]);
    for batch in &producer.batches {
        write_batch(out, batch);
    }
}

pub(super) fn write_batch(out: &mut Writer, batch: &Batch) {
    out.put(batch.base_sequence.to_be_bytes());
    out.put(batch.last_sequence.to_be_bytes());
    out.put(batch.base_offset.to_be_bytes());
    out.put(batch.last_offset.to_be_bytes());
    out.put(batch.append_time_ms.to_be_bytes());
    out.put([u8::from(batch.crc.0.is_some())]);
    if let Some(crc) = batch.crc.0 {
        out.put(crc.to_be_bytes());
    }
}

pub(super) fn read_batch(reader: &mut Reader<'_>, version: u16) -> Result<Batch, SnapshotError> {
    Ok(Batch {
        base_sequence: reader.i32()?,
        last_sequence: reader.i32()?,
        base_offset: reader.i64()?,
        last_offset: reader.i64()?,
        append_time_ms: reader.i64()?,
        crc: KnownCrc(match if version >= 3 { reader.u8()? } else { 0 } {
            0 => None,
            1 => Some(u32::from_be_bytes(reader.take()?)),
            _ => return Err(SnapshotError::Malformed),
        }),
    })
}

pub(super) fn read_producer(reader: &mut Reader<'_>, version: u16) -> Result<Producer, SnapshotError> {
    let epoch = ProducerEpoch(reader.i16()?);
    let mut producer = Producer::new(epoch, reader.i64()?);
    if version >= 2 {
        producer.ongoing = Some(reader.i64()?).filter(|first| *first >= 0);
        producer.marker_offset = reader.i64()?;
        producer.coordinator_epoch = reader.i32()?;
    }
    let count = usize::from(reader.u8()?);
    let has_state = count > 0 || producer.ongoing.is_some() || producer.marker_offset >= 0;
    if count > BATCHES_KEPT || !has_state {
        return Err(SnapshotError::Malformed);
    }
    producer.batches = VecDeque::with_capacity(count);
    for _ in 0..count {
        producer.batches.push_back(read_batch(reader, version)?);
    }
    Ok(producer)
}
