//! The records of `__share_group_state`: Kafka's `ShareSnapshotKey` and `ShareSnapshotValue`, both in version 0.

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicId, TopicIdPartition};

use super::state::{Origin, Stored};
use super::{ShareKey, Snapshot, StoredRange, StoredState};
use crate::coordinator::{Reader, RecordError, Writer};

/// `DeliveryCompleteCount`
const DONE_TAG: u32 = 0;
/// Tags that only Chronik uses.
const EPOCH_START_TAG: u32 = 10_000;
const EARLIER_EPOCHS_TAG: u32 = 10_001;
/// Empty. It marks a state of [`Origin::Link`].
const COPIED_TAG: u32 = 10_002;

pub(super) fn key(ShareKey { group, partition }: &ShareKey) -> Bytes {
    let mut writer = Writer::new(0);
    writer.string(group);
    writer.uuid(partition.topic_id.0);
    writer.i32(partition.partition);
    writer.finish()
}

pub(super) fn decode_key(bytes: &[u8]) -> Result<ShareKey, RecordError> {
    let mut reader = Reader::new(bytes);
    reader.version("a key", 0..=0, i16::MAX)?;
    let group = reader.string()?.to_string();
    Ok(ShareKey {
        group,
        partition: TopicIdPartition { topic_id: TopicId(reader.uuid()?), partition: reader.i32()? },
    })
}

pub(super) fn value(stored: &Stored, origin: Origin, now_ms: i64) -> Bytes {
    let Snapshot { start, ranges } = &stored.snapshot;
    let mut writer = Writer::new(0);
    writer.i32(stored.sequence);
    writer.i32(stored.state_epoch);
    writer.i32(stored.leader_epoch.0);
    writer.i64(*start);
    // When it was created and written. Only Kafka's tools read these.
    writer.i64(now_ms);
    writer.i64(now_ms);

    writer.compact_array(ranges.len());
    for range in ranges {
        writer.i64(range.first);
        writer.i64(range.last);
        writer.i8(range.state as i8);
        writer.i16(range.deliveries);
        writer.tagged(&[]);
    }

    let done = i32::try_from(stored.snapshot.done()).unwrap_or(i32::MAX);
    let mut epochs = (stored.earlier_epochs.len() as i16).to_be_bytes().to_vec();
    for (epoch, end) in &stored.earlier_epochs {
        epochs.extend(epoch.0.to_be_bytes().into_iter().chain(end.to_be_bytes()));
    }
    let (done, epoch_start) = (done.to_be_bytes(), stored.epoch_start.to_be_bytes());
    let mut tagged: Vec<(u32, &[u8])> =
        vec![(DONE_TAG, &done), (EPOCH_START_TAG, &epoch_start), (EARLIER_EPOCHS_TAG, &epochs)];
    if origin == Origin::Link {
        tagged.push((COPIED_TAG, &[]));
    }
    writer.tagged(&tagged);
    writer.finish()
}

pub(super) fn decode_value(bytes: &[u8]) -> Result<(Stored, Origin), RecordError> {
    let mut reader = Reader::new(bytes);
    reader.version("a snapshot", 0..=0, 0)?;
    let sequence = reader.i32()?;
    let state_epoch = reader.i32()?;
    let leader_epoch = LeaderEpoch(reader.i32()?);
    let mut snapshot = Snapshot::at(reader.i64()?);
    let _times = (reader.i64()?, reader.i64()?);

    // The ranges must be in order, and must not overlap.
    let mut end = snapshot.start.max(0);
    for _ in 0..reader.array()? {
        let first = reader.i64()?;
        let last = reader.i64()?;
        let state = match reader.i8()? {
            0 => StoredState::Available,
            2 | 4 => StoredState::Done,
            3 => StoredState::Archiving,
            _ => return Err(RecordError::Malformed),
        };
        end = last.checked_add(1).filter(|_| end <= first && first <= last).ok_or(RecordError::Malformed)?;
        snapshot.ranges.push(StoredRange { first, last, state, deliveries: reader.i16()?.max(0) });
        reader.tags()?;
    }

    let mut epoch_start = Offset::MAX;
    let mut earlier_epochs = Vec::new();
    let mut origin = Origin::Here;
    reader.tagged(|tag, field| {
        if tag == COPIED_TAG {
            origin = Origin::Link;
        } else if tag == EPOCH_START_TAG {
            epoch_start = field.i64()?;
        } else if tag == EARLIER_EPOCHS_TAG {
            for _ in 0..field.i16()? {
                earlier_epochs.push((LeaderEpoch(field.i32()?), field.i64()?));
            }
        }
        Ok(())
    })?;
    Ok((Stored { state_epoch, sequence, leader_epoch, epoch_start, earlier_epochs, snapshot }, origin))
}
