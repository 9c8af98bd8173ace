//! Chooses the cluster and the backup from which a new cluster is founded.

use anyhow::{Context, Result, bail, ensure};
use chronik_core::link::status::some_of;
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

/// What to restore if the source has already been restored under the same name. `Newest` needs no source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Newest,
    Exact,
}

/// A cluster in the store, as its newest backup describes it.
struct Stored {
    taken_ms: i64,
    id: String,
    name: Option<String>,
    ancestors: Vec<String>,
}

/// Chooses the cluster and the backup from which the cluster `own_id` is founded; `None` if nothing is to be restored.
///
/// # Errors
/// If the store has no such backup or cannot be read, or the user has to choose.
pub async fn choose_source(
    store: &Store,
    settings: &RestoreSettings,
    own_id: &str,
) -> Result<Option<Restore>> {
    // This is no rule of the configuration, whose check does not see the environment with the operator's name.
    ensure!(
        settings.choice != Some(Choice::Newest) || settings.name.is_some(),
        "chronik.restore.choice=newest needs chronik.restore.name"
    );
    let wanted = match (&settings.from, &settings.name, settings.choice) {
        (Some(from), ..) => format!("cluster {from} (chronik.restore.from)"),
        (None, Some(name), Some(Choice::Newest)) => {
            format!("the newest backup of {name} (chronik.restore.choice)")
        }
        _ => return Ok(None),
    };
    let choose = async {
        let cluster_id = match settings.choice == Some(Choice::Exact) || settings.name.is_none() {
            true => settings.from.clone(),
            false => choose_cluster(&stored_clusters(store).await?, settings)?,
        };
        let Some(cluster_id) = cluster_id else {
            tracing::warn!("starting empty: the store has no backup with the name in chronik.restore.name");
            return anyhow::Ok(None);
        };
        ensure!(
            cluster_id != own_id,
            "that backup has this cluster's id, and a restored cluster needs another. Change chronik.cluster.id, or on Kubernetes, \
             delete the ChronikCluster and its claims, and create it again"
        );
        let (backup, key) = backup_at(store, &cluster_id, settings.at_ms).await?;
        backup.image()?;
        let (earlier, name, at_ms) = (backup.ancestors(), settings.name.clone(), settings.at_ms);
        // Otherwise the newest is chosen when all brokers have joined.
        let backup = at_ms.map(|_| key);
        anyhow::Ok(Some(Restore { cluster_id, backup, is_complete: false, earlier, name, at_ms }))
    };
    choose.await.with_context(|| format!("cannot restore {wanted}"))
}

/// The clusters that have backups, the one with the newest last.
async fn stored_clusters(store: &Store) -> Result<Vec<Stored>> {
    let mut stored = Vec::new();
    for id in store.clusters().await? {
        let read = store.newest_backup(&id).await;
        let read = read.with_context(|| {
            format!("cannot tell whether {id} has succeeded it; see chronik.restore.choice")
        })?;
        if let Some((backup, _)) = read {
            let (taken_ms, ancestors) = (backup.taken_ms, backup.ancestors());
            stored.push(Stored { taken_ms, id, name: backup.details.and_then(|it| it.name), ancestors });
        }
    }
    stored.sort_by_key(|it| it.taken_ms);
    Ok(stored)
}

/// The cluster to restore under a name; `None` if the store has never had one of that name.
fn choose_cluster(stored: &[Stored], settings: &RestoreSettings) -> Result<Option<String>> {
    let named = || stored.iter().rfind(|it| it.name == settings.name).map(|it| &it.id);
    let Some(from) = settings.from.as_ref().or_else(named) else {
        let unnamed = some_of(stored.iter().filter(|it| it.name.is_none()).map(|it| it.id.as_str()));
        ensure!(
            unnamed.is_empty(),
            "the store has none with this name, but the backups of {unnamed} have no name. Set chronik.restore.from (on Kubernetes, \
             restoreFrom) to the cluster that you want. To start empty, remove the choice until the cluster runs"
        );
        ensure!(settings.at_ms.is_none(), "the store has none with this name");
        return Ok(None);
    };
    let is_successor =
        |it: &&Stored| it.ancestors.contains(from) && (it.name.is_none() || it.name == settings.name);
    match (stored.iter().rfind(is_successor), settings.choice) {
        (None, _) => Ok(Some(from.clone())),
        (Some(Stored { taken_ms, id, name: None, .. }), _) => bail!(
            "it was already restored, perhaps under this name, and continued as cluster {id} until {}. Name the cluster that you want, and set \
             chronik.restore.choice (on Kubernetes, restoreChoice) to Exact",
            show(*taken_ms)
        ),
        (Some(newest), Some(_)) => Ok(Some(newest.id.clone())),
        (Some(Stored { taken_ms, id, .. }), None) => bail!(
            "it was already restored under this name, and continued as cluster {id} until {}. Set chronik.restore.choice (on Kubernetes, \
             restoreChoice) to Newest to restore that one, or to Exact to go without its later records",
            show(*taken_ms)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// `clusters` are the id, the name and the ancestors of each, the newest last.
    fn chosen(
        clusters: &[(&str, Option<&str>, &str)],
        settings: &RestoreSettings,
    ) -> Result<Option<String>, String> {
        let stored = clusters.iter().map(|(id, name, ancestors)| Stored {
            taken_ms: 0,
            id: id.to_string(),
            name: name.map(str::to_string),
            ancestors: ancestors.split_whitespace().map(str::to_string).collect(),
        });
        choose_cluster(&Vec::from_iter(stored), settings).map_err(|e| e.to_string())
    }

    fn settings(from: Option<&str>, choice: Option<Choice>) -> RestoreSettings {
        RestoreSettings { from: from.map(str::to_string), at_ms: None, name: Some("main".into()), choice }
    }

    #[test]
    fn an_outdated_source_is_refused_and_its_successor_is_named() {
        let clusters = [("a", Some("main"), ""), ("b", Some("main"), "a"), ("c", Some("drill"), "b a")];
        assert!(chosen(&clusters, &settings(Some("a"), None)).unwrap_err().contains("as cluster b until"));
        assert_eq!(chosen(&clusters, &settings(Some("b"), None)), Ok(Some("b".into())));
        assert_eq!(chosen(&clusters, &settings(Some("a"), Some(Choice::Newest))), Ok(Some("b".into())));
    }

    #[test]
    fn the_newest_backup_of_a_name_needs_no_id() {
        let newest = settings(None, Some(Choice::Newest));
        let (first, second) = (("a", Some("main"), ""), ("b", Some("main"), "a"));
        let (drill, unnamed) = (("c", Some("drill"), "b a"), ("d", None, ""));
        assert_eq!(chosen(&[first, second, drill, unnamed], &newest), Ok(Some("b".into())));
        assert_eq!(chosen(&[drill], &newest), Ok(None));
        assert!(chosen(&[unnamed], &newest).unwrap_err().contains("backups of d have no name"));
        assert!(chosen(&[first, ("e", None, "a")], &newest).unwrap_err().contains("perhaps under this name"));
        assert!(chosen(&[], &RestoreSettings { at_ms: Some(1), ..newest }).is_err());
    }
}
