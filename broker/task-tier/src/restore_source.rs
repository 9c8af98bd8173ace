//! Chooses the cluster and the backup from which a new cluster is founded.

use anyhow::{Context, Result, bail, ensure};
use chronik_base_clock::now_ms;
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::metadata::tier::Restore;
use chronik_logic_data::tier::Backup;
use chronik_node_config::time::show;
use chronik_node_config::{Choice, RestoreSettings};
use chronik_store_tier::{Store, StoredCluster, latest_clusters};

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

    find_source(store, settings, own_id).await.with_context(|| format!("cannot restore {wanted}"))
}

/// Finds what the settings ask for in the store; `None` if the cluster is to start empty.
async fn find_source(store: &Store, settings: &RestoreSettings, own_id: &str) -> Result<Option<Restore>> {
    let cluster_id = if settings.choice == Some(Choice::Exact) {
        settings.from.clone()
    } else {
        choose_cluster(&stored_clusters(store).await?, settings)?
    };
    let Some(cluster_id) = cluster_id else {
        tracing::warn!("starting empty: the store has no backup with the name in chronik.restore.name");
        return Ok(None);
    };
    ensure!(
        cluster_id != own_id,
        "that backup has this cluster's id, and a restored cluster needs another. Change \
         chronik.cluster.id, or on Kubernetes, delete the ChronikCluster and its claims, and create it \
         again"
    );

    // A backup that cannot be decoded is refused now, before a cluster is founded on it.
    let at_ms = settings.at_ms;
    let (backup, key) = backup_at(store, &cluster_id, at_ms).await?;
    backup.image()?;

    // After a restore to an earlier time, retention and compaction might at once delete the records that were wanted.
    let was_paused = backup.origin().is_some_and(|origin| origin.cleanup_paused_ms.is_some());
    let cleanup_paused_ms = (at_ms.is_some() || was_paused).then(now_ms);

    Ok(Some(Restore {
        cluster_id,
        // Without a time, the newest is chosen when all brokers have joined.
        backup: at_ms.map(|_| key),
        is_complete: false,
        earlier: backup.ancestors(),
        name: settings.name.clone(),
        at_ms,
        cleanup_paused_ms,
    }))
}

/// The clusters that have backups.
async fn stored_clusters(store: &Store) -> Result<Vec<StoredCluster>> {
    let mut stored = Vec::new();
    for id in store.clusters().await? {
        let unknown = || format!("cannot tell whether {id} has succeeded it; see chronik.restore.choice");
        stored.extend(store.cluster(&id).await.with_context(unknown)?);
    }
    Ok(stored)
}

/// The clusters that may be the installation with the name in the settings. Those without a name count if they descend from it.
fn candidates<'a>(stored: &'a [StoredCluster], settings: &RestoreSettings) -> Vec<&'a StoredCluster> {
    let is_wanted = |id: &String| match &settings.from {
        Some(from) => id == from,
        None => stored.iter().any(|cluster| cluster.id == *id && cluster.name == settings.name),
    };
    let is_candidate = |cluster: &&StoredCluster| {
        let may_have_name = cluster.name.is_none() || cluster.name == settings.name;
        is_wanted(&cluster.id) || may_have_name && cluster.ancestors.iter().any(is_wanted)
    };
    stored.iter().filter(is_candidate).collect()
}

/// The cluster to restore under a name; `None` if the store has never had one of that name.
fn choose_cluster(stored: &[StoredCluster], settings: &RestoreSettings) -> Result<Option<String>> {
    let candidates = candidates(stored, settings);
    match latest_clusters(&candidates)[..] {
        [] if settings.from.is_some() => Ok(settings.from.clone()),
        [] => check_empty_start(stored, settings).map(|()| None),
        [only] if settings.from.as_ref() == Some(&only.id) => Ok(settings.from.clone()),
        [StoredCluster { id, name: None, .. }] => bail!(
            "it was already restored, perhaps under this name, and continued as cluster {id}. {}",
            how_to_choose(&candidates)
        ),
        [newest] if settings.choice.is_some() => Ok(Some(newest.id.clone())),
        [StoredCluster { id, last_backup_ms, .. }] => bail!(
            "it was already restored under this name, and continued as cluster {id} until {}. Set \
             chronik.restore.choice (on Kubernetes, restoreChoice) to Newest to restore that one, or to \
             Exact to go without its later records",
            show(*last_backup_ms)
        ),
        ref several => bail!(
            "{} clusters have run side by side, and each may have records that the others lack. {}",
            several.len(),
            how_to_choose(several)
        ),
    }
}

/// Fails if a store without a backup of the name may still have the wanted one.
fn check_empty_start(stored: &[StoredCluster], settings: &RestoreSettings) -> Result<()> {
    let unnamed =
        some_of(stored.iter().filter(|cluster| cluster.name.is_none()).map(|cluster| cluster.id.as_str()));
    ensure!(
        unnamed.is_empty(),
        "the store has none with this name, but the backups of {unnamed} have no name. Set \
         chronik.restore.from (on Kubernetes, restoreFrom) to the cluster that you want. To start empty, \
         remove the choice until the cluster runs"
    );
    ensure!(settings.at_ms.is_none(), "the store has none with this name");
    Ok(())
}

fn how_to_choose(clusters: &[&StoredCluster]) -> String {
    let option = |cluster: &&StoredCluster| {
        let source = cluster.ancestors.first().map(|id| format!(", restored from {id}")).unwrap_or_default();
        format!("chronik.restore.from={} (last backup {}{source})", cluster.id, show(cluster.last_backup_ms))
    };
    let options: Vec<String> = clusters.iter().map(option).collect();
    format!(
        "Set chronik.restore.choice=exact, with {}. On Kubernetes, these are restoreChoice: Exact and \
         restoreFrom",
        options.join(" or ")
    )
}

/// A cluster's newest intact backup, at or before a time if there is one, and its key.
///
/// # Errors
/// If there is none, or the store cannot be read.
pub async fn backup_at(store: &Store, cluster_id: &str, at_ms: Option<i64>) -> Result<(Backup, String)> {
    let Some(newest) = store.newest_backup(cluster_id).await? else {
        let adopters = store.owners(cluster_id).await?.adopters.join(" or ");
        ensure!(
            adopters.is_empty(),
            "the store has no backup of cluster {cluster_id}, because cluster {adopters} has adopted it"
        );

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
    let oldest_ms = backups.iter().map(|backup| backup.taken_ms).fold(newest.0.taken_ms, i64::min);
    backups.retain(|backup| backup.taken_ms <= at_ms);
    store.last_intact(backups).await?.with_context(|| {
        let [at, oldest, newest] = [at_ms, oldest_ms, newest.0.taken_ms].map(show);
        format!("cluster {cluster_id} has no backup at or before {at}, only from {oldest} to {newest} (UTC)")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `clusters` are the id, the name and the ancestors of each, in the order of their only backups.
    fn chosen(
        clusters: &[(&str, Option<&str>, &str)],
        settings: &RestoreSettings,
    ) -> Result<Option<String>, String> {
        let stored = clusters.iter().zip(0..).map(|((id, name, ancestors), ms)| StoredCluster {
            founded_ms: ms,
            last_backup_ms: ms,
            id: id.to_string(),
            name: name.map(str::to_string),
            ancestors: ancestors.split_whitespace().map(str::to_string).collect(),
            ..StoredCluster::default()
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
    fn an_abandoned_restore_is_not_taken_for_the_newest() {
        for (name, from) in [("main", None), ("main", Some("a")), ("earlier", Some("a"))] {
            let clusters = [("b", Some("main"), "a"), ("a", Some(name), "")];
            let refusal = chosen(&clusters, &settings(from, Some(Choice::Newest))).unwrap_err();
            assert!(
                refusal.contains("with chronik.restore.from=a (")
                    && refusal.contains("or chronik.restore.from=b ("),
                "{refusal}"
            );
        }
    }

    #[test]
    fn a_setting_that_was_changed_after_the_restore_is_named() {
        let (cluster_id, earlier) = ("b".to_string(), vec!["a".to_string()]);
        let origin = Restore {
            cluster_id,
            backup: None,
            is_complete: true,
            earlier,
            name: None,
            at_ms: Some(5),
            cleanup_paused_ms: None,
        };
        for (from, choice, at_ms, named) in [
            ("a", Choice::Newest, Some(5), None),
            ("b", Choice::Exact, None, None),
            ("b", Choice::Exact, Some(4), Some("chronik.restore.at")),
            ("a", Choice::Exact, Some(5), Some("chronik.restore.from")),
        ] {
            let ignored =
                RestoreSettings { at_ms, ..settings(Some(from), Some(choice)) }.ignored(Some(&origin));
            assert_eq!(ignored.as_ref().and_then(|why| why.split(' ').next()), named);
        }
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
