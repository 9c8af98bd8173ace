//! A cluster in which the partitions have fixed sizes, and moves end when a test says so.

use std::sync::Arc;

use chronik_base_protocol::ids::LeaderEpoch;
use chronik_logic_data::balance::{LEADER_RACKS, LoadReport, MODE, PartitionLoad, Usage};
use chronik_logic_data::metadata::testing::broker_ids;
use chronik_logic_data::metadata::{BrokerRegistration, ConfigResource, Impairment, LogDir, PartitionImage};

use super::super::*;
use crate::replicas::{ChosenBy, NewEpoch, manual_assignment, partition_changes};
use crate::testing::{apply, cluster, ids, registered, registration, settled, stopped, with_setting};
use crate::topics::NewPartition;
use crate::{Registration, unregister_broker};

pub const GIB: u64 = 1 << 30;
pub const MIB: u64 = 1 << 20;
const INTERVAL_MS: i64 = 30_000;

/// Brokers with disks of 100 GiB, and the topic `t`.
pub struct Model {
    pub image: MetadataImage,
    pub loads: Vec<PartitionLoad>,
    pub balancer: Balancer,
    pub now_ms: i64,
    pub moved: Vec<PlannedMove>,
    /// Changes the report of each broker.
    pub amend: fn(BrokerId, &mut LoadReport),
    /// The rates of each round differ from `loads` by up to this many percent.
    pub noise_percent: u64,
    /// Brokers that copy nothing, and say that their disks are full.
    full: BTreeSet<BrokerId>,
    enlarged: BTreeSet<BrokerId>,
}

/// Brokers from 1 on, each as its rack and its node, like `a1`. A dash is none.
fn brokers(places: &str) -> MetadataImage {
    let named = |name: &str| (name != "-").then(|| name.to_string());
    (1..).zip(places.split(' ')).fold(cluster(&[(1, None)]), |image, (id, place)| {
        let (rack, node) = place.split_at(1);
        let log_dir = Some(LogDir { path: "/data".into(), cordoned: false, node: named(node) });
        let image = if id == 1 { stopped(&image, 1) } else { image };
        registered(&image, &Registration { rack: named(rack), log_dir, ..registration(id) })
    })
}

impl Model {
    /// Each partition has its replicas, its size in GiB, and its writes in MiB/s.
    pub fn new(places: &str, partitions: &[(&[i32], u64, u64)]) -> Model {
        let (image, topic_id) = (brokers(places), ids(1)());
        let created = (0..).zip(partitions).map(|(number, p)| {
            NewPartition::new(&image, broker_ids(p.0)).unwrap().record_in(LeaderEpoch(0), topic_id, number)
        });
        let records = [MetadataRecord::Topic { name: "t".into(), topic_id }].into_iter().chain(created);
        let image = apply(&image, &Vec::from_iter(records));
        let load =
            |p: &(_, u64, u64)| PartitionLoad { bytes: p.1 * GIB, write_rate: p.2 * MIB, read_rate: 0 };
        let loads = partitions.iter().map(load).collect();
        let image = with_setting(&image, ConfigResource::BrokerDefault, MODE, "auto");
        let mut model = Model {
            image,
            loads,
            balancer: Balancer::default(),
            now_ms: 0,
            moved: Vec::new(),
            amend: |_, _| {},
            noise_percent: 0,
            full: BTreeSet::new(),
            enlarged: BTreeSet::new(),
        };
        model.report();
        model
    }

    pub fn partitions(&self) -> &[PartitionImage] {
        &self.image.topic("t").unwrap().partitions
    }

    pub fn report(&mut self) {
        let report = |id: &BrokerId| {
            let here = (0..).zip(self.partitions()).zip(&self.loads).filter(|((_, p), _)| p.isr.contains(id));
            let seen = here.map(|((number, p), load)| {
                (
                    number,
                    PartitionLoad {
                        write_rate: if p.leader == *id { self.noisy(number, load.write_rate) } else { 0 },
                        ..*load
                    },
                )
            });
            let topics = vec![(self.image.topic("t").unwrap().id, seen.collect())];
            let mut report = LoadReport {
                capacity_bytes: Some(self.capacity(*id) * GIB),
                has_rates: true,
                topics,
                ..Default::default()
            };
            (self.amend)(*id, &mut report);
            (*id, report)
        };
        self.image = self.image.with_usage(Arc::new(Usage::of(self.image.brokers().keys().map(report))));
    }

    fn noisy(&self, partition: i32, rate: u64) -> u64 {
        let random = (self.now_ms as u64 + partition as u64 * 7919).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        rate * (100 - self.noise_percent + random % (2 * self.noise_percent + 1)) / 100
    }

    /// GiB on a broker, with the replicas that are being added or removed.
    pub fn used(&self, id: BrokerId) -> u64 {
        let here = self.partitions().iter().zip(&self.loads).filter(|(p, _)| p.replicas.contains(&id));
        here.map(|(_, load)| load.bytes / GIB).sum()
    }

    pub fn disks(&self) -> Vec<u64> {
        self.image.brokers().keys().map(|id| self.used(*id)).collect()
    }

    /// How many nodes and racks each partition is on.
    pub fn spans(&self) -> Vec<(usize, usize)> {
        let span = |p: &PartitionImage| {
            // What is unknown counts as a place of its own.
            let places = |of: fn(&BrokerRegistration) -> Option<&str>| {
                BTreeSet::from_iter(
                    p.target().iter().map(|id| self.image.broker(*id).and_then(|it| of(it)).ok_or(id)),
                )
                .len()
            };
            (places(|broker| broker.node()), places(|broker| broker.rack.as_deref()))
        };
        self.partitions().iter().map(span).collect()
    }

    /// One round of the controller, with the checks that hold for all moves.
    pub fn round(&mut self) -> BalancePlan {
        self.now_ms += INTERVAL_MS;
        let (advice, spans) = (self.balancer.advise(&self.image, self.now_ms), self.spans());
        let moves = self.balancer.next_moves(&self.image, self.now_ms);
        let (records, started) = start_moves(&self.image, &self.image, &moves).unwrap();
        self.balancer.started(&self.image, &started, self.now_ms);
        self.image = apply(&self.image, &records);

        // Only repairs may ignore the limits.
        let is_repair = |one: &PlannedMove| {
            one.is_withdrawal() || one.from.iter().any(|id| self.image.broker(*id).is_none())
        };
        for one in started.iter().filter(|one| !is_repair(one)) {
            assert!(one.added().all(|id| self.used(id) * 100 <= 70 * self.capacity(id)), "{one:?}");
            let number = one.partition as usize;
            assert!(self.spans()[number] >= spans[number], "{one:?}");
            for id in one.added().chain(one.from.iter().copied().filter(|id| !one.to.contains(id))) {
                let is_involved = |p: &&PartitionImage| p.adding().chain(p.removing()).any(|it| it == id);
                assert!(
                    self.partitions().iter().filter(is_involved).count() <= 2 + advice.stalled,
                    "{one:?}"
                );
            }
        }
        self.moved.extend(started);
        advice
    }

    /// Lets the new replicas of the partitions for which `is_done` holds catch up.
    pub fn catch_up(&mut self, is_done: impl Fn(i32) -> bool) {
        let topic = self.image.topic("t").unwrap().clone();
        let moving = all_partitions(&self.image).filter(|(_, n, p)| p.reassignment.is_some() && is_done(*n));
        let in_sync = |p: &PartitionImage| {
            let can_copy = |id: &BrokerId| self.image.broker(*id).is_some() && !self.full.contains(id);
            let isr = p.replicas.iter().copied().filter(|id| p.isr.contains(id) || can_copy(id));
            PartitionImage { isr: isr.collect(), ..p.clone() }
        };
        let moving = moving.filter(|(of, ..)| of.id == topic.id);
        let records =
            partition_changes(moving, usize::MAX, |(_, _, p)| Some((in_sync(p), NewEpoch::IfNeeded)))
                .unwrap();
        self.settle(&records);
    }

    pub fn settle(&mut self, records: &[MetadataRecord]) {
        self.image = settled(&apply(&self.image, records).with_usage(Arc::default()));
        // The model's heartbeats know nothing of disks.
        let impaired = self.full.iter().filter_map(|id| self.image.broker(*id)).map(|broker| {
            MetadataRecord::Impairment {
                broker_id: broker.broker_id,
                broker_epoch: broker.broker_epoch,
                impairment: Some(Impairment::Full),
            }
        });
        self.image = apply(&self.image, &Vec::from_iter(impaired));
        self.report();
    }

    /// Runs rounds until nothing has been advised for longer than any wait. Returns the last advice.
    pub fn balance(&mut self) -> BalancePlan {
        for _ in 0..200 {
            if self.round().move_count == 0 {
                self.now_ms += REST_INTERVALS * INTERVAL_MS;
                let advice = self.round();
                if advice.move_count == 0 && advice.moving == advice.stalled {
                    return advice;
                }
            }
            self.catch_up(|_| true);
        }
        panic!("the moves do not end: {:#?}", &self.moved[self.moved.len().saturating_sub(6)..]);
    }

    pub fn copied(&self) -> u64 {
        self.moved.iter().map(|one| one.bytes_to_copy / GIB).sum()
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.image = with_setting(&self.image, ConfigResource::BrokerDefault, name, value);
        self.settle(&[]);
    }

    pub fn mark_manual(&mut self, partition: i32, is_manual: bool) {
        let id = TopicIdPartition { topic_id: self.image.topic("t").unwrap().id, partition };
        let chosen_by = if is_manual { ChosenBy::Person } else { ChosenBy::Controller };
        self.settle(&[manual_assignment(id, chosen_by)]);
    }

    /// In GiB.
    fn capacity(&self, id: BrokerId) -> u64 {
        if self.enlarged.contains(&id) { 10_000 } else { 100 }
    }

    pub fn enlarge_disk(&mut self, id: BrokerId) {
        self.enlarged.insert(id);
        self.report();
    }

    pub fn fill_disk(&mut self, id: i32) {
        self.full.insert(BrokerId(id));
        self.settle(&[]);
    }

    /// Stops and unregisters a broker, unless it has a partition's only copy.
    pub fn lose(&mut self, id: i32) {
        self.full.remove(&BrokerId(id));
        let down = stopped(&self.image, id);
        if let Ok((records, _)) = unregister_broker(&down, BrokerId(id)) {
            self.image = down;
            self.settle(&records);
        }
    }

    pub fn set_leader_racks(&mut self, racks: &str) {
        self.image = with_setting(&self.image, ConfigResource::Topic("t".into()), LEADER_RACKS, racks);
        self.settle(&[]);
    }
}
