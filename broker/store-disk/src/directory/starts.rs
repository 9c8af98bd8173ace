//! How often a broker was started. Each of its directories has the counter, since each may be restored from a backup by itself.

use std::path::Path;

use chronik_base_protocol::ids::Uuid;
use serde::{Deserialize, Serialize};

use super::durable;
use super::identity::IdentityError;
use crate::capacity::is_disk_full;

const FILE: &str = "chronik.starts.json";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Starts {
    pub count: u64,
    /// This directory was restored from a backup, and the controller may not know it yet. Once raised, `count` no
    /// longer shows that.
    pub is_restored: bool,
    /// The incarnation that has flushed all its records when it stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_stop: Option<Uuid>,
}

impl Starts {
    /// The counter of a directory; `None` if it has none.
    pub fn load(dir: &Path) -> Result<Option<Starts>, IdentityError> {
        let error = |source| IdentityError::Io { path: dir.join(FILE), source };
        let bytes = durable::read(dir, FILE).map_err(error)?;
        bytes.map(|bytes| serde_json::from_slice(&bytes).map_err(|e| error(e.into()))).transpose()
    }

    /// The counters of the directories with records. A data directory without a counter is from before the first
    /// counted start; the directory of the WAL may be new.
    pub fn of_records(data: &Path, wal: &Path) -> Result<Vec<Starts>, IdentityError> {
        Ok([Starts::load(data)?.unwrap_or_default()].into_iter().chain(Starts::load(wal)?).collect())
    }

    /// Writes the counter durably. Returns false if the disk is full, with which a broker must still start.
    pub fn store(self, dir: &Path) -> Result<bool, IdentityError> {
        match durable::replace(dir, FILE, &serde_json::to_vec(&self).unwrap_or_default()) {
            Ok(()) => Ok(true),
            Err(e) if is_disk_full(&e) => Ok(false),
            Err(source) => Err(IdentityError::Io { path: dir.join(FILE), source }),
        }
    }

    /// Whether the records in this directory are older than the start with the counter `last`.
    pub fn is_older(self, last: u64) -> bool {
        self.is_restored || self.count < last
    }
}
