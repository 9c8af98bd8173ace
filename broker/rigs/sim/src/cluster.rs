//! The brokers. Broker N runs on machine N, and is started again whenever it has ended, as by a service manager.

use std::cell::{Cell, RefCell};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_threads::lock;
use chronik_faultfs::limited::Limits;
use chronik_logic_data::flow::simulated_overload;
use chronik_logic_data::metadata::MetadataLimits;
use chronik_node_config::Config;
use chronik_server_startup::{run_until, runtime};
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumResponse, MetadataRequest, MetadataResponse, TopicName,
};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::clients::Route;
use crate::mix::{BROKERS_MAX, Feature, Mix};
use crate::oracle::Topic;
use crate::os::{self, Disk, HostId, address_of, now, world};
use crate::random::{number, one_in, pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::PATIENCE;
use crate::store;

pub const CLIENT_PORT: u16 = 9092;
const PEER_PORT: u16 = 9093;
pub const ADMIN_PORT: u16 = 9644;
pub const TOKEN: &str = "simulated";
const TOKEN_FILE: &str = "/0/token";
const KEY_FILES: [&str; 2] = ["/0/AWS_ACCESS_KEY_ID", "/0/AWS_SECRET_ACCESS_KEY"];
/// Below the root of disk 0.
pub const DATA_DIR: &str = "data";
/// After this many failures in a row, a broker with damaged disks gets new ones.
const FAILURES_MAX: u32 = 3;
pub const RESERVE_BYTES: &str = "262144";
/// With balancing, the plain topic is led from this rack.
pub const LEADER_RACK: &str = "near";
/// With the first racks, a replica can move from any broker. With the second, most moves would lose a rack.
const RACKS: [[&str; BROKERS_MAX]; 2] =
    [["a", "a", LEADER_RACK, LEADER_RACK], ["a", "b", LEADER_RACK, LEADER_RACK]];

/// Times are short, so that much happens in a run.
pub const SETTINGS: &[(&str, &str)] = &[
    ("chronik.admin.token.file", TOKEN_FILE),
    ("chronik.wal.engine", "disabled"),
    ("chronik.worker.threads", "2"),
    ("chronik.disk.reserve.bytes", RESERVE_BYTES),
    ("chronik.shutdown.timeout.ms", "5000"),
    ("chronik.compaction.replica.wait.ms", "1000"),
    ("chronik.scrub.interval.ms", "10000"),
    ("auto.create.topics.enable", "false"),
    ("log.retention.check.interval.ms", "2000"),
    ("log.roll.ms", "2000"),
    ("log.segment.delete.delay.ms", "500"),
    ("log.cleaner.backoff.ms", "500"),
    ("log.cleaner.min.cleanable.ratio", "0.01"),
    ("log.cleaner.dedupe.buffer.size", "1048576"),
    ("log.cleaner.delete.retention.ms", "500"),
    ("log.message.timestamp.after.max.ms", "9223372036854775807"),
    ("offsets.topic.num.partitions", "2"),
    ("offsets.retention.check.interval.ms", "2000"),
    ("transaction.state.log.num.partitions", "2"),
    ("transaction.remove.expired.transaction.cleanup.interval.ms", "2000"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "200"),
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.record.lock.duration.ms", "2000"),
    // The simulated members end without leaving, several each second.
    ("group.share.max.size", "1000"),
    ("group.initial.rebalance.delay.ms", "100"),
    ("group.consumer.min.session.timeout.ms", "6000"),
    ("group.consumer.session.timeout.ms", "6000"),
    ("group.consumer.min.heartbeat.interval.ms", "500"),
    ("group.consumer.heartbeat.interval.ms", "500"),
    ("group.streams.min.session.timeout.ms", "6000"),
    ("group.streams.session.timeout.ms", "6000"),
    ("group.streams.initial.rebalance.delay.ms", "100"),
    ("group.streams.num.standby.replicas", "1"),
];

/// Clients may do everything, but there can be ACLs.
pub const AUTHORIZER: [(&str, &str); 2] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
];

#[derive(Default)]
pub struct Broker {
    /// It is not started while this is set.
    pub stays_down: Cell<bool>,
    /// A fault has chosen it.
    pub is_busy: Cell<bool>,
    /// It has had a fault that gives it a reason to end.
    pub may_fail: Cell<bool>,
    /// It is started without the settings for the tier.
    pub lacks_store: Cell<bool>,
    /// It is started with the feature level of the previous release as its newest one.
    pub is_previous_release: Cell<bool>,
    stop: Cell<Option<oneshot::Sender<()>>>,
}

#[derive(Default)]
pub struct Cluster {
    brokers: Vec<Broker>,
    /// The only broker whose data may be destroyed.
    pub victim: HostId,
    /// Whether faults destroy the victim's data.
    has_damage: bool,
    /// Whether the WAL is on the second disk.
    pub has_wal_disk: bool,
    settings: Vec<(&'static str, String)>,
    racks: Option<[&'static str; BROKERS_MAX]>,
    /// Whether logs and caches have the sizes of their settings.
    has_usual_sizes: bool,
    has_tiny_logs: bool,
    /// Whether copying the floods to a replica may take minutes. On the slowest disk, that is so if they pass through a log that holds
    /// only a few of their batches, or are copied again with each move.
    copies_slowly: bool,
    /// If another cluster has had these machines before.
    restore_settings: RefCell<Vec<(&'static str, String)>>,
    /// Whether most disks were lost at once.
    pub had_disaster: Cell<bool>,
}

/// Returns the settings for the bypass and for direct writes, or lets the brokers choose both under a simulated overload.
fn draw_ways_of_writing(mix: &Mix, has_wal_disk: bool) -> Vec<(&'static str, String)> {
    let one_of = |values: &[&str]| pick(values).unwrap_or(&"").to_string();
    // Writes below the threshold of the bypass use the page cache, so that both ways mix within a file.
    let direct = ("chronik.segment.direct.writes", one_of(&["always", "always", "never"]));
    if !mix.has(Feature::Bypass) {
        return vec![direct];
    }

    let run_bytes = pick([1, 100, 150, 250, 600]).unwrap_or(1);
    if !has_wal_disk && one_in(2) {
        simulated_overload::begin(run_bytes);
        return Vec::new();
    }
    let mode = one_of(&["always", "always", "always", "auto"]);
    vec![direct, ("chronik.wal.bypass", mode), ("chronik.wal.bypass.bytes", run_bytes.to_string())]
}

impl Cluster {
    pub fn new(mix: &Mix) -> Cluster {
        let one_of = |values: &[&str]| pick(values).unwrap_or(&"").to_string();
        let mut settings: Vec<_> = SETTINGS.iter().map(|(name, value)| (*name, value.to_string())).collect();
        let has_wal_disk = one_in(2);
        settings.extend([
            ("chronik.expected.brokers", mix.brokers().to_string()),
            ("chronik.data.dir", format!("/0/{DATA_DIR}")),
            ("chronik.wal.dir", format!("/{}/wal", usize::from(has_wal_disk))),
            ("chronik.wal.flush.mode", one_of(&["dsync", "fdatasync"])),
            ("chronik.wal.in.flight", one_of(&["1", "auto", "4"])),
            ("num.replica.fetchers", one_of(&["1", "1", "2", "3"])),
        ]);
        if mix.has(Feature::Links) {
            settings.extend(AUTHORIZER.map(|(name, value)| (name, value.to_string())));
        }
        settings.extend(draw_ways_of_writing(mix, has_wal_disk));
        let mut racks = None;
        if mix.has(Feature::Balancing) {
            racks = pick(RACKS);
            settings.extend([
                ("chronik.balance", "auto".to_string()),
                ("chronik.balance.interval.ms", "300".to_string()),
                ("chronik.balance.traffic.min.bytes.per.second", "500".to_string()),
            ]);
        }
        if mix.has(Feature::Tier) {
            settings.extend([
                ("chronik.tier.url", store::URL.to_string()),
                ("chronik.tier.endpoint", format!("http://{}", store::ADDRESS)),
                ("chronik.tier.credentials", "/0".to_string()),
                ("chronik.tier.all.topics", "true".to_string()),
                ("chronik.tier.memory.bytes", one_of(&["8388608", "67108864"])),
                ("chronik.tier.upload.interval.ms", one_of(&["300", "1000", "4000"])),
                (
                    "chronik.tier.grace.period.ms",
                    one_of(if mix.has(Feature::TierChanges) || mix.has(Feature::EarlierRestore) {
                        &["0", "4000", "20000"]
                    } else {
                        &["0", "0", "4000"]
                    }),
                ),
                ("log.local.retention.ms", one_of(&["0", "0", "3000"])),
            ]);
        }
        for feature in
            [Feature::SingleBroker, Feature::TinyLogs].into_iter().filter(|feature| mix.has(*feature))
        {
            count_feature(feature);
        }
        let cluster = Cluster {
            brokers: (0..mix.brokers()).map(|_| Broker::default()).collect(),
            victim: number(1..=mix.brokers() as u64) as HostId,
            has_damage: mix.destroys_data(),
            has_wal_disk,
            settings,
            racks,
            has_usual_sizes: false,
            has_tiny_logs: mix.has(Feature::TinyLogs),
            copies_slowly: mix.has(Feature::LimitedDisks)
                && (mix.has(Feature::TinyLogs) || mix.has(Feature::Moves)),
            restore_settings: RefCell::default(),
            had_disaster: Cell::new(false),
        };
        cluster.brokers().for_each(replace_disks);
        cluster.brokers.iter().for_each(|broker| broker.is_previous_release.set(mix.has(Feature::Upgrade)));
        for id in cluster.brokers().filter(|_| mix.has(Feature::LimitedDisks)) {
            let limits = pick([1e6, 2e6, 8e6]).map(|bytes_per_second| Limits {
                bytes_per_second,
                operations_per_second: 3_000.0,
                latency: Duration::ZERO,
            });
            world(|world| world.hosts[id].disk_limits = limits);
        }
        cluster
    }

    /// Brokers that keep their defaults, apart from `settings`. Their disks take no time until they are limited.
    pub fn without_faults(brokers: usize, settings: &[(&'static str, &str)]) -> Cluster {
        let mut settings: Vec<_> = settings.iter().map(|(name, value)| (*name, value.to_string())).collect();
        settings.extend([
            ("chronik.admin.token.file", TOKEN_FILE.to_string()),
            ("chronik.expected.brokers", brokers.to_string()),
            ("chronik.data.dir", format!("/0/{DATA_DIR}")),
        ]);
        for id in 1..=brokers {
            world(|world| world.hosts[id].disks = [(); 2].map(|()| Disk::new(0)));
        }
        Cluster {
            brokers: (0..brokers).map(|_| Broker::default()).collect(),
            settings,
            has_usual_sizes: true,
            ..Cluster::default()
        }
    }

    pub fn brokers(&self) -> RangeInclusive<HostId> {
        1..=self.brokers.len()
    }

    /// For clients, separated by commas.
    pub fn addresses(&self) -> String {
        Vec::from_iter(self.brokers().map(|id| format!("{}:{CLIENT_PORT}", address_of(id)))).join(",")
    }

    pub fn broker(&self, id: HostId) -> &Broker {
        &self.brokers[id - 1]
    }

    pub fn rack(&self, id: HostId) -> Option<&'static str> {
        self.racks.map(|racks| racks[id - 1])
    }

    pub fn config(&self, id: HostId, founds: bool) -> Config {
        let peer = |id: HostId| format!("{}:{PEER_PORT}", address_of(id));
        let seeds: Vec<String> = self.brokers().filter(|other| *other != id).map(peer).collect();
        let mut settings = self.settings.clone();
        settings.push(("chronik.admin.listen", format!("{}:{ADMIN_PORT}", address_of(id))));
        settings.push(("broker.id", id.to_string()));
        settings.extend(self.rack(id).map(|rack| ("broker.rack", rack.to_string())));
        settings.extend(self.restore_settings.borrow().clone());
        settings
            .retain(|(name, _)| !(self.broker(id).lacks_store.get() && name.starts_with("chronik.tier.")));
        // No disk is lost after a restore.
        let founds = founds || id == 1 && !self.restore_settings.borrow().is_empty();
        settings.push(("listeners", format!("PLAINTEXT://{}:{CLIENT_PORT}", address_of(id))));
        if !seeds.is_empty() {
            settings.push(("chronik.peer.listener", peer(id)));
            settings.push(("chronik.peer.tls", "disabled".to_string()));
            settings.extend((!founds).then(|| ("controller.quorum.bootstrap.servers", seeds.join(","))));
        }
        let settings: Vec<(&str, &str)> =
            settings.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let mut config = Config::of(&settings).expect("valid settings");
        config.acts_as_previous_release = self.broker(id).is_previous_release.get();
        if self.has_usual_sizes {
            return config;
        }

        // Below what users may set.
        let (file_bytes, snapshot_every) =
            if self.has_tiny_logs { (64 << 10, 20) } else { (1 << 20, 10_000) };
        (config.wal_file_bytes, config.wal_size_bytes) = (file_bytes, 6 * file_bytes);
        config.tail_cache_bytes = 2 * file_bytes as usize;
        config.tier.object_bytes_max = self.has_tiny_logs.then_some(4 << 10);
        config.metadata_limits = MetadataLimits { file_bytes: 256 << 10, snapshot_every };
        config
    }

    /// Keeps a broker running. Never returns.
    pub async fn supervise(&self, id: HostId) {
        let (mut founds, mut failures) = (id == 1, 0);
        loop {
            let (config, (stop, stopped)) =
                (self.config(id, std::mem::take(&mut founds)), oneshot::channel());
            self.broker(id).stop.set(Some(stop));
            let failure = Arc::new(Mutex::new(None));
            let reported = failure.clone();
            tracing::info!("broker {id} starts");
            os::spawn_process(id, move || {
                provide_token();
                if config.tier.location.is_some() {
                    provide_keys();
                    std::thread::spawn(|| {
                        loop {
                            std::thread::sleep(Duration::from_secs(5));
                            provide_keys();
                        }
                    });
                }
                let (runtime, workers) = runtime(&config).expect("a runtime");
                let result =
                    runtime.block_on(run_until(config, workers, Box::pin(async { _ = stopped.await })));
                *lock(&reported) = result.err();
                os::exit_process();
            });
            wait_until_ended(id).await;
            let failure = lock(&failure).take();
            failures = if failure.is_some() { failures + 1 } else { 0 };
            let is_damaged = self.has_damage && id == self.victim;
            if let Some(why) = failure {
                tracing::info!("broker {id} has failed: {why:#}");
                ensure!(
                    self.broker(id).may_fail.get() || is_damaged,
                    "no failure without a cause",
                    "broker {id}: {why:#}"
                );
            }
            if is_damaged && failures >= FAILURES_MAX {
                tracing::info!("broker {id} gets new disks");
                replace_disks(id);
                failures = 0;
            }
            pause(if one_in(2) { 0..=100 } else { 100..=2000 }).await;
            while self.broker(id).stays_down.get() {
                sleep(Duration::from_millis(100)).await;
            }
        }
    }

    /// Ends all brokers, until [`Cluster::power_on`].
    pub async fn power_off(&self) {
        for id in self.brokers() {
            self.broker(id).stays_down.set(true);
            world(|world| world.cut_power(id));
        }
        pause(200..=200).await;
    }

    pub fn power_on(&self) {
        self.brokers.iter().for_each(|broker| broker.stays_down.set(false));
    }

    /// Starts a new cluster on the machines, which are off, with settings that restore it.
    pub fn found_again(&self, settings: Vec<(&'static str, String)>) {
        self.brokers().for_each(replace_disks);
        self.restore_settings.replace(settings);
        self.had_disaster.set(true);
        // The founder ends if it cannot read the store.
        self.brokers.iter().for_each(|broker| broker.may_fail.set(true));
        self.power_on();
    }

    /// Asks a broker to stop, like SIGTERM.
    pub fn stop(&self, id: HostId) {
        self.broker(id).stop.take().map(|stop| stop.send(()));
    }

    /// Waits until each broker says that all brokers are there, and all replicas in sync. Returns the metadata.
    pub async fn wait_until_well(&self) -> MetadataResponse {
        let deadline = now() + if self.copies_slowly { 3 * PATIENCE } else { PATIENCE };
        loop {
            match self.check_health().await {
                Ok(metadata) => return metadata,
                Err(why) => ensure!(now() < deadline, "recovery", "{why}"),
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// The controller and the voters, if this broker can tell them.
    pub async fn quorum_by(&self, id: HostId) -> Option<(HostId, Vec<HostId>)> {
        let log = TopicData::default().with_topic_name(TopicName("__cluster_metadata".into()));
        let request = DescribeQuorumRequest::default()
            .with_topics(vec![log.with_partitions(vec![PartitionData::default()])]);
        let quorum: DescribeQuorumResponse = Route::to(id).call(1, &request).await?;
        let log = quorum.topics.first()?.partitions.first().filter(|log| log.error_code == 0)?;
        let voters = log.current_voters.iter().map(|voter| voter.replica_id.0 as HostId);
        Some((log.leader_id.0 as HostId, voters.collect()))
    }

    /// Until three brokers vote, the loss of the founder's disk needs `chronik quorum recover`. Returns the controller and the voters.
    pub async fn wait_for_voters(&self) -> (HostId, Vec<HostId>) {
        let deadline = now() + PATIENCE;
        loop {
            if let Some((controller, voters)) = self.quorum_by(1).await
                && voters.len() >= self.brokers.len().min(3)
            {
                return (controller, voters);
            }
            ensure!(now() < deadline, "recovery", "the cluster does not get three voters");
            sleep(Duration::from_millis(500)).await;
        }
    }

    pub async fn check_health(&self) -> Result<MetadataResponse, String> {
        let mut metadata = MetadataResponse::default();
        for id in self.brokers() {
            let answer = Route::to(id).call(12, &MetadataRequest::default().with_topics(None)).await;
            metadata = answer.ok_or_else(|| format!("broker {id} does not answer"))?;
            if metadata.brokers.len() < self.brokers.len() {
                return Err(format!("broker {id} lists {} brokers", metadata.brokers.len()));
            }
            for topic in &metadata.topics {
                for p in &topic.partitions {
                    if p.leader_id.0 < 0
                        || p.isr_nodes.len() < p.replica_nodes.len()
                        || p.replica_nodes.len() > 3
                    {
                        let (name, index) = (topic.name.as_ref().map_or("", |name| name), p.partition_index);
                        let (leader, replicas, isr) = (p.leader_id, &p.replica_nodes, &p.isr_nodes);
                        return Err(format!(
                            "{name}-{index}: leader {leader:?}, replicas {replicas:?}, in sync {isr:?}"
                        ));
                    }
                }
            }
        }
        Ok(metadata)
    }
}

/// Writes the admin token, and continues to try while the disk refuses it. A single broker could not be managed otherwise.
pub fn provide_token() {
    let is_written = || std::fs::write(TOKEN_FILE, TOKEN).is_ok();
    if !is_written() {
        std::thread::spawn(move || {
            while !is_written() {
                std::thread::sleep(Duration::from_secs(5));
            }
        });
    }
}

/// Writes the keys for the store, like a kubelet: again, if the disk has refused or damaged them.
fn provide_keys() {
    for file in KEY_FILES.iter().filter(|file| !std::fs::read(file).is_ok_and(|key| key == TOKEN.as_bytes()))
    {
        let _ = std::fs::remove_file(file);
        let _ = std::fs::write(file, TOKEN);
    }
}

pub fn partitions_of(
    metadata: &MetadataResponse,
    topic: Topic,
) -> impl Iterator<Item = &MetadataResponsePartition> {
    let named = metadata
        .topics
        .iter()
        .filter(move |known| known.name.as_ref().is_some_and(|name| &***name == topic.name()));
    named.flat_map(|known| &known.partitions)
}

pub async fn wait_until_ended(id: HostId) {
    while world(|world| world.hosts[id].is_running()) {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Runs an offline tool on the data directory of a stopped broker.
pub async fn run_tool<T: Send + 'static>(id: HostId, tool: impl FnOnce(&Path) -> T + Send + 'static) -> T {
    let result = Arc::new(Mutex::new(None));
    let reported = result.clone();
    os::spawn_process(id, move || {
        let output = tool(&Path::new("/0").join(DATA_DIR));
        *lock(&reported) = Some(output);
    });
    wait_until_ended(id).await;
    lock(&result).take().expect("the tool has ended")
}

/// Gives a stopped broker empty disks, fast or slow ones.
pub fn replace_disks(id: HostId) {
    let flush_time = pick([200_000, 2_000_000, 20_000_000]).unwrap_or_default();
    world(|world| world.hosts[id].disks = [(); 2].map(|()| Disk::new(flush_time)));
}
