//! Copies the partitions of one link that this broker leads: finds their leaders on the source, and runs a [`fetcher`]
//! for each of those.
//!
//! The copy of a partition is *opened* at a leader on the source, and has that leader's address while it is fetched from
//! there. It is *interrupted* when fetching stops until it is opened again. Its *report* is a failure, a warning or a set
//! of aborted transactions that the active controller has to store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_base_threads::lock;
use chronik_cluster_peer::message::link::PartitionProgress;
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_controller::{BrokerRequest, LinkChange, LinkReport};
use chronik_logic_data::link::LinkSpec;
use chronik_logic_data::link::status::Lag;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::link::Link;
use chronik_store_disk::logs::LogManager;
use chronik_store_tier::RateLimit;
use futures::future::join_all;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::METADATA_UNAVAILABLE;
use super::fetcher;
use super::memory::LinkMemory;
use super::partition::PartitionCopy;
use super::source::{Leader, SourceClient};

/// A leader that is cut off from its cluster reports no error, so leaders are looked up again this often.
const REFRESH: Duration = Duration::from_secs(5);
/// The pause between two checks of the partitions that are not being fetched.
const RETRY: Duration = Duration::from_millis(50);
/// How often the log start offsets of the copies are advanced to those of the source.
const DELETE_EVERY: Duration = Duration::from_millis(500);
const CONTROLLER_LIMIT: Duration = Duration::from_secs(10);

/// Copies the partitions of one link. It is replaced when the link's definition changes.
pub(super) struct Copier {
    pub name: String,
    pub spec: LinkSpec,
    source_cluster_id: String,
    pub metadata: Arc<MetadataStore>,
    pub memory: Arc<LinkMemory>,
    /// Whether what the source deletes is deleted here, too.
    pub follows_retention: bool,
    pub rate: RateLimit,
    pub copied_bytes: AtomicU64,
    pub fetchers: AtomicUsize,
    /// Notified when a partition may have to be opened, or may have something to report.
    pub interrupted: Notify,
    partitions: Mutex<BTreeMap<TopicIdPartition, Arc<PartitionCopy>>>,
}

impl Copier {
    pub fn new(metadata: Arc<MetadataStore>, memory: Arc<LinkMemory>, name: &str, link: &Link) -> Copier {
        let rate = RateLimit::default();
        rate.set(link.spec.throttle.unwrap_or(u64::MAX));
        Copier {
            name: name.to_owned(),
            spec: link.spec.clone(),
            source_cluster_id: link.source_cluster_id.clone(),
            metadata,
            memory,
            follows_retention: link.spec.check().is_ok_and(|filters| filters.follows_setting("retention.ms")),
            rate,
            copied_bytes: AtomicU64::new(0),
            fetchers: AtomicUsize::new(0),
            interrupted: Notify::new(),
            partitions: Mutex::default(),
        }
    }

    /// Updates the set of linked partitions that this broker leads, and their states, from the metadata.
    pub fn update(&self, image: &MetadataImage, logs: &LogManager) {
        let mut partitions = lock(&self.partitions);
        let mut before = std::mem::take(&mut *partitions);

        let copied = image.topics_of_link(&self.name).filter(|(topic, _)| topic.active_link().is_some());
        for (topic, linked) in copied {
            let led = (0..).zip(&topic.partitions).filter(|(_, p)| p.leader == image.local().broker_id);
            for (partition, p) in led {
                let id = TopicIdPartition { topic_id: topic.id, partition };
                // A copy's state is valid for one leader epoch.
                let known = before.remove(&id).filter(|copy| copy.epoch == p.leader_epoch);
                let new = || Some(Arc::new(PartitionCopy::new(logs.get(id)?, p.leader_epoch, linked)));
                if let Some(copy) = known.or_else(new) {
                    copy.update(linked, p.isr.len() >= topic.min_in_sync(p));
                    partitions.insert(id, copy);
                }
            }
        }
        self.interrupted.notify_one();
    }

    /// Whether the partition is still to be copied, according to the newest metadata. `update` is called a moment later, when a
    /// pause may already have been confirmed.
    pub fn is_active(&self, id: TopicIdPartition) -> bool {
        let image = self.metadata.image();
        image
            .topic_by_id(id.topic_id)
            .and_then(|topic| topic.active_link())
            .is_some_and(|linked| linked.state.is_active())
    }

    pub fn partitions(&self) -> Vec<Arc<PartitionCopy>> {
        lock(&self.partitions).values().cloned().collect()
    }

    pub fn progress(&self) -> Vec<PartitionProgress> {
        let mut all: Vec<_> = self.partitions().iter().filter_map(|copy| copy.progress()).collect();
        // A partition that has not received records yet does not know their size, so the average of the others is used.
        let known: Lag = all.iter().map(|progress| progress.lag).filter(|lag| lag.bytes > 0).sum();
        for lag in all.iter_mut().map(|progress| &mut progress.lag).filter(|lag| lag.bytes == 0) {
            lag.bytes = lag.records.saturating_mul(known.bytes.checked_div(known.records).unwrap_or(0));
        }
        all
    }

    /// Keeps the partitions being fetched, and deletes from them what the source has deleted. Runs until it is aborted.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.route(), self.follow_log_starts());
    }

    /// Sends the partitions' reports, opens those that are due, and keeps a fetcher for each source broker that leads some.
    async fn route(self: &Arc<Self>) {
        let mut source = SourceClient::new(&self.spec, Some(&self.source_cluster_id));
        let mut tasks = JoinSet::new();
        let mut fetchers: BTreeMap<Arc<str>, AbortHandle> = BTreeMap::new();
        let mut refreshed = Instant::now();

        loop {
            // A partition with a pending report is not opened again.
            let all = self.partitions();
            for copy in &all {
                self.send_report(copy).await;
            }

            // A copy is due if it is not open, and can be opened now. A refresh also looks up the leaders of the open
            // copies.
            let is_refresh = refreshed.elapsed() >= REFRESH;
            let due: Vec<_> =
                all.iter().filter(|copy| copy.is_due() || is_refresh && copy.address().is_some()).collect();
            if !due.is_empty() {
                open_at_leaders(self, &mut source, &due).await;
            }
            if is_refresh {
                refreshed = Instant::now();
            }

            // Exactly the source brokers at which a copy is open have a fetcher.
            let addresses: BTreeSet<Arc<str>> = all.iter().filter_map(|copy| copy.address()).collect();
            for (_, task) in fetchers.extract_if(.., |address, _| !addresses.contains(address)) {
                task.abort();
            }
            for address in addresses {
                fetchers
                    .entry(address.clone())
                    .or_insert_with(|| tasks.spawn(fetcher::run(self.clone(), address)));
            }
            self.fetchers.store(fetchers.len(), Ordering::Relaxed);
            while tasks.try_join_next().is_some() {}

            // While a copy has to be opened or has a report, the loop polls. Otherwise it waits for a notification.
            sleep(RETRY).await;
            if !all.iter().any(|copy| copy.is_waiting()) {
                // An error means that it is time to refresh.
                let _ = timeout(REFRESH, self.interrupted.notified()).await;
            }
        }
    }

    /// Sends a change to the active controller, and returns whether it was accepted.
    pub async fn change(&self, change: LinkChange) -> bool {
        let request = self.metadata.request(BrokerRequest::ChangeLink(self.name.clone(), change));
        matches!(timeout(CONTROLLER_LIMIT, request).await, Ok(Ok(_)))
    }

    /// Sends the partition's pending report to the active controller.
    async fn send_report(&self, copy: &PartitionCopy) {
        let Some(report) = copy.report() else { return };
        let change = LinkChange::Report {
            partition: copy.partition.id,
            leader_epoch: copy.epoch,
            report: report.clone(),
        };
        if self.change(change).await {
            let link = &self.name;
            let topic = &*copy.partition.topic;
            match &report {
                LinkReport::Failure(why) => tracing::error!(link, topic, "the copy has failed. {why}"),
                LinkReport::Warning(why) => tracing::warn!(link, topic, "{why}"),
                LinkReport::Aborts(_) => {}
            }
            copy.reported(&report);
        } else {
            copy.interrupt(Some(METADATA_UNAVAILABLE.to_owned()));
        }
    }

    async fn follow_log_starts(&self) {
        loop {
            sleep(DELETE_EVERY).await;
            let all = self.partitions();
            // The next round repeats what fails.
            let _ = timeout(
                CONTROLLER_LIMIT,
                join_all(all.iter().map(|copy| copy.follow_log_start()).collect::<Vec<_>>()),
            )
            .await;
        }
    }
}

/// Finds the leaders of these copies on the source, and opens the copies there. One that cannot be opened is told why.
async fn open_at_leaders(copier: &Copier, source: &mut SourceClient, copies: &[&Arc<PartitionCopy>]) {
    let topics: BTreeSet<&str> = copies.iter().map(|copy| &*copy.partition.topic).collect();
    let topics: Vec<&str> = topics.into_iter().collect();
    let read = async {
        anyhow::Ok((source.topology(Some(topics.clone())).await?, source.compaction(&topics).await?))
    };
    let (topology, compaction) = match read.await {
        Ok(read) => read,
        Err(e) => {
            // The copies that are being fetched continue with the leaders that they have.
            let why = source.failed(&e);
            for copy in copies.iter().filter(|copy| copy.address().is_none()) {
                copy.interrupt(Some(why.clone()));
            }
            return;
        }
    };

    let mut found: Vec<(&PartitionCopy, Leader)> = Vec::new();
    for copy in copies {
        let topic = &*copy.partition.topic;
        if let Some(compaction) = compaction.get(topic) {
            copy.set_source_compaction(*compaction);
        }
        match topology.leader(topic, copy.source_id(), copy.partition.id.partition) {
            Ok(leader) => found.push((copy, leader)),
            Err(e) => copy.interrupt(Some(e.to_string())),
        }
    }

    // Nothing is copied from a leader before its epoch is stored.
    copier.advance_epochs(source, &found).await;
    found.retain(|(copy, leader)| copier.outdated_epoch(copy, leader).is_none());

    // Together, since each may wait for the tier.
    join_all(found.into_iter().map(|(copy, leader)| copy.open(leader)).collect::<Vec<_>>()).await;
}
