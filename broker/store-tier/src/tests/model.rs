//! Several clusters on one store, which restore and adopt one another with copied settings.

mod cluster;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_logic_data::metadata::tier::Restore;
use chronik_logic_data::tier::TierState;
use proptest::prelude::*;
use tokio::runtime::Handle;

use self::Action::*;
use self::cluster::{Cluster, Log, OWNER};
use crate::*;

const INTERVAL_MS: i64 = 60_000;
const GRACE_MS: i64 = 5 * INTERVAL_MS;
/// The intervals in which all backups are replaced, and a sweep follows.
const LONG: usize = 17;
const CLUSTERS_MAX: usize = 5;
const MAIN: &str = "main";
const DRILL: &str = "drill";

/// What happens to one cluster.
#[derive(Clone, Copy, Debug)]
enum Action {
    Write,
    DeleteRecords,
    /// A new cluster gets a copy of its settings, and this name.
    RestoreExact(&'static str),
    RestoreEarlier(&'static str),
    /// A new cluster gets its settings, and restores the newest of its name.
    RestoreNewest,
    AdoptSource,
    /// The cluster with this index is added to its setting, related or not.
    Adopt(usize),
    AdoptNothing,
    Rename(&'static str),
    Stop,
    /// From its disks, however long ago it has stopped.
    Start,
    /// All clusters run for so many upload intervals.
    Wait(usize),
}

struct World {
    store: Arc<Store>,
    now_ms: i64,
    clusters: Vec<Cluster>,
    /// The content of each backup, by its key.
    backups: BTreeMap<String, Log>,
}

impl World {
    /// The cluster `c0` has three objects.
    async fn new() -> World {
        let store = Arc::new(Store::in_memory());
        let mut world = World { store, now_ms: 0, clusters: Vec::new(), backups: BTreeMap::new() };
        world.found(MAIN, BTreeSet::new(), None, Log::empty()).await;
        world.run(&[(0, Write), (0, Write), (0, Write), (0, Wait(3))]).await;
        world
    }

    /// The lost `c0` was restored as `c1`, which has adopted it.
    async fn after_a_restore() -> World {
        let mut world = World::new().await;
        world.run(&[(0, Stop), (0, RestoreNewest), (1, AdoptSource), (1, Wait(3))]).await;
        world
    }

    async fn run(&mut self, actions: &[(usize, Action)]) {
        for (index, action) in actions {
            self.now_ms += 1;
            self.act(index % self.clusters.len(), *action).await;
        }
    }

    async fn act(&mut self, index: usize, action: Action) {
        let cluster = &mut self.clusters[index];
        match action {
            Write | DeleteRecords if !cluster.is_running => {}
            Write => cluster.write(&self.store, index as u32).await,
            DeleteRecords => cluster.delete_records(),
            RestoreExact(name) => self.restore(index, name, None).await,
            RestoreEarlier(name) => self.restore(index, name, Some(self.now_ms - INTERVAL_MS)).await,
            RestoreNewest => {
                let name = cluster.name;
                if let [newest] = self.latest(name).await[..] {
                    self.restore(newest, name, None).await;
                }
            }
            AdoptSource => cluster.adopted.extend(cluster.ancestors().into_iter().take(1)),
            Adopt(other) => cluster.adopted.extend((other != index).then(|| format!("c{other}"))),
            AdoptNothing => cluster.adopted.clear(),
            Rename(name) => cluster.name = name,
            Stop => (cluster.is_running, cluster.adoptions) = (false, Adoptions::default()),
            Start => {
                cluster.is_running = self.store.owners(&cluster.id).await.unwrap().contains(OWNER);
                let has_backups = !self.store.backups(&cluster.id).await.unwrap().is_empty();
                assert_eq!(cluster.is_running, has_backups, "only retired disks are fenced");
            }
            Wait(intervals) => {
                for _ in 0..intervals {
                    self.pass_interval().await;
                }
            }
        }
    }

    async fn found(
        &mut self,
        name: &'static str,
        adopted: BTreeSet<String>,
        origin: Option<Restore>,
        log: Log,
    ) {
        let id = format!("c{}", self.clusters.len());
        self.store.add_owner(&id, OWNER).await.unwrap();
        let (founded_ms, adoptions) = (self.now_ms, Adoptions::default());
        self.clusters.push(Cluster {
            id,
            name,
            adopted,
            origin,
            founded_ms,
            is_running: true,
            log,
            offset: 0,
            adoptions,
        });
        self.back_up(self.clusters.len() - 1).await;
    }

    async fn restore(&mut self, source: usize, name: &'static str, at_ms: Option<i64>) {
        let source = &self.clusters[source];
        let mut backups = self.store.backups(&source.id).await.unwrap();
        backups.retain(|backup| at_ms.is_none_or(|at_ms| backup.taken_ms <= at_ms));
        let Some((backup, key)) = self.store.last_intact(backups).await.unwrap() else { return };

        let mut log = self.backups[&key].clone();
        let previewed = TierState::clone(backup.image().unwrap().tier().states.values().next().unwrap());
        assert_eq!(previewed, log.state);
        let copy_until = at_ms.and(previewed.readable()).map(|page| page.extent.end).or(previewed.copy_until);
        log.state = TierState { generation: 0, mark: None, is_marked: false, copy_until, ..previewed };

        let (cluster_id, earlier) = (source.id.clone(), backup.ancestors());
        let origin = Restore {
            cluster_id,
            backup: Some(key),
            is_complete: true,
            earlier,
            name: None,
            at_ms,
            cleanup_paused_ms: None,
        };
        if self.clusters.len() < CLUSTERS_MAX {
            self.found(name, source.adopted.clone(), Some(origin), log).await;
        }
    }

    /// The indexes of the clusters that may be the newest of a name.
    async fn latest(&self, name: &str) -> Vec<usize> {
        let mut named = Vec::new();
        for cluster in &self.clusters {
            let stored = self.store.cluster(&cluster.id).await.unwrap();
            let stored = stored.filter(|stored| stored.name.as_deref() == Some(name));
            // The store's clock is the real one.
            named.extend(stored.map(|stored| StoredCluster { founded_ms: cluster.founded_ms, ..stored }));
        }

        let latest = latest_clusters(&named.iter().collect::<Vec<_>>());
        assert_eq!(latest.is_empty(), named.is_empty());
        if let [chosen] = latest[..] {
            let had_ended = |other: &StoredCluster| other.last_backup_ms <= chosen.founded_ms;
            assert!(
                named.iter().all(|other| other == chosen || had_ended(other)),
                "{} of {named:?}",
                chosen.id
            );
        }
        latest.iter().map(|cluster| cluster.id[1..].parse().unwrap()).collect()
    }

    async fn back_up(&mut self, index: usize) {
        let key = self.clusters[index].back_up(&self.store, self.now_ms).await;
        self.backups.insert(key, self.clusters[index].log.clone());
    }

    async fn pass_interval(&mut self) {
        self.now_ms += INTERVAL_MS;
        let running: Vec<usize> =
            (0..self.clusters.len()).filter(|index| self.clusters[*index].is_running).collect();
        for &index in &running {
            self.back_up(index).await;
            self.clusters[index].copy_objects(&self.store).await;
        }

        let mut before = self.keys("").await;
        for index in running {
            let reader = Reader::new(self.store.clone(), 1 << 20, Handle::current());
            self.clusters[index].sweep(&reader, self.now_ms).await;
            self.clusters[index].adopt(reader, self.now_ms).await;

            let after = self.keys("").await;
            for key in before.difference(&after).filter(|key| !key.contains("/adopter-")) {
                self.check_deletion(&self.clusters[index], key, &after);
            }
            before = after;
        }
    }

    fn check_deletion(&self, deleter: &Cluster, key: &str, left: &BTreeSet<String>) {
        let what = format!("{} has deleted {key}", deleter.id);
        // Nobody holds back the deletion of a cluster's own objects.
        let is_own = key.starts_with(&deleter.id);
        let counts = |id_or_key: &str| !is_own || id_or_key.starts_with(&deleter.id);
        for backup in left.iter().filter(|key| key.contains("/metadata/") && counts(key)) {
            assert!(!self.backups[backup].keys().contains(key), "{what}, which {backup} needs");
        }
        for cluster in self.clusters.iter().filter(|cluster| cluster.is_running && counts(&cluster.id)) {
            assert!(!cluster.log.keys().contains(key), "{what}, which {} needs", cluster.id);
        }

        if !is_own {
            assert!(deleter.adopted.iter().any(|id| key.starts_with(id)), "{what} without an adoption");
            let ancestors = deleter.ancestors();
            let adopted = ancestors.iter().position(|id| key.starts_with(id)).expect("an ancestor");
            let mut running = self.clusters.iter().filter(|cluster| cluster.is_running);
            assert!(!running.any(|cluster| ancestors[..=adopted].contains(&cluster.id)), "{what} as a drill");
        }
    }

    /// The keys that contain this text.
    async fn keys(&self, part: &str) -> BTreeSet<String> {
        let listed = self.store.list("").await.unwrap();
        listed.into_iter().map(|object| object.key).filter(|key| key.contains(part)).collect()
    }

    fn state(&self, adopter: usize, adopted: &str) -> Adoption {
        self.clusters[adopter].adoptions.states[adopted].clone()
    }

    /// The last cluster adopts all its ancestors, and a person deletes the prefixes of the others. Only its own records may stay.
    async fn clean_up(&mut self) {
        let last = self.clusters.len() - 1;
        let ancestors = self.clusters[last].ancestors();
        for cluster in &mut self.clusters[..last] {
            cluster.is_running = false;
            if !ancestors.contains(&cluster.id) {
                self.store.delete_below(&cluster.id).await.unwrap();
            }
        }
        self.clusters[last].adopted = ancestors.into_iter().collect();
        // A cluster counts as stopped after three of its pauses, and its only pause may have been a long outage.
        self.now_ms *= 4;
        self.run(&[(last, Start), (last, Wait(2 * LONG))]).await;

        // A drill whose source has deleted manifests keeps what they may have listed.
        let (left, needed) = (self.keys("/topics/").await, self.clusters[last].log.keys());
        if left.is_superset(&needed) {
            assert_eq!(left, needed);
        }
        assert!(self.keys("/metadata/").await.iter().all(|key| key.starts_with(&self.clusters[last].id)));
    }
}

fn action() -> impl Strategy<Value = Action> {
    let name = || prop::sample::select(&[MAIN, DRILL][..]);
    prop_oneof![
        10 => prop::sample::select(&[Write, DeleteRecords, AdoptSource, Stop][..]),
        3 => prop::sample::select(&[RestoreNewest, Start, AdoptNothing][..]),
        1 => name().prop_map(RestoreExact),
        1 => name().prop_map(RestoreEarlier),
        1 => name().prop_map(Rename),
        1 => (0..CLUSTERS_MAX).prop_map(Adopt),
        4 => prop::sample::select(&[1, 1, 4, LONG][..]).prop_map(Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn needed_objects_stay_and_all_others_go(actions in prop::collection::vec((0..60_usize, action()), 1..60)) {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
            let mut world = World::new().await;
            world.run(&actions).await;
            world.clean_up().await;
        });
    }
}

#[tokio::test]
async fn a_drill_adopts_nothing_by_a_copied_setting() {
    for (name, source) in [(MAIN, Start), (DRILL, Start), (DRILL, Stop)] {
        let mut world = World::after_a_restore().await;
        world.run(&[(1, RestoreEarlier(name)), (1, source), (1, Wait(2 * LONG))]).await;
        assert_eq!(world.state(2, "c0"), Adoption::LeftTo("c1".into()));
        assert_eq!(world.keys("c0/topics").await.len(), 3);
    }
}

#[tokio::test]
async fn a_drill_leaves_the_adoption_to_a_successor_that_has_not_recorded_it() {
    let mut world = World::new().await;
    world
        .run(&[(0, Stop), (0, RestoreNewest), (0, RestoreExact(DRILL)), (2, AdoptSource), (2, Wait(LONG))])
        .await;
    assert_eq!(world.state(2, "c0"), Adoption::LeftTo("c1".into()));
}

#[tokio::test]
async fn a_successor_takes_the_adoption_over_and_spares_the_backups_of_the_lost_cluster() {
    let mut world = World::after_a_restore().await;
    world.run(&[(1, Stop), (1, RestoreNewest), (2, DeleteRecords), (2, Wait(LONG))]).await;
    assert_eq!((world.state(2, "c0"), world.keys("c0/topics").await.len()), (Adoption::Retired, 3));
    assert!(world.clusters[2].adoptions.kept_bytes.keys().eq(["c1"]));

    world.run(&[(2, AdoptSource), (2, Wait(LONG))]).await;
    assert_eq!(world.keys("c0/topics").await.len(), 2);
}

#[tokio::test]
async fn an_adoption_can_be_withdrawn_until_the_cluster_is_retired() {
    let mut world = World::after_a_restore().await;
    world.run(&[(0, RestoreExact(MAIN)), (2, AdoptSource), (2, Adopt(1)), (2, Wait(1))]).await;
    assert_eq!(
        [world.state(2, "c0"), world.state(2, "c1")],
        [Adoption::LeftTo("c1".into()), Adoption::Unrelated]
    );

    world.run(&[(1, AdoptNothing), (1, Wait(LONG))]).await;
    assert!(world.keys("c0/owner").await.iter().eq(["c0/owner/adopter-c2", "c0/owner/retired"]));
}

#[tokio::test]
async fn an_ancestor_that_an_earlier_version_has_not_recorded_is_adopted() {
    let mut world = World::new().await;
    world
        .run(&[(0, Stop), (0, RestoreNewest), (1, Stop), (1, RestoreNewest), (2, Adopt(0)), (2, Adopt(1))])
        .await;
    world.clusters[2].origin.as_mut().unwrap().earlier.clear();

    let reader = Reader::new(world.store.clone(), 1 << 20, Handle::current());
    world.clusters[2].adopt(reader, world.now_ms + 2 * GRACE_MS).await;
    assert_eq!(world.state(2, "c0"), Adoption::Retired);
}

#[tokio::test]
async fn of_two_clusters_that_ran_under_one_name_a_person_chooses_once() {
    let mut world = World::new().await;
    world.run(&[(0, RestoreEarlier(MAIN)), (1, Stop), (0, Wait(LONG)), (0, Stop)]).await;
    assert_eq!(world.latest(MAIN).await, [0, 1]);

    world.run(&[(0, RestoreExact(MAIN))]).await;
    assert_eq!(world.latest(MAIN).await, [2]);
}
