//! A broker without disks and sockets, for tests of the handlers. Its metadata is real, its partitions are
//! fake.

#[cfg(test)]
pub mod samples;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_base_protocol::ids::{
    BrokerEpoch, BrokerId, DiskUuid, LeaderEpoch, Offset, PartitionEpoch, ProducerEpoch, ProducerId, TopicId,
    TopicIdPartition, Uuid,
};
use chronik_base_protocol::record_batch::{
    BatchHeader, BatchSummary, EndMarker, FirstSequence, Verified, patch_base,
};
use chronik_base_threads::BoxFuture;
use chronik_cluster_coordinators::txn::remote::{OtherBrokers, Unanswered};
use chronik_cluster_coordinators::txn::verifier::TransactionVerifier;
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_cluster_peer::message::transactions::{TransactionAnswers, TransactionBatch};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_controller::{
    Intent, NewTopic, Registration, create_topics, fence_broker, register_broker, unfence_broker,
};
use chronik_logic_data::log::{
    AbortedTransaction, ActiveProducer, AppendError, FirstBatch, ProducerStateMap,
};
use chronik_logic_data::metadata::{Listener, MetadataRecord, SecurityProtocol, TopicConfig};
use chronik_node_config::Config;
use chronik_store_disk::clock::SystemClock;
use chronik_store_disk::handle::{Acks, Logs, Offsets, PartitionHandle, Produced, Producing};
use chronik_store_disk::metrics::StorageMetrics;
use chronik_store_disk::partition::replica::NoOtherInSync;
use chronik_store_disk::partition::waiting::{Confirmation, Unconfirmed, Waiter};
use chronik_store_disk::partition::{
    DeleteRefused, FoundOffset, Listeners, Partition, ReadBytes, ReadError, Refused, Rest,
};
use chronik_store_disk::wal::{ChosenMode, FlushMode};
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::protocol::{Decodable, HeaderVersion};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Close, Frame, Reply, Request, RequestHead, RequestPermit, dispatch, text};
use crate::broker::{Broker, ConnectionInfo, Identity};

/// All operations on the cluster, a topic and a group, with Kafka's codes as the numbers of the bits.
pub const CLUSTER_OPERATIONS: i32 = 0b1_1111_1010_0000;
pub const TOPIC_OPERATIONS: i32 = 0b1101_1111_1000;
pub const GROUP_OPERATIONS: i32 = 0b1101_0100_1000;

/// A broker, a connection to it, and its fake logs.
pub struct Fixture {
    pub broker: Arc<Broker>,
    pub conn: Arc<ConnectionInfo>,
    pub logs: Arc<FakeLogs>,
    /// The way between the brokers of this cluster.
    pub link: Arc<FakeLink>,
    /// Replaces the broker's own transaction coordinator.
    verifier: Option<Arc<dyn TransactionVerifier>>,
}

impl Fixture {
    pub async fn new() -> Fixture {
        Fixture::with(&[]).await
    }

    /// A broker with this static configuration.
    pub async fn with(settings: &[(&str, &str)]) -> Fixture {
        Fixture::make(settings, None).await
    }

    /// A broker whose transactions are verified by `verifier`.
    pub async fn with_verifier(settings: &[(&str, &str)], verifier: Arc<dyn TransactionVerifier>) -> Fixture {
        Fixture::make(settings, Some(verifier)).await
    }

    async fn make(settings: &[(&str, &str)], verifier: Option<Arc<dyn TransactionVerifier>>) -> Fixture {
        let config = Config::of(settings).unwrap();
        let metadata = MetadataStore::in_memory(Arc::new(config.local()), "test-cluster").await.unwrap();
        let fixture = Fixture::on(config, metadata, verifier);
        fixture.register_broker(1, false).await;
        fixture
    }

    /// A broker with this metadata, in which it is registered.
    pub fn on(
        config: Config,
        metadata: Arc<MetadataStore>,
        verifier: Option<Arc<dyn TransactionVerifier>>,
    ) -> Fixture {
        let logs = Arc::new(FakeLogs::default());
        // Like the real broker, opens the logs of internal topics when they are created.
        let follow = logs.clone();
        metadata.subscribe(Box::new(move |_, changes| {
            for topic in changes.topics_created.iter().filter(|t| t.is_internal) {
                for partition in 0..topic.partitions.len() as i32 {
                    let id = TopicIdPartition { topic_id: topic.id, partition };
                    follow.0.lock().unwrap().entry(id).or_default();
                }
            }
        }));
        let metrics = Arc::new(Metrics::new(super::names()));
        let identity = Identity {
            disk_uuid: DiskUuid::default(),
            wal_disk_uuid: DiskUuid::default(),
            wal_engine: "pwrite".to_string(),
            wal_engine_reason: String::new(),
            wal_mode: ChosenMode::new(FlushMode::Fdatasync, 1, "test"),
            started_at: std::time::UNIX_EPOCH + std::time::Duration::from_secs(951_782_400),
        };
        let broker = Broker::new(config, identity, metadata, logs.clone(), metrics);
        let broker = replace_verifier(broker, verifier.clone());
        let link = Arc::new(FakeLink::default());
        link.connect(&broker);
        let conn = Arc::new(ConnectionInfo::new("127.0.0.1:5000".parse().unwrap(), "PLAINTEXT".into()));
        Fixture { broker, conn, logs, link, verifier }
    }

    /// A new broker with this one's metadata and logs.
    pub fn restarted(&self) -> Fixture {
        let Broker { config, identity, metadata, metrics, .. } = &*self.broker;
        let (config, identity) = (config.clone(), identity.clone());
        let broker = Broker::new(config, identity, metadata.clone(), self.logs.clone(), metrics.clone());
        let (conn, logs, verifier) = (self.conn.clone(), self.logs.clone(), self.verifier.clone());
        let broker = replace_verifier(broker, verifier.clone());
        self.link.connect(&broker);
        Fixture { broker, conn, logs, link: self.link.clone(), verifier }
    }

    /// The same broker with other logs, such as real ones.
    pub fn with_logs(self, logs: Arc<dyn Logs>) -> Fixture {
        let Broker { config, identity, metadata, metrics, .. } = &*self.broker;
        let (config, identity) = (config.clone(), identity.clone());
        let broker = Arc::new(Broker::new(config, identity, metadata.clone(), logs, metrics.clone()));
        Fixture { broker, ..self }
    }

    /// Another broker of the cluster. It shares the logs, as if they were replicated.
    pub async fn join(&self, id: i32) -> Fixture {
        let Broker { identity, metadata, .. } = &*self.broker;
        let config = Config::of(&[("broker.id", &id.to_string())]).unwrap();
        let metrics = Arc::new(Metrics::new(super::names()));
        let broker =
            Arc::new(Broker::new(config, identity.clone(), metadata.clone(), self.logs.clone(), metrics));
        self.link.connect(&broker);
        self.register_broker(id, false).await;
        let (conn, logs) = (self.conn.clone(), self.logs.clone());
        Fixture { broker, conn, logs, link: self.link.clone(), verifier: None }
    }

    /// Makes another broker the leader of a partition.
    pub async fn lead(&self, topic: &str, partition: i32, leader: i32) {
        self.lead_with(topic, partition, &[leader]).await;
    }

    /// Gives a partition these replicas, all in sync. The first one leads.
    pub async fn lead_with(&self, topic: &str, partition: i32, replicas: &[i32]) {
        let replicas: Vec<BrokerId> = replicas.iter().copied().map(BrokerId).collect();
        let store = &self.broker.metadata;
        let change = store.change(|image| {
            let topic = image.topic(topic).unwrap();
            let p = topic.partition(partition).unwrap();
            let change = MetadataRecord::PartitionChange {
                topic_id: topic.id,
                partition,
                replicas: Some(replicas.clone()),
                reassignment: None,
                isr: Some(replicas.clone()),
                elr: None,
                early_acks: None,
                crashes: None,
                leader: Some(replicas[0]),
                leader_epoch: LeaderEpoch(p.leader_epoch.0 + 1),
                partition_epoch: PartitionEpoch(p.partition_epoch.0 + 1),
            };
            Ok((vec![change], ()))
        });
        change.await.unwrap();
    }

    /// The same broker, with a connection to another listener.
    pub fn on_listener(self, name: &str) -> Fixture {
        let conn = Arc::new(ConnectionInfo::new(self.conn.peer, name.into()));
        Fixture { conn, ..self }
    }

    /// The same broker, with a connection of this user.
    pub fn as_user(&self, name: &str) -> Fixture {
        let conn = ConnectionInfo::new(self.conn.peer, self.conn.listener.clone());
        conn.authenticated.set(name.to_string()).unwrap();
        let (broker, logs, link) = (self.broker.clone(), self.logs.clone(), self.link.clone());
        Fixture { broker, conn: Arc::new(conn), logs, link, verifier: self.verifier.clone() }
    }

    pub async fn register_broker(&self, id: i32, fenced: bool) -> BrokerEpoch {
        let listener = Listener {
            name: "PLAINTEXT".to_string(),
            host: "127.0.0.1".to_string(),
            port: 9091 + id as u16,
            security_protocol: SecurityProtocol::Plaintext,
        };
        let disk = DiskUuid(Uuid::new_v4());
        let registration = Registration {
            cluster_id: "test-cluster".to_string(),
            broker_id: BrokerId(id),
            incarnation: Uuid::new_v4(),
            disk_uuid: disk,
            wal_disk_uuid: disk,
            listeners: vec![listener],
            rack: None,
            damaged: Default::default(),
            losses: Default::default(),
            log_dir: None,
            start: None,
            is_restored: false,
            clean_stop: None,
        };
        let store = &self.broker.metadata;
        let epoch = store.change(|image| register_broker(image, &registration)).await.unwrap().unwrap();
        store.change(|image| unfence_broker(image, BrokerId(id), epoch)).await.unwrap();
        if fenced {
            store.change(|image| fence_broker(image, BrokerId(id), epoch, &[])).await.unwrap();
        }
        epoch
    }

    /// Creates a topic with empty logs, led by this broker.
    pub async fn create_topic(&self, name: &str, partitions: i32) -> TopicId {
        let topic = NewTopic {
            name: name.to_string(),
            num_partitions: partitions,
            replication_factor: 1,
            ..NewTopic::default()
        };
        let mut fresh = || TopicId(Uuid::new_v4());
        let created = self
            .broker
            .metadata
            .change(|image| Ok(create_topics(image, std::slice::from_ref(&topic), Intent::Apply, &mut fresh)))
            .await
            .unwrap();
        let topic_id = created[0].1.as_ref().unwrap().topic_id;
        for partition in 0..partitions {
            self.logs.0.lock().unwrap().insert(TopicIdPartition { topic_id, partition }, Arc::default());
        }
        topic_id
    }

    /// Sets a setting, or removes it, as a client does.
    pub async fn alter_config(&self, resource_type: i8, resource: &str, name: &str, value: Option<&str>) {
        let config = AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(i8::from(value.is_none()))
            .with_value(value.map(text));
        let resource = AlterConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(resource))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let response = self.call(1, &request).await;
        assert_eq!(response.responses[0].error_code, 0, "{response:?}");
    }

    /// Raises the leader epoch of a topic's partitions, as this broker's restart does.
    pub async fn bump_leader_epoch(&self, topic: &str) {
        let disk = self.broker.metadata.image().broker(BrokerId(1)).unwrap().clone();
        let registration = Registration {
            cluster_id: "test-cluster".to_string(),
            broker_id: BrokerId(1),
            incarnation: Uuid::new_v4(),
            disk_uuid: disk.disk_uuid,
            wal_disk_uuid: disk.wal_disk_uuid,
            listeners: disk.listeners.clone(),
            rack: None,
            damaged: Default::default(),
            losses: Default::default(),
            log_dir: None,
            start: None,
            is_restored: false,
            clean_stop: None,
        };
        let store = &self.broker.metadata;
        store.change(|image| register_broker(image, &registration)).await.unwrap();
        let image = store.image();
        let epoch = image.topic(topic).unwrap().partitions[0].leader_epoch;
        self.log(topic, 0).0.lock().unwrap().epoch = epoch;
    }

    /// Lets clients produce to a partition of this topic. It is a real one, see [`chronik_store_disk::testing`].
    pub fn store_in(&self, topic: &str, partition: Arc<Partition>) {
        let topic_id = self.broker.metadata.image().topic(topic).unwrap().id;
        self.logs.1.lock().unwrap().insert(TopicIdPartition { topic_id, ..partition.id }, partition);
    }

    pub fn log(&self, topic: &str, partition: i32) -> Arc<FakePartition> {
        let topic_id = self.broker.metadata.image().topic(topic).unwrap().id;
        self.logs.0.lock().unwrap()[&TopicIdPartition { topic_id, partition }].clone()
    }

    fn request(&self, api_key: i16, version: i16, body: Bytes) -> Request {
        Request {
            broker: self.broker.clone(),
            conn: self.conn.clone(),
            head: RequestHead { api_key, version, correlation_id: 7, client_id: None },
            body,
            permit: RequestPermit::none(),
            received: Instant::now(),
        }
    }

    /// Sends an encoded body. Returns `None` if the connection was closed.
    pub async fn call_raw(&self, api_key: i16, version: i16, body: Bytes) -> Option<Vec<u8>> {
        settle(dispatch(self.request(api_key, version, body)).await).await.map(|frame| frame.pieces.concat())
    }

    /// Passes a request to its handler.
    pub async fn start<Q: kafka_protocol::protocol::Request>(
        &self,
        version: i16,
        body: &Q,
    ) -> Result<Reply, Close> {
        self.start_with(version, body, RequestPermit::none()).await
    }

    pub async fn start_with<Q: kafka_protocol::protocol::Request>(
        &self,
        version: i16,
        body: &Q,
        permit: RequestPermit,
    ) -> Result<Reply, Close> {
        let mut bytes = BytesMut::new();
        body.encode(&mut bytes, version).unwrap();
        dispatch(Request { permit, ..self.request(Q::KEY, version, bytes.freeze()) }).await
    }

    /// Sends a request, and decodes the response.
    pub async fn call<Q: kafka_protocol::protocol::Request>(&self, version: i16, body: &Q) -> Q::Response {
        let frame = settle(self.start(version, body).await).await.expect("the connection was closed");
        decode(&frame, version)
    }
}

fn replace_verifier(broker: Broker, verifier: Option<Arc<dyn TransactionVerifier>>) -> Arc<Broker> {
    Arc::new(match verifier {
        Some(verifier) => Broker { verifier, ..broker },
        None => broker,
    })
}

/// Waits for a reply's frame.
pub async fn settle(reply: Result<Reply, Close>) -> Option<Frame> {
    match reply.ok()? {
        Reply::Now(frame) => Some(frame),
        Reply::Later(future) => future.await.ok(),
        Reply::None => None,
    }
}

/// Decodes a response frame, and checks that no bytes are left.
pub fn decode<R: Decodable + HeaderVersion>(frame: &Frame, version: i16) -> R {
    let mut bytes: Bytes = frame.pieces.concat().into();
    let size = i32::from_be_bytes(*bytes.split_to(4).first_chunk().unwrap());
    assert_eq!(size as usize, bytes.len());
    let header =
        kafka_protocol::messages::ResponseHeader::decode(&mut bytes, R::header_version(version)).unwrap();
    assert_eq!(header.correlation_id, 7);
    let body = R::decode(&mut bytes, version).unwrap();
    assert!(bytes.is_empty(), "{} bytes after the response", bytes.len());
    body
}

/// Carries requests between brokers, encoded as they would be on a connection.
#[derive(Default)]
pub struct FakeLink {
    brokers: Mutex<HashMap<BrokerId, Weak<Broker>>>,
    /// Whether nothing arrives.
    pub cut: AtomicBool,
    /// How many requests have arrived.
    pub carried: AtomicUsize,
}

impl FakeLink {
    fn connect(self: &Arc<Self>, broker: &Arc<Broker>) {
        let id = broker.config.broker_id;
        self.brokers.lock().unwrap().insert(id, Arc::downgrade(broker));
        broker.txn.connect(Arc::new(LinkEnd(id, self.clone())));
    }
}

fn encoded<T: Serialize + DeserializeOwned>(message: &T) -> T {
    serde_json::from_str(&serde_json::to_string(message).unwrap()).unwrap()
}

/// One broker's end of the link.
struct LinkEnd(BrokerId, Arc<FakeLink>);

impl OtherBrokers for LinkEnd {
    fn ask(
        &self,
        to: BrokerId,
        batch: TransactionBatch,
    ) -> BoxFuture<'_, Result<TransactionAnswers, Unanswered>> {
        let LinkEnd(from, link) = self;
        let broker = link.brokers.lock().unwrap().get(&to).and_then(Weak::upgrade);
        let broker = broker.filter(|_| !link.cut.load(Ordering::SeqCst));
        Box::pin(async move {
            let broker = broker.ok_or(Unanswered::NotConnected)?;
            link.carried.fetch_add(batch.requests.len(), Ordering::SeqCst);
            Ok(encoded(&broker.txn.serve(*from, encoded(&batch)).await?))
        })
    }
}

#[derive(Default)]
pub struct FakeLogs(
    pub Mutex<HashMap<TopicIdPartition, Arc<FakePartition>>>,
    /// Real ones, to which clients can produce.
    Mutex<HashMap<TopicIdPartition, Arc<Partition>>>,
    Arc<SystemClock>,
    /// For how long no leader has answered, in milliseconds.
    pub std::sync::atomic::AtomicI64,
);

impl Logs for FakeLogs {
    fn clock(&self) -> &Arc<SystemClock> {
        &self.2
    }

    fn leader_silence_ms(&self, _: BrokerId) -> i64 {
        self.3.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn partition(&self, id: TopicIdPartition) -> Option<Arc<dyn PartitionHandle>> {
        let real = self.1.lock().unwrap().get(&id).map(|p| p.clone() as _);
        real.or_else(|| self.0.lock().unwrap().get(&id).map(|p| p.clone() as _))
    }
}

/// A partition in memory. Batches of one record per offset, a millisecond apart. The broker's own batches are real, and
/// durable at once unless the test delays them. Clients cannot change it.
#[derive(Default)]
pub struct FakePartition(Mutex<FakeState>, Listeners);

struct FakeState {
    batches: Vec<FakeBatch>,
    log_start: Offset,
    high_watermark: Offset,
    epoch: LeaderEpoch,
    committed_bytes: u64,
    /// The last stable offset, if it is not the high watermark.
    last_stable: Option<Offset>,
    aborted: Vec<AbortedTransaction>,
    producers: Vec<ActiveProducer>,
    broken: bool,
    awaits_coordinators: bool,
    /// Whether the broker's own appends wait for [`FakePartition::flush`].
    held: bool,
    waiting: Vec<(Offset, Waiter)>,
    /// Whether the broker's own appends fail.
    refusing: bool,
    /// The producers of the broker's own appends.
    own_producers: ProducerStateMap,
}

impl Default for FakeState {
    fn default() -> FakeState {
        FakeState {
            batches: Vec::new(),
            log_start: 0,
            high_watermark: 0,
            epoch: LeaderEpoch(0),
            committed_bytes: 0,
            last_stable: None,
            aborted: Vec::new(),
            producers: Vec::new(),
            broken: false,
            awaits_coordinators: false,
            held: false,
            waiting: Vec::new(),
            refusing: false,
            own_producers: ProducerStateMap::new(0, 1_000),
        }
    }
}

#[derive(Clone)]
struct FakeBatch {
    base: Offset,
    end: Offset,
    first_time: i64,
    epoch: LeaderEpoch,
    bytes: Bytes,
}

impl FakePartition {
    /// Appends a batch of `count` records of 100 bytes each, the first with this timestamp.
    pub fn append(&self, count: i64, first_time: i64) {
        let mut state = self.0.lock().unwrap();
        let base = state.end();
        let mut bytes = BytesMut::new();
        bytes.put_i64(base);
        bytes.put_bytes(b'r', count as usize * 100 - 8);
        let (end, epoch) = (base + count, state.epoch);
        state.batches.push(FakeBatch { base, end, first_time, epoch, bytes: bytes.freeze() });
    }

    /// The log end offset.
    pub fn end(&self) -> Offset {
        self.0.lock().unwrap().end()
    }

    /// Moves the high watermark, and wakes waiting requests.
    pub fn commit(&self, to: Offset) {
        let mut state = self.0.lock().unwrap();
        let before = state.high_watermark;
        let passed: usize =
            state.batches.iter().filter(|b| b.end > before && b.end <= to).map(|b| b.bytes.len()).sum();
        state.committed_bytes += passed as u64;
        state.high_watermark = to;
        drop(state);
        self.1.wake();
    }

    /// Sets the start of an open transaction, or none, and wakes waiting requests.
    pub fn set_undecided(&self, from: Option<Offset>) {
        self.0.lock().unwrap().last_stable = from;
        self.1.wake();
    }

    pub fn set_aborted(&self, aborted: Vec<AbortedTransaction>) {
        self.0.lock().unwrap().aborted = aborted;
    }

    pub fn set_producers(&self, producers: Vec<ActiveProducer>) {
        self.0.lock().unwrap().producers = producers;
    }

    pub fn set_log_start(&self, to: Offset) {
        self.0.lock().unwrap().log_start = to;
    }

    /// Appends one of the broker's own batches.
    pub fn append_own(self: &Arc<Self>, batch: Bytes) {
        PartitionHandle::append_own(&**self, batch, 0).unwrap();
    }

    /// Whether the broker's own appends wait for [`FakePartition::flush`] from now on.
    pub fn hold_flushes(&self, hold: bool) {
        self.0.lock().unwrap().held = hold;
    }

    /// Makes all waiting appends durable.
    pub fn flush(&self) {
        let waiting = std::mem::take(&mut self.0.lock().unwrap().waiting);
        for (end, sender) in waiting {
            self.commit(end);
            let _ = sender.send(Ok(()));
        }
    }

    /// Another broker leads, which does not have what is not committed.
    pub fn lose_uncommitted(&self) {
        let mut state = self.0.lock().unwrap();
        let committed = state.high_watermark;
        state.batches.retain(|batch| batch.end <= committed);
        state.own_producers = ProducerStateMap::new(committed, 1_000);
        state.held = false;
        for (_, waiter) in std::mem::take(&mut state.waiting) {
            let _ = waiter.send(Err(Unconfirmed::NotLeader));
        }
    }

    /// Whether the broker's own appends fail from now on.
    pub fn refuse_appends(&self, refuse: bool) {
        self.0.lock().unwrap().refusing = refuse;
    }

    /// As a log that has not taken the role that the metadata gives it.
    pub fn stop_leading(&self) {
        self.0.lock().unwrap().epoch = LeaderEpoch(-1);
    }

    /// As a log that was elected after a loss, and has yet to ask the transaction coordinators.
    pub fn await_coordinators(&self) {
        self.0.lock().unwrap().awaits_coordinators = true;
    }

    /// Makes all reads fail from now on.
    pub fn break_disk(&self) {
        self.0.lock().unwrap().broken = true;
    }
}

impl FakeState {
    fn end(&self) -> Offset {
        self.batches.last().map_or(0, |b| b.end)
    }

    fn check(&self) -> Result<(), ReadError> {
        if self.broken { Err(ReadError::Storage("broken on purpose".to_string())) } else { Ok(()) }
    }

    fn found(&self, batch: &FakeBatch, offset: Offset) -> FoundOffset {
        let timestamp = batch.first_time + offset - batch.base;
        FoundOffset { timestamp, offset, leader_epoch: batch.epoch }
    }
}

impl PartitionHandle for FakePartition {
    fn append_own(&self, batch: Bytes, _: i64) -> Result<Confirmation, Refused> {
        let mut state = self.0.lock().unwrap();
        let (sender, receiver) = Confirmation::begin(state.held);
        if state.refusing {
            return Err(Refused::Storage("refused on purpose".to_string()));
        }
        let (base, epoch) = (state.end(), state.epoch);
        let header = BatchHeader::parse(&batch).unwrap();
        let marker = EndMarker::of(&header, &batch);
        let checked = state.own_producers.check(&header, marker.as_ref(), Verified::Own);
        checked.map_err(AppendError::Producer)?;
        let mut bytes = BytesMut::from(&batch[..]);
        patch_base(&mut bytes, base, epoch).unwrap();
        let end = base + i64::from(header.record_count);
        state.own_producers.apply(&BatchHeader::parse(&bytes).unwrap(), marker.as_ref(), 0);
        let first_time = header.base_timestamp;
        state.batches.push(FakeBatch { base, end, first_time, epoch, bytes: bytes.freeze() });
        if state.held {
            state.waiting.push((end, sender));
        } else {
            drop(state);
            self.commit(end);
            sender.send(Ok(())).unwrap();
        }
        Ok(receiver)
    }

    fn verification(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        first_sequence: FirstSequence,
    ) -> Option<Verified> {
        let state = self.0.lock().unwrap();
        let since = Verified::Since { marker_offset: state.own_producers.marker_offset(id), first_sequence };
        (!state.own_producers.has_ongoing(id, epoch)).then_some(since)
    }

    fn check_own_append(&self, batch: &[u8], verified: Verified) -> Result<(), Refused> {
        let header = BatchHeader::parse(batch).unwrap();
        let marker = EndMarker::of(&header, batch);
        let checked = self.0.lock().unwrap().own_producers.check(&header, marker.as_ref(), verified);
        checked.map(drop).map_err(|e| AppendError::Producer(e).into())
    }

    fn knows_producer(&self, _: ProducerId) -> bool {
        false
    }

    fn batch_bytes_max(&self) -> usize {
        1 << 20
    }

    fn produce<'a>(&'a self, _: &'a BatchSummary, _: Bytes, _: Acks, _: i64) -> Producing<'a> {
        let (result, metrics) = (Err(Refused::Deleted), StorageMetrics::default().profile("fake"));
        Producing::Done(Produced { result, waited: None, metrics })
    }

    fn delete_before(&self, _: Offset) -> Result<Option<Confirmation>, DeleteRefused> {
        Err(DeleteRefused::NotServed)
    }

    fn until_committed(&self, _: Offset) -> Option<Confirmation> {
        None
    }

    fn resynchronize(&self) -> Result<(), NoOtherInSync> {
        Err(NoOtherInSync)
    }

    fn config(&self) -> Arc<TopicConfig> {
        unreachable!("clients produce to real partitions")
    }

    fn committed_start(&self) -> Offset {
        self.offsets().log_start
    }

    fn size_bytes(&self) -> u64 {
        self.offsets().committed_bytes
    }

    fn offsets(&self) -> Offsets {
        let state = self.0.lock().unwrap();
        Offsets {
            log_start: state.log_start,
            local_start: state.log_start,
            tier_end: None,
            last_stable: state.last_stable.unwrap_or(state.high_watermark),
            high_watermark: state.high_watermark,
            acknowledged: state.high_watermark,
            log_end: state.end(),
            leader_epoch: state.epoch,
            committed_bytes: state.committed_bytes,
        }
    }

    fn awaits_coordinators(&self) -> bool {
        self.0.lock().unwrap().awaits_coordinators
    }

    fn is_whole(&self) -> bool {
        true
    }

    fn preferred_read_replica(&self, _: Offset, _: &dyn Fn(BrokerId) -> bool) -> Option<BrokerId> {
        None
    }

    fn read(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>> {
        Box::pin(async move {
            let state = self.0.lock().unwrap();
            state.check()?;
            let mut read = ReadBytes::default();
            for batch in state.batches.iter().filter(|b| b.end > from && b.end <= to) {
                let fits = read.len() + batch.bytes.len() <= max_bytes;
                let required = first_batch == FirstBatch::Always && read.is_empty();
                if !(fits || required) {
                    read.rest = Rest::TooLarge(batch.bytes.len());
                    break;
                }
                read.pieces.push(batch.bytes.clone());
            }
            Ok(read)
        })
    }

    fn read_committed(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>> {
        Box::pin(async move {
            let mut read = self.read(from, to, max_bytes, first_batch).await?;
            read.aborted = self.0.lock().unwrap().aborted.clone();
            Ok(read)
        })
    }

    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        to: Offset,
    ) -> BoxFuture<'_, Result<Option<FoundOffset>, ReadError>> {
        Box::pin(async move {
            let state = self.0.lock().unwrap();
            state.check()?;
            let records = state.batches.iter().flat_map(|b| (b.base..b.end).map(|o| state.found(b, o)));
            Ok(records.filter(|r| r.offset < to).find(|r| r.timestamp >= timestamp))
        })
    }

    fn max_timestamp(&self, to: Offset) -> BoxFuture<'_, Result<Option<FoundOffset>, ReadError>> {
        Box::pin(async move {
            let state = self.0.lock().unwrap();
            state.check()?;
            let records = state.batches.iter().flat_map(|b| (b.base..b.end).map(|o| state.found(b, o)));
            Ok(records.filter(|r| r.offset < to).max_by_key(|r| (r.timestamp, -r.offset)))
        })
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let state = self.0.lock().unwrap();
        let batch = state.batches.iter().find(|b| (b.base..b.end).contains(&offset));
        Some(batch.map_or(state.epoch, |b| b.epoch))
    }

    fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let state = self.0.lock().unwrap();
        if epoch >= state.epoch {
            return Some((state.epoch, state.end()));
        }
        state.batches.iter().rfind(|b| b.epoch <= epoch).map(|b| (b.epoch, b.end))
    }

    fn producers(&self) -> Vec<ActiveProducer> {
        self.0.lock().unwrap().producers.clone()
    }

    fn listeners(&self) -> &Listeners {
        &self.1
    }
}
