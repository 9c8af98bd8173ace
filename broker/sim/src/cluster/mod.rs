//! Brokers with replicated partitions, the metadata quorum that they form, producers and a consumer. Records are deleted and
//! compacted. Brokers crash and stay away, disks
//! are slow, lose what was not flushed, or are lost, and the network loses, delays and reorders messages, or is cut. After a
//! while, everything is repaired, and the brokers must agree. With [`transactions`], none may stay open. With [`operators`],
//! the cluster also grows, replicas move, and brokers are taken out of service.

mod consumer;
mod controller;
mod disruptions;
mod network;
mod node;
mod observer;
mod operators;
mod producer;
mod quorum;
mod snapshots;
mod transactions;
mod voters;

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_core::compaction::Policy;
use chronik_core::controller::{BrokerAnswer, ControllerError};
use chronik_core::ids::{BrokerId, Offset, TopicIdPartition};
use chronik_core::log::{ReadUpTo, Until};

use crate::actors::Actors;
use crate::bugs::Bugs;
use crate::env::{self, Env, Halt, Outcome, Request};
use crate::invariants::Violation;
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::shell::{Broker, Refused, Settings, partition_in, replicated};
use crate::stats::{Activity, Fault, Stats};
use crate::topics::{Catalog, Kind, Topic};
use crate::world::{Report, settings};
use consumer::Consumer;
use controller::{Asked, Asker};
use network::{Letter, Links, Message, PRODUCERS};
use node::{Node, Seen};
use observer::Observer;
use operators::{OPERATORS, Operators};
use producer::Producer;
use quorum::Quorum;
use transactions::Response;

/// How long brokers crash and messages are lost.
const FAULTS_US: u64 = 150_000;
/// How long it may take after that until all brokers have the same log.
const REPAIR_MAX_US: u64 = 400_000;

/// Those of a broker are for one of its processes only.
enum Event {
    Start(usize),
    Crash {
        broker: usize,
        incarnation: u64,
    },
    /// It hands over its partitions first.
    Stop {
        broker: usize,
        incarnation: u64,
    },
    /// A broker does what it does regularly.
    Tick {
        broker: usize,
        incarnation: u64,
    },
    Arrive(Letter),
    /// The controller's answer has arrived, but not yet the metadata.
    Answered {
        broker: usize,
        incarnation: u64,
        attempt: u64,
        answer: Result<BrokerAnswer, ControllerError>,
        offset: u64,
    },
    /// The controller at this broker writes a decision.
    Write {
        at: usize,
        incarnation: u64,
        number: u64,
    },
    /// A majority has the metadata up to this offset, unless the term is over.
    Commit {
        term: u64,
        offset: u64,
    },
    Elect,
    Announce,
    /// A producer sends its batch, again or for the first time.
    Send {
        producer: usize,
        attempt: u64,
    },
    Acknowledged {
        producer: usize,
        batch: i64,
    },
    Consume,
    /// A link is cut, or all are repaired.
    Links,
    /// A disk becomes slow, or all are as usual.
    Disks,
    DeleteRecords,
    /// A broker has written its snapshot of the metadata up to this offset.
    Snapshot {
        broker: usize,
        incarnation: u64,
        offset: u64,
    },
    Operate(usize),
    Administer,
    /// The request of an operator or of the administrator reaches the controller.
    Requested(Asked),
}

struct Cluster {
    rng: Rng,
    settings: Settings,
    catalog: Catalog,
    nodes: Vec<Node>,
    quorum: Quorum,
    links: Links,
    /// How long a process runs at most, while there are faults.
    life_max_us: u64,
    /// How many crashes lose the disk, of those that may.
    disk_loss_percent: u64,
    /// Whether brokers sometimes stay away for a large part of the run.
    has_long_absences: bool,
    operators: Operators,
    lease_renewed_us: u64,
    producers: Vec<Producer>,
    /// They begin no batches meanwhile, so that old reports of followers stay as good as new ones.
    idle_us: Range<u64>,
    consumer: Consumer,
    /// Transactional producers, their environment, and the record of what all brokers have done.
    actors: Actors,
    clients: Env,
    observers: BTreeMap<TopicIdPartition, Observer>,
    agenda: BTreeMap<(u64, u64), Event>,
    events: u64,
    now_us: u64,
    batches: i64,
    stats: Stats,
    trace: bool,
}

/// Runs one seed to its end, or to the first violation.
pub fn run(scenario: Scenario, seed: u64, bugs: Bugs, trace: bool) -> Report {
    let mut cluster = match Cluster::new(scenario, seed, bugs, trace) {
        Ok(cluster) => cluster,
        Err(violation) => {
            return Report { stats: Stats::default(), trace_hash: 0, violation: Some(violation) };
        }
    };
    let violation = cluster.run_events(scenario).err();
    let mut stats = cluster.stats;
    let mut trace_hash = cluster.rng.next();
    for env in cluster.nodes.iter().map(|node| &node.env).chain([&cluster.clients]) {
        stats.add(&env.stats);
        trace_hash = trace_hash.rotate_left(7) ^ env.trace_hash;
    }
    stats.virtual_us = cluster.now_us;
    Report { stats, trace_hash, violation }
}

/// A topic with a replica on each broker that founds the cluster.
fn replicated_topic(kind: Kind, rng: &mut Rng) -> Topic {
    Topic { is_replicated: true, ..Topic::kept(kind, rng) }
}

/// The topic of plain producers. If it is compacted, that happens several times while a broker is away.
fn data_topic(rng: &mut Rng) -> Topic {
    let topic = replicated_topic(Kind::Clients, rng);
    Topic {
        compact: rng.percent(70),
        segment_ms: rng.between(200, 2000) as i64,
        delete_retention_ms: rng.between(100, 2000) as i64,
        compaction: Policy { min_dirty_ratio: 0.0, min_lag_ms: 0, ..topic.compaction },
        ..topic
    }
}

fn id(broker: usize) -> BrokerId {
    BrokerId(broker as i32 + 1)
}

fn number(id: BrokerId) -> usize {
    id.0 as usize - 1
}

impl Cluster {
    fn new(scenario: Scenario, seed: u64, bugs: Bugs, trace: bool) -> Result<Cluster, Violation> {
        let mut rng = Rng::new(seed);
        let settings = settings(&mut rng, bugs);
        let is_transactional = scenario == Scenario::Transactions;
        let catalog = match is_transactional {
            true => transactions::catalog(&mut rng),
            false => Catalog::from([(replicated(), data_topic(&mut rng))]),
        };
        let (mut founders, mut brokers, mut life_max_us) = (3, 3, 60_000);
        let disk_loss_percent = if is_transactional { 8 } else { [8, 50, 100][rng.index(3)] };
        let mut operators = Operators::default();
        if scenario == Scenario::Maintenance {
            founders = if rng.percent(50) { 1 } else { 3 };
            brokers = if rng.percent(80) { 4 } else { 5 };
            life_max_us = rng.between(50_000, 200_000);
            operators.may_leave_one_replica = rng.percent(40);
        }
        let nodes =
            (0..brokers).map(|n| Node::new(n, n < founders, Env::new(Rng::new(rng.next()), trace))).collect();
        let producers = if is_transactional { 0 } else { rng.between(1, 4) as i64 };
        let producers = (0..producers).map(|n| Producer::new(n + 1, &mut rng)).collect();
        let mut clients = Env::new(Rng::new(rng.next()), trace);
        let actors = match is_transactional {
            true => transactions::producers(&mut clients, &catalog),
            false => Actors::default(),
        };
        let idle_from_us = rng.between(30_000, FAULTS_US);
        Ok(Cluster {
            settings,
            nodes,
            quorum: Quorum::found(&catalog, founders)?,
            life_max_us,
            disk_loss_percent,
            has_long_absences: rng.percent(40),
            operators,
            lease_renewed_us: 0,
            links: Links::default(),
            producers,
            idle_us: idle_from_us..idle_from_us + 35_000,
            consumer: Consumer::default(),
            actors,
            clients,
            observers: catalog.iter().map(|(tp, topic)| (*tp, Observer::of(topic))).collect(),
            catalog,
            agenda: BTreeMap::new(),
            events: 0,
            now_us: 0,
            batches: 0,
            stats: Stats::default(),
            trace,
            rng,
        })
    }

    fn after(&mut self, delay_us: u64, event: Event) {
        self.events += 1;
        self.agenda.insert((self.now_us + delay_us, self.events), event);
    }

    fn partitions(&self) -> Vec<TopicIdPartition> {
        self.catalog.keys().copied().collect()
    }

    fn has_faults(&self) -> bool {
        self.now_us < FAULTS_US
    }

    fn run_events(&mut self, scenario: Scenario) -> Result<(), Violation> {
        for broker in 0..self.nodes.len() {
            let delay_us = if self.votes(broker) { 0 } else { self.rng.between(2000, 25_000) };
            self.after(delay_us, Event::Start(broker));
            self.nodes[broker].env.after(700, env::Event::WriteBack);
        }
        for producer in 0..self.producers.len() {
            self.after(1000, Event::Send { producer, attempt: 0 });
        }
        self.after(100, Event::Elect);
        self.after(500, Event::Announce);
        self.after(1000, Event::Consume);
        self.after(10_000, Event::Links);
        self.after(15_000, Event::Disks);
        if !self.producers.is_empty() && self.rng.percent(60) {
            self.after(20_000, Event::DeleteRecords);
        }
        if scenario == Scenario::Maintenance {
            self.after(10_000, Event::Administer);
            (0..OPERATORS).for_each(|operator| self.after(15_000, Event::Operate(operator)));
        }
        while let Some(((at_us, _), _)) = self.agenda.first_key_value() {
            let at_us = *at_us;
            let all = self.nodes.iter().map(|node| &node.env).enumerate().chain([(PRODUCERS, &self.clients)]);
            let due = all.filter_map(|(n, env)| Some((env.next_at_us()?, n)));
            match due.min().filter(|(env_at_us, _)| *env_at_us <= at_us) {
                Some((_, PRODUCERS)) => self.handle_of_clients()?,
                Some((_, broker)) => self.handle_of_broker(broker)?,
                None => {
                    let Some((_, event)) = self.agenda.pop_first() else { break };
                    self.now_us = at_us;
                    self.handle(event)?;
                }
            }
            if !self.has_faults() && self.agree() {
                return self.compare();
            }
            if self.now_us > FAULTS_US + REPAIR_MAX_US {
                return Err(self.disagreement());
            }
        }
        Ok(())
    }

    /// Whether everything is acknowledged, every replica has all of it, and no operation is unfinished.
    fn agree(&self) -> bool {
        self.producers.iter().all(|producer| producer.batch.is_none())
            && self.catalog.keys().all(|tp| self.agree_about(*tp))
            && self.open_transactions().is_empty()
            && self.is_settled()
    }

    fn is_settled(&self) -> bool {
        self.voters_are_settled() && self.left_over().is_none() && self.quorum.newest().lease().is_none()
    }

    fn agree_about(&self, tp: TopicIdPartition) -> bool {
        let image = self.quorum.newest();
        let Some((_, partition)) = partition_in(image, tp) else { return false };
        let leader = self.nodes.iter().find_map(|node| {
            let broker = node.broker.as_ref().filter(|broker| broker.led_epoch(tp).is_some())?;
            Some(broker.partitions.get(&tp)?.replica.log.log_end())
        });
        let is_consumed = tp != replicated() || Some(self.consumer.position) == leader;
        let deletion_committed = self.observers.get(&tp).map_or(0, |observer| observer.deletion_committed);
        let has_its_share = |(n, node): (usize, &Node)| {
            let here = node.broker.as_ref().and_then(|broker| broker.partitions.get(&tp));
            here.is_some_and(|here| match partition.replicas.contains(&id(n)) {
                true => {
                    let log = &here.replica.log;
                    Some(log.high_watermark()) == leader && log.log_start() >= deletion_committed
                }
                false => here.replica.log.log_end() == 0,
            })
        };
        let stays_in_sync =
            |id: &BrokerId| partition.isr.contains(id) && !image.maintenance(*id).decommissioning;
        leader.is_some()
            && is_consumed
            && partition.reassignment.is_none()
            && partition.replicas.iter().all(stays_in_sync)
            && self.nodes.iter().enumerate().all(has_its_share)
    }

    /// What is still not as it should be, long after all faults.
    fn disagreement(&self) -> Violation {
        match self.catalog.keys().find(|tp| !self.agree_about(**tp)) {
            None if !self.is_settled() => {
                let (voters, lease) = (&self.quorum.voters, self.quorum.newest().lease());
                let what = format!("voters {voters:x?}, lease {lease:?}, left over {:?}", self.left_over());
                Violation::new("invariant_15_after_repairs_all_operations_end", what)
            }
            None => Violation::new("no_transaction_hangs", self.open_transactions().join(", ")),
            Some(tp) => {
                let partition = partition_in(self.quorum.newest(), *tp).map(|(_, partition)| partition);
                let what = format!("{tp}: {partition:?}");
                Violation::new("invariant_15_after_repairs_all_replicas_agree", what)
            }
        }
    }

    /// At the end, all logs are the same.
    fn compare(&mut self) -> Result<(), Violation> {
        for tp in self.partitions() {
            let replicas = partition_in(self.quorum.newest(), tp).map(|(_, p)| p.replicas.clone());
            for broker in replicas.into_iter().flatten().map(number) {
                let (log_start, log) = self.read(broker, tp, ReadUpTo::HighWatermark)?;
                self.observers.entry(tp).or_default().has_all(&mut self.stats, log_start, &log)?;
            }
        }
        self.compare_transactions()
    }

    /// The start of a replica's log, and its batches.
    fn read(
        &mut self,
        broker: usize,
        tp: TopicIdPartition,
        up_to: ReadUpTo,
    ) -> Result<(Offset, Vec<observer::Stored>), Violation> {
        self.on_broker(broker, |broker, env| {
            let Some(partition) = broker.partitions.get(&tp) else { return Ok((0, Vec::new())) };
            let log_start = partition.replica.log.log_start();
            Ok((log_start, observer::read(env, broker, tp, log_start, up_to)?))
        })
    }

    /// Lets a broker do something. If its disk crashes meanwhile, so does the broker.
    fn on_broker<T: Default>(
        &mut self,
        broker: usize,
        act: impl FnOnce(&mut Broker, &mut Env) -> Result<T, Halt>,
    ) -> Result<T, Violation> {
        let node = &mut self.nodes[broker];
        node.env.now_us = self.now_us;
        let Some(running) = &mut node.broker else { return Ok(T::default()) };
        // Transactions concern several brokers, so there is one record of them. Other things are checked for each broker.
        let is_shared = self.producers.is_empty();
        if is_shared {
            self.clients.history.exchange(&mut node.env.history);
        }
        let acted = act(running, &mut node.env);
        if is_shared {
            self.clients.history.exchange(&mut node.env.history);
        }
        match acted {
            Ok(result) => Ok(result),
            Err(Halt::Crashed) => {
                self.crash(broker);
                Ok(T::default())
            }
            Err(Halt::Violated(violation)) => Err(violation),
        }
    }

    /// The same, and checks what has come of it.
    fn act(
        &mut self,
        broker: usize,
        act: impl FnOnce(&mut Broker, &mut Env) -> Result<(), Halt>,
    ) -> Result<(), Violation> {
        self.on_broker(broker, act)?;
        self.observe(broker)
    }

    fn handle_of_broker(&mut self, broker: usize) -> Result<(), Violation> {
        let env = &mut self.nodes[broker].env;
        let Some(event) = env.next_event() else { return Ok(()) };
        self.now_us = env.now_us;
        if let env::Event::WriteBack = event {
            env.disk.write_back_some(&mut env.rng);
            let delay_us = env.rng.between(500, 5000);
            env.after(delay_us, event);
            return Ok(());
        }
        match self.response_of(broker, event) {
            Some(response) => self.respond(response),
            None => self.act(broker, |broker, env| broker.handle(env, event)),
        }
    }

    /// Compares what a broker has done with what it may do.
    fn observe(&mut self, broker: usize) -> Result<(), Violation> {
        if self.nodes[broker].broker.as_ref().is_some_and(Broker::has_failed) {
            self.crash(broker);
            return Ok(());
        }
        for tp in self.partitions() {
            self.observe_replica(broker, tp)?;
        }
        // What is committed now may have been waited for.
        self.on_broker(broker, |broker, env| broker.release(env))?;
        let Some(running) = &mut self.nodes[broker].broker else { return Ok(()) };
        let (answered, outgoing) = (running.take_answered(), running.take_outgoing());
        for tp in self.partitions() {
            self.observe_replica(broker, tp)?;
        }
        for (tp, offset, request) in answered {
            self.acknowledge(tp, offset, request)?;
        }
        for (to, message) in outgoing {
            self.send(broker, number(to), Message::Transaction(message));
        }
        Ok(())
    }

    fn observe_replica(&mut self, broker: usize, tp: TopicIdPartition) -> Result<(), Violation> {
        let Node { broker: Some(running), seen, .. } = &mut self.nodes[broker] else { return Ok(()) };
        let Some(partition) = running.partitions.get(&tp) else { return Ok(()) };
        let (led, log) = (running.led_epoch(tp), &partition.replica.log);
        let high_watermark = log.high_watermark();
        let now = Seen { high_watermark, led: led.or(seen.get(&tp).and_then(|seen| seen.led)) };
        let before = seen.insert(tp, now).unwrap_or_default();
        if log.is_being_replaced() {
            // The replica has moved away, or is copied anew.
            return Ok(());
        }
        if led.is_some() {
            let committed = &mut self.observers.entry(tp).or_default().deletion_committed;
            *committed = partition.replica.committed_start().max(*committed);
        }
        Observer::moved(&mut self.stats, before.high_watermark, high_watermark, led.and(running.known(tp)))?;
        if high_watermark > before.high_watermark {
            let log = self.on_broker(broker, |broker, env| {
                let log_start = broker.partitions.get(&tp).map_or(0, |p| p.replica.log.log_start());
                let from = before.high_watermark.max(log_start);
                observer::read(env, broker, tp, from, ReadUpTo::HighWatermark)
            })?;
            self.observers.entry(tp).or_default().committed(&mut self.stats, &log)?;
            self.record(tp, &log)?;
            self.check_in_sync()?;
        }
        if let Some(epoch) = led
            && before.led != led
        {
            self.observers.entry(tp).or_default().leads(&mut self.stats, epoch, id(broker))?;
            let (log_start, log) = self.read(broker, tp, ReadUpTo::DurableEnd)?;
            let is_newest = self.leads_newest(broker, tp);
            let observer = self.observers.entry(tp).or_default();
            match is_newest {
                true => observer.has_all(&mut self.stats, log_start, &log)?,
                false => observer.found(&mut self.stats, &log)?,
            }
            let partition =
                self.nodes[broker].broker.as_ref().and_then(|running| running.partitions.get(&tp));
            if let Some(partition) = partition.filter(|_| is_newest) {
                observer.knows_producers(&mut self.stats, partition.replica.log.producers())?;
            }
        }
        Ok(())
    }

    /// A producer's batch is as safe as it wanted.
    fn acknowledge(
        &mut self,
        tp: TopicIdPartition,
        offset: Offset,
        request: Request,
    ) -> Result<(), Violation> {
        self.stats.activity(Activity::Acknowledgement);
        let Some(producer) = self.producers.get(request.client) else {
            return self.respond(Response::Produced(request, Outcome::Stored));
        };
        let batch = request.batch as i64;
        let observer = self.observers.entry(tp).or_default();
        if producer.until == Until::Committed {
            observer.promised(offset, batch)?;
        }
        if !self.is_lost() {
            let delay_us = self.rng.between(50, 500);
            self.after(delay_us, Event::Acknowledged { producer: request.client, batch });
        }
        Ok(())
    }

    /// Whether a broker leads, and nobody was elected since. It may learn late that it was.
    fn leads_newest(&self, broker: usize, tp: TopicIdPartition) -> bool {
        let led = self.nodes[broker].broker.as_ref().and_then(|broker| broker.led_epoch(tp));
        let newest = partition_in(self.quorum.newest(), tp);
        newest.is_some_and(|(_, partition)| led == Some(partition.leader_epoch))
    }

    fn is_running(&self, broker: usize, incarnation: u64) -> bool {
        self.nodes[broker].is_up && self.nodes[broker].incarnation == incarnation
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Start(broker) => {
                self.restore(broker)?;
                self.start(broker);
            }
            Event::Crash { broker, incarnation } if self.is_running(broker, incarnation) => {
                self.begin_crash(broker);
            }
            Event::Stop { broker, incarnation } if self.is_running(broker, incarnation) => self.stop(broker),
            Event::Tick { broker, incarnation } if self.is_running(broker, incarnation) => {
                self.tick(broker)?;
                let delay_us = self.rng.between(150, 1200);
                self.after(delay_us, Event::Tick { broker, incarnation });
            }
            Event::Arrive(letter) => {
                if let Some(letter) = self.arrive(letter) {
                    self.deliver(letter)?;
                }
            }
            Event::Answered { broker, incarnation, attempt, answer, offset }
                if self.is_running(broker, incarnation) =>
            {
                self.answered(broker, attempt, answer, offset)?;
            }
            Event::Write { at, incarnation, number } if self.is_running(at, incarnation) => {
                self.write(at, number);
            }
            Event::Commit { term, offset } => self.commit(term, offset)?,
            Event::Elect => self.watch_controller()?,
            Event::Announce => self.announce_again()?,
            Event::Send { producer, attempt } => self.produce(producer, attempt),
            Event::Acknowledged { producer, batch } => {
                let pause_us = self.rng.between(0, 1500);
                let next = self.producers[producer].acknowledged(batch);
                next.into_iter().for_each(|attempt| self.after(pause_us, Event::Send { producer, attempt }));
            }
            Event::Consume => self.consume()?,
            Event::Links => {
                self.links.repair();
                if self.has_faults() && self.rng.percent(60) {
                    self.links.cut(self.nodes.len(), &mut self.rng, &mut self.stats);
                }
                let delay_us = self.rng.between(2000, 20_000);
                self.after(delay_us, Event::Links);
            }
            Event::Disks => {
                self.nodes.iter_mut().for_each(|node| node.env.slowness = 1);
                if self.has_faults() && self.rng.percent(40) {
                    let broker = self.rng.index(self.nodes.len());
                    self.nodes[broker].env.slowness = 20;
                    self.stats.fault(Fault::SlowDisk);
                }
                let delay_us = self.rng.between(5000, 20_000);
                self.after(delay_us, Event::Disks);
            }
            Event::DeleteRecords => self.delete_records()?,
            Event::Snapshot { broker, incarnation, offset } if self.is_running(broker, incarnation) => {
                self.nodes[broker].writes_snapshot = false;
                self.snapshot_written(broker, offset);
            }
            Event::Operate(operator) => self.operate(operator)?,
            Event::Administer if self.has_faults() => self.administer(),
            Event::Requested(asked) => self.quorum.leader.map_or(Ok(()), |at| self.asked(at, asked))?,
            _ => {}
        }
        Ok(())
    }

    fn deliver(&mut self, Letter { from, to, message, .. }: Letter) -> Result<(), Violation> {
        match message {
            Message::Committed { term, purged, offset } => {
                self.store(to, offset, purged);
                self.heard(to, from, term, offset)
            }
            Message::Ask { attempt, request } => {
                let request = controller::Request::Broker(request);
                self.asked(to, Asked { asker: Asker::Broker { from, attempt }, request })
            }
            Message::Decided { attempt, answer, offset } => self.answered(to, attempt, answer, offset),
            Message::Heartbeat(heartbeat) => self.heartbeat(to, from, heartbeat),
            Message::HeartbeatAnswer(answer) => {
                self.heartbeat_answered(to, answer);
                Ok(())
            }
            Message::Fetch(tp, epoch, fetch) => {
                self.observers.entry(tp).or_default().heard.insert((id(from), epoch));
                let answer =
                    self.on_broker(to, |broker, env| broker.fetched(env, tp, (id(from), epoch), fetch))?;
                self.observe(to)?;
                if let Some(answer) = answer {
                    self.send(to, from, Message::FetchAnswer(tp, answer));
                }
                Ok(())
            }
            Message::FetchAnswer(tp, answer) => {
                self.act(to, |broker, env| broker.fetch_answered(env, tp, answer))
            }
            Message::Transaction(message) => {
                self.act(to, |broker, env| broker.peer_message(env, id(from), message))
            }
            Message::Produce { bytes, request, until } => {
                let answer = self.on_broker(to, |broker, env| {
                    Ok(Some(broker.produce_replicated(env, &bytes, request, until)?))
                })?;
                // An attempt that the producer has given up may arrive long after later batches.
                let is_current = self.producers[request.client].attempt == request.connection;
                if let Some(Err(Refused::ByTheLog(why))) = &answer
                    && is_current
                    && self.leads_newest(to, replicated())
                {
                    return Err(Violation::new("invariant_9_producer_state_survives", why));
                }
                let producer = &mut self.producers[request.client];
                if answer != Some(Ok(())) && producer.attempt == request.connection {
                    // It asks another broker.
                    producer.attempt += 1;
                    let (delay_us, attempt) = (self.rng.between(100, 900), producer.attempt);
                    self.after(delay_us, Event::Send { producer: request.client, attempt });
                }
                self.observe(to)
            }
        }
    }

    fn produce(&mut self, number: usize, attempt: u64) {
        let has_faults = self.has_faults();
        let producer = &mut self.producers[number];
        if attempt != producer.attempt {
            return;
        }
        let (batch, bytes) = match &producer.batch {
            Some((batch, _, bytes)) => {
                producer.target = self.rng.index(self.nodes.len());
                (*batch, bytes.clone())
            }
            None if self.idle_us.contains(&self.now_us) => {
                return self.after(self.idle_us.end - self.now_us, Event::Send { producer: number, attempt });
            }
            None if has_faults => {
                self.batches += 1;
                if producer.until == Until::Committed {
                    self.observers.entry(replicated()).or_default().sent(self.batches);
                }
                (self.batches, producer.build(self.batches, &mut self.rng))
            }
            None => return,
        };
        producer.attempt += 1;
        let (attempt, until, to) = (producer.attempt, producer.until, producer.target);
        let request = Request { client: number, connection: attempt, incarnation: 0, batch: batch as usize };
        self.send(PRODUCERS, to, Message::Produce { bytes, request, until });
        let timeout_us = self.rng.between(1500, 9000);
        self.after(timeout_us, Event::Send { producer: number, attempt });
    }

    /// Deletes records at the leader, which may still be missing on others.
    fn delete_records(&mut self) -> Result<(), Violation> {
        let delay_us = self.rng.between(2000, 30_000);
        self.after(delay_us, Event::DeleteRecords);
        let leads =
            |n: &usize| self.nodes[*n].broker.as_ref().is_some_and(|b| b.led_epoch(replicated()).is_some());
        let Some(leader) = (0..self.nodes.len()).find(leads).filter(|_| self.has_faults()) else {
            return Ok(());
        };
        let up_to = self.nodes[leader].seen.get(&replicated()).map_or(0, |seen| seen.high_watermark);
        let observer = self.observers.entry(replicated()).or_default();
        let from = if self.rng.percent(30) { up_to } else { observer.deleted.min(up_to) };
        let up_to = self.rng.between(from as u64, up_to as u64) as Offset;
        observer.deleted = observer.deleted.max(up_to);
        self.act(leader, |broker, env| broker.delete_before(env, replicated(), up_to))
    }
}
