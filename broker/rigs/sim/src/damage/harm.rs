//! Damages what a stopped broker has written to a partition since its last checkpoint. A start reads all of that, and detects all
//! damage except a zeroed end of the WAL.

use std::ops::Range;
use std::path::{Path, PathBuf};

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_faultfs::state::Attr;
use chronik_logic_data::store::checkpoint::PartitionState;
use chronik_logic_data::wal::format::{BLOCK, EntryKind, GroupHeader, Item, decode_group};
use chronik_store_disk::upkeep::checkpoints;

use crate::cluster::{DATA_DIR, run_tool};
use crate::lost_wal_file::{WalFile, files_of_log};
use crate::os::{HostId, world};
use crate::random::{number, one_in, pick};

/// A batch's first offset, its length, its epoch and its format. With damage there, the rest of its run may not be found either.
const FRAME_BYTES: u64 = 17;

#[derive(Debug)]
pub enum Harm {
    /// The records at these offsets may be gone. The WAL still has their items.
    WithItem(Range<i64>),
    /// A whole group of the WAL is gone, with the records at these offsets.
    WithoutItem(Range<i64>),
    /// The end of the WAL is gone, with the records from the offset `from` on. A start notices that only if its checkpoint has a
    /// later high watermark.
    ZeroedEnd { from: i64, is_noticed: bool },
    /// A segment's copy of records that are intact in the WAL, or the WAL's item of a run that is intact in its segment.
    SecondCopy,
    /// A segment or the partition's directory cannot be read until [`end_passing`].
    Passing,
}

impl Harm {
    pub fn is_passing(&self) -> bool {
        matches!(self, Harm::Passing)
    }

    pub fn costs_nothing(&self) -> bool {
        matches!(self, Harm::SecondCopy | Harm::Passing)
    }

    pub fn may_cost(&self, offset: i64) -> bool {
        match self {
            Harm::WithItem(offsets) | Harm::WithoutItem(offsets) => offsets.contains(&offset),
            Harm::ZeroedEnd { from, .. } => offset >= *from,
            Harm::SecondCopy | Harm::Passing => false,
        }
    }

    /// Whether it may cost anything from this offset on.
    pub fn reaches(&self, offset: i64) -> bool {
        match self {
            Harm::WithItem(offsets) => offsets.end > offset,
            harm => !harm.costs_nothing(),
        }
    }
}

/// A group of the WAL with records of the partition.
struct Group<'a> {
    file: &'a WalFile,
    at: usize,
    header: GroupHeader,
    items: Vec<Item>,
}

impl Group<'_> {
    fn offsets(&self) -> Range<i64> {
        let first = self.items.first().map_or(0, |item| item.first);
        first..self.items.last().map_or(first, |item| item.last + 1)
    }

    /// The batch of an `Append` item that has this byte of the item's body.
    fn batch_at(&self, item: &Item, at: usize) -> Option<Range<i64>> {
        let body = &self.file.content[self.at + item.body_at as usize..][..item.body_len as usize];
        let (header, _) = Batches::new(body, Crc::Skip).flatten().find(|(_, bytes)| bytes.contains(&at))?;
        Some(header.base_offset..header.next_offset())
    }
}

/// A batch in a segment.
pub struct Stored {
    path: PathBuf,
    file: Attr,
    bytes: Range<u64>,
    pub offsets: Range<i64>,
    is_marker: bool,
}

/// The partition's state in the broker's checkpoint.
async fn checkpointed(id: HostId, partition: TopicIdPartition) -> PartitionState {
    let state = run_tool(id, move |data_dir| {
        let checkpoint = checkpoints::read(data_dir).ok().flatten();
        checkpoint.and_then(|mut it| it.partitions.remove(&partition)).unwrap_or_default()
    });
    state.await
}

/// Zeroes the newest file of the WAL from a group with records of the partition to its end. `None` if it has no such group.
pub async fn zero_end(id: HostId, partition: TopicIdPartition) -> Option<Harm> {
    let PartitionState { segment_end: from, high_watermark, .. } = checkpointed(id, partition).await;
    let files = files_of_log(id, "wal");
    let newest = files.iter().max_by_key(|file| file.generation)?;
    let first_new = |group: &Group<'_>| {
        let is_new = |item: &&Item| item.tp == partition && item.kind.adds_records() && item.first >= from;
        Some((group.at, group.items.iter().find(is_new)?.first))
    };
    let (at, first_lost) = pick(groups_of(std::slice::from_ref(newest)).iter().filter_map(first_new))?;

    tracing::info!(
        "broker {id}: {} is zeroed from byte {at} on, at offset {first_lost}",
        newest.path.display()
    );
    zero(id, newest, at..newest.content.len());
    Some(Harm::ZeroedEnd { from: first_lost, is_noticed: high_watermark > Some(first_lost) })
}

/// The kinds of harm that [`inflict`] may choose from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// A flipped byte.
    Batch,
    /// Also a file or directory that is unreadable for one start.
    Partition,
    /// Also damage that no item names, which fences all partitions.
    Broker,
}

/// `None` if the broker has nothing that could be damaged.
pub async fn inflict(id: HostId, partition: TopicIdPartition, reach: Reach) -> Option<Harm> {
    let from = checkpointed(id, partition).await.segment_end;
    let files = files_of_log(id, "wal");
    let groups = groups_of(&files);
    let durable = groups.iter().map(|group| group.header.durable).max();
    let is_new = |item: &Item| item.tp == partition && item.kind.adds_records() && item.first >= from;
    let is_own = |group: &&Group<'_>| {
        !group.items.is_empty() && group.items.iter().all(is_new) && Some(group.header.position) < durable
    };
    let own: Vec<&Group<'_>> = groups.iter().filter(is_own).collect();

    let mut stored = stored_batches(id, partition, from);
    if one_in(2) && stored.iter().any(|batch| batch.is_marker) {
        stored.retain(|batch| batch.is_marker);
    }

    let harm = match pick(stored).filter(|_| own.is_empty() || !one_in(3)) {
        Some(batch) if reach >= Reach::Partition && one_in(3) => make_unreadable(id, &batch),
        Some(batch) => {
            let items = groups.iter().flat_map(|group| &group.items).filter(|item| is_new(item));
            flip_in_segment(id, &batch, items.filter(|item| item.kind == EntryKind::SegmentAppend))
        }
        None if reach == Reach::Broker && one_in(2) => zero_group(id, pick(own)?),
        None => {
            // In a group with several batches, the others must survive.
            let with_several = own.iter().copied().filter(|group| group.offsets().count() > 3 && !one_in(3));
            flip_in_group(id, pick(with_several).or_else(|| pick(own.clone()))?)?
        }
    };
    Some(harm)
}

pub fn end_passing(id: HostId) {
    world(|world| {
        let disk = &mut world.hosts[id].disks[0];
        (disk.unopenable, disk.files.faults_mut().unreadable) = (None, None);
    });
}

fn groups_of(files: &[WalFile]) -> Vec<Group<'_>> {
    let mut groups = Vec::new();
    for file in files {
        for at in (0..file.content.len()).step_by(BLOCK) {
            if let Ok((header, items)) = decode_group(&file.content[at..])
                && header.generation == file.generation
            {
                groups.push(Group { file, at, header, items });
            }
        }
    }
    groups
}

/// The batches from the offset `from` on.
pub fn stored_batches(id: HostId, partition: TopicIdPartition, from: i64) -> Vec<Stored> {
    let dir = Path::new(DATA_DIR).join("topics").join(partition.topic_id.0.to_string());
    let mut stored = Vec::new();
    for (path, file) in world(|world| world.hosts[id].disks[0].walk(&dir)) {
        let is_segment = path.extension().is_some_and(|extension| extension == "log");
        let content = world(|world| world.hosts[id].disks[0].content(&file)).filter(|_| is_segment);
        for (header, bytes) in Batches::new(&content.unwrap_or_default(), Crc::Check).map_while(Result::ok) {
            stored.push(Stored {
                path: path.clone(),
                file,
                bytes: bytes.start as u64..bytes.end as u64,
                offsets: header.base_offset..header.next_offset(),
                is_marker: header.is_control(),
            });
        }
    }
    stored.retain(|batch| batch.offsets.start >= from);
    stored
}

fn make_unreadable(id: HostId, batch: &Stored) -> Harm {
    let part = pick(["block", "file", "directory"]).unwrap_or_default();
    tracing::info!(
        "broker {id}: the {part} with {:?} of {} is unreadable",
        batch.offsets,
        batch.path.display()
    );
    world(|world| {
        let disk = &mut world.hosts[id].disks[0];
        match part {
            "block" => disk.files.faults_mut().unreadable = Some((batch.file.ino, batch.bytes.start)),
            "file" => disk.unopenable = Some(batch.file.ino),
            _ => disk.unopenable = batch.path.parent().and_then(|dir| disk.find(dir).ok()),
        }
    });
    Harm::Passing
}

/// Flips a byte of a batch, and returns its position in the file.
pub fn flip_batch(id: HostId, batch: &Stored) -> u64 {
    let at = number(batch.bytes.start..=batch.bytes.end - 1);
    tracing::info!("broker {id}: byte {at} of {} is flipped, in {:?}", batch.path.display(), batch.offsets);
    let _ = world(|world| world.hosts[id].disks[0].files.flip(&batch.path, at));
    at
}

/// `bypassed` are the items of the runs that are only in the segments.
fn flip_in_segment<'a>(id: HostId, batch: &Stored, mut bypassed: impl Iterator<Item = &'a Item>) -> Harm {
    let at = flip_batch(id, batch);
    let Some(run) = bypassed.find(|item| (item.first..=item.last).contains(&batch.offsets.start)) else {
        return Harm::SecondCopy;
    };
    let end = if at < batch.bytes.start + FRAME_BYTES { run.last + 1 } else { batch.offsets.end };
    Harm::WithItem(batch.offsets.start..end)
}

fn flip_in_group(id: HostId, group: &Group<'_>) -> Option<Harm> {
    let item = pick(&group.items)?;
    let in_body = number(0..=u64::from(item.body_len) - 1);
    let at = group.at as u64 + u64::from(item.body_at) + in_body;
    tracing::info!("broker {id}: byte {at} of {} is flipped, in {item:?}", group.file.path.display());
    let _ = world(|world| world.hosts[id].disks[group.file.disk].files.flip(&group.file.path, at));

    if item.kind == EntryKind::SegmentAppend {
        return Some(Harm::SecondCopy);
    }
    Some(Harm::WithItem(group.batch_at(item, in_body as usize).unwrap_or(item.first..item.last + 1)))
}

fn zero_group(id: HostId, group: &Group<'_>) -> Harm {
    tracing::info!("broker {id}: a group of {} is zeroed: {:?}", group.file.path.display(), group.items);
    zero(id, group.file, group.at..group.at + group.header.group_len as usize);
    Harm::WithoutItem(group.offsets())
}

fn zero(id: HostId, file: &WalFile, bytes: Range<usize>) {
    let mut content = file.content.clone();
    content[bytes].fill(0);
    let _ = world(|world| world.hosts[id].disks[file.disk].set_content(&file.attr, &content));
}
