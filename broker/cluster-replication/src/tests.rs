//! Three brokers in one process, with real logs, a quorum, and connections between them.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{Offset, ProducerEpoch, ProducerId, TopicId, TopicIdPartition, Uuid};
use chronik_base_protocol::record_batch::{
    BatchBuilder, BatchLimits, EndMarker, Origin, TimestampType, check_produced,
};
use chronik_cluster_peer::message::replication::{ReplicateRequest, ReplicateResponse};
use chronik_cluster_quorum::testing::{Node, cluster, until};
use chronik_logic_controller::{
    BrokerRequest, ControllerError, Intent, NewTopic, TopicRef, create_topics, delete_topics, fence_broker,
};
use chronik_logic_data::log::{FirstBatch, Until};
use chronik_logic_data::metadata::{
    Changes, Listener, LocalConfig, MetadataImage, MetadataRecord, PartitionImage, SecurityProtocol,
};
use chronik_logic_data::replication::Fetch;
use chronik_logic_data::replication::Fetcher;
use chronik_node_config::Config;
use chronik_server_kafka::api::testing::Fixture;
use chronik_store_disk::flow::admission::Admission;
use chronik_store_disk::handle::{Logs, PartitionHandle};
use chronik_store_disk::logs;
use chronik_store_disk::metrics::StorageMetrics;
use chronik_store_disk::partition::disk::Disk;
use chronik_store_disk::partition::disk::observer::DataObserver;
use chronik_store_disk::partition::waiting::{Confirmation, Unconfirmed};
use chronik_store_disk::partition::{Acknowledge, Partition};
use chronik_store_disk::wal::{ChosenMode, Engine, FlushMode, WalOptions};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use tempfile::TempDir;
use tokio::sync::watch;

use super::*;

const LAG_MAX_MS: i64 = 1_500;
const MEMORY_BYTES: usize = 32 << 20;

struct Member {
    node: Node,
    logs: Arc<LogManager>,
    replication: Arc<Replication>,
    _dir: TempDir,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.replication.stop();
        self.logs.stop();
    }
}

fn open_logs(dir: &std::path::Path, before: &MetadataImage) -> Arc<LogManager> {
    let metrics = Arc::new(StorageMetrics::default());
    let (fail, _) = watch::channel(None);
    let queue = Admission::new(1_000_000, 1 << 30);
    let observer = Arc::new(DataObserver::new(queue, metrics.clone(), fail));
    for (name, definition) in before.wal_profiles() {
        observer.flow.profiles.define(name, definition);
    }
    let (data_dir, wal_dir) = (dir.join("data"), dir.join("wal"));
    std::fs::create_dir_all(&data_dir).unwrap();
    std::fs::create_dir_all(&wal_dir).unwrap();
    let options = WalOptions {
        name: "data",
        dir: wal_dir.clone(),
        id: Default::default(),
        file_bytes: 1 << 20,
        max_files: 4,
        file_version: chronik_logic_data::wal::format::VERSION_WITH_BYPASS,
        engine: Engine::Pwrite,
        mode: ChosenMode::new(FlushMode::Fdatasync, 1, "test"),
        other_modes: Vec::new(),
        workers: None,
        profiles: observer.flow.profiles.definitions(),
    };
    let (wal, recovered) = logs::open(
        &data_dir,
        options,
        logs::ReplayMemory { producers: chronik_logic_data::log::ProducerBudget::UNLIMITED, cache_bytes: 0 },
    )
    .unwrap()
    .split();
    let wal = wal.start(observer.clone()).unwrap();
    let disk = Arc::new(Disk::new(wal, &observer, data_dir, wal_dir, 1 << 20, 0, Arc::default()));
    LogManager::start(before.local().broker_id, disk, recovered, before).unwrap()
}

impl Member {
    fn new(node: Node, lag_max_ms: i64) -> Member {
        let dir = tempfile::tempdir().unwrap();
        let store = node.store();
        let broker_id = store.image().local().broker_id;
        let before = MetadataImage::empty(Arc::new(LocalConfig { broker_id, ..LocalConfig::default() }));
        let logs = open_logs(dir.path(), &before);
        let subscriber = logs.clone();
        let image = store.subscribe(Box::new(move |image, changes| subscriber.apply(image, changes)));
        logs.apply(&image, &Changes::between(&before, &image));
        let poll = Duration::from_millis(lag_max_ms.unsigned_abs() / 4);
        let replication =
            Replication::start_polling(logs.clone(), store.clone(), lag_max_ms, 1, MEMORY_BYTES, poll)
                .unwrap();
        Member { node, logs, replication, _dir: dir }
    }

    /// Also waits for the aborted tasks. One that is still running would take partitions from the queues of its successor.
    async fn stop_replication(&self) {
        self.replication.stop();
        let mut aborted = std::mem::take(&mut lock(&self.replication.tasks).running);
        aborted.shutdown().await;
    }

    fn start_replication(&mut self, lag_max_ms: i64, fetchers: u8) {
        let (logs, store) = (self.logs.clone(), self.node.store().clone());
        self.replication = Replication::start(logs, store, lag_max_ms, fetchers, MEMORY_BYTES).unwrap();
    }

    fn partition(&self, id: TopicIdPartition) -> Arc<Partition> {
        self.logs.get(id).unwrap()
    }

    fn high_watermark(&self, id: TopicIdPartition) -> Offset {
        self.partition(id).high_watermark()
    }

    /// The values of all committed records.
    async fn values(&self, id: TopicIdPartition) -> Vec<String> {
        let reader = self.partition(id);
        let end = reader.offsets().high_watermark;
        let read = reader.read(0, end, 1 << 20, FirstBatch::Always).await.unwrap();
        values(read.pieces.concat().into())
    }

    /// Serves clients, who find it in this rack.
    async fn serve(&self, rack: &str) -> Fixture {
        let store = self.node.store();
        let id = self.logs.queues.me;
        let registered = store.image().broker(id).unwrap().clone();
        let listener = Listener {
            name: "PLAINTEXT".to_string(),
            host: "127.0.0.1".to_string(),
            port: 9092,
            security_protocol: SecurityProtocol::Plaintext,
        };
        let change = BrokerRequest::ChangeRegistration {
            broker_id: id,
            broker_epoch: registered.broker_epoch,
            listeners: registered.listeners.iter().cloned().chain([listener]).collect(),
            rack: Some(rack.to_string()),
        };
        store.request(change).await.unwrap();
        let selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
        let config =
            Config::of(&[("broker.id", &id.0.to_string()), ("replica.selector.class", selector)]).unwrap();
        Fixture::on(config, store.clone(), None).with_logs(self.logs.clone())
    }
}

fn values(records: Bytes) -> Vec<String> {
    let records = chronik_client::batches(records).flat_map(|batch| batch.unwrap().records().unwrap());
    records.map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()).collect()
}

/// Makes a change on whichever member is the active controller.
async fn change<T>(
    members: &[Member],
    decide: impl Fn(&MetadataImage) -> Result<(Vec<MetadataRecord>, T), ControllerError>,
) -> T {
    let started = Instant::now();
    loop {
        for member in members {
            match member.node.store().change(&decide).await {
                Err(e) if e.code == ResponseError::NotController => {}
                changed => return changed.unwrap(),
            }
        }
        assert!(started.elapsed().as_secs() < 60, "there is no active controller");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Three brokers, and two partitions that the last one leads; returns the first. At least two replicas must be in sync.
async fn replicated() -> ([Member; 3], TopicIdPartition) {
    replicated_with(LAG_MAX_MS, 2).await
}

async fn replicated_with(lag_max_ms: i64, min_in_sync: usize) -> ([Member; 3], TopicIdPartition) {
    let members = cluster::<3>().await.map(|node| Member::new(node, lag_max_ms));
    let id = create_topic(&members, "t", 1, min_in_sync).await;
    (members, id)
}

/// Two partitions that the last member leads; returns the first.
async fn create_topic(members: &[Member; 3], name: &str, id: u128, min_in_sync: usize) -> TopicIdPartition {
    let topic = NewTopic {
        name: name.to_string(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: [0, 1].map(|number| (number, vec![BrokerId(3), BrokerId(1), BrokerId(2)])).to_vec(),
        configs: [("min.insync.replicas", min_in_sync.to_string()), ("retention.ms", "-1".to_string())]
            .map(|(name, value)| (name.to_string(), Some(value)))
            .to_vec(),
    };
    let create = |image: &MetadataImage| {
        let mut fresh = || TopicId(Uuid::from_u128(id));
        Ok(create_topics(image, std::slice::from_ref(&topic), Intent::Apply, &mut fresh))
    };
    let topic_id = change(members, create).await[0].1.as_ref().unwrap().topic_id;
    let id = TopicIdPartition { topic_id, partition: 0 };
    until("all know it", || members.iter().all(|member| member.logs.get(id).is_some())).await;
    let leads = |partition| {
        let partition = members[2].logs.get(TopicIdPartition { partition, ..id });
        partition.is_some_and(|partition| partition.leader().replica_lag().is_some())
    };
    until("the last one leads", || leads(0) && leads(1)).await;
    id
}

fn state(member: &Member) -> PartitionImage {
    member.node.store().image().topic("t").unwrap().partitions[0].clone()
}

/// Appends a record, and fails unless it is committed within a minute.
async fn commit(partition: &Arc<Partition>, value: &str) {
    within_a_minute(append(partition, value, Until::Committed)).await.unwrap();
}

/// Returns `TimedOut` if other brokers take longer, so that a test fails instead of hanging.
async fn within_a_minute(mut confirmation: Confirmation) -> Result<(), Unconfirmed> {
    confirmation.until(Instant::now() + Duration::from_secs(60)).await
}

fn append(partition: &Arc<Partition>, value: &str, until: Until) -> Confirmation {
    let batch = Bytes::from(BatchBuilder::new().record(0, None, Some(value.as_bytes())).build());
    let limits = BatchLimits {
        max_message_bytes: 1 << 20,
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
        timestamp_type: TimestampType::CreateTime,
        now_ms: 0,
        needs_keys: false,
        origin: Origin::Client,
    };
    let summary = check_produced(&batch, &limits).unwrap();
    let profile = partition.settings().profile.index;
    match partition.appender().append(&summary, batch, profile, Some(until), 0).unwrap().acknowledge {
        Acknowledge::When(confirmation) => confirmation,
        Acknowledge::Now => panic!("acknowledged before it was written"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_committed_by_the_replicas_in_sync() {
    let (mut members, id) = replicated().await;
    let leader = members[2].partition(id);
    commit(&leader, "a").await;
    for in_sync in state(&members[2]).isr {
        let member = &members[in_sync.0 as usize - 1];
        assert_eq!(member.partition(id).offsets().log_end, 1);
    }
    until("the followers learn it", || members.iter().all(|member| member.high_watermark(id) == 1)).await;

    // Whoever is silent leaves, and the others go on.
    members[0].stop_replication().await;
    commit(&leader, "b").await;
    assert_eq!(state(&members[2]).isr, [BrokerId(3), BrokerId(2)]);
    members[1].stop_replication().await;
    let mut waiting = append(&leader, "c", Until::Committed);
    until("the leader is alone", || state(&members[2]).isr == [BrokerId(3)]).await;
    assert_eq!(waiting.until(Instant::now()).await, Err(Unconfirmed::TimedOut));
    assert_eq!((members[2].high_watermark(id), leader.leader().replica_lag()), (2, Some(2)));

    // Two are enough.
    members[0].start_replication(LAG_MAX_MS, 1);
    members[0].partition(id).replication().notify_subscribers();
    within_a_minute(waiting).await.unwrap();
    until("it has everything", || members[0].high_watermark(id) == 3).await;
    assert_eq!(members[0].values(id).await, ["a", "b", "c"]);
}

/// What a follower has flushed must not wait until its request for more records is over. Here, that takes an hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_waits_behind_a_request_for_records() {
    let (members, id) = replicated_with(4 * 3_600_000, 2).await;
    let leader = members[2].partition(id);
    for number in 0..20 {
        commit(&leader, &number.to_string()).await;
    }
    until("the followers learn it", || members.iter().all(|member| member.high_watermark(id) == 20)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_with_many_records_does_not_hold_back_others() {
    let (members, many) = replicated().await;
    let one = TopicIdPartition { partition: 1, ..many };
    let [first, _, leader] = &members;
    first.stop_replication().await;
    let text = "x".repeat(100_000);
    for _ in 0..20 {
        append(&leader.partition(many), &text, Until::Durable).await.unwrap();
    }
    append(&leader.partition(one), "a", Until::Durable).await.unwrap();
    let image = leader.node.store().image();
    let leader_epoch = image.topic("t").unwrap().partitions[0].leader_epoch;
    let fetch = Fetch { leader_epoch, from: 0, last_epoch: None, flushed: 0, ..Fetch::default() };
    let answers = async |session, number, fetches, has_room| {
        let broker_epoch = image.broker(BrokerId(1)).unwrap().broker_epoch;
        let (flushed, dropped) = (Vec::new(), Vec::new());
        let request = ReplicateRequest {
            session,
            number,
            broker_epoch,
            fetcher: Fetcher::default(),
            bytes_max: None,
            fetches,
            flushed,
            dropped,
            has_room,
        };
        leader.replication.answer(BrokerId(1), request).await.unwrap().answers.len()
    };
    // In any order.
    for _ in 0..10 {
        assert_eq!(answers(Uuid::new_v4(), 0, vec![(many, fetch), (one, fetch)], true).await, 2);
    }
    let busy = Uuid::new_v4();
    assert_eq!(answers(busy, 0, vec![(many, fetch), (one, fetch)], false).await, 0);
    assert_eq!(answers(busy, 1, Vec::new(), true).await, 2, "when it has room");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_braked_follower_stops_only_the_busy_topic_and_continues_by_itself() {
    // No request ends by its time limit.
    let (members, busy) = replicated_with(4 * 3_600_000, 2).await;
    let quiet = create_topic(&members, "quiet", 2, 2).await;
    let [follower, _, leader] = &members;
    for id in [busy, quiet] {
        commit(&leader.partition(id), "first").await;
    }

    // The follower's debt is renewed for as long as the test needs it.
    let brake = &follower.logs.disk.flow.brake;
    brake.fix_at(Some(1e6));
    let in_debt = async {
        loop {
            while brake.followers_debt().map(|debt| debt.wait) < Some(Duration::from_millis(700)) {
                brake.charge_followers(10_000);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let mut held_back = None;
    let stopped = async {
        commit(&leader.partition(busy), &"x".repeat(1_000_000)).await;
        // The leader has heard that there is no room, since the commit came with that request.
        held_back = Some(append(&leader.partition(busy), "held back", Until::Committed));
        for _ in 0..3 {
            commit(&leader.partition(quiet), "passes").await;
        }
        assert_eq!(follower.partition(busy).offsets().log_end, 2);
    };
    tokio::select! {
        biased;
        () = in_debt => unreachable!(),
        () = stopped => {}
    }
    within_a_minute(held_back.unwrap()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_changes_its_number_of_fetchers() {
    let (mut members, first) = replicated_with(3_600_000, 3).await;
    let ids = [first, TopicIdPartition { partition: 1, ..first }];
    for (end, (fetchers, sessions)) in (1..).zip([(4, 2), (1, 1), (16, 2), (16, 2)]) {
        let again = &mut members[0];
        again.stop_replication().await;
        // As after a restart.
        again.logs.queues.leader(BrokerId(3)).set_count(1);
        again.start_replication(3_600_000, fetchers);
        ids.iter().for_each(|id| again.partition(*id).replication().notify_subscribers());
        for id in ids {
            commit(&members[2].partition(id), "a").await;
            until("the follower learns it", || members[0].high_watermark(id) == end).await;
        }
        let of_follower =
            |it: &&Arc<Session>| it.follower.0 == BrokerId(1) && !lock(&it.wanted).streams.is_empty();
        assert_eq!(lock(&members[2].replication.sessions).values().filter(of_follower).count(), sessions);
        assert_eq!(members[2].replication.wanted_by(BrokerId(1)), 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_was_away_catches_up() {
    let (mut members, id) = replicated().await;
    let leader = members[2].partition(id);
    commit(&leader, "a").await;
    members[0].stop_replication().await;
    let is_missed = |member: &Member| state(member).isr == [BrokerId(3), BrokerId(2)];
    until("it is missed", || members.iter().all(is_missed)).await;
    // It lacks nothing, and the leader still has its session, but that has fallen silent.
    let proposal = || leader.leader().isr_change(steady_ms(), 3_600_000, |_| BrokerEpoch::default());
    until("the leader has settled", || proposal().is_none()).await;
    members[2].replication.count_idle_followers();
    assert_eq!(proposal().map(|(proposal, _)| proposal.isr), None);
    // More than an answer has, and than the write-ahead log.
    let text = "x".repeat(100_000);
    for _ in 0..60 {
        commit(&leader, &text).await;
    }
    assert_eq!(members[0].partition(id).follower().is_behind(), Some((BrokerId(3), false)));
    // It is not wanted until it has nothing more to report. Then the requests of its session let it join.
    members[2].logs.queues.draining.store(Arc::new(BTreeSet::from([BrokerId(1)])));
    members[0].start_replication(LAG_MAX_MS, 1);
    until("it has everything", || {
        members[0].high_watermark(id) == 61 && leader.leader().replica_lag() == Some(0)
    })
    .await;
    members[2].logs.queues.draining.store(Arc::default());
    until("it is in sync again", || state(&members[2]).isr.len() == 3).await;
    until("it follows like the others", || members[0].partition(id).follower().is_behind().is_none()).await;

    // Nobody remembers what is gone.
    let asked =
        || members[2].replication.wanted_by(BrokerId(1)) + members[2].replication.wanted_by(BrokerId(2));
    until("both ask for more", || asked() == 4).await;
    let topics = [TopicRef::Name("t".to_string())];
    change(&members, |image| Ok(delete_topics(image, &topics))).await;
    until("the requests are forgotten", || asked() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_disk_is_full_leaves_until_there_is_space() {
    let (members, id) = replicated().await;
    let leader = members[2].partition(id);
    commit(&leader, "a").await;
    members[0].logs.disk.fill(true);
    until("the space is checked", || members[0].logs.refuses_produce().is_some()).await;
    commit(&leader, "b").await;
    assert_eq!(state(&members[2]).isr, [BrokerId(3), BrokerId(2)]);
    members[0].logs.disk.fill(false);
    until("it is in sync again", || state(&members[2]).isr.len() == 3).await;
    until("it has everything", || members[0].high_watermark(id) == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_marker_is_committed_although_no_disk_has_a_free_byte() {
    let (members, id) = replicated_with(3_600_000, 2).await;
    for member in &members {
        member.logs.disk.fill(true);
        until("the space is checked", || member.logs.refuses_produce().is_some()).await;
    }
    let (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(0));
    let marker = EndMarker { producer_id, producer_epoch, coordinator_epoch: 0, commit: true };
    let committed = members[2].partition(id).appender().append_own(marker.batch(0).into(), 0).unwrap();
    tokio::time::timeout(Duration::from_secs(30), committed).await.unwrap().unwrap();
}

/// No replica would leave for its lag within an hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_replica_delays_no_commit() {
    let (members, id) = replicated_with(3_600_000, 2).await;
    members[0].logs.disk.fill(true);
    until("the space is checked", || members[0].logs.refuses_produce().is_some()).await;
    let committed = append(&members[2].partition(id), "a", Until::Committed);
    tokio::time::timeout(Duration::from_secs(60), committed).await.unwrap().unwrap();
    assert_eq!(state(&members[2]).isr, [BrokerId(3), BrokerId(2)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_is_acknowledged_when_all_in_sync_replicas_have_it() {
    let (members, id) = replicated_with(3_600_000, 2).await;
    let leader = members[2].partition(id);
    for offset in 1..=20 {
        commit(&leader, "a").await;
        within_a_minute(leader.deleter().delete_before(offset).unwrap().unwrap()).await.unwrap();
        assert_eq!(members.each_ref().map(|member| member.partition(id).log_start()), [offset; 3]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_resynchronized_hands_over_first() {
    let (members, id) = replicated_with(3_600_000, 2).await;
    let old = members[2].partition(id);
    commit(&old, "a").await;
    old.withdrawing().resynchronize().unwrap();
    let is_back = || {
        let now = state(&members[2]);
        now.leader == BrokerId(1) && now.isr.len() == 3 && old.high_watermark() == 1
    };
    until("it is in sync again", is_back).await;
    assert!(old.is_whole());
    assert_eq!(members[2].values(id).await, ["a"]);
}

/// Records that a deposed leader has written are neither acknowledged nor kept.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_follows_and_loses_what_was_not_committed() {
    // It cannot remove the others from the ISR, so that one replica is not enough either.
    for min_in_sync in [1, 2] {
        deposed(min_in_sync).await;
    }
}

async fn deposed(min_in_sync: usize) {
    let (members, id) = replicated_with(LAG_MAX_MS, min_in_sync).await;
    let [first, _, third] = &members;
    commit(&third.partition(id), "a").await;
    until("all are in sync", || state(first).isr.len() == 3).await;
    third.node.peers().isolated.store(true, Ordering::SeqCst);
    append(&third.partition(id), "lost", Until::Durable).await.unwrap();
    let waiting = append(&third.partition(id), "lost, too", Until::Committed);

    let epoch = first.node.store().image().broker(BrokerId(3)).unwrap().broker_epoch;
    change(&members[..2], |image| fence_broker(image, BrokerId(3), epoch, &[])).await;
    until("another one leads", || state(first).leader == BrokerId(1)).await;
    commit(&first.partition(id), "b").await;

    third.node.peers().isolated.store(false, Ordering::SeqCst);
    assert_eq!(within_a_minute(waiting).await, Err(Unconfirmed::NotLeader));
    until("it is in sync again", || state(first).isr.len() == 3).await;
    until("it knows what is committed", || third.high_watermark(id) == 2).await;
    assert_eq!(third.values(id).await, ["a", "b"]);
}

/// What a consumer in the rack "near" asks for. It waits long enough for whatever may come.
fn ask(offset: Offset) -> FetchRequest {
    let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str("t")))
        .with_partitions(vec![partition]);
    FetchRequest::default()
        .with_replica_id((-1).into())
        .with_rack_id(StrBytes::from_static_str("near"))
        .with_max_wait_ms(600_000)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}

async fn fetch(broker: &Fixture, request: &FetchRequest) -> PartitionData {
    broker.call(12, request).await.responses.remove(0).partitions.remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_reads_from_the_follower_in_its_rack() {
    let (members, id) = replicated().await;
    let [first, _, third] = &members;
    let (near, far) = (first.serve("near").await, third.serve("far").await);
    let leader = third.partition(id);
    commit(&leader, "a").await;
    // The leader answers with records until it knows that the follower has them, and its rack.
    let started = Instant::now();
    let sent = loop {
        let found = fetch(&far, &ask(0)).await;
        if found.preferred_read_replica.0 != -1 {
            break found;
        }
        assert_eq!(values(found.records.unwrap()), ["a"]);
        assert!(started.elapsed().as_secs() < 60, "it names no follower");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    assert_eq!((sent.error_code, sent.preferred_read_replica.0, sent.high_watermark), (0, 1, 1));
    assert!(sent.records.unwrap().is_empty());
    assert_eq!(values(fetch(&near, &ask(0)).await.records.unwrap()), ["a"]);

    let append_later = async {
        until("a request waits", || !first.partition(id).listeners().is_empty()).await;
        commit(&leader, "b").await;
    };
    let ask_b = ask(1);
    let (found, ()) = tokio::join!(fetch(&near, &ask_b), append_later);
    assert_eq!(values(found.records.unwrap()), ["b"]);

    // It knows which transactions were aborted, and waits for their ends.
    let (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(0));
    let batch = BatchBuilder::new().producer(producer_id, producer_epoch, 0).transactional();
    let batch = batch.record(0, Some(b"k"), Some(b"aborted")).build();
    leader.appender().append_own(batch.into(), 0).unwrap().await.unwrap();
    let marker = EndMarker { producer_id, producer_epoch, coordinator_epoch: 0, commit: false };
    let abort_later = async {
        until("a request waits", || !first.partition(id).listeners().is_empty()).await;
        leader.appender().append_own(marker.batch(0).into(), 0).unwrap().await.unwrap();
    };
    let ask_committed = ask(2).with_isolation_level(1);
    let (found, ()) = tokio::join!(fetch(&near, &ask_committed), abort_later);
    let aborted = found.aborted_transactions.unwrap();
    assert_eq!((aborted[0].producer_id.0, aborted[0].first_offset, found.last_stable_offset), (7, 2, 4));

    let mut unknown = ask(0);
    unknown.topics[0].partitions[0].current_leader_epoch = 99;
    for (request, error) in
        [(ask(5), ResponseError::OffsetOutOfRange), (unknown, ResponseError::UnknownLeaderEpoch)]
    {
        assert_eq!(fetch(&near, &request).await.error_code, error.code());
    }
    let old: FetchResponse = near.call(10, &ask(0).with_rack_id(StrBytes::default())).await;
    let error = old.responses[0].partitions[0].error_code;
    assert_eq!(error, ResponseError::NotLeaderOrFollower.code(), "it does not know of followers");

    // An earlier version may delete more at a follower than at the leader, which must not send anybody there for it.
    let is_sent = |offset| leader.leader().preferred_read_replica(offset, |id| id == BrokerId(1)).is_some();
    first.partition(id).deleter().delete_before(1).unwrap();
    until("the leader knows what was deleted", || !is_sent(0) && is_sent(1)).await;

    // Without the follower, the leader has the records.
    first.stop_replication().await;
    commit(&leader, "c").await;
    assert_eq!(values(fetch(&far, &ask(4)).await.records.unwrap()), ["c"]);
}

/// A leader whose requests are not sent, and the fetch of a follower that has all its records.
async fn leader_without_follower(members: &[Member; 3], id: TopicIdPartition) -> (Arc<Partition>, Fetch) {
    until("broker 1 is out of sync", || !state(&members[2]).isr.contains(&BrokerId(1))).await;
    members[2].stop_replication().await;
    let store = members[2].node.store();
    store.reached(store.image().offset()).await;
    let fetch = Fetch { leader_epoch: state(&members[2]).leader_epoch, ..Fetch::default() };
    (members[2].partition(id), fetch)
}

/// The incarnations that the leader proposes for the ISR after a fetch of broker 1.
fn proposed_after(leader: &Partition, epoch: BrokerEpoch, fetch: &Fetch) -> Vec<(BrokerId, BrokerEpoch)> {
    assert!(leader.leader().fetched((BrokerId(1), epoch), fetch, steady_ms()).is_some());
    let proposed = leader.leader().isr_change(steady_ms(), 3_600_000, |_| BrokerEpoch::default());
    proposed.map(|(_, change)| change.isr).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_broker_that_still_fetches_is_not_proposed() {
    let (members, id) = replicated_with(3_600_000, 2).await;
    members[0].node.controller().leave().await;
    let (leader, fetch) = leader_without_follower(&members, id).await;
    let epoch = members[0].replication.own_epoch().unwrap();
    assert_eq!(proposed_after(&leader, epoch, &fetch), []);
}

/// The new incarnation may have lost its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_proposal_does_not_name_a_follower_that_has_restarted_since() {
    let (members, id) = replicated().await;
    members[0].stop_replication().await;
    let (leader, fetch) = leader_without_follower(&members, id).await;
    let first = members[0].replication.own_epoch().unwrap();
    assert!(proposed_after(&leader, first, &fetch).contains(&(BrokerId(1), first)));
    let second = BrokerEpoch(first.0 + 100);
    assert!(!proposed_after(&leader, second, &fetch).contains(&(BrokerId(1), second)));
}

#[test]
fn answers_arrive_with_their_records() {
    use chronik_base_protocol::ids::LeaderEpoch;
    use chronik_logic_data::replication::{Answer, FetchResult};
    let to =
        Fetch { leader_epoch: LeaderEpoch(3), from: 7, last_epoch: None, flushed: 7, ..Fetch::default() };
    let id = |partition| TopicIdPartition { topic_id: TopicId(Uuid::from_u128(1)), partition };
    let records = |text: &'static str| FetchResult::Records {
        batches: Bytes::from_static(text.as_bytes()),
        high_watermark: 5,
        log_start: 0,
        held_from: None,
    };
    let found = [records("one"), FetchResult::restart_at(9), records(""), records("three")];
    let sent =
        ReplicateResponse::new((0..).zip(found).map(|(n, found)| (id(n), 7, Answer { to, found })).collect());
    let bytes: Bytes = sent.attached().cloned().collect::<Vec<_>>().concat().into();
    assert_eq!(&bytes[..], b"onethree");
    let json = serde_json::to_string(&sent).unwrap();
    let mut arrived: ReplicateResponse = serde_json::from_str(&json).unwrap();
    arrived.attach(bytes.slice(1..)).unwrap_err();
    arrived.attach(bytes).unwrap();
    assert_eq!(arrived, sent);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_windows_of_all_leaders_share_the_memory() {
    let [first, _second, _third] = cluster().await;
    let mut window = Window::default();
    while window.bytes() < Window::BYTES_MAX {
        window.answered(window.bytes(), Duration::from_millis(100), || Duration::from_millis(100));
    }
    assert_eq!(Member::new(first, LAG_MAX_MS).replication.asked_bytes(window), Some(4 << 20));
}
