//! A machine with a broker: how it starts, what it asks the controller, and how it ends.

use std::collections::BTreeMap;

use chronik_core::controller::{
    BrokerAnswer, BrokerRequest, ControllerError, Heartbeat, HeartbeatAnswer, Join, Phase,
};
use chronik_core::ids::{BrokerEpoch, DiskUuid, LeaderEpoch, Offset, TopicIdPartition};
use chronik_core::log::ReadUpTo;
use chronik_core::metadata::record::FEATURE_LEVEL;
use chronik_core::metadata::{Changes, MetadataImage};
use chronik_core::replication::IsrProposal;
use kafka_protocol::error::ResponseError;

use super::controller::Office;
use super::disruptions::copies;
use super::network::Message;
use super::observer::MIN_IN_SYNC;
use super::quorum::{disk_uuid, registration};
use super::snapshots::StoredMetadata;
use super::voters::member_id;
use super::{Cluster, Event, FAULTS_US, id, number};
use crate::disk::Disk;
use crate::env::{self, Env, Halt};
use crate::history::History;
use crate::invariants::Violation;
use crate::shell::{Broker, Partition, partition_in};
use crate::stats::{Activity, Fault};

/// A request to the controller. It is repeated until there is an answer.
pub struct Asking {
    request: BrokerRequest,
    /// What it is about, if it is a change of the in-sync replicas of a partition.
    proposal: Option<(TopicIdPartition, IsrProposal)>,
    attempt: u64,
    again_us: u64,
}

pub struct Node {
    pub env: Env,
    /// The process runs, and takes part in the quorum.
    pub is_up: bool,
    pub incarnation: u64,
    /// How many disks it has lost.
    disks_lost: u64,
    /// The id of its disk in the quorum, once that has joined.
    pub member: Option<u64>,
    pub stored: StoredMetadata,
    pub writes_snapshot: bool,
    /// Up to where it has applied the metadata.
    pub offset: u64,
    /// The term and the number of the active controller, as far as it knows.
    pub controller: Option<(u64, usize)>,
    pub office: Option<Office>,
    /// Its logs are open.
    pub broker: Option<Broker>,
    /// It has registered.
    epoch: Option<BrokerEpoch>,
    phase: Phase,
    asking: Option<Asking>,
    attempts: u64,
    pub seen: BTreeMap<TopicIdPartition, Seen>,
}

/// What was last observed of a replica.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    pub high_watermark: Offset,
    /// The epoch in which the broker leads.
    pub led: Option<LeaderEpoch>,
}

impl Node {
    pub fn new(broker: usize, is_founder: bool, mut env: Env) -> Node {
        env.name = format!("broker {}: ", id(broker));
        Node {
            env,
            is_up: false,
            incarnation: 0,
            disks_lost: 0,
            member: is_founder.then(|| member_id(broker, 0)),
            stored: StoredMetadata::default(),
            writes_snapshot: false,
            offset: 0,
            controller: None,
            office: None,
            broker: None,
            epoch: None,
            phase: Phase::Serving,
            asking: None,
            attempts: 0,
            seen: BTreeMap::new(),
        }
    }
}

impl Cluster {
    pub fn disk_of(&self, broker: usize) -> DiskUuid {
        disk_uuid(broker, self.nodes[broker].disks_lost)
    }

    /// The process starts. It needs the metadata before it opens its logs.
    pub fn start(&mut self, broker: usize) {
        let node = &mut self.nodes[broker];
        node.incarnation += 1;
        (node.is_up, node.phase, node.writes_snapshot) = (true, Phase::Serving, false);
        let incarnation = node.incarnation;
        node.env.now_us = self.now_us;
        node.env.note("start", &[broker as u64, incarnation]);
        let disk_uuid = disk_uuid(broker, node.disks_lost);
        let is_known =
            self.quorum.newest().broker(id(broker)).is_some_and(|known| known.disk_uuid == disk_uuid);
        let join = Join {
            is_restored: false,
            cluster_id: None,
            broker_id: id(broker),
            disk_uuid,
            address: String::new(),
            feature_level: FEATURE_LEVEL,
        };
        self.ask(broker, if is_known { BrokerRequest::CatchUp } else { BrokerRequest::Join(join) }, None);
        self.after(0, Event::Tick { broker, incarnation });
        let lasts_us = match self.rng.percent(30) {
            true => self.rng.between(0, 5000),
            false => self.rng.between(5000, self.life_max_us),
        };
        match self.rng.percent(20) {
            true => self.after(lasts_us, Event::Stop { broker, incarnation }),
            false => self.after(lasts_us, Event::Crash { broker, incarnation }),
        }
    }

    fn ask(
        &mut self,
        broker: usize,
        request: BrokerRequest,
        proposal: Option<(TopicIdPartition, IsrProposal)>,
    ) {
        self.nodes[broker].asking = Some(Asking { request, proposal, attempt: 0, again_us: 0 });
        self.ask_again(broker);
    }

    /// Sends the request that has no answer yet, if it is time.
    fn ask_again(&mut self, broker: usize) {
        let patience_us = self.rng.between(1500, 5000);
        let node = &mut self.nodes[broker];
        let (Some(asking), Some((_, controller))) = (&mut node.asking, node.controller) else { return };
        if asking.again_us > self.now_us {
            return;
        }
        node.attempts += 1;
        (asking.attempt, asking.again_us) = (node.attempts, self.now_us + patience_us);
        let message = Message::Ask { attempt: asking.attempt, request: asking.request.clone() };
        self.send(broker, controller, message);
    }

    /// The controller has answered. What it says is true once this broker has the metadata up to `offset`.
    pub fn answered(
        &mut self,
        broker: usize,
        attempt: u64,
        answer: Result<BrokerAnswer, ControllerError>,
        offset: u64,
    ) -> Result<(), Violation> {
        let pause_us = self.rng.between(50, 500);
        let node = &mut self.nodes[broker];
        let Some(asking) = node.asking.as_mut().filter(|asking| asking.attempt == attempt) else {
            return Ok(());
        };
        let answer = match answer {
            Err(e) if e.code == ResponseError::NotController => {
                asking.again_us = self.now_us + pause_us;
                return Ok(());
            }
            Ok(_) if node.offset < offset => {
                let incarnation = node.incarnation;
                let event = Event::Answered { broker, incarnation, attempt, answer, offset };
                self.after(100, event);
                return Ok(());
            }
            answer => answer,
        };
        let Some(Asking { proposal, .. }) = node.asking.take() else { return Ok(()) };
        match (answer, proposal) {
            (Ok(BrokerAnswer::Joined { generation, .. }), _) => {
                let member = *node.member.get_or_insert(member_id(broker, generation));
                self.quorum.members.insert(member, self.disk_of(broker));
                self.ask(broker, BrokerRequest::CatchUp, None);
            }
            (Ok(BrokerAnswer::Done), _) => return self.open(broker),
            (Ok(BrokerAnswer::Registered(epoch)), _) => node.epoch = Some(epoch),
            (Ok(BrokerAnswer::Isrs(results)), Some((tp, proposal))) if results.iter().any(Result::is_err) => {
                return self.act(broker, |broker, _| {
                    broker.isr_refused(tp, &proposal);
                    Ok(())
                });
            }
            // The next change will be based on newer metadata.
            (_, Some(_)) => {}
            // The program ends with an error, and is started again.
            (_, None) => self.end(broker, false),
        }
        Ok(())
    }

    /// The metadata has everything that was committed when the process started. Recovers the logs, and registers.
    fn open(&mut self, broker: usize) -> Result<(), Violation> {
        let node = &mut self.nodes[broker];
        let (env, incarnation) = (&mut node.env, node.incarnation);
        env.now_us = self.now_us;
        if incarnation > 1 && self.now_us < FAULTS_US && env.rng.percent(10) {
            let operations = env.rng.below(25);
            env.disk.crash_after(operations);
        }
        let mut catalog = self.catalog.clone();
        for (tp, topic) in &mut catalog {
            let partition = partition_in(self.quorum.image(node.offset), *tp);
            topic.opens_alone = partition.is_some_and(|(_, p)| p.replicas == [id(broker)]);
        }
        match Broker::start(env, &self.settings, incarnation, &catalog) {
            Ok(mut started) => {
                if let Some(state) = started.fenced.values().next() {
                    let why = state.fenced.clone().unwrap_or_default();
                    return Err(Violation::new("invariant_1_nothing_is_fenced_without_damage", why));
                }
                started.opened_with(id(broker), self.quorum.image(node.offset));
                let found = |partition: &Partition| partition.replica.log.high_watermark();
                let seen = |partition| Seen { high_watermark: found(partition), led: None };
                node.seen = started.partitions.iter().map(|(tp, partition)| (*tp, seen(partition))).collect();
                node.broker = Some(started);
            }
            Err(Halt::Crashed) => {
                env.stats.fault(Fault::CrashInRecovery);
                self.crash(broker);
                return Ok(());
            }
            Err(Halt::Violated(violation)) => return Err(violation),
        }
        let delay_us = env.rng.between(300, 4000);
        env.after(delay_us, env::Event::Segments { incarnation });
        env.after(delay_us / 2, env::Event::Evict { incarnation });
        env.after(delay_us, env::Event::Clean { incarnation });
        for tp in self.partitions() {
            let (_, log) = self.read(broker, tp, ReadUpTo::DurableEnd)?;
            self.observers.entry(tp).or_default().found(&mut self.stats, &log)?;
            // A log without other replicas commits what it has recovered.
            let (_, log) = self.read(broker, tp, ReadUpTo::HighWatermark)?;
            self.observers.entry(tp).or_default().committed(&mut self.stats, &log)?;
        }
        let registration = registration(broker, incarnation, self.disk_of(broker));
        self.ask(broker, BrokerRequest::Register(registration), None);
        Ok(())
    }

    /// What a broker does regularly.
    pub fn tick(&mut self, broker: usize) -> Result<(), Violation> {
        self.ask_again(broker);
        self.begin_snapshot(broker);
        let node = &self.nodes[broker];
        if let (Some(broker_epoch), Some((_, controller))) = (node.epoch, node.controller) {
            let (metadata_offset, phase) = (node.offset, node.phase);
            let heartbeat = Heartbeat {
                broker_id: id(broker),
                broker_epoch,
                metadata_offset,
                phase,
                feature_level: FEATURE_LEVEL,
                disk: Default::default(),
                unreachable: Default::default(),
            };
            self.send(broker, controller, Message::Heartbeat(heartbeat));
        }
        self.act(broker, |broker, env| broker.give_up_requests(env))?;
        let mut partitions = self.partitions();
        for tp in partitions.clone() {
            self.act(broker, |broker, env| broker.take_role(env, tp))?;
            if let Some((leader, epoch, fetch)) =
                self.on_broker(broker, |broker, _| Ok(broker.next_fetch(tp)))?
            {
                self.send(broker, number(leader), Message::Fetch(tp, epoch, fetch));
            }
        }
        // There is one request at a time, and each partition gets its turn.
        let first = self.now_us as usize % partitions.len();
        partitions.rotate_left(first);
        for tp in partitions {
            if let (Some(broker_epoch), None) = (self.nodes[broker].epoch, &self.nodes[broker].asking)
                && let Some((proposal, change)) =
                    self.on_broker(broker, |broker, env| Ok(broker.isr_change(env, tp)))?
            {
                let (broker_id, changes) = (id(broker), vec![change]);
                let request = BrokerRequest::ChangeIsrs { broker_id, broker_epoch, changes };
                self.ask(broker, request, Some((tp, proposal)));
                self.observe(broker)?;
            }
        }
        Ok(())
    }

    pub fn stop(&mut self, broker: usize) {
        let node = &mut self.nodes[broker];
        if node.epoch.is_some() && self.now_us < FAULTS_US {
            node.phase = Phase::Stopping;
        }
        // It does not wait longer than this for others to take over.
        let incarnation = node.incarnation;
        self.after(10_000, Event::Crash { broker, incarnation });
    }

    pub fn heartbeat_answered(&mut self, broker: usize, answer: HeartbeatAnswer) {
        let node = &mut self.nodes[broker];
        match node.phase {
            Phase::Stopping if answer.may_stop => {
                node.phase = Phase::Stopped;
                self.stats.activity(Activity::LeadershipHandedOver);
            }
            Phase::Stopped if answer.fenced => {
                self.stats.fault(Fault::CleanStop);
                self.end(broker, false);
            }
            _ => {}
        }
    }

    /// The leader of the quorum has been heard.
    pub fn heard(&mut self, broker: usize, leader: usize, term: u64, offset: u64) -> Result<(), Violation> {
        let node = &mut self.nodes[broker];
        if node.controller.is_none_or(|(known, _)| known < term) {
            node.controller = Some((term, leader));
            // It asks the new one at once.
            node.asking.iter_mut().for_each(|asking| asking.again_us = 0);
        }
        if node.office.as_ref().is_some_and(|office| office.term() < term) {
            node.office = None;
        }
        self.learn(broker, offset)
    }

    /// Applies the metadata up to here, entry by entry, or at once as from a snapshot.
    pub fn learn(&mut self, broker: usize, offset: u64) -> Result<(), Violation> {
        let known = self.nodes[broker].offset;
        let purged = self.nodes[broker].stored.purged;
        let from = if self.rng.percent(10) { offset } else { purged.max(known + 1) };
        for next in from.max(known + 1)..=offset {
            if !self.nodes[broker].is_up {
                break;
            }
            let image = self.quorum.image(next).clone();
            self.nodes[broker].offset = next;
            let changes = match next == known + 1 || next > from {
                true => self.quorum.changes(next).cloned().unwrap_or_default(),
                false => Changes::between(self.quorum.image(known), &image),
            };
            if let Some(office) = &mut self.nodes[broker].office {
                office.changed(&image, &changes);
            }
            self.act(broker, |broker, env| broker.decided(env, &image))?;
        }
        Ok(())
    }

    /// A process is to end by force, now or in the middle of what it does next.
    pub fn begin_crash(&mut self, broker: usize) {
        if !self.has_faults() && self.nodes[broker].phase == Phase::Serving {
            return;
        }
        let operations = self.rng.below(12);
        match self.has_faults() && self.rng.percent(50) {
            true => self.nodes[broker].env.disk.crash_after(operations),
            false => self.crash(broker),
        }
    }

    pub fn crash(&mut self, broker: usize) {
        let power = self.rng.percent(60);
        self.stats.fault(if power { Fault::PowerLoss } else { Fault::Kill });
        self.end(broker, power);
        if self.has_faults() && self.rng.percent(self.disk_loss_percent) && self.can_lose_its_disk(broker) {
            let node = &mut self.nodes[broker];
            (node.env.disk, node.env.history) = (Disk::default(), History::default());
            (node.disks_lost, node.offset) = (node.disks_lost + 1, 0);
            node.stored = StoredMetadata::default();
            node.member.take_if(|_| !self.settings.bugs.wiped_voter_votes);
            node.env.note("disk lost", &[broker as u64]);
            self.stats.fault(Fault::DiskLost);
        }
    }

    /// Nobody can keep records whose last disk is lost. So there must be two copies, now and after any reassignment, and no
    /// other loss that the controller does not know of.
    pub fn can_lose_its_disk(&self, broker: usize) -> bool {
        let image = self.quorum.newest();
        let survives = |tp: &TopicIdPartition| {
            partition_in(image, *tp).is_some_and(|(_, p)| copies(p).min(p.original().len()) >= MIN_IN_SYNC)
        };
        let has_its_disk =
            |n: usize| image.broker(id(n)).is_some_and(|known| known.disk_uuid == self.disk_of(n));
        !self.operators.may_leave_one_replica
            && self.catalog.keys().all(survives)
            && (0..self.nodes.len()).all(has_its_disk)
            && self.quorum_survives(broker)
    }

    /// The process ends. With `power`, so does the machine.
    fn end(&mut self, broker: usize, power: bool) {
        if self.quorum.leader.take_if(|leader| *leader == broker).is_some() {
            self.stats.fault(Fault::ControllerCrashed);
        }
        let Node { env, broker: running, incarnation, .. } = &mut self.nodes[broker];
        let mut replicas = running.iter().flat_map(|broker| broker.partitions.values());
        if replicas.any(|partition| partition.replica.log.is_truncating()) {
            self.stats.activity(Activity::TruncationInterrupted);
        }
        env.now_us = self.now_us;
        env.note(if power { "power loss" } else { "kill" }, &[broker as u64, *incarnation]);
        env.disk.crash(power, &mut env.rng, &mut env.stats);
        let node = &mut self.nodes[broker];
        (node.is_up, node.broker, node.epoch) = (false, None, None);
        (node.office, node.controller, node.asking) = (None, None, None);
        // It knows again what it has in its log, but not how much of that was committed.
        node.offset = self.rng.between(node.offset.saturating_sub(5), node.offset);
        let away_us = match self.rng.below(10) {
            0..3 => self.rng.between(50, 300),
            3..5 => self.rng.between(300, 2000),
            5..7 if self.has_long_absences && self.has_faults() => self.rng.between(20_000, 90_000),
            _ => self.rng.between(2000, 20_000),
        };
        self.after(away_us, Event::Start(broker));
    }

    /// Checks what the controller has decided, with the entry after this offset.
    pub fn check_decision(&mut self, before: u64) -> Result<(), Violation> {
        let (old, new) = (self.quorum.image(before).clone(), self.quorum.image(before + 1).clone());
        if self.trace {
            println!("{:>9} us  metadata {}", self.now_us, self.quorum.describe(before + 1));
        }
        for (n, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.epoch.is_some()) {
            let is_fenced = |image: &MetadataImage| {
                image.broker(id(n)).is_none_or(|known| known.fenced || Some(known.broker_epoch) != node.epoch)
            };
            if !is_fenced(&old) && is_fenced(&new) && node.phase != Phase::Stopped {
                self.stats.fault(Fault::BrokerSuspected);
            }
        }
        for (tp, observer) in &mut self.observers {
            observer.decided(&mut self.stats, *tp, &old, &new)?;
        }
        self.check_disruption(&old, &new)?;
        self.check_in_sync()
    }

    /// All in-sync replicas have flushed what is committed. Those that are not running will have it when they start.
    pub fn check_in_sync(&mut self) -> Result<(), Violation> {
        let image = self.quorum.newest();
        for (tp, observer) in &self.observers {
            let Some((_, partition)) = partition_in(image, *tp) else { continue };
            for id in &partition.isr {
                let node = &self.nodes[number(*id)];
                let is_current =
                    image.broker(*id).is_some_and(|known| Some(known.broker_epoch) == node.epoch);
                let log = node.broker.as_ref().and_then(|broker| broker.partitions.get(tp));
                if let Some(partition) = log.filter(|_| is_current) {
                    observer.flushed(&mut self.stats, *id, partition.replica.log.durable_end())?;
                }
            }
        }
        Ok(())
    }
}
