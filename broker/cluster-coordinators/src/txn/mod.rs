//! The transaction coordinator: transactional ids, served from the partitions of `__transaction_state` that this broker
//! leads.
//!
//! The state machine is [`chronik_logic_coordinators::txn::Shard`]. Loading, writing and timers are in [`crate::coordinator`], and
//! [`markers`] writes the markers that end transactions. Coordinators and leaders of partitions on different brokers ask each
//! other by [`remote`].

mod answers;
pub mod backoff;
pub mod batches;
pub mod end_marker;
mod inquiry;
mod markers;
pub mod remote;
pub mod verifier;

use std::pin::Pin;
use std::sync::Arc;

use answers::Sessions;
use batches::Batches;
use chronik_base_protocol::ids::{BrokerId, ProducerId};
use chronik_base_threads::BoxFuture;
use chronik_cluster_monitoring::metrics::TxnMetrics;
use chronik_cluster_peer::message::transactions::{
    TransactionAnswer, TransactionAnswers, TransactionBatch, TransactionRequest,
};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_coordinators::coordinator::{Limits, RecordError, Subject};
use chronik_logic_coordinators::txn::{
    Answer, Call, Markers, Producer, Shard, Step, Ticket, TransactionVersion, TxnConfig,
};
use chronik_logic_data::clock::Now;
use chronik_logic_data::internal_topics::TRANSACTIONS_TOPIC;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::simulated_bug;
use chronik_store_disk::handle::Logs;
use end_marker::MarkerLog;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;
use markers::Writer;
use remote::{OtherBrokers, error_of};
use tokio::sync::mpsc;
use verifier::{IfMissing, TransactionPartition, TransactionVerifier};

use crate::coordinator::{self, Machine, Origin, Outcome, Record, Setup};
use crate::group;

/// The transaction coordinator of this broker, with the writer of markers and the requests to other brokers.
pub struct Transactions {
    coordinator: Arc<Coordinator>,
    metadata: Arc<MetadataStore>,
    markers: Arc<MarkerLog>,
    others: Arc<Batches>,
    peer_sessions: Sessions,
}

type Coordinator = coordinator::Coordinator<Shard>;

impl Transactions {
    /// Starts the transaction coordinator.
    pub fn start(
        broker_id: BrokerId,
        metadata: Arc<MetadataStore>,
        logs: Arc<dyn Logs>,
        groups: Arc<group::Coordinator>,
        metrics: &TxnMetrics,
    ) -> Arc<Transactions> {
        let markers = Arc::new(MarkerLog { broker_id, logs: logs.clone(), groups });
        let others = Arc::new(Batches::default());
        let written = metrics.markers.clone();
        let writer = Arc::new(Writer::new(metadata.clone(), markers.clone(), others.clone(), written));

        let (sender, decisions) = mpsc::unbounded_channel();
        // Sending fails only after the coordinator has ended.
        let effects = Arc::new(move |term, markers: Markers| drop(sender.send((term, markers))));
        let coordinator = Coordinator::start(Setup {
            broker_id,
            config: config_of(&metadata.image()),
            metadata: metadata.clone(),
            logs,
            metrics: metrics.load.clone(),
            effects,
        });
        tokio::spawn(writer.run(Arc::downgrade(&coordinator), decisions));
        Arc::new(Transactions { coordinator, metadata, markers, others, peer_sessions: Sessions::default() })
    }

    /// Lets transactions include partitions of other brokers. Until then, clients have to retry.
    pub fn connect(&self, others: Arc<dyn OtherBrokers>) {
        self.others.connect(others);
    }

    /// Appends the markers of WriteTxnMarkers.
    pub fn markers(&self) -> &MarkerLog {
        &self.markers
    }

    /// The coordinator itself, for requests about its topic and shards.
    pub fn coordinator(&self) -> &Arc<Coordinator> {
        &self.coordinator
    }

    /// Sends a call to the shard of a transactional id.
    async fn call(&self, id: &str, call: Call) -> Result<Answer, ResponseError> {
        self.coordinator.call_confirmed(id, call, is_fatal).await
    }

    /// Sends a call that may need a new producer id. One is allocated only if it is needed.
    async fn call_with_id(
        &self,
        id: &str,
        call: impl Fn(Option<ProducerId>) -> Call,
    ) -> Result<Answer, ResponseError> {
        match self.call(id, call(None)).await? {
            Answer::NeedsProducerId => self.call(id, call(Some(self.fresh_producer_id().await?))).await,
            answer => Ok(answer),
        }
    }

    /// Allocates a producer id that was never used before.
    ///
    /// # Errors
    /// Kafka's error code for the client.
    pub async fn fresh_producer_id(&self) -> Result<ProducerId, ResponseError> {
        let fresh = self.metadata.allocate_producer_id().await;
        fresh.map_err(|e| match e.code {
            // Kafka's error while there is no id. Older producers treat the metadata's errors as fatal.
            ResponseError::KafkaStorageError | ResponseError::NotController => {
                ResponseError::CoordinatorLoadInProgress
            }
            code => code,
        })
    }

    /// Handles InitProducerId with a transactional id.
    ///
    /// # Errors
    /// Kafka's error code for the client.
    pub async fn init_producer_id(
        &self,
        id: &StrBytes,
        timeout_ms: i32,
        expected: Option<Producer>,
    ) -> Result<Producer, ResponseError> {
        let first_reliable_id = chronik_logic_controller::first_reliable_producer_id(&self.metadata.image());
        let call = |fresh| Call::InitProducerId {
            transactional_id: id.clone(),
            timeout_ms,
            expected,
            first_reliable_id,
            fresh,
        };
        match self.call_with_id(id, call).await? {
            Answer::InitProducerId(result) => result,
            _ => Err(ResponseError::UnknownServerError),
        }
    }

    /// Adds partitions to a producer's transaction, which begins with the first ones.
    ///
    /// # Errors
    /// Kafka's error code for the client.
    pub async fn add_partitions(
        &self,
        id: &StrBytes,
        producer: Producer,
        partitions: Vec<(TopicName, i32)>,
        version: TransactionVersion,
    ) -> Result<(), ResponseError> {
        let call = Call::AddPartitions { transactional_id: id.clone(), producer, partitions, version };
        match self.call(id, call).await? {
            Answer::AddPartitions(result) => result,
            _ => Err(ResponseError::UnknownServerError),
        }
    }

    /// Checks for each partition whether it is part of the producer's transaction. With `add`, it is from now on: for
    /// producers that write without AddPartitionsToTxn (KIP-890). The markers of their last transaction may not all be written
    /// yet: see [`backoff`]. Asks the coordinator of the transactional id, whichever broker that is.
    ///
    /// # Errors
    /// Kafka's, and COORDINATOR_NOT_AVAILABLE if the coordinator does not answer.
    pub async fn include(
        &self,
        id: &StrBytes,
        producer: Producer,
        partitions: Vec<(TopicName, i32)>,
        add: bool,
    ) -> Result<Vec<bool>, ResponseError> {
        let image = self.metadata.image();
        let number = self.coordinator.partition_of(id).ok_or(ResponseError::NotCoordinator)?;
        let partition = image.topic(TRANSACTIONS_TOPIC).and_then(|topic| topic.partition(number));
        let coordinator = partition.map_or(NO_LEADER, |partition| partition.leader);
        if coordinator == self.markers.broker_id {
            return self.include_here(id, producer, partitions, add).await;
        }

        let unavailable = ResponseError::CoordinatorNotAvailable;
        if coordinator == NO_LEADER {
            return Err(unavailable);
        }

        let partitions = partitions.into_iter().map(|(topic, index)| (topic.to_string(), index)).collect();
        let request =
            TransactionRequest::Include { transactional_id: id.to_string(), producer, partitions, add };
        match self.others.ask(coordinator, request.by_id(&image)).await {
            Ok(TransactionAnswer::Include(included)) => included.map_err(|code| match error_of(code) {
                // Another broker is about to take over.
                ResponseError::NotCoordinator => unavailable,
                e => e,
            }),
            Ok(TransactionAnswer::End(_)) => Err(ResponseError::UnknownServerError),
            Err(_) => Err(unavailable),
        }
    }

    /// Asks this broker's coordinator. The call is made at once, before the future is polled.
    fn include_here(
        &self,
        transactional_id: &StrBytes,
        producer: Producer,
        partitions: Vec<(TopicName, i32)>,
        add: bool,
    ) -> impl Future<Output = Result<Vec<bool>, ResponseError>> + Send + use<> {
        let (id, all) = (transactional_id.clone(), vec![true; partitions.len()]);
        let call = if add {
            let version = TransactionVersion::V2;
            Call::AddPartitions { transactional_id: id, producer, partitions, version }
        } else {
            Call::Verify { transactional_id: id, producer, partitions }
        };
        let called = self.coordinator.call_confirmed(transactional_id, call, is_fatal);
        async move {
            match called.await? {
                Answer::AddPartitions(added) => added.map(|()| all),
                Answer::Verify(included) => included,
                _ => Err(ResponseError::UnknownServerError),
            }
        }
    }

    /// Answers a batch of another broker, with the answers that are ready.
    ///
    /// # Errors
    /// When the other broker has to ask again.
    pub async fn serve(
        &self,
        from: BrokerId,
        batch: TransactionBatch,
    ) -> Result<TransactionAnswers, remote::Unanswered> {
        self.peer_sessions.answer(from, batch, |request| self.start_request(request)).await
    }

    /// Begins one request of another broker at once, before the future is polled, so that the writes of a batch of requests
    /// share a flush. A request with topic ids is translated to names first. For `Include`, see [`Self::include`]; `End`
    /// appends a transaction's marker to one partition.
    pub fn start_request(&self, request: TransactionRequest) -> BoxFuture<'static, TransactionAnswer> {
        let image = self.metadata.image();
        let text = StrBytes::from_string;
        // No topic has the empty name.
        let name_of = |id| image.topic_by_id(id).map(|topic| topic.name.to_string()).unwrap_or_default();

        match request {
            TransactionRequest::IncludeById { transactional_id, producer, partitions, add } => {
                let partitions = partitions.into_iter().map(|(id, index)| (name_of(id), index)).collect();
                self.start_request(TransactionRequest::Include {
                    transactional_id,
                    producer,
                    partitions,
                    add,
                })
            }
            TransactionRequest::EndById { marker, has_own_epoch, topic, partition, leader_epoch } => {
                let topic = name_of(topic);
                self.start_request(TransactionRequest::End {
                    marker,
                    has_own_epoch,
                    topic,
                    partition,
                    leader_epoch,
                })
            }
            TransactionRequest::Include { transactional_id, producer, partitions, add } => {
                // A topic that a link copies counts as unknown, since it gets no markers.
                let is_known = |(topic, index): &(String, i32)| {
                    image.topic(topic).is_some_and(|topic| {
                        topic.partition(*index).is_some() && topic.active_link().is_none()
                    })
                };
                if !partitions.iter().all(is_known) {
                    // A partition may be newer than this broker's metadata. If it were included now, it would be taken for a
                    // deleted one, and get no marker.
                    let unavailable = ResponseError::CoordinatorNotAvailable.code();
                    return Box::pin(std::future::ready(TransactionAnswer::Include(Err(unavailable))));
                }

                let partitions =
                    partitions.into_iter().map(|(topic, index)| (TopicName(text(topic)), index)).collect();
                let included = self.include_here(&text(transactional_id), producer, partitions, add);
                Box::pin(async { TransactionAnswer::Include(included.await.map_err(|e| e.code())) })
            }
            TransactionRequest::End { marker, has_own_epoch, topic, partition, leader_epoch } => {
                // A request that was held up until there is another leader must not end a later transaction.
                let known = image.topic(&topic).and_then(|topic| topic.partition(partition));
                if known.is_some_and(|known| known.leader_epoch != leader_epoch) {
                    let not_leader = ResponseError::NotLeaderOrFollower.code();
                    return Box::pin(std::future::ready(TransactionAnswer::End(Err(not_leader))));
                }

                let appended = self.markers.append(&image, (&topic, partition), marker, has_own_epoch);
                Box::pin(async { TransactionAnswer::End(appended.await.map_err(|e| e.code())) })
            }
        }
    }

    /// Checks for each partition whether it is part of the producer's transaction.
    ///
    /// # Errors
    /// Kafka's error code for the client.
    pub async fn verify(
        &self,
        id: &StrBytes,
        producer: Producer,
        partitions: Vec<(TopicName, i32)>,
    ) -> Result<Vec<bool>, ResponseError> {
        let call = Call::Verify { transactional_id: id.clone(), producer, partitions };
        match self.call(id, call).await? {
            Answer::Verify(result) => result,
            _ => Err(ResponseError::UnknownServerError),
        }
    }

    /// Handles EndTxn. Returns the producer's id and epoch for its next transaction.
    ///
    /// # Errors
    /// Kafka's error code for the client.
    pub async fn end(
        &self,
        id: &StrBytes,
        producer: Producer,
        commit: bool,
        version: TransactionVersion,
    ) -> Result<Producer, ResponseError> {
        let call = |fresh| Call::EndTxn { transactional_id: id.clone(), producer, commit, version, fresh };
        match self.call_with_id(id, call).await? {
            Answer::EndTxn(result) => result,
            _ => Err(ResponseError::UnknownServerError),
        }
    }

    /// Ends all waiting requests, and stops writing markers. Markers that are missing are written after the next start.
    pub fn stop(&self) {
        self.coordinator.stop();
    }
}

impl TransactionVerifier for Transactions {
    fn verify_partition(
        &self,
        partition: TransactionPartition,
        if_missing: IfMissing,
    ) -> Pin<Box<dyn Future<Output = Result<(), ResponseError>> + Send + '_>> {
        Box::pin(async move {
            let TransactionPartition { transactional_id: id, producer_id, producer_epoch, .. } = partition;
            let producer = Producer { id: producer_id, epoch: producer_epoch };
            let partitions = vec![(partition.topic, partition.partition)];
            match self.include(&id, producer, partitions, if_missing == IfMissing::Add).await {
                Ok(included) if included == [true] => Ok(()),
                Ok(_) if if_missing == IfMissing::Invalid => Err(ResponseError::InvalidTxnState),
                Ok(_) => Err(ResponseError::TransactionAbortable),
                Err(ResponseError::ProducerFenced) => Err(ResponseError::InvalidProducerEpoch),
                // The client would look for another coordinator of its group.
                Err(ResponseError::CoordinatorNotAvailable) => Err(ResponseError::CoordinatorLoadInProgress),
                Err(e) => Err(e),
            }
        })
    }
}

impl Machine for Shard {
    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    const MANAGES: &'static str = "transactions";

    type Config = TxnConfig;
    type Call = Call;
    type Answer = Answer;
    type Effect = Markers;

    fn new(config: &TxnConfig) -> Shard {
        Shard::new(config.clone())
    }

    fn set_limits(&mut self, limits: Limits) {
        Shard::set_limits(self, limits);
    }

    fn memory_bytes(&self) -> usize {
        Shard::memory_bytes(self)
    }

    fn memory_limit(image: &MetadataImage) -> usize {
        settings::TRANSACTION_MEMORY_BYTES.get(image)
    }

    fn replay(
        &mut self,
        at_ms: Option<i64>,
        _: Origin,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        Shard::replay_at(self, at_ms, key, value)
    }

    fn loaded(&mut self, now: Now) -> Outcome<Shard> {
        let mut loaded = outcome(Shard::loaded(self, now));
        simulated_bug!(MarkersForgotten => loaded.effects.clear());
        loaded
    }

    fn handle(&mut self, now: Now, ticket: u64, call: Call) -> Outcome<Shard> {
        outcome(Shard::handle(self, now, Ticket(ticket), call))
    }

    fn needs_replicas(call: &Call) -> bool {
        matches!(call, Call::InitProducerId { .. } | Call::AddPartitions { .. } | Call::EndTxn { .. })
    }

    fn shown(call: &Call) -> Option<Vec<Subject>> {
        call.shown()
    }

    fn tick(&mut self, now: Now) -> Outcome<Shard> {
        outcome(Shard::tick(self, now))
    }

    fn next_tick_ms(&self) -> Option<i64> {
        Shard::next_tick_ms(self)
    }
}

/// Whether an answer ends the producer or its transaction, because of what the shard knows about them.
fn is_fatal(answer: &Answer) -> bool {
    use ResponseError::{InvalidProducerIdMapping, InvalidTxnState, ProducerFenced};
    match answer {
        Answer::InitProducerId(Err(error))
        | Answer::AddPartitions(Err(error))
        | Answer::Verify(Err(error))
        | Answer::EndTxn(Err(error)) => {
            matches!(error, InvalidProducerIdMapping | InvalidTxnState | ProducerFenced)
        }
        Answer::Verify(Ok(included)) => included.contains(&false),
        _ => false,
    }
}

fn outcome(step: Step) -> Outcome<Shard> {
    let changed = step.changed();
    let records = step.records.into_iter().map(|r| Record { key: r.key, value: r.value });
    let answers = step.answers.into_iter().map(|(ticket, answer)| (ticket.0, answer));
    Outcome {
        records: records.collect(),
        changed,
        answers: answers.collect(),
        expired: step.expired,
        refusals: step.refusals,
        effects: step.markers,
        ..Outcome::default()
    }
}

fn config_of(image: &MetadataImage) -> TxnConfig {
    TxnConfig {
        max_timeout_ms: settings::TRANSACTION_MAX_TIMEOUT_MS.get(image),
        id_expiration_ms: settings::TRANSACTIONAL_ID_EXPIRATION_MS.get(image),
        abort_timed_out_interval_ms: settings::TRANSACTION_ABORT_INTERVAL_MS.get(image),
        remove_expired_interval_ms: settings::TRANSACTION_REMOVE_INTERVAL_MS.get(image),
        ..TxnConfig::default()
    }
}
