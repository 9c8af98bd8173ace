//! Three brokers acknowledge records while disks hang, and then lose power: `ack: quorum` and `ack: replicated` keep their promises.

use anyhow::{Context, Result, ensure};
use chronik_faultfs::mount::Mounted;
use chronik_faultfs::state::CutMode;
use chronik_rig::ports::free_addresses;

use crate::batch::{Record, Writer, encode};
use crate::faults::{TestEnv, wait_until};
use crate::kafka::Connection;
use crate::process::{Broker, Spec};

const TOPIC: &str = "early";
const ALL: [usize; 3] = [0, 1, 2];

/// The fields are dropped in this order.
struct Node {
    running: Option<Broker>,
    spec: Spec,
    disk: Mounted,
}

struct Cluster {
    nodes: Vec<Node>,
    /// The offsets of the acknowledged records. The value of each is its index here.
    acknowledged: Vec<i64>,
}

/// Each broker's disk is the slow one once, and one of the two that have the records does not return in time.
pub fn quorum(env: &TestEnv) -> Result<String> {
    let mut cluster = Cluster::found(env, "quorum")?;
    for slow in ALL {
        cluster.write_and_cut(&[slow], &ALL, env.seed)?;
        cluster.start(&[slow, (slow + 1) % 3])?;
        cluster.verify().with_context(|| format!("the disk of broker {} has hung", slow + 1))?;
        cluster.start(&[(slow + 2) % 3])?;
    }
    Ok(format!("{} records, 3 power cuts", cluster.acknowledged.len()))
}

/// No disk has the records when the leader and a follower lose power.
pub fn replicated(env: &TestEnv) -> Result<String> {
    let mut cluster = Cluster::found(env, "replicated")?;
    let (leader, ..) = cluster.leader()?;
    let lost = [leader, (leader + 1) % 3];
    cluster.write_and_cut(&ALL, &lost, env.seed)?;
    cluster.start(&lost)?;
    cluster.verify()?;
    Ok(format!("{} records", cluster.acknowledged.len()))
}

impl Cluster {
    fn found(env: &TestEnv, ack: &str) -> Result<Cluster> {
        let peers = free_addresses::<3>()?;
        let mut cluster = Cluster { nodes: Vec::new(), acknowledged: Vec::new() };
        for (id, peer) in (1..).zip(&peers) {
            let (disk, mut spec) = env.on_mount_named(&format!("mount-{id}"))?;
            spec.log = env.work_dir.join(format!("broker-{id}.log"));
            let settings = [
                ("broker.id", &*id.to_string()),
                ("chronik.peer.listener", peer),
                ("chronik.expected.brokers", "3"),
                ("chronik.wal.file.bytes", "16777216"),
                ("chronik.wal.profile.high.ack", ack),
                // The leader stays where the test has found it.
                ("auto.leader.rebalance.enable", "false"),
            ];
            spec = settings.into_iter().fold(spec, |spec, (name, value)| spec.with(name, value));
            if id > 1 {
                spec = spec.with("controller.quorum.bootstrap.servers", &peers[0]);
            }
            cluster.nodes.push(Node { running: Some(spec.start()?), spec, disk });
        }
        let first = cluster.nodes[0].running.as_ref().context("broker 1")?;
        wait_until("all vote", || {
            first.get("/v1/status").is_ok_and(|it| it.replace([' ', '\n'], "").contains("Voters\":[1,2,3]"))
        })?;
        Connection::open(&first.bootstrap)?.create_topic(TOPIC, 1, &[])?;
        Ok(cluster)
    }

    /// Starts these brokers together, since none is ready without a majority.
    fn start(&mut self, nodes: &[usize]) -> Result<()> {
        for index in nodes {
            self.nodes[*index].running = Some(self.nodes[*index].spec.spawn()?);
        }
        self.nodes
            .iter_mut()
            .flat_map(|node| &mut node.running)
            .try_for_each(|broker| broker.wait_ready().map(drop))
    }

    /// Waits until a leader says where the log ends.
    fn leader(&self) -> Result<(usize, Connection, i64)> {
        let mut found = None;
        wait_until("the partition has a leader", || {
            let connections = ALL
                .into_iter()
                .filter_map(|index| Some((index, Connection::open(&self.nodes[index].spec.address()).ok()?)));
            found = connections
                .filter_map(|(index, mut it)| it.offset(TOPIC, 0, -1).ok().map(|end| (index, it, end)))
                .next();
            found.is_some()
        })?;
        found.context("no leader")
    }

    /// Writes records while the `hung` disks do nothing, and then cuts the power of the `lost` brokers.
    fn write_and_cut(&mut self, hung: &[usize], lost: &[usize], seed: u64) -> Result<()> {
        let (leader, mut connection, _) = self.leader()?;
        let leader = self.nodes[leader].running.as_ref().context("the leader")?;
        wait_until("all are in sync", || connection.in_sync(TOPIC).is_ok_and(|count| count == ALL.len()))?;
        let early = || leader.metric("chronik_wal_early_acks_total");
        let before = early()?;
        wait_until("the profile is in effect", || {
            produce(&mut connection, &mut self.acknowledged).is_ok() && early().is_ok_and(|now| now > before)
        })?;
        let disks: Vec<_> = self.nodes.iter().map(|node| node.disk.state().clone()).collect();
        let mut held = ALL.map(|index| hung.contains(&index).then(|| disks[index].lock()));
        (0..20).try_for_each(|_| produce(&mut connection, &mut self.acknowledged))?;
        for &index in lost {
            held[index].get_or_insert_with(|| disks[index].lock()).cut(CutMode::Forget, seed);
        }
        // A process ends only when the file system has answered it.
        drop(held);
        for &index in lost {
            self.nodes[index].running = None;
            disks[index].lock().power_on();
        }
        Ok(())
    }

    fn verify(&self) -> Result<()> {
        let (_, mut connection, end) = self.leader()?;
        let last = self.acknowledged.last().context("nothing is acknowledged")?;
        ensure!(
            end > *last,
            "the leader says that the log ends at {end}, but offset {last} was acknowledged"
        );

        let mut values = std::collections::BTreeMap::new();
        for (index, offset) in self.acknowledged.iter().enumerate() {
            if !values.contains_key(offset) {
                let batches = connection.fetch(TOPIC, 0, *offset)?.into_iter();
                values.extend(
                    batches.filter_map(|batch| {
                        Some((batch.base_offset, batch.records.into_iter().next()?.value?))
                    }),
                );
            }
            ensure!(
                values.get(offset) == Some(&index.to_string().into_bytes()),
                "record {index} is not at offset {offset}"
            );
        }
        Ok(())
    }
}

fn produce(leader: &mut Connection, acknowledged: &mut Vec<i64>) -> Result<()> {
    let record =
        Record { key: None, value: Some(acknowledged.len().to_string().into_bytes()), headers: Vec::new() };
    let now_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis() as i64;
    let sent = leader.send_produce(-1, vec![(TOPIC, 0, encode(&[record], Writer::PLAIN, now_ms))])?;
    let (_, _, produced) = leader.receive_produce(sent)?.pop().context("an empty response")?;
    ensure!(produced.error == 0, "a record is refused with error {}", produced.error);
    acknowledged.push(produced.base_offset);
    Ok(())
}
