//! The on-disk format of the write-ahead log: file headers and commit groups.
//!
//! A WAL file is [`FILE_HEADER_LEN`] bytes of header (the same block twice) followed by commit groups. A
//! group is a whole number of [`BLOCK`]s:
//!
//! ```text
//! header 64 B | directory: items x 56 B | payload | zeros | directory again | trailer 64 B
//! ```
//!
//! The directory lists which partitions and offsets the group holds and where they are in the payload. It is stored
//! at both ends, each time with its own CRC, so that a damaged group can still show what was lost. The payload has a
//! CRC32C. All numbers are little-endian. A block that has been submitted is never written again.

use std::fmt;

use bytes::Bytes;
use chronik_base_protocol::ids::{
    ByPartition, DiskUuid, LeaderEpoch, TopicId, TopicIdPartition, Uuid, WalPosition,
};
use chronik_base_protocol::record_batch::{append_verified_crc, patch_base};
use thiserror::Error;

/// The unit of writing: groups start and end on multiples of it, buffers are aligned to it.
pub const BLOCK: usize = 4096;
/// Two copies of the file header, one block each.
pub const FILE_HEADER_LEN: u64 = 2 * BLOCK as u64;
pub const GROUP_HEADER_LEN: usize = 64;
pub const ITEM_LEN: usize = 56;

const FILE_MAGIC: u64 = u64::from_le_bytes(*b"CHRNKWAL");
const HEAD_MAGIC: u32 = u32::from_le_bytes(*b"CKGH");
const TAIL_MAGIC: u32 = u32::from_le_bytes(*b"CKGT");
/// The version of groups, and of files without [`EntryKind::SegmentAppend`]: those of the metadata log, and old ones.
pub const VERSION: u16 = 1;
/// The version of the data log's files, which may have such items.
pub const VERSION_WITH_BYPASS: u16 = 2;
const FILE_HEADER_USED: usize = 76;

/// Rounds up to whole blocks.
pub const fn round_up(n: usize) -> usize {
    n.div_ceil(BLOCK) * BLOCK
}

/// What an entry does to its partition. Replaying entries that are already in segments changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// Whole record batches; `first..=last` are their offsets.
    Append = 1,
    /// The log was truncated to end at `first`.
    Truncate = 2,
    /// The log now starts at `first`.
    LogStart = 3,
    PartitionCreated = 4,
    PartitionDeleted = 5,
    /// Like `Append`, but the batches are in a synced segment, and the body is a [`BypassItem`](crate::store::bypass_item::BypassItem).
    SegmentAppend = 6,
    /// A log entry of the metadata quorum, with index `first`.
    QuorumEntry = 16,
    QuorumVote = 17,
    /// Entries from index `first` on were removed.
    QuorumTruncate = 18,
    /// Entries up to and including index `last` are covered by a snapshot.
    QuorumPurge = 19,
}

impl EntryKind {
    pub const ALL: [EntryKind; 10] = [
        EntryKind::Append,
        EntryKind::Truncate,
        EntryKind::LogStart,
        EntryKind::PartitionCreated,
        EntryKind::PartitionDeleted,
        EntryKind::SegmentAppend,
        EntryKind::QuorumEntry,
        EntryKind::QuorumVote,
        EntryKind::QuorumTruncate,
        EntryKind::QuorumPurge,
    ];

    /// Whether it adds the records `first..=last` to its partition.
    pub fn adds_records(self) -> bool {
        matches!(self, EntryKind::Append | EntryKind::SegmentAppend)
    }

    fn from_u8(n: u8) -> Option<EntryKind> {
        EntryKind::ALL.into_iter().find(|k| *k as u8 == n)
    }
}

/// One entry of a group's directory: a run of log entries of one partition, and the position of its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    pub kind: EntryKind,
    pub tp: TopicIdPartition,
    pub first: i64,
    pub last: i64,
    pub leader_epoch: LeaderEpoch,
    /// The start of the body, relative to the start of the group.
    pub body_at: u32,
    pub body_len: u32,
    pub records: u32,
}

impl Item {
    /// Its body among the bytes of its group.
    pub fn body_in<'a>(&self, group: &'a [u8]) -> &'a [u8] {
        let at = self.body_at as usize;
        group.get(at..at + self.body_len as usize).unwrap_or_default()
    }
}

/// Says what the item holds, for a person.
impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Item { kind, tp, first, last, .. } = self;
        match kind {
            EntryKind::Append => write!(f, "{tp} offsets {first} to {last}"),
            EntryKind::SegmentAppend => write!(f, "{tp} offsets {first} to {last} (in a segment)"),
            EntryKind::Truncate => write!(f, "{tp} truncated to offset {first}"),
            EntryKind::LogStart => write!(f, "{tp} starts at offset {first}"),
            EntryKind::PartitionCreated => write!(f, "{tp} created"),
            EntryKind::PartitionDeleted => write!(f, "{tp} deleted"),
            EntryKind::QuorumEntry => write!(f, "metadata entry {first}"),
            EntryKind::QuorumVote => write!(f, "a vote in the metadata quorum"),
            EntryKind::QuorumTruncate => write!(f, "metadata entries removed from {first} on"),
            EntryKind::QuorumPurge => write!(f, "metadata entries up to {last} replaced by a snapshot"),
        }
    }
}

/// The header of a group, stored at its start and again, as the trailer, at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupHeader {
    pub generation: u64,
    pub position: WalPosition,
    /// All groups before this position were durable when this one was encoded.
    pub durable: WalPosition,
    /// The length of the group including padding, in bytes.
    pub group_len: u32,
    pub payload_len: u32,
    pub items: u32,
    pub payload_crc: u32,
}

impl GroupHeader {
    pub fn end(&self) -> WalPosition {
        WalPosition(self.position.0.saturating_add(u64::from(self.group_len)))
    }

    /// A group without entries. It records the durable position when the log becomes idle or stops.
    pub fn is_seal(&self) -> bool {
        self.items == 0
    }

    pub fn directory_len(&self) -> usize {
        self.items as usize * ITEM_LEN
    }

    fn payload_at(&self) -> usize {
        GROUP_HEADER_LEN + self.directory_len()
    }

    /// The bytes that a group with these counts needs, without padding; `None` on overflow.
    fn needed(items: u32, payload_len: u32) -> Option<usize> {
        (items as usize).checked_mul(2 * ITEM_LEN)?.checked_add(2 * GROUP_HEADER_LEN + payload_len as usize)
    }
}

/// The generation and base of the preceding file. It ends where the next one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreviousFile {
    pub generation: u64,
    pub base: WalPosition,
}

/// The header of a WAL file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHeader {
    /// [`VERSION`] or [`VERSION_WITH_BYPASS`].
    pub version: u16,
    /// The identity of the WAL directory. Files of other WALs are never read.
    pub wal: DiskUuid,
    /// Orders the files; grows by one with every file that is opened for writing.
    pub generation: u64,
    /// The position of the file's first group. The file of the previous generation ends here, whatever it holds after
    /// this position.
    pub base: WalPosition,
    /// All groups before this position were durable when the file was opened.
    pub durable: WalPosition,
    /// The length of the file, in bytes.
    pub file_bytes: u64,
    /// The file that held the positions before `base`, if one still did when this file was opened. If that file is
    /// missing, this shows which positions are lost, and that no older file may be read in its place.
    pub previous: Option<PreviousFile>,
}

/// Why bytes could not be decoded.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum FormatError {
    #[error("not written yet")]
    Blank,
    #[error("no magic number")]
    Magic,
    #[error("format version {0} is newer than this program supports")]
    Version(u16),
    #[error("checksum mismatch")]
    Crc,
    #[error("invalid lengths")]
    Lengths,
    #[error("unknown entry kind {0}")]
    Kind(u8),
    #[error("truncated")]
    Short,
}

fn get<const N: usize>(b: &[u8], at: usize) -> Result<[u8; N], FormatError> {
    b.get(at..at + N).and_then(|s| s.try_into().ok()).ok_or(FormatError::Short)
}

fn u32_at(b: &[u8], at: usize) -> Result<u32, FormatError> {
    Ok(u32::from_le_bytes(get(b, at)?))
}

fn u64_at(b: &[u8], at: usize) -> Result<u64, FormatError> {
    Ok(u64::from_le_bytes(get(b, at)?))
}

fn put(b: &mut [u8], at: usize, v: &[u8]) {
    b[at..at + v.len()].copy_from_slice(v);
}

impl FileHeader {
    /// Encodes one block; the file holds it twice.
    pub fn encode(&self) -> [u8; BLOCK] {
        let mut b = [0; BLOCK];
        put(&mut b, 0, &FILE_MAGIC.to_le_bytes());
        put(&mut b, 8, &self.version.to_le_bytes());
        put(&mut b, 12, self.wal.0.as_bytes());
        put(&mut b, 28, &self.generation.to_le_bytes());
        put(&mut b, 36, &self.base.0.to_le_bytes());
        put(&mut b, 44, &self.durable.0.to_le_bytes());
        put(&mut b, 52, &self.file_bytes.to_le_bytes());
        // Generations begin at 1.
        let previous = self.previous.unwrap_or(PreviousFile { generation: 0, base: WalPosition(0) });
        put(&mut b, 60, &previous.generation.to_le_bytes());
        put(&mut b, 68, &previous.base.0.to_le_bytes());
        let crc = crc32c::crc32c(&b[..FILE_HEADER_USED]);
        put(&mut b, FILE_HEADER_USED, &crc.to_le_bytes());
        b
    }

    pub fn decode(b: &[u8]) -> Result<FileHeader, FormatError> {
        if b.iter().all(|x| *x == 0) {
            return Err(FormatError::Blank);
        }
        if u64_at(b, 0)? != FILE_MAGIC {
            return Err(FormatError::Magic);
        }
        let used = b.get(..FILE_HEADER_USED).ok_or(FormatError::Short)?;
        if crc32c::crc32c(used) != u32_at(b, FILE_HEADER_USED)? {
            return Err(FormatError::Crc);
        }

        let version = u16::from_le_bytes(get(b, 8)?);
        if !(VERSION..=VERSION_WITH_BYPASS).contains(&version) {
            return Err(FormatError::Version(version));
        }

        let previous = PreviousFile { generation: u64_at(b, 60)?, base: WalPosition(u64_at(b, 68)?) };
        Ok(FileHeader {
            version,
            wal: DiskUuid(Uuid::from_bytes(get(b, 12)?)),
            generation: u64_at(b, 28)?,
            base: WalPosition(u64_at(b, 36)?),
            durable: WalPosition(u64_at(b, 44)?),
            file_bytes: u64_at(b, 52)?,
            previous: Some(previous).filter(|previous| previous.generation > 0),
        })
    }

    /// The number of bytes of log that a file of this length can hold.
    pub fn capacity(file_bytes: u64) -> u64 {
        file_bytes.saturating_sub(FILE_HEADER_LEN)
    }
}

fn encode_header(out: &mut [u8], magic: u32, h: &GroupHeader) {
    put(out, 0, &magic.to_le_bytes());
    put(out, 4, &VERSION.to_le_bytes());
    put(out, 6, &[0, 0]);
    put(out, 8, &h.generation.to_le_bytes());
    put(out, 16, &h.position.0.to_le_bytes());
    put(out, 24, &h.durable.0.to_le_bytes());
    put(out, 32, &h.group_len.to_le_bytes());
    put(out, 36, &h.payload_len.to_le_bytes());
    put(out, 40, &h.items.to_le_bytes());
    put(out, 44, &h.payload_crc.to_le_bytes());
    put(out, 48, &[0; 12]);
}

/// Decodes the fields of a header or trailer without verifying a checksum.
fn decode_fields(b: &[u8], magic: u32) -> Result<GroupHeader, FormatError> {
    let head = b.get(..GROUP_HEADER_LEN).ok_or(FormatError::Short)?;
    if head.iter().all(|x| *x == 0) {
        return Err(FormatError::Blank);
    }
    if u32_at(b, 0)? != magic {
        return Err(FormatError::Magic);
    }

    let h = GroupHeader {
        generation: u64_at(b, 8)?,
        position: WalPosition(u64_at(b, 16)?),
        durable: WalPosition(u64_at(b, 24)?),
        group_len: u32_at(b, 32)?,
        payload_len: u32_at(b, 36)?,
        items: u32_at(b, 40)?,
        payload_crc: u32_at(b, 44)?,
    };

    let needed = GroupHeader::needed(h.items, h.payload_len).ok_or(FormatError::Lengths)?;
    if h.group_len as usize != round_up(needed) {
        return Err(FormatError::Lengths);
    }
    let version = u16::from_le_bytes(get(b, 4)?);
    if version != VERSION {
        return Err(FormatError::Version(version));
    }
    Ok(h)
}

fn encode_item(out: &mut [u8], item: &Item) {
    put(out, 0, &[item.kind as u8, 0, 0, 0]);
    put(out, 4, &item.tp.partition.to_le_bytes());
    put(out, 8, item.tp.topic_id.0.as_bytes());
    put(out, 24, &item.first.to_le_bytes());
    put(out, 32, &item.last.to_le_bytes());
    put(out, 40, &item.leader_epoch.0.to_le_bytes());
    put(out, 44, &item.body_at.to_le_bytes());
    put(out, 48, &item.body_len.to_le_bytes());
    put(out, 52, &item.records.to_le_bytes());
}

fn decode_item(b: &[u8]) -> Result<Item, FormatError> {
    let kind: [u8; 1] = get(b, 0)?;
    Ok(Item {
        kind: EntryKind::from_u8(kind[0]).ok_or(FormatError::Kind(kind[0]))?,
        tp: TopicIdPartition {
            partition: i32::from_le_bytes(get(b, 4)?),
            topic_id: TopicId(Uuid::from_bytes(get(b, 8)?)),
        },
        first: i64::from_le_bytes(get(b, 24)?),
        last: i64::from_le_bytes(get(b, 32)?),
        leader_epoch: LeaderEpoch(i32::from_le_bytes(get(b, 40)?)),
        body_at: u32_at(b, 44)?,
        body_len: u32_at(b, 48)?,
        records: u32_at(b, 52)?,
    })
}

fn decode_items(h: &GroupHeader, directory: &[u8]) -> Result<Vec<Item>, FormatError> {
    let payload = h.payload_at() as u64..h.payload_at() as u64 + u64::from(h.payload_len);
    let (chunks, _) = directory.as_chunks::<ITEM_LEN>();
    chunks
        .iter()
        .map(|chunk| {
            let item = decode_item(chunk)?;
            let end = u64::from(item.body_at) + u64::from(item.body_len);
            if u64::from(item.body_at) < payload.start || end > payload.end {
                return Err(FormatError::Lengths);
            }
            Ok(item)
        })
        .collect()
}

fn directory_crc(header: &[u8], directory: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), directory)
}

/// Decodes the fields of the header at the start of a group. Only [`decode_directory`] verifies its checksum.
pub fn peek_header(b: &[u8]) -> Result<GroupHeader, FormatError> {
    decode_fields(b, HEAD_MAGIC)
}

/// Decodes the fields of the trailer in the last 64 bytes of a group's last block, without verifying its checksum.
pub fn peek_trailer(last_block: &[u8]) -> Result<GroupHeader, FormatError> {
    let at = last_block.len().checked_sub(GROUP_HEADER_LEN).ok_or(FormatError::Short)?;
    decode_fields(&last_block[at..], TAIL_MAGIC)
}

/// Decodes the header and directory at the start of a group. `b` must start with the group and contain at least both.
pub fn decode_directory(b: &[u8]) -> Result<(GroupHeader, Vec<Item>), FormatError> {
    let h = peek_header(b)?;
    let directory =
        b.get(GROUP_HEADER_LEN..GROUP_HEADER_LEN + h.directory_len()).ok_or(FormatError::Short)?;
    if directory_crc(&b[..GROUP_HEADER_LEN - 4], directory) != u32_at(b, GROUP_HEADER_LEN - 4)? {
        return Err(FormatError::Crc);
    }
    Ok((h, decode_items(&h, directory)?))
}

/// Decodes the directory and trailer at the end of a group. `b` must end with the group and contain at least both.
pub fn decode_end_directory(b: &[u8]) -> Result<(GroupHeader, Vec<Item>), FormatError> {
    let h = peek_trailer(b)?;
    let trailer_at = b.len() - GROUP_HEADER_LEN;
    let directory_at = trailer_at.checked_sub(h.directory_len()).ok_or(FormatError::Short)?;
    let (directory, trailer) = b[directory_at..].split_at(h.directory_len());
    if directory_crc(&trailer[..GROUP_HEADER_LEN - 4], directory) != u32_at(trailer, GROUP_HEADER_LEN - 4)? {
        return Err(FormatError::Crc);
    }
    Ok((h, decode_items(&h, directory)?))
}

/// Decodes a complete group and verifies every checksum.
pub fn decode_group(b: &[u8]) -> Result<(GroupHeader, Vec<Item>), FormatError> {
    let (h, items) = decode_directory(b)?;
    let group = b.get(..h.group_len as usize).ok_or(FormatError::Short)?;
    let payload = &group[h.payload_at()..h.payload_at() + h.payload_len as usize];
    if crc32c::crc32c(payload) != h.payload_crc {
        return Err(FormatError::Crc);
    }
    // A torn write may miss only the end: a group is complete only if both ends exist and match.
    let (tail, tail_items) = decode_end_directory(group)?;
    if tail != h || tail_items != items {
        return Err(FormatError::Crc);
    }
    Ok((h, items))
}

/// An entry to be written. `C` identifies the client that waits for it.
#[derive(Clone, Debug)]
pub struct Entry<C> {
    pub kind: EntryKind,
    pub tp: TopicIdPartition,
    pub first: i64,
    pub last: i64,
    pub leader_epoch: LeaderEpoch,
    pub records: u32,
    /// The body is a single batch with a verified checksum. Its base offset (`first`) and leader epoch are set in the
    /// group's copy.
    pub patch: bool,
    pub body: Bytes,
    /// Index of the WAL profile that determines how long the entry may wait.
    pub profile: usize,
    /// It comes from the partition's leader on another broker, and so takes no room in the queues of producers. Also set for
    /// `SegmentAppend`, whose client releases the room of its run.
    pub is_from_leader: bool,
    /// Its topic is [quiet](crate::flow::quiet), so it may overtake the entries of other partitions.
    pub is_quiet: bool,
    pub client: C,
}

impl<C> Entry<C> {
    /// Whether this entry can join `run`, which is of the same partition.
    fn continues(&self, run: &Item) -> bool {
        let both_append = self.kind == EntryKind::Append && run.kind == EntryKind::Append;
        both_append && run.last + 1 == self.first && run.leader_epoch == self.leader_epoch
    }
}

/// Memory that a group is written into from its start to its end, so that it need not be initialized first.
pub trait GroupBuffer: AsMut<[u8]> {
    fn append(&mut self, bytes: &[u8]);
    fn append_zeros(&mut self, len: usize);
}

impl GroupBuffer for Vec<u8> {
    fn append(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn append_zeros(&mut self, len: usize) {
        self.resize(self.len() + len, 0);
    }
}

/// The payload's checksum is computed in steps of about this size, while the bytes are in the processor's cache.
const CHECKSUM_STEP_BYTES: usize = 128 << 10;
/// From this size on, using the checksum of a batch costs less than reading it again.
const COMBINE_BYTES_MIN: usize = 8 << 10;

/// The layout of a group: its runs, and the entries of each. Its memory is reused for the next group.
#[derive(Default)]
pub struct Layout {
    pub items: Vec<Item>,
    /// For each run, the indexes of its first and its last entry.
    pub ends: Vec<(usize, usize)>,
    /// For each entry, the index of the next one of its run.
    next: Vec<Option<usize>>,
    /// For each partition, the index of its latest run.
    latest: ByPartition<usize>,
    payload_len: u32,
    /// The length of the group including padding.
    pub group_len: usize,
}

impl Layout {
    /// Combines the appends of each partition into one run, so that a reader gets them as one slice. The order of a
    /// partition's entries is preserved, the order between partitions is not.
    pub fn plan<C>(&mut self, entries: &[Entry<C>]) {
        self.form_runs(entries);

        // The bodies follow the directory, in the order of the runs.
        let directory_len = self.items.len() * ITEM_LEN;
        let payload_at = (GROUP_HEADER_LEN + directory_len) as u32;
        let mut at = payload_at;
        for item in &mut self.items {
            item.body_at = at;
            at += item.body_len;
        }
        self.payload_len = at - payload_at;
        self.group_len = round_up(at as usize + directory_len + GROUP_HEADER_LEN);
    }

    /// Makes an item for each run, still without the position of its body, and links the entries of each run.
    fn form_runs<C>(&mut self, entries: &[Entry<C>]) {
        let Layout { items, ends, next, latest, .. } = self;
        items.clear();
        ends.clear();
        latest.clear();
        next.clear();
        next.resize(entries.len(), None);

        for (n, entry) in entries.iter().enumerate() {
            if let Some(&run) = latest.get(&entry.tp)
                && entry.continues(&items[run])
            {
                let (_, last_entry) = &mut ends[run];
                next[*last_entry] = Some(n);
                *last_entry = n;

                let item = &mut items[run];
                item.last = entry.last;
                item.body_len += entry.body.len() as u32;
                item.records += entry.records;
                continue;
            }

            // Nothing can join the last entry, so a group of one entry does not use the map.
            if n + 1 < entries.len() {
                latest.insert(entry.tp, items.len());
            }
            ends.push((n, n));
            items.push(Item {
                kind: entry.kind,
                tp: entry.tp,
                first: entry.first,
                last: entry.last,
                leader_epoch: entry.leader_epoch,
                body_at: 0,
                body_len: entry.body.len() as u32,
                records: entry.records,
            });
        }
    }

    /// Bytes of padding in the group.
    pub fn padding(&self) -> usize {
        self.group_len - 2 * (GROUP_HEADER_LEN + self.items.len() * ITEM_LEN) - self.payload_len as usize
    }

    /// Writes the [`Layout::group_len`] bytes of the group into `out`, which must be empty. The WAL copies the record
    /// bytes only here, and sets base offsets and leader epochs in this copy.
    pub fn encode<C>(
        &self,
        entries: &[Entry<C>],
        generation: u64,
        position: WalPosition,
        durable: WalPosition,
        out: &mut impl GroupBuffer,
    ) -> GroupHeader {
        let directory_len = self.items.len() * ITEM_LEN;
        let payload_at = GROUP_HEADER_LEN + directory_len;

        // The payload comes first, because header and trailer contain its checksum. Zeros keep their places.
        out.append_zeros(payload_at);
        let payload_crc = self.append_payload(entries, out);
        out.append_zeros(self.group_len - payload_at - self.payload_len as usize);

        // The directory is stored at both ends, so that a damaged group can still show what was lost.
        let out = out.as_mut();
        assert_eq!(out.len(), self.group_len, "a commit group must have the length that its header states");
        for (n, item) in self.items.iter().enumerate() {
            encode_item(&mut out[GROUP_HEADER_LEN + n * ITEM_LEN..], item);
        }
        let tail_at = self.group_len - GROUP_HEADER_LEN;
        out.copy_within(GROUP_HEADER_LEN..payload_at, tail_at - directory_len);

        let header = GroupHeader {
            generation,
            position,
            durable,
            group_len: self.group_len as u32,
            payload_len: self.payload_len,
            items: self.items.len() as u32,
            payload_crc,
        };
        // The last four bytes of header and trailer are the checksum of their other bytes and the directory.
        for (at, magic) in [(0, HEAD_MAGIC), (tail_at, TAIL_MAGIC)] {
            encode_header(&mut out[at..at + GROUP_HEADER_LEN], magic, &header);
            let crc = directory_crc(&out[at..at + GROUP_HEADER_LEN - 4], &out[GROUP_HEADER_LEN..payload_at]);
            put(out, at + GROUP_HEADER_LEN - 4, &crc.to_le_bytes());
        }
        header
    }

    /// Returns the checksum of what it has appended.
    fn append_payload<C>(&self, entries: &[Entry<C>], out: &mut impl GroupBuffer) -> u32 {
        let mut crc = 0;
        let mut checked = out.as_mut().len();
        for (first, _) in &self.ends {
            for e in std::iter::successors(Some(*first), |n| self.next[*n]).map(|n| &entries[n]) {
                out.append(&e.body);
                let filled = out.as_mut();
                let start = filled.len() - e.body.len();
                let end = filled.len();
                if e.patch {
                    // Fails only for a body shorter than a batch header, and such a body is never accepted.
                    let patched = patch_base(&mut filled[start..], e.first, e.leader_epoch);
                    assert!(patched.is_ok(), "a WAL entry has no batch header");
                }

                if e.patch && e.body.len() >= COMBINE_BYTES_MIN {
                    crc = crc32c::crc32c_append(crc, &filled[checked..start]);
                    crc = append_verified_crc(crc, &filled[start..]).expect("a verified batch has a header");
                    checked = end;
                } else if end - checked >= CHECKSUM_STEP_BYTES {
                    crc = crc32c::crc32c_append(crc, &filled[checked..]);
                    checked = end;
                }
            }
        }
        crc32c::crc32c_append(crc, &out.as_mut()[checked..])
    }
}
