//! Chooses the cluster and the backup from which a new cluster is founded.

use anyhow::{Context, Result, bail, ensure};
use chronik_core::metadata::tier::Restore;
use chronik_core::tier::Backup;
use chronik_storage::clock::now_ms;
use chronik_tier::Store;

use crate::time::show;

/// The settings `chronik.restore.*`.
#[derive(Clone, Debug, Default)]
pub struct RestoreSettings {
    pub from: Option<String>,
    pub at_ms: Option<i64>,
    pub name: Option<String>,
    pub choice: Option<Choice>,
}

/// What to restore if the source has already been restored under the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Newest,
    Exact,
}

/// Chooses the cluster and the backup to restore; `None` if nothing is to be restored.
///
/// # Errors
/// If the store has no such backup or cannot be read, or the user has to choose.
pub async fn choose_source(store: &Store, settings: &RestoreSettings) -> Result<Option<Restore>> {
    let Some(from) = &settings.from else { return Ok(None) };
    let choose = async {
        let cluster_id = choose_cluster(store, from, settings).await?;
        let (backup, key) = backup_at(store, &cluster_id, settings.at_ms).await?;
        backup.image()?;
        let (earlier, name, at_ms) = (backup.ancestors(), settings.name.clone(), settings.at_ms);
        // Otherwise the newest is chosen when all brokers have joined.
        anyhow::Ok(Restore {
            cluster_id,
            backup: at_ms.map(|_| key),
            is_complete: false,
            earlier,
            name,
            at_ms,
        })
    };
    choose.await.map(Some).with_context(|| format!("cannot restore cluster {from} (chronik.restore.from)"))
}

async fn choose_cluster(store: &Store, from: &String, settings: &RestoreSettings) -> Result<String> {
    if settings.choice == Some(Choice::Exact) || settings.name.is_none() {
        return Ok(from.clone());
    }
    let mut newest = None;
    for id in store.clusters().await? {
        let read = store.newest_backup(&id).await;
        let Some((backup, _)) = read.with_context(|| {
            format!("cannot tell whether {id} has succeeded it; see chronik.restore.choice")
        })?
        else {
            continue;
        };
        let name = backup.details.as_ref().and_then(|it| it.name.as_ref());
        if backup.ancestors().contains(from) && (name.is_none() || name == settings.name.as_ref()) {
            newest = newest.max(Some((backup.taken_ms, id, name.is_some())));
        }
    }
    match (newest, settings.choice) {
        (None, _) => Ok(from.clone()),
        (Some((taken_ms, id, false)), _) => bail!(
            "it was already restored, perhaps under this name, and continued as cluster {id} until {}. Name the cluster that you want, and set \
             chronik.restore.choice (on Kubernetes, restoreChoice) to Exact",
            show(taken_ms)
        ),
        (Some((_, id, _)), Some(_)) => Ok(id),
        (Some((taken_ms, id, _)), None) => bail!(
            "it was already restored under this name, and continued as cluster {id} until {}. Set chronik.restore.choice (on Kubernetes, \
             restoreChoice) to Newest to restore that one, or to Exact to go without its later records",
            show(taken_ms)
        ),
    }
}

/// A cluster's newest intact backup, at or before a time if there is one, and its key.
///
/// # Errors
/// If there is none, or the store cannot be read.
pub async fn backup_at(store: &Store, cluster_id: &str, at_ms: Option<i64>) -> Result<(Backup, String)> {
    let Some(newest) = store.newest_backup(cluster_id).await? else {
        let others = store.clusters().await?.join(", ");
        let others = if others.is_empty() { "It is empty".to_string() } else { format!("It has: {others}") };
        bail!("the store has no backup of cluster {cluster_id}. {others}");
    };
    let Some(at_ms) = at_ms else { return Ok(newest) };
    // Probably a local time, with which the mistake that is to be undone would be restored.
    ensure!(
        at_ms <= now_ms().max(newest.0.taken_ms),
        "{} is in the future. Times are in UTC unless they have an offset",
        show(at_ms)
    );
    let mut backups = store.backups(cluster_id).await?;
    let oldest_ms = backups.iter().map(|it| it.taken_ms).fold(newest.0.taken_ms, i64::min);
    backups.retain(|it| it.taken_ms <= at_ms);
    store.last_intact(backups).await?.with_context(|| {
        let [at, oldest, newest] = [at_ms, oldest_ms, newest.0.taken_ms].map(show);
        format!("cluster {cluster_id} has no backup at or before {at}, only from {oldest} to {newest} (UTC)")
    })
}
