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
    /// What some of the values have allocated, and its sum.
    charges: BTreeMap<StrBytes, usize>,
    charged_bytes: usize,
}

impl<T> Default for ById<T> {
    fn default() -> ById<T> {
        ById { map: BTreeMap::new(), id_bytes: 0, charges: BTreeMap::new(), charged_bytes: 0 }
    }
}

impl<T> Deref for ById<T> {
    type Target = BTreeMap<StrBytes, T>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<T> ById<T> {
    /// Of what the values have allocated, only what was [charged](Self::charge) counts.
    pub fn memory_bytes(&self) -> usize {
        self.map.len() * (2 * size_of::<T>() + ENTRY_BYTES) + self.id_bytes + self.charged_bytes
    }

    /// Sets what a value has allocated, until it is replaced or removed.
    pub fn charge(&mut self, id: &StrBytes, bytes: usize) {
        self.charged_bytes += bytes;
        self.charged_bytes -= self.charges.insert(id.clone(), bytes).unwrap_or(0);
    }

    pub fn insert(&mut self, id: StrBytes, value: T) {
        let id_bytes = id.len();
        self.charged_bytes -= self.charges.remove(&id).unwrap_or(0);
        if self.map.insert(id, value).is_none() {
            self.id_bytes += id_bytes;
        }
    }

    pub fn remove(&mut self, id: &StrBytes) -> Option<T> {
        self.charged_bytes -= self.charges.remove(id).unwrap_or(0);
        self.map.remove(id).inspect(|_| self.id_bytes -= id.len())
    }

    pub fn get_mut(&mut self, id: &StrBytes) -> Option<&mut T> {
        self.map.get_mut(id)
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, StrBytes, T> {
        self.map.values_mut()
    }
}
