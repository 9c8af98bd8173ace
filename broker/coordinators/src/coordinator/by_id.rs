//! A map by the ids that clients choose, which knows about how much memory it takes.

use std::collections::BTreeMap;
use std::collections::btree_map::ValuesMut;
use std::ops::Deref;

use kafka_protocol::protocol::StrBytes;

/// What the allocations of an id, its timers and the unused room in the tree's nodes add to an entry.
const ENTRY_BYTES: usize = 256;

#[derive(Debug)]
pub(crate) struct ById<T> {
    map: BTreeMap<StrBytes, T>,
    id_bytes: usize,
}

impl<T> Default for ById<T> {
    fn default() -> ById<T> {
        ById { map: BTreeMap::new(), id_bytes: 0 }
    }
}

impl<T> Deref for ById<T> {
    type Target = BTreeMap<StrBytes, T>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<T> ById<T> {
    /// Without what the values have allocated.
    pub fn memory_bytes(&self) -> usize {
        self.map.len() * (2 * size_of::<T>() + ENTRY_BYTES) + self.id_bytes
    }

    pub fn insert(&mut self, id: StrBytes, value: T) {
        let id_bytes = id.len();
        if self.map.insert(id, value).is_none() {
            self.id_bytes += id_bytes;
        }
    }

    pub fn remove(&mut self, id: &StrBytes) -> Option<T> {
        self.map.remove(id).inspect(|_| self.id_bytes -= id.len())
    }

    pub fn get_mut(&mut self, id: &StrBytes) -> Option<&mut T> {
        self.map.get_mut(id)
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, StrBytes, T> {
        self.map.values_mut()
    }
}
