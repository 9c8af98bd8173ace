//! A simulated run: a broker, its clients, and everything that happens to them, determined by a seed.

mod operations;

use chronik_core::ids::{TopicId, TopicIdPartition, Uuid};
use chronik_core::metadata::image::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use chronik_core::wal::commit::max_entry_bytes;
use chronik_core::wal::format::BLOCK;
use chronik_core::wal::profile::{AckMode, PolicyKind, WalProfile};

use crate::actors::{Actors, COORDINATORS};
use crate::bugs::Bugs;
use crate::clients::Client;
use crate::cluster;
use crate::damage;
use crate::env::{Env, Event, Halt};
use crate::invariants::{self, Violation};
use crate::network::Message;
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::shell::{Broker, Settings};
use crate::stats::{Fault, Stats};
use crate::topics::{Catalog, DATA_TOPIC, Kind, Topic, partition_of};

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    pub stats: Stats,
    pub trace_hash: u64,
    pub violation: Option<Violation>,
}

struct World {
    scenario: Scenario,
    env: Env,
    settings: Settings,
    broker: Option<Broker>,
    clients: Vec<Client>,
    actors: Actors,
    catalog: Catalog,
    topics: u128,
    incarnations: u64,
    incarnations_planned: u64,
    damage_percent: u64,
    /// Whether the previous incarnation was killed, without a power loss.
    was_killed: bool,
    /// Whether this one will end with a power loss.
    power: bool,
    /// When the current clean stop started.
    stopping_since_us: Option<u64>,
}

/// The maximum duration of a clean stop.
const STOP_MAX_US: u64 = 2_000_000;

/// Runs one seed to its end, or to the first violation.
pub fn run(scenario: Scenario, seed: u64, bugs: Bugs, trace: bool) -> Report {
    if let Scenario::Replicas | Scenario::Transactions | Scenario::Maintenance = scenario {
        return cluster::run(scenario, seed, bugs, trace);
    }
    let mut world = World::new(scenario, seed, bugs, trace);
    let violation = match world.run_events() {
        Ok(()) => None,
        Err(Halt::Violated(violation)) => Some(violation),
        Err(Halt::Crashed) => Some(Violation::new("the_simulator_is_sound", "unhandled crash")),
    };
    let mut stats = world.env.stats;
    stats.virtual_us = world.env.now_us;
    Report { stats, trace_hash: world.env.trace_hash, violation }
}

pub fn settings(rng: &mut Rng, bugs: Bugs) -> Settings {
    let profile = |policy, rng: &mut Rng| WalProfile {
        policy,
        max_delay_us: rng.between(100, 3000),
        max_group_records: rng.between(2, 200),
        max_group_bytes: rng.between(4096, 100_000),
        max_queue_records: 1000,
        max_queue_bytes: 1 << 20,
        ack: AckMode::Durable,
    };
    Settings {
        file_bytes: rng.between(32, 64) * BLOCK as u64,
        max_files: rng.between(3, 6) as usize,
        in_flight: rng.between(1, 4) as usize,
        dsync: rng.percent(50),
        profiles: PolicyKind::ALL.iter().map(|policy| profile(*policy, rng)).collect(),
        cleaner_keys: rng.between(4, 30) as usize,
        keep_percent: rng.between(0, 100),
        write_errors_permille: if rng.percent(20) { 3 } else { 0 },
        bugs,
    }
}

impl World {
    fn new(scenario: Scenario, seed: u64, bugs: Bugs, trace: bool) -> World {
        let mut rng = Rng::new(seed);
        let settings = settings(&mut rng, bugs);
        let incarnations_planned = rng.between(4, 9);
        let damage_percent = if rng.percent(50) { 0 } else { 45 };
        let partitions = rng.between(1, 5);
        let clients = rng.between(2, 6) as usize;
        let mut env = Env::new(rng, trace);
        env.believes_clock = bugs.clock_believed;
        let max_batch = max_entry_bytes(settings.file_bytes) as usize;
        let clients =
            (0..clients).map(|n| Client::new(&mut env, n, settings.profiles.len(), max_batch)).collect();
        let mut world = World {
            scenario,
            env,
            settings,
            broker: None,
            clients,
            actors: Actors::default(),
            catalog: Catalog::new(),
            topics: 0,
            incarnations: 0,
            incarnations_planned,
            damage_percent,
            was_killed: false,
            power: false,
            stopping_since_us: None,
        };
        match scenario {
            Scenario::Storage => (0..partitions).for_each(|_| _ = world.new_partition()),
            Scenario::Coordinators => world.create_actors(partitions.min(3) as i32),
            Scenario::Replicas | Scenario::Transactions | Scenario::Maintenance => {}
        }
        world
    }

    /// Creates the actors, the `data` partitions that they write to, and those of the coordinators.
    fn create_actors(&mut self, data: i32) {
        for (name, kind, partitions) in [
            (DATA_TOPIC, Kind::Clients, data),
            (OFFSETS_TOPIC, Kind::Groups, COORDINATORS),
            (TRANSACTIONS_TOPIC, Kind::Transactions, COORDINATORS),
        ] {
            for index in 0..partitions {
                let topic = Topic::kept(kind, &mut self.env.rng);
                self.add_partition(partition_of(name, index), topic);
            }
        }
        self.actors = Actors::random(&mut self.env, self.clients.len(), data);
        self.clients.truncate(2);
    }

    fn add_partition(&mut self, tp: TopicIdPartition, topic: Topic) {
        self.catalog.insert(tp, topic);
        self.env.history.partition(tp).topic = Some(topic);
    }

    fn new_partition(&mut self) -> (TopicIdPartition, Topic) {
        self.topics += 1;
        let tp = TopicIdPartition { topic_id: TopicId(Uuid::from_u128(self.topics)), partition: 0 };
        let topic = Topic::draw(&mut self.env.rng);
        self.add_partition(tp, topic);
        (tp, topic)
    }

    fn run_events(&mut self) -> Result<(), Halt> {
        self.env.after(0, Event::Start);
        self.env.after(500, Event::Fetch);
        self.env.after(700, Event::WriteBack);
        match self.scenario {
            Scenario::Storage => {
                self.env.after(4000, Event::Administer);
                self.env.after(3000, Event::DeleteRecords);
            }
            Scenario::Coordinators => {
                self.env.after(1000, Event::ReadCommitted);
                self.env.after(5000, Event::SetClock);
            }
            Scenario::Replicas | Scenario::Transactions | Scenario::Maintenance => {}
        }
        for client in 0..self.clients.len() {
            self.env.after(100, Event::Send { client });
        }
        while self.incarnations <= self.incarnations_planned {
            let Some(event) = self.env.next_event() else { break };
            match self.handle(event) {
                Err(Halt::Crashed) => self.crash()?,
                other => other?,
            }
        }
        Ok(())
    }

    fn handle(&mut self, event: Event) -> Result<(), Halt> {
        let env = &mut self.env;
        let current_incarnation = self.broker.as_ref().map(|b| b.incarnation);
        let alive = |incarnation: u64| current_incarnation == Some(incarnation);
        match event {
            Event::Start => return self.start(),
            Event::Crash { incarnation } if alive(incarnation) => return self.crash(),
            Event::Stop { incarnation } if alive(incarnation) => return self.stop(incarnation),
            Event::Fetch => return self.fetch(),
            Event::Administer => return self.administer(),
            Event::DeleteRecords => return self.delete_records(),
            Event::Send { client } => self.clients[client].send(env, &self.catalog),
            Event::Timeout { client, connection, batch } => {
                self.clients[client].timed_out(env, connection, batch);
            }
            Event::Respond(request, outcome) => match self.clients.get_mut(request.client) {
                Some(client) => client.answered(env, request, outcome)?,
                None => self.actors.on_produce_response(env, request, outcome),
            },
            Event::ReadCommitted => return self.read_committed(),
            Event::Act { actor } => self.actors.act(env, actor),
            Event::ActorTimeout { actor, number } => self.actors.on_timeout(env, actor, number),
            Event::Deliver { message } => return self.deliver(message),
            Event::SetClock => {
                env.set_clock();
                let delay = env.rng.between(500, 30_000);
                env.after(delay, Event::SetClock);
            }
            Event::WriteBack => {
                if current_incarnation.is_some() {
                    env.store_clock();
                }
                let delay = env.rng.between(500, 5000);
                env.after(delay, Event::WriteBack);
                env.disk.write_back_some(&mut env.rng);
            }
            _ => {}
        }
        let Some(broker) = &mut self.broker else { return Ok(()) };
        let failed = broker.has_failed();
        match event {
            Event::Arrive(request) if alive(request.incarnation) => {
                let profile = self.clients.get(request.client).map_or(0, |client| client.profile);
                broker.produce(env, request, profile)?;
            }
            event => broker.handle(env, event)?,
        }
        if broker.has_failed() && !failed {
            // The process exits with a delay.
            let delay = env.rng.between(0, 3000);
            env.after(delay, Event::Crash { incarnation: broker.incarnation });
        }
        Ok(())
    }

    /// Delivers a message to its recipient.
    fn deliver(&mut self, message: u64) -> Result<(), Halt> {
        match (self.env.network.take(message), &mut self.broker) {
            (Some(Message::ToClient { to, response }), _) => {
                Ok(self.actors.on_response(&mut self.env, to, *response)?)
            }
            (Some(Message::ToBroker { incarnation, from, request }), Some(broker))
                if broker.incarnation == incarnation =>
            {
                broker.request_arrived(&mut self.env, from, request)
            }
            _ => Ok(()),
        }
    }

    fn start(&mut self) -> Result<(), Halt> {
        let env = &mut self.env;
        self.incarnations += 1;
        let incarnation = self.incarnations;
        env.note("start", &[incarnation]);
        if env.rng.percent(20) && incarnation > 1 {
            let operations = env.rng.below(25);
            env.disk.crash_after(operations);
        }
        env.start_clock();
        let started = Broker::start(env, &self.settings, incarnation, &self.catalog);
        let broker = match started {
            Err(Halt::Crashed) => {
                env.stats.fault(Fault::CrashInRecovery);
                return Err(Halt::Crashed);
            }
            other => other?,
        };
        let unanswered: Vec<usize> = self.clients.iter().flat_map(Client::unanswered).collect();
        invariants::started(env, &broker, &unanswered)?;
        env.incarnation = incarnation;
        self.broker = Some(broker);
        let segments = env.rng.between(300, 4000);
        env.after(segments, Event::Segments { incarnation });
        env.after(segments / 2, Event::Evict { incarnation });
        env.after(segments, Event::Clean { incarnation });
        self.schedule_end(incarnation);
        match self.scenario {
            Scenario::Storage | Scenario::Replicas | Scenario::Transactions | Scenario::Maintenance => Ok(()),
            Scenario::Coordinators => self.read_committed_everywhere(),
        }
    }

    /// Decides how and when this incarnation ends.
    fn schedule_end(&mut self, incarnation: u64) {
        let env = &mut self.env;
        let soon_again = self.was_killed && env.rng.percent(50);
        self.power = soon_again || env.rng.percent(50) || incarnation >= self.incarnations_planned;
        let lasts_us = match soon_again || env.rng.percent(20) {
            true => env.rng.between(0, 2500),
            false => env.rng.between(2000, 40_000),
        };
        match env.rng.percent(10) {
            true => env.after(lasts_us, Event::Stop { incarnation }),
            false => env.after(lasts_us, Event::Crash { incarnation }),
        }
    }

    fn stop(&mut self, incarnation: u64) -> Result<(), Halt> {
        let env = &mut self.env;
        let Some(broker) = &mut self.broker else { return Ok(()) };
        broker.stop(env)?;
        if broker.is_quiet() {
            env.stats.fault(Fault::CleanStop);
            return self.crash();
        }
        let since_us = *self.stopping_since_us.get_or_insert(env.now_us);
        if env.now_us > since_us + STOP_MAX_US {
            return Err(Violation::new("a_clean_stop_ends", "the log is not quiet").into());
        }
        env.after(200, Event::Stop { incarnation });
        Ok(())
    }

    /// Ends an incarnation, either now or after a few more disk operations.
    fn crash(&mut self) -> Result<(), Halt> {
        let env = &mut self.env;
        if let Some(broker) = &self.broker
            && !env.disk.will_crash()
            && env.rng.percent(50)
        {
            let operations = env.rng.below(6);
            env.disk.crash_after(operations);
            let delay = env.rng.between(50, 500);
            env.after(delay, Event::Crash { incarnation: broker.incarnation });
            return Ok(());
        }
        let power = self.power;
        env.note(if power { "power loss" } else { "kill" }, &[self.incarnations]);
        env.stats.fault(if power { Fault::PowerLoss } else { Fault::Kill });
        if power && self.was_killed && self.broker.is_some() {
            env.stats.fault(Fault::KillThenPowerLoss);
        }
        self.was_killed = !power;
        self.broker = None;
        self.stopping_since_us = None;
        env.incarnation = 0;
        env.disk.crash(power, &mut env.rng, &mut env.stats);
        let strikes = if env.rng.percent(self.damage_percent) { env.rng.between(1, 2) } else { 0 };
        for _ in 0..strikes {
            damage::strike(env);
        }
        // A crash during recovery can be of either kind as well.
        self.power = env.rng.percent(50);
        let delay = env.rng.between(100, 2000);
        env.after(delay, Event::Start);
        Ok(())
    }
}
