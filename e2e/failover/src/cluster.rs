//! The brokers that form the cluster at the moment, and whether it is well.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, ClientError, NewTopic, QuorumReplica};

use super::admin::{self, Tools};
use super::broker::{self, BROKERS_MAX, Broker, Peers};
use super::member::group_name;
use super::reader::{ANSWER, TOPIC};
use super::{PARTITIONS, PATIENCE};

pub const REPLICAS: usize = 3;
pub const MIN_IN_SYNC: usize = 2;
/// The topics, and how many partitions they have.
pub const TOPICS: [(&str, i32); 2] = [(TOPIC, PARTITIONS), ("__consumer_offsets", 4)];
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Settings of all brokers. Groups notice faster that a member is gone.
const SETTINGS: [&str; 5] = [
    "group.consumer.min.session.timeout.ms=10000",
    "group.consumer.session.timeout.ms=10000",
    "group.consumer.min.heartbeat.interval.ms=500",
    "group.consumer.heartbeat.interval.ms=500",
    "offsets.topic.num.partitions=4",
];

pub struct Cluster {
    /// One for each address, also if it is not a member.
    brokers: Vec<Broker>,
    members: BTreeSet<u16>,
    /// Disks that were replaced.
    retired: Vec<QuorumReplica>,
    /// The share of [`Cluster::copied_bytes`] of processes that have ended.
    copied_earlier_bytes: u64,
    /// How many replicas each partition should have.
    pub replicas: usize,
    /// Those that must be in sync for the cluster to be well.
    pub topics: Vec<&'static str>,
    pub tools: Tools,
}

impl Cluster {
    /// A cluster without members. `set` are further settings of all brokers.
    pub fn new(program: &Path, dir: &Path, set: &[String]) -> Result<Cluster> {
        let tools = Tools::new(program, dir)?;
        let settings = [&SETTINGS.map(str::to_owned)[..], &[tools.token_setting()], set].concat();
        let brokers = (1..=BROKERS_MAX).map(|id| Broker::new(id, program, dir, &settings));
        Ok(Cluster {
            brokers: brokers.collect::<Result<_>>()?,
            members: BTreeSet::new(),
            retired: Vec::new(),
            copied_earlier_bytes: 0,
            replicas: 0,
            topics: TOPICS.map(|(name, _)| name).into(),
            tools,
        })
    }

    /// Starts `count` brokers with this program, and makes the topics with a replica on each.
    pub async fn found(&mut self, program: &Path, count: usize, founder: Peers) -> Result<()> {
        self.broker(1).peers = founder;
        for at in 0..count {
            self.brokers[at].program = program.to_owned();
            self.add()?;
        }
        self.replicas = count;
        let topic = NewTopic {
            name: TOPIC.to_owned(),
            partitions: Some(PARTITIONS),
            replication_factor: Some(count as i16),
            configs: vec![("min.insync.replicas".to_owned(), MIN_IN_SYNC.min(count).to_string())],
        };
        let create = async |cluster: &Cluster| {
            cluster.is_quorum_complete().await?;
            let mut client = cluster.connect().await?;
            if client.topic(TOPIC).await.is_err() {
                client.create_topic(&topic).await?;
            }
            // This creates the topic with the offsets.
            client.committed(&group_name(0)).await?;
            cluster.is_well().await
        };
        self.until("the brokers are ready", PATIENCE, create).await
    }

    pub fn broker(&mut self, id: u16) -> &mut Broker {
        &mut self.brokers[usize::from(id) - 1]
    }

    pub fn members(&self) -> Vec<u16> {
        self.members.iter().copied().collect()
    }

    /// The members that are neither stopped nor paused.
    pub fn running(&self) -> Vec<u16> {
        self.brokers.iter().filter(|broker| broker.can_be_hit()).map(|broker| broker.id).collect()
    }

    /// Starts another broker with an empty disk, and returns its id.
    pub fn add(&mut self) -> Result<u16> {
        let id = (1..=BROKERS_MAX).find(|id| !self.members.contains(id)).context("no address is left")?;
        if !self.members.is_empty() {
            // The founder must not found another cluster when it gets a new disk.
            self.broker(1).peers = Peers::Seeds;
        }
        self.broker(id).start()?;
        self.members.insert(id);
        Ok(id)
    }

    /// Stops a broker with SIGTERM.
    pub async fn stop(&mut self, id: u16) -> Result<()> {
        self.copied_earlier_bytes += admin::copied_bytes(id).await;
        self.broker(id).stop().await
    }

    /// Stops a broker for good. Its id may be used again.
    pub async fn remove(&mut self, id: u16) -> Result<()> {
        self.stop(id).await?;
        self.broker(id).take_disk_out()?;
        self.members.remove(&id);
        Ok(())
    }

    /// Kills a broker once the cluster can do without its disk, and starts it with an empty one. Returns where the old one is.
    pub async fn replace_disk(&mut self, id: u16) -> Result<PathBuf> {
        let disk = async |cluster: &Cluster| {
            let mut disks = cluster.connect().await?.quorum().await?.replicas.into_iter();
            disks.find(|disk| disk.id == i32::from(id)).context("it is not in the quorum")
        };
        let disk = self.until("the disk is known", PATIENCE, disk).await?;
        self.retired.push(disk);
        self.copied_earlier_bytes += admin::copied_bytes(id).await;
        self.wait_for(id, "disk-loss-safe", "safe").await?;
        let broker = self.broker(id);
        broker.kill()?;
        let old = broker.take_disk_out()?;
        broker.start()?;
        Ok(old)
    }

    /// Stops each broker in turn and calls `act` meanwhile, so that other replicas lead.
    pub async fn without_each(&mut self, mut act: impl AsyncFnMut() -> Result<()>) -> Result<()> {
        for id in self.members() {
            self.stop(id).await?;
            act().await?;
            self.broker(id).start()?;
            self.wait_until_well(PATIENCE).await?;
        }
        Ok(())
    }

    /// What the brokers have sent to replicas that were catching up.
    pub async fn copied_bytes(&self) -> u64 {
        let mut bytes = self.copied_earlier_bytes;
        for id in self.running() {
            bytes += admin::copied_bytes(id).await;
        }
        bytes
    }

    pub async fn connect(&self) -> Result<Client, ClientError> {
        Client::connect(&broker::servers(), ANSWER).await
    }

    /// The active controller.
    pub async fn controller(&mut self) -> Result<u16> {
        let ask = async |cluster: &Cluster| Ok(cluster.connect().await?.quorum().await?.leader.try_into()?);
        self.until("a controller is active", PATIENCE, ask).await
    }

    /// # Errors
    /// If a broker has ended by itself.
    pub fn check(&mut self) -> Result<()> {
        self.brokers.iter_mut().try_for_each(Broker::check)
    }

    /// Repeats `attempt` until it succeeds.
    ///
    /// # Errors
    /// Its last one after `limit`; at once if a broker ends by itself.
    pub async fn until<T>(
        &mut self,
        what: &str,
        limit: Duration,
        attempt: impl AsyncFn(&Cluster) -> Result<T>,
    ) -> Result<T> {
        let begun = Instant::now();
        loop {
            self.check()?;
            let result = attempt(self).await;
            if result.is_ok() || begun.elapsed() > limit {
                return result.with_context(|| format!("waited {limit:?} until {what}"));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Waits until a broker's answer to `GET /v1/brokers/{id}/{call}` has a `flag` that is true.
    pub async fn wait_for(&mut self, id: u16, call: &str, flag: &str) -> Result<()> {
        let path = format!("/v1/brokers/{id}/{call}");
        let ask = async |_: &Cluster| {
            let answer = admin::call(id, "GET", &path, "").await?;
            ensure!(answer[flag] == true, "{answer}");
            Ok(())
        };
        self.until(&format!("{path} says {flag}"), PATIENCE, ask).await
    }

    /// Waits until the quorum is complete, and each broker says that all partitions have a leader and all replicas in sync.
    pub async fn wait_until_well(&mut self, limit: Duration) -> Result<()> {
        self.until("the cluster is well", limit, Cluster::is_well).await
    }

    async fn is_well(&self) -> Result<()> {
        self.is_quorum_complete().await?;
        for id in &self.members {
            let known =
                Client::connect(&broker::server(*id), ANSWER).await?.cluster(Some(&self.topics)).await?;
            ensure!(
                known.brokers.len() == self.members.len(),
                "broker {id} knows {:?}",
                known.brokers.keys()
            );
            for topic in known.topics {
                for p in topic.partitions {
                    // Internal topics get replicas as brokers join.
                    let replicas = match topic.name.starts_with("__") {
                        true => p.replicas.len().min(REPLICAS).max(self.replicas),
                        false => self.replicas,
                    };
                    let is_complete = p.isr.len() == replicas && p.replicas.len() == replicas;
                    ensure!(p.leader.is_some() && is_complete, "broker {id} says of {}: {p:?}", topic.name);
                }
            }
        }
        Ok(())
    }

    /// The quorum has the current disks of the members and no others, and the largest odd number of them votes.
    async fn is_quorum_complete(&self) -> Result<()> {
        let disks = self.connect().await?.quorum().await?.replicas;
        let is_current = |disk: &QuorumReplica| {
            self.members.iter().any(|id| i32::from(*id) == disk.id)
                && self.retired.iter().all(|old| old.directory != disk.directory)
        };
        let (count, voters) = (self.members.len(), disks.iter().filter(|disk| disk.votes).count());
        ensure!(
            disks.len() == count && disks.iter().all(is_current) && voters + 1 == count.next_multiple_of(2),
            "the quorum of brokers {:?} is {disks:?}",
            self.members
        );
        Ok(())
    }
}
