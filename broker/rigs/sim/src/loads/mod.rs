//! Loads without faults, which check what the write path promises. Time is virtual and disks are models, so no machine changes a figure.
//! Processor time is not modelled.

mod figures;
mod table;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use chronik_faultfs::limited::Limits;
use kafka_protocol::messages::MetadataResponse;
use tokio::task::spawn_local;
use tokio::time::sleep;

pub use self::figures::Figures;
use self::figures::{Measured, Promises};
use self::table::LOADS;
use crate::clients::load::{History, Traffic, create_topics, start_commits, start_producers};
use crate::clients::{admin_client, metrics_of};
use crate::cluster::Cluster;
use crate::os::{now, world};
use crate::report::{self, Violation};

/// Files and the longest lag are a fraction of the defaults, so that a few seconds show what a lasting load does.
const SETTINGS: &[(&str, &str)] = &[
    ("chronik.wal.engine", "disabled"),
    ("chronik.worker.threads", "2"),
    ("chronik.wal.file.bytes", "16777216"),
    ("replica.lag.time.max.ms", "5000"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "1"),
    ("chronik.wal.profile.buffered.ack", "buffered"),
    ("chronik.wal.profile.quorum.ack", "quorum"),
    ("chronik.wal.profile.replicated.ack", "replicated"),
    ("chronik.wal.profile.heavy.weight", "80"),
    ("chronik.wal.profile.light.weight", "10"),
];
const CHECK_HEALTH_EVERY: Duration = Duration::from_millis(500);

pub struct Load {
    pub name: &'static str,
    brokers: usize,
    disk: Limits,
    /// What the disks become after half of the warm-up.
    later_disk: Option<Limits>,
    /// `chronik.tail.cache.bytes`. The log has four times as much. The smaller both are, the sooner a load has filled them.
    cache_bytes: u64,
    /// Besides [`SETTINGS`].
    settings: &'static [(&'static str, &'static str)],
    /// The topics that ask for all they can get.
    bulk: &'static [Traffic],
    quiet: Option<Traffic>,
    /// Whether a consumer commits offsets. That counts as a quiet topic.
    has_commits: bool,
    warm_up: Duration,
    measured: Duration,
    promises: Promises,
}

/// The load of this name, those whose names begin like it, or `all`.
pub fn by_name(name: &str) -> Result<Vec<&'static Load>, String> {
    if let Some(load) = LOADS.iter().find(|load| load.name == name) {
        return Ok(vec![load]);
    }
    let loads: Vec<&Load> =
        LOADS.iter().filter(|load| name == "all" || load.name.starts_with(name)).collect();
    if loads.is_empty() {
        Err(format!("expected all, or one of {:?}", Vec::from_iter(LOADS.iter().map(|load| load.name))))
    } else {
        Ok(loads)
    }
}

/// Runs a load, and ends the process with its figures.
pub async fn simulate(load: &'static Load) {
    let (cluster, metadata) = start_cluster(load).await;
    limit_disks(&cluster, load.disk);

    let commits =
        if load.has_commits { Some(start_commits(load.brokers, load.bulk[0].topic).await) } else { None };
    let start = |traffic: &Traffic| -> History {
        let mut topics = metadata.topics.iter();
        let topic = topics.find(|topic| topic.name.as_ref().is_some_and(|name| **name == *traffic.topic));
        start_producers(*traffic, topic.expect("a topic that was created"))
    };
    let quiet = load.quiet.iter().map(start).chain(commits).collect();
    let bulk = load.bulk.iter().map(start).collect();
    let ill_health = Rc::new(Cell::new(None));
    spawn_local(watch_health(cluster.clone(), ill_health.clone()));

    sleep(load.warm_up / 2).await;
    limit_disks(&cluster, load.later_disk.unwrap_or(load.disk));
    sleep(load.warm_up / 2).await;
    let from = now();
    sleep(load.measured).await;

    let figures = Figures::of(load, &Measured { bulk, quiet, period: from..now() });
    let broken: Vec<String> =
        ill_health.take().into_iter().chain(load.promises.broken_by(&figures)).collect();
    let violation =
        (!broken.is_empty()).then(|| Violation { check: load.name.to_string(), what: broken.join("; ") });
    report::finish_with(Some(figures.to_string()), violation)
}

/// Returns once the load's topics are in sync.
async fn start_cluster(load: &Load) -> (Rc<Cluster>, MetadataResponse) {
    world(|world| world.has_steady_network = true);
    let [cache_bytes, wal_bytes] = [1, 4].map(|factor| (factor * load.cache_bytes).to_string());
    let sizes = [("chronik.tail.cache.bytes", &*cache_bytes), ("chronik.wal.size.bytes", &*wal_bytes)];
    let cluster = Rc::new(Cluster::without_faults(load.brokers, &[SETTINGS, &sizes, load.settings].concat()));
    // A broker remembers its fastest flush. Its first files are zeroed at once.
    limit_disks(&cluster, Limits { bytes_per_second: 1e12, operations_per_second: 1e9, ..load.disk });
    for broker in cluster.brokers() {
        let cluster = cluster.clone();
        spawn_local(async move { cluster.supervise(broker).await });
    }
    cluster.wait_until_well().await;
    cluster.wait_for_voters().await;

    create_topics(load.brokers, &[load.bulk, load.quiet.as_slice()].concat()).await;
    let metadata = cluster.wait_until_well().await;
    (cluster, metadata)
}

fn limit_disks(cluster: &Cluster, limits: Limits) {
    for broker in cluster.brokers() {
        world(|world| world.hosts[broker].disk_limits = Some(limits));
    }
}

/// Notes the first replica that leaves an ISR, or the first disk that is called stalled.
async fn watch_health(cluster: Rc<Cluster>, ill_health: Rc<Cell<Option<String>>>) {
    let http = admin_client();
    let why = loop {
        if let Err(why) = cluster.check_health().await {
            break why;
        }
        let pages = metrics_of(&http, cluster.brokers()).await;
        if !pages.iter().all(|page| page.contains("\nchronik_disk_stalled 0\n")) {
            break "a disk is called stalled".to_string();
        }
        sleep(CHECK_HEALTH_EVERY).await;
    };
    ill_health.set(Some(why));
}
