//! The common part of the group and the transaction coordinator.
//!
//! A coordinator has one state machine ([`Machine`], implemented in `chronik-logic-coordinators`) for each partition of its internal
//! topic that this broker leads. This module loads the machines, writes their records, and provides timers. Calls change their
//! machine and append their records in the order in which they were made. An answer is returned when the records are committed, in the same
//! order. If that takes too long, the client is told to try again. The records stay in the log, and the machine keeps its state.

mod leadership;
mod load;
mod machine;
mod memory;
mod release;
mod slot;
mod timer;
mod uncommitted;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, ProducerEpoch, ProducerId, TopicIdPartition};
use chronik_base_protocol::record_batch::Verified;
use chronik_base_threads::lock;
use chronik_cluster_monitoring::metrics::LoadMetrics;
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_controller::BrokerRequest;
use chronik_logic_coordinators::coordinator::partition_of_id;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::{Changes, MetadataImage, TopicImage};
use chronik_store_disk::handle::Logs;
use chronik_store_disk::handle::led::LedPartition;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use leadership::LeaderCheck;
pub(crate) use machine::{Machine, Origin, Outcome, Record, Transactional, Work};
pub use memory::Memory;
use slot::Slot;
use timer::Timer;
use tokio::sync::{Semaphore, oneshot};

/// The answer of a machine, or Kafka's error.
pub type Answered<A> = Result<A, ResponseError>;

/// The maximum number of partitions that are loaded at the same time. This limits disk and memory usage.
const MAX_CONCURRENT_LOADS: usize = 2;
/// The maximum number of [slow steps](Machine::is_slow) that run at the same time. Kafka has as many threads for groups.
const MAX_SLOW_STEPS: usize = 4;
/// How long requests wait for the creation of the internal topic. After that, clients have to retry.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The dependencies of a coordinator.
pub(crate) struct Setup<M: Machine> {
    pub broker_id: BrokerId,
    pub metadata: Arc<MetadataStore>,
    pub logs: Arc<dyn Logs>,
    pub config: M::Config,
    pub metrics: LoadMetrics,
    /// Called with each effect of a step once the step is durable. Called in the order of steps, and must not block.
    pub effects: Arc<dyn Fn(Term, M::Effect) + Send + Sync>,
}

/// The time during which a broker leads a partition of the internal topic without interruption. Work that was begun in one term
/// must not be finished in the next, whose machine may know of newer decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Term {
    pub partition: i32,
    pub epoch: LeaderEpoch,
}

/// The shards of one internal topic that this broker leads, with their timer.
pub struct Coordinator<M: Machine> {
    parts: Parts<M>,
    /// The open partitions, by number.
    shards: ArcSwap<BTreeMap<i32, Arc<Slot<M>>>>,
    /// Set when the broker shuts down; no more partitions are opened then.
    stopping: AtomicBool,
}

/// The parts shared by all shards.
struct Parts<M: Machine> {
    setup: Arc<Setup<M>>,
    timer: Arc<Timer>,
    loads: Arc<Semaphore>,
    slow_steps: Arc<Semaphore>,
    memory: Arc<Memory>,
    leader_check: Arc<LeaderCheck>,
    /// `offsets.commit.timeout.ms`
    commit_limit: Duration,
}

impl<M: Machine> Clone for Parts<M> {
    fn clone(&self) -> Self {
        let Parts { setup, timer, loads, slow_steps, memory, leader_check, commit_limit } = self;
        Parts {
            setup: setup.clone(),
            timer: timer.clone(),
            loads: loads.clone(),
            slow_steps: slow_steps.clone(),
            memory: memory.clone(),
            leader_check: leader_check.clone(),
            commit_limit: *commit_limit,
        }
    }
}

impl<M: Machine> Coordinator<M> {
    /// Starts the coordinator: loads the partitions led by this broker, and follows changes of the metadata.
    pub(crate) fn start(setup: Setup<M>) -> Arc<Coordinator<M>> {
        let loads = Arc::new(Semaphore::new(MAX_CONCURRENT_LOADS));
        let commit_limit = settings::OFFSETS_COMMIT_TIMEOUT.get(&setup.metadata.image());
        let leader_check = Arc::new(LeaderCheck::new(setup.metadata.clone(), commit_limit));
        let parts = Parts {
            setup: Arc::new(setup),
            timer: Arc::default(),
            loads,
            slow_steps: Arc::new(Semaphore::new(MAX_SLOW_STEPS)),
            memory: Arc::default(),
            leader_check,
            commit_limit,
        };
        let coordinator =
            Arc::new(Coordinator { parts, shards: ArcSwap::default(), stopping: AtomicBool::new(false) });

        let weak = Arc::downgrade(&coordinator);
        let image = coordinator.metadata().subscribe(Box::new(move |image, changes| {
            if let Some(coordinator) = weak.upgrade() {
                coordinator.apply(image, changes);
            }
        }));
        coordinator.apply(&image, &Changes::default());

        let timer = coordinator.parts.timer.clone();
        tokio::spawn(run_timer(Arc::downgrade(&coordinator), timer));
        coordinator
    }

    fn metadata(&self) -> &Arc<MetadataStore> {
        &self.parts.setup.metadata
    }

    /// Passes a request to the shard responsible for its key. The answer may take a long time.
    pub fn call(&self, key: &str, call: M::Call) -> oneshot::Receiver<Answered<M::Answer>> {
        match self.partition_of(key) {
            Some(partition) => self.call_partition(partition, call),
            None => refused(ResponseError::NotCoordinator),
        }
    }

    /// Like [`Coordinator::call`], but an answer for which `is_fatal` is true is returned only if this broker still
    /// leads the shard.
    ///
    /// A broker that is behind in the metadata may have been deposed, and knows nothing of what its successor has done. It finds
    /// that out when it writes, but a refusal writes nothing. The call is made at once, before the future is polled.
    pub(crate) fn call_confirmed(
        &self,
        key: &str,
        call: M::Call,
        is_fatal: fn(&M::Answer) -> bool,
    ) -> impl Future<Output = Answered<M::Answer>> + Send + use<M> {
        let shard = self.partition_of(key).and_then(|partition| self.shards.load().get(&partition).cloned());
        let called = shard.map(|shard| (shard.call(call), shard));
        async move {
            let (receiver, shard) = called.ok_or(ResponseError::NotCoordinator)?;
            let answered = answer(receiver, Some).await?;
            if is_fatal(&answered) {
                // Boxed, so that the future of every other call stays small.
                Box::pin(shard.confirm_leadership()).await?;
            }
            Ok(answered)
        }
    }

    /// Checks that this broker still leads a partition, for reads, which would not show that it has been deposed. To be called before
    /// them: it is about the shard that is here now.
    pub fn confirm_leadership(&self, partition: i32) -> impl Future<Output = Answered<()>> + Send + use<M> {
        let shard = self.shards.load().get(&partition).cloned();
        async move { shard.ok_or(ResponseError::NotCoordinator)?.confirm_leadership().await }
    }

    /// Checks that this broker knows the current leader of a partition, before it sends a read there. For `None`, checks that the
    /// topic still does not exist.
    ///
    /// # Errors
    /// One that makes clients retry.
    pub async fn confirm_route(&self, partition: Option<i32>) -> Answered<()> {
        let unavailable = ResponseError::CoordinatorNotAvailable;
        let Some(partition) = partition else {
            let is_current = self.parts.leader_check.refresh_metadata().await;
            return (is_current && self.metadata().image().topic(M::TOPIC).is_none()).ok_or(unavailable);
        };

        let topic = self.metadata().image().topic(M::TOPIC).cloned().ok_or(unavailable)?;
        let epoch = topic.partition(partition).ok_or(unavailable)?.leader_epoch;

        let id = TopicIdPartition { topic_id: topic.id, partition };
        self.parts.leader_check.confirm_epoch(id, epoch).await.ok_or(unavailable)
    }

    /// Passes a request to the shard of a partition.
    pub(crate) fn call_partition(
        &self,
        partition: i32,
        call: M::Call,
    ) -> oneshot::Receiver<Answered<M::Answer>> {
        match self.shards.load().get(&partition) {
            Some(shard) => shard.call(call),
            None => refused(ResponseError::NotCoordinator),
        }
    }

    /// Passes a request to every shard on this broker.
    pub fn call_all(&self, call: &M::Call) -> Vec<oneshot::Receiver<Answered<M::Answer>>>
    where
        M::Call: Clone,
    {
        self.shards.load().values().map(|shard| shard.call(call.clone())).collect()
    }

    /// The partition responsible for a key; `None` if the topic does not exist.
    pub fn partition_of(&self, key: &str) -> Option<i32> {
        partition_of_id(self.metadata().image().topic(M::TOPIC)?, key)
    }

    /// The verification by the transaction coordinator that is needed before a call may write a producer's records for this
    /// key, if any.
    pub fn verification(&self, key: &str, id: ProducerId, epoch: ProducerEpoch) -> Option<Verified> {
        self.shards.load().get(&self.partition_of(key)?)?.verification(id, epoch)
    }

    /// Calls `inspect` with every loaded machine, one after the other, and returns the state that it has changed.
    pub async fn fold<S: Send + 'static>(&self, state: S, inspect: fn(&M, &mut S)) -> S {
        let shared = Arc::new(Mutex::new(Some(state)));
        for shard in self.shards.load_full().values() {
            let shared = shared.clone();
            // Fails if the machine is not loaded.
            let _ = shard
                .inspect(move |machine| lock(&shared).as_mut().map(|state| inspect(machine, state)))
                .await;
        }
        lock(&shared).take().expect("only this function takes the state")
    }

    /// What `inspect` returns for every loaded machine.
    pub async fn inspect<T: Send + 'static>(&self, inspect: fn(&M) -> T) -> Vec<T> {
        let pending: Vec<_> = self.shards.load().values().map(|shard| shard.inspect(inspect)).collect();
        join_all(pending).await.into_iter().flatten().collect()
    }

    /// Like [`Self::inspect`], but `None` if a machine is not loaded yet.
    pub async fn inspect_all<T: Send + 'static>(&self, inspect: fn(&M) -> T) -> Option<Vec<T>> {
        let pending: Vec<_> = self.shards.load().values().map(|shard| shard.inspect(inspect)).collect();
        join_all(pending).await.into_iter().map(Result::ok).collect()
    }

    /// What `inspect` returns for the machine of this key; `None` unless that is loaded here.
    pub async fn inspect_at<T: Send + 'static>(
        &self,
        key: &str,
        inspect: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Option<T> {
        let pending = self.shards.load().get(&self.partition_of(key)?)?.inspect(inspect);
        pending.await.ok()
    }

    pub fn memory(&self) -> &Memory {
        &self.parts.memory
    }

    /// Calls `inspect` with the machine of this term, if it is loaded. Only for machines without [slow steps](Machine::is_slow).
    pub fn inspect_in<T>(&self, term: Term, inspect: impl Fn(&M) -> T) -> Option<T> {
        self.shards
            .load()
            .get(&term.partition)
            .filter(|shard| shard.epoch == term.epoch)?
            .inspect_now(inspect)
    }

    /// Passes a request to the shard of a partition, unless this term is over.
    pub fn call_in(&self, term: Term, call: M::Call) -> oneshot::Receiver<Answered<M::Answer>> {
        match self.shards.load().get(&term.partition).filter(|shard| shard.epoch == term.epoch) {
            Some(shard) => shard.call(call),
            None => refused(ResponseError::NotCoordinator),
        }
    }

    /// Creates the coordinator's internal topic if it does not exist.
    ///
    /// # Errors
    /// When the topic is not available yet. The client has to retry.
    pub async fn ensure_topic(&self) -> Result<Arc<TopicImage>, ResponseError> {
        if let Some(topic) = self.metadata().image().topic(M::TOPIC) {
            return Ok(topic.clone());
        }

        // The creation continues even if the request is cancelled.
        let metadata = self.metadata().clone();
        let request = BrokerRequest::CreateInternalTopic { name: M::TOPIC.to_string() };
        let create = tokio::spawn(async move { metadata.request(request).await });
        match tokio::time::timeout(CREATE_TIMEOUT, create).await {
            Ok(Ok(Ok(_))) => {}
            Ok(Ok(Err(e))) => tracing::error!("cannot create {}: {e}", M::TOPIC),
            Ok(Err(e)) => tracing::error!("cannot create {}: {e}", M::TOPIC),
            Err(_) => tracing::warn!("{} is still being created", M::TOPIC),
        }

        let image = self.metadata().image();
        image.topic(M::TOPIC).cloned().ok_or(ResponseError::CoordinatorNotAvailable)
    }

    /// Applies a change of the metadata. Called in order, whenever a change is applied.
    fn apply(&self, image: &MetadataImage, changes: &Changes) {
        if self.stopping.load(Ordering::SeqCst) {
            return;
        }

        self.parts.memory.set_limit(M::memory_limit(image));

        // The clock notes who has led in each epoch, so that a load knows which broker's times the records have.
        let clock = self.parts.setup.logs.clock();
        for topic in &changes.topics_deleted {
            clock.forget_terms(topic.id);
        }
        if let Some(topic) = image.topic(M::TOPIC) {
            clock.see_terms(topic);
        }

        let current = self.shards.load_full();
        if !changes.is_empty() {
            for shard in current.values() {
                shard.metadata_changed();
            }
        }
        self.follow_leadership(image, &current);
    }

    /// Opens a shard for each partition that this broker has begun to lead, and closes those whose leader epoch has ended.
    fn follow_leadership(&self, image: &MetadataImage, current: &BTreeMap<i32, Arc<Slot<M>>>) {
        let mut next = BTreeMap::new();
        let mut opened = Vec::new();
        for led in &self.led(image) {
            let partition = led.id.partition;
            let known =
                current.get(&partition).filter(|shard| shard.id == led.id && shard.epoch == led.leader_epoch);
            if let Some(shard) = known {
                next.insert(partition, shard.clone());
            } else if let Some(shard) = Slot::new(led, self.parts.clone()) {
                opened.push(shard.clone());
                next.insert(partition, shard);
            }
        }

        let closed: Vec<Arc<Slot<M>>> = current
            .iter()
            .filter(|(partition, shard)| next.get(partition).is_none_or(|kept| !Arc::ptr_eq(kept, shard)))
            .map(|(_, shard)| shard.clone())
            .collect();
        if opened.is_empty() && closed.is_empty() {
            return;
        }

        // An old shard stops writing before its successor begins to load.
        self.shards.store(Arc::new(next));
        for shard in &closed {
            shard.close();
        }
        for shard in opened {
            shard.open();
        }
    }

    /// The partitions of the topic that this broker leads.
    fn led(&self, image: &MetadataImage) -> Vec<LedPartition<'_>> {
        let Some(topic) = image.topic(M::TOPIC) else { return Vec::new() };
        let Setup { broker_id, logs, .. } = &*self.parts.setup;
        let numbers = (0..).zip(&topic.partitions).map(|(number, _)| number);
        numbers.filter_map(|number| LedPartition::find(*broker_id, &**logs, topic, number).ok()).collect()
    }

    /// Ends all waiting requests with an error, so that clients look for the new coordinator. Requests whose records are
    /// being written still get their answers.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        let shards = self.shards.swap(Arc::default());
        for shard in shards.values() {
            shard.close();
        }
    }
}

/// Waits for the answer of a shard, and extracts the expected kind with `take`.
///
/// # Errors
/// Kafka's error if the shard has no answer.
pub async fn answer<A, T>(
    receiver: oneshot::Receiver<Answered<A>>,
    take: impl FnOnce(A) -> Option<T>,
) -> Result<T, ResponseError> {
    // The sender was dropped: the shard was closed.
    let answer = receiver.await.unwrap_or(Err(ResponseError::NotCoordinator))?;
    take(answer).ok_or(ResponseError::UnknownServerError)
}

/// Waits for the answers of several shards, and combines them.
///
/// # Errors
/// The first error of any shard. Shards that this broker no longer leads are ignored.
pub async fn gather<A, T>(
    receivers: Vec<oneshot::Receiver<Answered<A>>>,
    take: impl Fn(A) -> Option<Vec<T>>,
) -> Result<Vec<T>, ResponseError> {
    let mut all = Vec::new();
    for receiver in receivers {
        match answer(receiver, &take).await {
            Ok(more) => all.extend(more),
            Err(ResponseError::NotCoordinator) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(all)
}

/// A receiver that already holds `error`, in place of a call to a shard.
pub fn refused<A>(error: ResponseError) -> oneshot::Receiver<Answered<A>> {
    let (sender, receiver) = oneshot::channel();
    // Cannot fail, since the receiver exists.
    let _ = sender.send(Err(error));
    receiver
}

/// Calls the shards whenever they have something to do. Ends with the coordinator.
async fn run_timer<M: Machine>(coordinator: Weak<Coordinator<M>>, timer: Arc<Timer>) {
    loop {
        timer.begin_check();
        let next = {
            let Some(coordinator) = coordinator.upgrade() else { return };
            let shards = coordinator.shards.load_full();
            shards.values().filter_map(|shard| shard.tick()).min()
        };
        timer.wait_until(next).await;
    }
}

impl<M: Machine> Drop for Coordinator<M> {
    fn drop(&mut self) {
        self.parts.timer.wake();
    }
}
