//! The manifest of a partition in the tier: which object has which offsets. The public path of its types is [`crate::tier`].
//!
//! Each object lists all earlier ones. To keep that list short, [`PAGE_ENTRIES`] entries of one level are merged into a
//! *page*: one entry of the next level, which names the last of these objects, since its manifest lists them.

use std::sync::Arc;

use chronik_base_protocol::ids::Offset;
use serde::{Deserialize, Serialize};

use crate::log::stretch::Stretch;

pub const PAGE_ENTRIES: usize = 32;
/// The level of an entry for a whole manifest.
const WHOLE: u8 = u8::MAX;

/// An object in the directory of a partition. No name is used twice.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObjectId {
    /// The id of the cluster that has uploaded the object.
    pub cluster: Arc<str>,
    /// The object has the records of `base..end`.
    pub base: Offset,
    pub end: Offset,
    /// The object can be committed only while its partition has this [generation](crate::tier::TierState::generation).
    pub generation: u64,
    pub random: u32,
    /// The size of the object, in bytes.
    pub size: u64,
}

impl ObjectId {
    pub fn name(&self) -> String {
        format!("{:020}-{}-{}-{:08x}", self.base, self.end, self.generation, self.random)
    }

    /// The reverse of [`ObjectId::name`]. `None` for a name that Chronik has not created.
    pub fn parse(cluster: Arc<str>, name: &str, size: u64) -> Option<ObjectId> {
        let mut parts = name.split('-');
        let id = ObjectId {
            cluster,
            base: parts.next()?.parse().ok()?,
            end: parts.next()?.parse().ok()?,
            generation: parts.next()?.parse().ok()?,
            random: u32::from_str_radix(parts.next()?, 16).ok()?,
            size,
        };
        (id.name() == name).then_some(id)
    }
}

/// A range of offsets, with what retention and searches need to know about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Extent {
    pub base: Offset,
    pub end: Offset,
    /// The bytes of all batches that were uploaded before `base`, and before `end`.
    pub base_position: u64,
    pub end_position: u64,
    /// The latest timestamp of its records; -1 for none.
    pub max_timestamp: i64,
    /// The time that retention uses: the millisecond after `max_timestamp` or, for objects without one, the time of the upload.
    pub newest_ms: i64,
}

impl Extent {
    pub fn bytes(&self) -> u64 {
        self.end_position.saturating_sub(self.base_position)
    }

    /// Whether a record may be later than `newest_ms`. Earlier versions believed the headers of compressed batches.
    /// Their objects are recognized by having `max_timestamp` itself there; a new field would keep those versions from
    /// reading newer objects.
    pub fn may_have_later_records(&self) -> bool {
        self.newest_ms == self.max_timestamp
    }

    /// This extent with the latest timestamp of all its records.
    pub fn with_latest(self, max_timestamp: i64) -> Extent {
        Extent { max_timestamp, newest_ms: max_timestamp.saturating_add(1), ..self }
    }

    pub fn stretch(&self) -> Stretch {
        Stretch {
            end_offset: self.end,
            bytes: self.bytes(),
            max_timestamp: self.newest_ms,
            written_ms: None,
            is_closed_segment: true,
        }
    }

    /// The rest of this extent after its `earlier` part.
    pub fn after(self, earlier: &Extent) -> Extent {
        Extent { base: earlier.end, base_position: earlier.end_position, ..self }
    }

    fn followed_by(self, later: Extent) -> Extent {
        let max_timestamp = self.max_timestamp.max(later.max_timestamp);
        let mut newest_ms = self.newest_ms.max(later.newest_ms);

        // A page may have later records if any of its objects may. The time of an upload must stay, though.
        let is_unchecked = self.may_have_later_records() || later.may_have_later_records();
        if is_unchecked && newest_ms == max_timestamp.saturating_add(1) {
            newest_ms = max_timestamp;
        }
        Extent { end: later.end, end_position: later.end_position, max_timestamp, newest_ms, ..self }
    }
}

/// One object, or a page of several.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    pub extent: Extent,
    /// 0 for one object.
    pub level: u8,
    /// The last object of the extent.
    pub object: ObjectId,
    /// For a page: the object before that one, whose manifest is used if the last one is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<ObjectId>,
}

impl Entry {
    pub fn is_page(&self) -> bool {
        self.level > 0
    }
}

/// Entries in the order of their offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Manifest(pub Vec<Entry>);

impl Manifest {
    /// Adds an object, which follows all others.
    pub fn with(mut self, extent: Extent, object: ObjectId) -> Manifest {
        self.0.push(Entry { extent, level: 0, object, previous: None });
        self
    }

    /// Keeps only the entries that `page` covers.
    pub fn within(mut self, page: &Extent) -> Manifest {
        self.0.retain(|entry| entry.extent.end > page.base);
        self
    }

    /// The entries that have offsets from `offset` on.
    pub fn from(&self, offset: Offset) -> &[Entry] {
        &self.0[self.0.partition_point(|entry| entry.extent.end <= offset)..]
    }

    /// The approximate number of objects.
    pub fn objects(&self) -> u64 {
        self.0
            .iter()
            .map(|entry| (PAGE_ENTRIES as u64).saturating_pow(entry.level.into()))
            .fold(0, u64::saturating_add)
    }

    /// One page that covers the whole manifest; `None` if it is empty.
    pub fn as_page(&self) -> Option<Entry> {
        self.page_from(0, WHOLE)
    }

    fn page_from(&self, first: usize, level: u8) -> Option<Entry> {
        let extent = self.0.get(first..)?.iter().map(|entry| entry.extent).reduce(Extent::followed_by)?;
        let mut objects = self.0.iter().rev().map(|entry| entry.object.clone());
        Some(Entry { extent, level, object: objects.next()?, previous: objects.next() })
    }

    /// The manifest for the next object, given that of the newest one: entries below `start` are dropped, and full
    /// pages are merged.
    pub fn continued(&self, start: Offset) -> Manifest {
        let live = Manifest(self.from(start).to_vec());
        let mut first = live.0.len();
        let mut level = 0;
        loop {
            let same = live.0[..first].iter().rev().take_while(|entry| entry.level == level).count();
            // Above level 0, the page that was just merged counts, too.
            if same + usize::from(level > 0) < PAGE_ENTRIES {
                break;
            }
            first -= same;
            level += 1;
        }
        Manifest(live.0[..first].iter().cloned().chain(live.page_from(first, level)).collect())
    }
}
