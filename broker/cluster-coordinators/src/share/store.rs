//! The share coordinator, and the routing of requests to the broker that has a group's state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::lock;
use chronik_cluster_monitoring::metrics::LoadMetrics;
use chronik_cluster_peer::message::share::ShareRequest;
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_coordinators::coordinator::RecordError;
use chronik_logic_coordinators::share::state::{Progress, Shard, StateRequest, StateResponse};
use chronik_logic_coordinators::share::window::{OFFSETS_MAX, WAITING_RANGES_MAX};
use chronik_logic_data::clock::Now;
use chronik_logic_data::internal_topics::SHARE_STATE_TOPIC;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::handle::Logs;
use kafka_protocol::error::ResponseError;
use tokio::sync::oneshot;

use super::partition::LEASE;
use crate::coordinator::{self, Coordinator, Machine, Origin, Outcome, Record, Setup};

/// The maximum number of messages in flight to one partition of another broker. Further requests collect, and go together.
const MESSAGES_MAX: usize = 2;
/// The approximate size limit of a message, and of its answer.
const MESSAGE_BYTES: usize = 16 << 20;
/// After this time, the other broker has probably lost its power.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
const UNAVAILABLE: ResponseError = ResponseError::CoordinatorNotAvailable;

/// Stores the state of share groups. All state of a group is in one partition of `__share_group_state`.
pub struct StateStore {
    broker_id: BrokerId,
    metadata: Arc<MetadataStore>,
    pub coordinator: Arc<Coordinator<Shard>>,
    /// By partition.
    queues: Mutex<BTreeMap<i32, Queue>>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<(StateRequest, oneshot::Sender<StateResponse>)>,
    senders: usize,
}

impl StateStore {
    pub(super) fn start(
        broker_id: BrokerId,
        metadata: Arc<MetadataStore>,
        logs: Arc<dyn Logs>,
        metrics: LoadMetrics,
    ) -> Arc<StateStore> {
        let effects = Arc::new(|_, effect: !| match effect {});
        let coordinator = Coordinator::start(Setup {
            broker_id,
            metadata: metadata.clone(),
            logs,
            config: (),
            metrics,
            effects,
        });
        Arc::new(StateStore { broker_id, metadata, coordinator, queues: Mutex::default() })
    }

    /// Resolves when the request's effect is committed.
    ///
    /// # Errors
    /// The coordinator's refusal. After `CoordinatorNotAvailable`, the request may have its effect, now or later.
    pub async fn call(self: &Arc<Self>, request: StateRequest) -> Result<StateResponse, ResponseError> {
        let Some(partition) = self.coordinator.partition_of(request.group()) else {
            // No group has a state yet.
            return match request {
                StateRequest::List { .. } => Ok(StateResponse::Listed(Vec::new())),
                StateRequest::Delete { .. } => Ok(StateResponse::Deleted(Vec::new())),
                _ => Err(ResponseError::UnknownTopicOrPartition),
            };
        };
        let response = if self.leader(partition) == Some(self.broker_id) {
            self.call_own(partition, vec![request]).await.ok().and_then(|mut responses| responses.pop())
        } else {
            self.enqueue(partition, request).await.ok()
        };
        match response.ok_or(UNAVAILABLE)? {
            StateResponse::Failed(code) => Err(ResponseError::try_from_code(code).unwrap_or(UNAVAILABLE)),
            response => Ok(response),
        }
    }

    /// Like [`StateStore::call`], for an administrator's change. It resolves only when no leader delivers from the old
    /// state any more.
    ///
    /// # Errors
    /// As [`StateStore::call`].
    pub async fn replace(self: &Arc<Self>, request: StateRequest) -> Result<StateResponse, ResponseError> {
        let response = self.call(request).await?;
        tokio::time::sleep(LEASE).await;
        Ok(response)
    }

    /// How far a group is in each of its partitions, ordered by their ids.
    ///
    /// # Errors
    /// As [`StateStore::call`].
    pub async fn list(self: &Arc<Self>, group: &str) -> Result<Vec<Progress>, ResponseError> {
        match self.call(StateRequest::List { group: group.to_owned() }).await? {
            StateResponse::Listed(all) => Ok(all),
            _ => Err(UNAVAILABLE),
        }
    }

    pub(super) async fn call_own(
        &self,
        partition: i32,
        requests: Vec<StateRequest>,
    ) -> Result<Vec<StateResponse>, ResponseError> {
        coordinator::answer(self.coordinator.call_partition(partition, requests), Some).await
    }

    fn leader(&self, partition: i32) -> Option<BrokerId> {
        Some(self.metadata.image().topic(SHARE_STATE_TOPIC)?.partition(partition)?.leader)
    }

    fn enqueue(self: &Arc<Self>, partition: i32, request: StateRequest) -> oneshot::Receiver<StateResponse> {
        let (sender, receiver) = oneshot::channel();
        let mut queues = lock(&self.queues);
        let queue = queues.entry(partition).or_default();
        queue.waiting.push_back((request, sender));
        if queue.senders < MESSAGES_MAX {
            queue.senders += 1;
            tokio::spawn(self.clone().send(partition));
        }
        receiver
    }

    /// Sends messages until no request waits. A request that gets no answer fails, because its sender is dropped.
    async fn send(self: Arc<Self>, partition: i32) {
        while let Some((requests, senders)) = self.next_message(partition) {
            let Some((peers, leader)) = self.metadata.peers().zip(self.leader(partition)) else { continue };
            let request = PeerRequest::Share(ShareRequest::State(partition, requests));
            if let Ok(PeerResponse::Share(Ok(responses))) =
                peers.call_within(ANSWER_LIMIT, leader, request).await
            {
                // Fails if the request was cancelled.
                for (sender, response) in senders.into_iter().zip(responses) {
                    _ = sender.send(response);
                }
            }
        }
    }

    /// Takes the requests for one message, and where their answers go. If none waits, the calling task no longer counts
    /// as a sender.
    fn next_message(
        &self,
        partition: i32,
    ) -> Option<(Vec<StateRequest>, Vec<oneshot::Sender<StateResponse>>)> {
        let mut queues = lock(&self.queues);
        let queue = queues.get_mut(&partition)?;

        let mut requests = Vec::new();
        let mut senders = Vec::new();
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES
            && let Some((request, sender)) = queue.waiting.pop_front()
        {
            if !sender.is_closed() {
                bytes += bytes_max(&request);
                requests.push(request);
                senders.push(sender);
            }
        }

        if requests.is_empty() {
            queue.senders -= 1;
            return None;
        }
        Some((requests, senders))
    }
}

/// About how many bytes a request or its answer has at most.
fn bytes_max(request: &StateRequest) -> usize {
    /// Generous, so that the records of a message are written quickly.
    const WRITE_BYTES: usize = 16 << 10;
    const RANGE_BYTES: usize = 20;
    match request {
        StateRequest::Write { key, state } => {
            WRITE_BYTES + key.group.len() + state.snapshot.ranges.len() * RANGE_BYTES
        }
        _ => (OFFSETS_MAX as usize + WAITING_RANGES_MAX) * RANGE_BYTES,
    }
}

impl Machine for Shard {
    const TOPIC: &'static str = SHARE_STATE_TOPIC;
    const MANAGES: &'static str = "the state of share groups";

    type Config = ();
    type Call = Vec<StateRequest>;
    type Answer = Vec<StateResponse>;
    type Effect = !;

    /// It needs no limit for batches: windows limit the size of snapshots.
    fn new((): &()) -> Shard {
        Shard::default()
    }

    fn replay(
        &mut self,
        _: Option<i64>,
        _: Origin,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        Shard::replay(self, key, value)
    }

    fn replayed_restored(&mut self, later_restores: usize) {
        Shard::replayed_restored(self, later_restores);
    }

    fn metadata(&mut self, _: Now, image: Arc<MetadataImage>) -> Outcome<Shard> {
        Shard::metadata(self, image);
        changes(self)
    }

    fn loaded(&mut self, _: Now) -> Outcome<Shard> {
        self.remove_deleted_topics();
        changes(self)
    }

    fn handle(&mut self, now: Now, ticket: u64, requests: Vec<StateRequest>) -> Outcome<Shard> {
        let responses =
            requests.into_iter().map(|request| Shard::handle(self, now.clock_ms, request)).collect();
        Outcome { answers: vec![(ticket, responses)], ..changes(self) }
    }

    fn needs_replicas(requests: &Vec<StateRequest>) -> bool {
        !requests.iter().all(|request| matches!(request, StateRequest::List { .. }))
    }

    fn tick(&mut self, _: Now) -> Outcome<Shard> {
        Outcome::default()
    }

    fn next_tick_ms(&self) -> Option<i64> {
        None
    }
}

fn changes(shard: &mut Shard) -> Outcome<Shard> {
    let records =
        shard.take_records().into_iter().map(|record| Record { key: record.key, value: record.value });
    Outcome { records: records.collect(), ..Outcome::default() }
}
