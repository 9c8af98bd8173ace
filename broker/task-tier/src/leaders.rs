//! Runs a task for each partition that uses the tier and that this broker leads, until its leader epoch ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition};
use chronik_logic_controller::TierChange;
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::metadata::{Changes, Impairment, MetadataImage, TopicImage};
use chronik_logic_data::tier::{TierOp, TierState};
use chronik_store_disk::partition::Partition;
use chronik_store_disk::partition::tier::Uploadable;
use chronik_store_tier::Directory;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use super::lag::Lag;
use super::{Failure, Retry, Tier, lock};

/// The minimum pause between two updates of the tasks.
const PAUSE: Duration = Duration::from_millis(20);
/// The longest pause while a log is not ready to lead.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The tier's work for a partition that this broker leads, in one leader epoch.
pub(super) struct PartitionLeader {
    pub tier: Arc<Tier>,
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    /// Whether the partition counts for the recovery point. A change starts a new task, since the age of records that
    /// were held back is unknown.
    pub is_counted: bool,
    pub lag: Mutex<Lag>,
    /// Records from this offset on are held back by `remote.copy.lag.ms` and `.bytes`.
    pub eligible_end: AtomicI64,
    /// The end of the damaged records that uploads leave out.
    pub skipped_end: AtomicI64,
    /// The log's end when this leader began. Earlier records come from other leaders, so their age is unknown.
    inherited_end: OnceLock<Offset>,
}

/// What a partition's task is started with. When it changes, the task is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Leadership {
    epoch: LeaderEpoch,
    /// See [`PartitionLeader::is_counted`].
    is_counted: bool,
}

/// The records of a partition that wait for their upload.
pub(super) struct Backlog {
    /// The age of the oldest.
    pub age: Duration,
    /// The approximate size of all.
    pub bytes: u64,
}

/// The partitions of a topic that need a task: those that this broker leads, if the topic uses the tier or still has a state in it.
fn wanted(tier: &Tier, image: &MetadataImage, topic_id: TopicId) -> BTreeMap<TopicIdPartition, Leadership> {
    let is_tiered = |topic: &&Arc<TopicImage>| {
        topic.config.tier.is_enabled || image.tier().states_of(topic_id).next().is_some()
    };
    let Some(topic) = image.topic_by_id(topic_id).filter(is_tiered) else { return BTreeMap::new() };

    let is_counted = topic.config.tier.has_recovery_point();
    let led = (0..).zip(&topic.partitions).filter(|(_, p)| p.leader == tier.broker_id);
    led.map(|(partition, p)| {
        (TopicIdPartition { topic_id, partition }, Leadership { epoch: p.leader_epoch, is_counted })
    })
    .collect()
}

/// The topics for which [`wanted`] may have another result after these changes.
fn changed_topics(image: &MetadataImage, changes: &Changes) -> impl Iterator<Item = TopicId> {
    let topics =
        changes.topics_created.iter().chain(&changes.topics_deleted).chain(&changes.topic_configs_changed);
    // A topic that does not use the tier any more can get a state from its last upload, and loses it later.
    let depends_on_state = |id: &&TopicIdPartition| {
        image.topic_by_id(id.topic_id).is_some_and(|topic| !topic.config.tier.is_enabled)
    };
    let states = changes.tiers_changed.iter().filter(depends_on_state);
    let partitions = changes.partitions_created.iter().chain(&changes.partitions_changed).chain(states);
    topics.map(|topic| topic.id).chain(partitions.map(|id| id.topic_id))
}

/// Starts and ends the partitions' tasks as the metadata changes. Runs until it is aborted.
pub(super) async fn supervise(tier: Arc<Tier>) {
    let changed: Arc<(Mutex<BTreeSet<TopicId>>, Notify)> = Arc::default();
    // The subscription outlives this task.
    let weak = Arc::downgrade(&changed);
    let first = tier.metadata.subscribe(Box::new(move |image, changes: &Changes| {
        let Some(changed) = weak.upgrade() else { return };
        let mut topics = lock(&changed.0);
        topics.extend(changed_topics(image, changes));
        if !topics.is_empty() {
            changed.1.notify_one();
        }
    }));
    let (changed_topics, notify) = &*changed;
    lock(changed_topics).extend(first.topics().map(|topic| topic.id));

    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<TopicIdPartition, (Leadership, AbortHandle)> = BTreeMap::new();
    loop {
        let topics = std::mem::take(&mut *lock(changed_topics));
        let image = tier.metadata.image();
        // The image may be ahead of the partitions.
        tier.metadata.reached(image.offset()).await;

        for topic_id in topics {
            let wanted = wanted(&tier, &image, topic_id);
            let of_topic = TopicIdPartition { topic_id, partition: 0 }..=TopicIdPartition {
                topic_id,
                partition: i32::MAX,
            };
            for (id, (_, task)) in
                running.extract_if(of_topic, |id, (known, _)| wanted.get(id) != Some(known))
            {
                task.abort();
                lock(&tier.led).remove(&id);
            }
            for (id, leadership) in wanted {
                let Some(partition) = tier.logs.get(id).filter(|_| !running.contains_key(&id)) else {
                    continue;
                };
                let led = Arc::new(PartitionLeader::new(tier.clone(), partition, leadership));
                lock(&tier.led).insert(id, led.clone());
                running.insert(id, (leadership, tasks.spawn(led.run())));
            }
        }
        while tasks.try_join_next().is_some() {}

        notify.notified().await;
        sleep(PAUSE).await;
    }
}

impl PartitionLeader {
    fn new(tier: Arc<Tier>, partition: Arc<Partition>, leadership: Leadership) -> PartitionLeader {
        PartitionLeader {
            tier,
            partition,
            epoch: leadership.epoch,
            is_counted: leadership.is_counted,
            lag: Mutex::new(Lag::new(Instant::now())),
            eligible_end: AtomicI64::new(Offset::MAX),
            skipped_end: AtomicI64::new(0),
            inherited_end: OnceLock::new(),
        }
    }

    async fn run(self: Arc<Self>) {
        tokio::join!(self.lead(), self.copy_objects());
    }

    async fn lead(&self) {
        let mut retry = Retry::new();
        let mut wait = PAUSE;
        while self.partition.uploader().uploadable(self.epoch).is_none() {
            if self.partition.takeover(self.epoch).can_begin() {
                let what = format!("continue {} at the tier's end", self.partition.name());
                retry.check(&self.tier, what, self.take_over().await).await;
            }
            sleep(wait).await;
            wait = (wait * 2).min(WAIT_MAX);
        }

        tokio::join!(self.upload(), self.clean_up(), self.complete_urgent_deletions());
    }

    /// Whether the partition is of an internal topic, such as those with the offsets of groups or share groups.
    pub fn has_group_offsets(&self) -> bool {
        INTERNAL_TOPICS.contains(&&*self.partition.topic)
    }

    /// Whether this broker is short of disk space, or another replica's disk is full.
    pub fn lacks_disk_space(&self) -> bool {
        let image = self.tier.metadata.image();
        let id = self.partition.id;
        let is_full = |id: &BrokerId| {
            image
                .broker(*id)
                .is_some_and(|broker| !broker.fenced && broker.impairment == Some(Impairment::Full))
        };
        let partition = image.partition(id);
        self.partition.is_disk_short() || partition.is_some_and(|p| p.replicas.iter().any(is_full))
    }

    pub fn directory(&self, state: &TierState) -> Directory {
        Directory::of(state, self.partition.id.partition)
    }

    pub async fn commit(&self, op: TierOp) -> Result<(), Failure> {
        Ok(self
            .tier
            .commit(TierChange { partition: self.partition.id, leader_epoch: self.epoch, op })
            .await?)
    }

    /// The first offset that waits for its upload.
    pub fn upload_start(&self, state: Option<&TierState>, log: &Uploadable) -> Offset {
        state.map_or(0, TierState::end).max(log.start).max(self.skipped_end.load(Ordering::Relaxed))
    }

    /// Whether [`PartitionLeader::lag`] covers all records.
    pub fn knows_lag(&self) -> bool {
        self.partition.uploader().uploadable(self.epoch).is_some_and(|log| {
            let uploaded = self.upload_start(self.partition.tier().as_deref(), &log);
            uploaded >= *self.inherited_end.get_or_init(|| log.end)
        })
    }

    /// Brings the upload lag up to date with the log, and returns it.
    pub fn lag(&self) -> Backlog {
        let mut lag = lock(&self.lag);
        let now = Instant::now();
        if let Some(log) = self.partition.uploader().uploadable(self.epoch) {
            let uploaded = self.upload_start(self.partition.tier().as_deref(), &log);
            self.inherited_end.get_or_init(|| log.end);
            // Not the high watermark: records above it may be acknowledged.
            let end = log.end.min(self.eligible_end.load(Ordering::Relaxed));
            let end = if self.partition.settings().topic.tier.uploads { end } else { uploaded };
            lag.observe(uploaded, end, log.committed_bytes, now);
        }
        Backlog { age: lag.age(now), bytes: lag.bytes }
    }
}
