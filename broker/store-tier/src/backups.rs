//! The backups of a cluster's metadata in the store.

use chronik_base_protocol::ids::Uuid;
use chronik_logic_data::tier::Backup;

use crate::keys::backups_key;
use crate::{Store, TierError};

/// This many backups are always kept, so that an earlier one can replace a damaged one.
const BACKUPS_KEPT: usize = 10;
/// Within the grace period, this many of the newest backups are kept: by default, those of a day.
const NEWEST_KEPT: usize = 1500;
/// At most this many older ones are kept, spread over their time.
const OLDER_KEPT: usize = 1500;

/// A backup in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupKey {
    pub key: String,
    /// [`Backup::offset`]
    pub offset: u64,
    /// The token of its [history](chronik_logic_data::metadata::tier::BackupHistory), from feature level 11 on.
    pub token: Option<Uuid>,
    pub taken_ms: i64,
}

/// The keys to delete, of the backups that were listed before one was added.
///
/// Backups are thinned out by their number, not by the length of the grace period. So raising that deletes none.
pub fn expired_backups(earlier: &[BackupKey], is_grace_over: impl Fn(i64) -> bool) -> Vec<String> {
    let mut expired = Vec::new();
    let mut older = Vec::new();
    for (index, backup) in earlier.iter().enumerate() {
        let newer = earlier.len() - index;
        if newer >= BACKUPS_KEPT && is_grace_over(backup.taken_ms) {
            expired.push(backup);
        } else if newer >= NEWEST_KEPT {
            older.push(backup);
        }
    }

    // The first backup of each period stays. Their length is a power of two, so that longer periods keep some of the
    // same backups.
    let periods = |bits: u32| older.chunk_by(move |a, b| a.taken_ms >> bits == b.taken_ms >> bits);
    if let Some(bits) = (0..i64::BITS).find(|bits| periods(*bits).count() <= OLDER_KEPT) {
        expired.extend(periods(bits).flat_map(|period| &period[1..]));
    }
    expired.into_iter().map(|backup| backup.key.clone()).collect()
}

impl Store {
    /// Lists a cluster's backups, the oldest first.
    pub async fn backups(&self, cluster: &str) -> Result<Vec<BackupKey>, TierError> {
        let listed = self.list(&backups_key(cluster)).await?.into_iter();
        // A name is OFFSET-TIME, or OFFSET-TOKEN-TIME.
        let backups = listed.filter_map(|object| {
            let mut parts = object.name().split('-');
            let offset = parts.next()?.parse().ok()?;
            let token = parts.next()?.parse().ok();
            let taken_ms = object.name().rsplit('-').next()?.parse().ok()?;
            Some(BackupKey { offset, token, taken_ms, key: object.key })
        });
        Ok(backups.collect())
    }

    pub async fn backup(&self, key: &str) -> Result<Backup, TierError> {
        Backup::decode(&self.get(key).await?).map_err(|e| TierError::Damaged(key.to_string(), e))
    }

    /// The newest backup that is intact, and its key; `None` if there is none at all.
    pub async fn newest_backup(&self, cluster: &str) -> Result<Option<(Backup, String)>, TierError> {
        self.last_intact(self.backups(cluster).await?).await
    }

    /// Like [`Store::newest_backup`], for the oldest.
    pub(crate) async fn oldest_backup(&self, cluster: &str) -> Result<Option<(Backup, String)>, TierError> {
        self.last_intact(self.backups(cluster).await?.into_iter().rev().collect()).await
    }

    /// Like [`Store::newest_backup`], among the given backups.
    pub async fn last_intact(&self, backups: Vec<BackupKey>) -> Result<Option<(Backup, String)>, TierError> {
        let mut first_error = None;
        for BackupKey { key, .. } in backups.into_iter().rev() {
            match self.backup(&key).await {
                Err(e) if e.is_lost_object() => _ = first_error.get_or_insert(e),
                read => return Ok(Some((read?, key))),
            }
        }
        first_error.map_or(Ok(None), Err)
    }

    pub async fn add_backup(
        &self,
        cluster: &str,
        backup: &Backup,
        token: Option<Uuid>,
    ) -> Result<(), TierError> {
        let token = token.map(|token| format!("-{}", token.simple())).unwrap_or_default();
        let key = format!("{}/{:020}{token}-{}", backups_key(cluster), backup.offset, backup.taken_ms);
        self.put(&key, vec![backup.encode().into()]).await
    }
}
