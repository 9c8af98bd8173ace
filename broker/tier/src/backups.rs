//! The backups of a cluster's metadata in the store.

use chronik_core::tier::Backup;
use chronik_protocol::ids::Uuid;

use crate::keys::backups_key;
use crate::{Store, TierError};

/// This many backups are always kept, so that an earlier one can replace a damaged one.
const BACKUPS_KEPT: usize = 10;
/// Within the grace period, this many of the newest backups are kept.
const NEWEST_KEPT: usize = 200;
/// The grace period is divided into this many parts, and one older backup is kept in each.
const PARTS: u64 = 1500;

/// A backup in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupKey {
    pub key: String,
    /// [`Backup::offset`]
    pub offset: u64,
    /// The token of its [history](chronik_core::metadata::tier::BackupHistory), from feature level 11 on.
    pub token: Option<Uuid>,
    pub taken_ms: i64,
}

/// The keys to delete, of the backups that were listed before one was added.
pub fn expired_backups(
    earlier: &[BackupKey],
    grace_ms: u64,
    is_grace_over: impl Fn(i64) -> bool,
) -> Vec<String> {
    let part = |backup: &BackupKey| backup.taken_ms.unsigned_abs() / (grace_ms / PARTS).max(1);
    let old = earlier.iter().enumerate().take(earlier.len().saturating_sub(BACKUPS_KEPT - 1));
    let expired = old.filter(|(at, backup)| {
        let is_first_of_part = earlier[..*at].last().is_none_or(|before| part(before) != part(backup));
        is_grace_over(backup.taken_ms) || at + NEWEST_KEPT <= earlier.len() && !is_first_of_part
    });
    expired.map(|(_, backup)| backup.key.clone()).collect()
}

impl Store {
    /// Lists a cluster's backups, the oldest first.
    pub async fn backups(&self, cluster: &str) -> Result<Vec<BackupKey>, TierError> {
        let listed = self.list(&backups_key(cluster)).await?.into_iter();
        let backups = listed.filter_map(|it| {
            let mut parts = it.name().split('-');
            let (offset, token) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok());
            let taken_ms = it.name().rsplit('-').next()?.parse().ok()?;
            Some(BackupKey { offset, token, taken_ms, key: it.key })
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
