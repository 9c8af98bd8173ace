//! One run of the clients: each test of each client, one line and one count for it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use chronik_rig::process::Run;
use chronik_rig::server::Server;

use super::install::Places;
use super::kcat::Kcat;
use super::report::Report;
use super::table::Client;
use super::tools::Tools;
use super::{MORE_RECORDS, PARTITIONS, RECORDS};
use crate::each::each;
use chronik_rig::credentials::Identity;

/// Clients that wait for each other's members more than they work: so many of them at once.
pub const WAITING: usize = 4;
/// Clients that work.
const WORKING: usize = 2;

/// The topics have a prefix of their own, so that a server can see many runs.
pub struct Tests<'a> {
    pub places: &'a Places,
    pub bootstrap: String,
    /// As whom the programs connect.
    identity: Option<Identity>,
    /// A directory with further settings of the programs, in the files of an identity.
    pub settings_dir: Option<PathBuf>,
    /// Whether the server may be Kafka 4.4.0, where a commit after its timeout ends Kafka Streams.
    pub may_be_kafka: bool,
    pub prefix: String,
    /// For what programs leave on the disk.
    pub dir: PathBuf,
    pub clients: Vec<&'a Client>,
    pub kcat: Kcat,
    pub report: &'a Report,
}

impl<'a> Tests<'a> {
    pub fn new(
        places: &'a Places,
        bootstrap: &str,
        dir: PathBuf,
        clients: Vec<&'a Client>,
        report: &'a Report,
    ) -> Result<Tests<'a>> {
        let prefix = format!("t{}", SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
        let (bootstrap, kcat) = (bootstrap.to_owned(), Kcat::new(bootstrap, dir.clone()));
        Ok(Tests {
            places,
            bootstrap,
            identity: None,
            settings_dir: None,
            may_be_kafka: false,
            prefix,
            dir,
            clients,
            kcat,
            report,
        })
    }

    /// For one user on a listener with TLS. The names of topics begin with the user's.
    pub fn of_user(
        places: &'a Places,
        bootstrap: &str,
        identity: &Identity,
        report: &'a Report,
    ) -> Result<Tests<'a>> {
        let mut tests = Tests::new(places, bootstrap, identity.dir.clone(), Vec::new(), report)?;
        tests.kcat.identity = Some(identity.clone());
        Ok(Tests { identity: Some(identity.clone()), prefix: identity.user.clone(), ..tests })
    }

    /// All that needs one broker, which is restarted and killed.
    pub fn over_restarts(&mut self, broker: &mut Server, mixed: bool) {
        self.first_life();
        let report = self.report;
        if !report.outcome("stop", "SIGTERM", || broker.stop().map(drop))
            || !report.outcome("start", "", || broker.start_again().and_then(|()| broker.wait_ready()))
        {
            return;
        }
        self.read(RECORDS);
        self.group(RECORDS, 0);
        self.transact(RECORDS, MORE_RECORDS);
        // To the same topics, by new producers: offsets go on, and no old producer id is in the way.
        self.write(RECORDS, MORE_RECORDS);
        self.group(RECORDS, MORE_RECORDS);
        report.outcome("kill", "SIGKILL", || broker.kill().map(drop));
        report.outcome("start", "", || broker.start_again().and_then(|()| broker.wait_ready()));
        self.read(RECORDS + MORE_RECORDS);
        self.group(RECORDS + MORE_RECORDS, 0);
        self.transact(RECORDS + MORE_RECORDS, MORE_RECORDS);
        self.disturb(Some(broker), mixed);
        report.outcome("stop", "SIGTERM", || broker.stop().map(drop));
    }

    /// What a fresh server sees, up to its first restart.
    pub fn first_life(&mut self) {
        self.write(0, RECORDS);
        self.read(RECORDS);
        // The command line tools compute, one after another; groups mostly wait.
        std::thread::scope(|scope| {
            scope.spawn(|| self.admin());
            self.group(0, RECORDS);
            self.transact(0, RECORDS);
        });
    }

    /// Groups whose members die, and their broker.
    pub fn disturb(&self, broker: Option<&mut Server>, mixed: bool) {
        self.rebalance(broker);
        if mixed {
            self.mixed();
        }
    }

    /// What processes records exactly once, while its programs are killed, and meanwhile whatever `lose` kills.
    pub fn exactly_once(&self, lose: impl FnOnce()) {
        let (flows, counting, safe) =
            (self.begin_transforming(), self.begin_streams(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| self.transform(flows, &safe));
            scope.spawn(|| self.streams(counting, &safe));
            // Also if it panics: both would wait forever.
            let lost = catch_unwind(AssertUnwindSafe(lose));
            safe.store(true, Ordering::Relaxed);
            lost.unwrap_or_else(|panic| resume_unwind(panic));
        });
    }

    fn topics(&self, client: &Client) -> Vec<String> {
        client.modes.iter().map(|mode| format!("{}.{}.{mode}", self.prefix, client.name)).collect()
    }

    /// The client's program with the arguments that all take.
    pub fn program(&self, client: &Client, command: &str, first: u32, records: u32) -> Result<Run> {
        self.program_of(client, command, PARTITIONS, first, records)
    }

    /// The same for topics with another number of partitions.
    pub fn program_of(
        &self,
        client: &Client,
        command: &str,
        partitions: u32,
        first: u32,
        records: u32,
    ) -> Result<Run> {
        let places = self.places;
        let program = match client.name {
            "java" => places.java("chronik.clients.Main"),
            "confluent" => places.python("confluent_client.py"),
            "aiokafka" => places.python("aiokafka_client.py"),
            "kafka-python" => places.python("kafka_python_client.py"),
            "franz-go" | "sarama" | "kafka-go" => places.go(client.name),
            "kafkajs" => places.node("kafkajs_client.js"),
            "krafka" => places.rust(),
            other => bail!("{other} has no program"),
        };
        let program = match (&self.identity, &self.settings_dir) {
            (Some(identity), _) => identity.apply(program),
            (None, Some(dir)) => program.env("CLIENT_SECURITY", &dir.to_string_lossy()),
            (None, None) => program,
        };
        let numbers = [("--partitions", partitions), ("--first", first), ("--records", records)];
        let numbers = numbers.map(|(name, number)| [name.to_owned(), number.to_string()]).concat();
        Ok(program.args([command, "--bootstrap", &self.bootstrap]).args(numbers))
    }

    /// Runs the client's program and returns what it says at its end.
    pub fn said(
        &self,
        client: &Client,
        command: &str,
        first: u32,
        records: u32,
        topics: &[String],
    ) -> Result<String> {
        Ok(self.program(client, command, first, records)?.args(topics).output()?.last_line())
    }

    /// Each client writes to topics of its own. One that fails takes no further part: nobody could read its topics.
    pub fn write(&mut self, first: u32, records: u32) {
        let mut fit = Vec::new();
        for client in self.clients.clone() {
            let since = Instant::now();
            let result = match client.name {
                "tools" => Ok(None),
                "kcat" => self.kcat_writes(client, first, records).map(Some),
                _ => self.said(client, "write", first, records, &self.topics(client)).map(Some),
            };
            match result {
                Ok(None) => fit.push(client),
                Ok(Some(said)) => {
                    self.report.add("write", client.name, since, Ok(said));
                    fit.push(client);
                }
                Err(error) => {
                    self.report.add("write", client.name, since, Err(error));
                }
            }
        }
        self.clients = fit;
    }

    /// Each client reads the topics of all, as far as it has the codec.
    pub fn read(&self, records: u32) {
        let readers: Vec<_> = self.clients.iter().copied().filter(|c| c.name != "tools").collect();
        each(WORKING, readers, |client| {
            let since = Instant::now();
            let others: Vec<_> = self.clients.iter().filter(|c| c.name != "kcat").collect();
            let readable: Vec<String> = others
                .iter()
                .flat_map(|writer| self.topics(writer))
                // Batches of idempotent producers are plain ones to a reader.
                .filter(|topic| client.modes.iter().chain(&["idempotent"]).any(|mode| topic.ends_with(mode)))
                .collect();
            let result = match client.name {
                "kcat" => self.kcat_reads(client, &readable, records),
                _ => self.said(client, "read", 0, records, &readable),
            };
            self.report.add("read", client.name, since, result);
        });
    }

    /// Each client's group goes on where it has come to, in the first of the client's topics, and must find `records` new
    /// ones there; another group by the new protocol (KIP-848) does the same.
    pub fn group(&self, first: u32, records: u32) {
        let of = |command| self.having(command).into_iter().map(move |client| (command, client));
        each(WAITING, of("consumer-group").chain(of("group")).collect(), |(command, client)| {
            let since = Instant::now();
            let Some(topic) = self.topics(client).into_iter().next() else { return };
            let result = match client.name {
                "kcat" => self
                    .kcat
                    .group(&topic, first, records)
                    .map(|()| format!("group: {records} records of 1 topics")),
                _ => self.said(client, command, first, records, &[topic]),
            };
            let what = if command == "group" { command } else { "group*" };
            self.report.add(what, client.name, since, result);
        });
    }

    /// Each client's transactional producer goes on where its last incarnation was cut short.
    pub fn transact(&self, first: u32, records: u32) {
        each(WORKING, self.having("transact"), |client| {
            let since = Instant::now();
            let topic = format!("{}.{}.transactions", self.prefix, client.name);
            let result = self.said(client, "transact", first, records, &[topic]);
            self.report.add("transact", client.name, since, result);
        });
    }

    fn admin(&self) {
        each(WORKING, self.having("admin"), |client| {
            let since = Instant::now();
            let topic = format!("{}.{}.admin", self.prefix, client.name);
            let result = match client.name {
                "tools" => Tools { places: self.places, bootstrap: &self.bootstrap, topic: &topic }.run(),
                _ => self.said(client, "admin", 0, 0, &[topic]),
            };
            self.report.add("admin", client.name, since, result);
        });
    }

    /// The clients whose programs have the command.
    pub fn having(&self, command: &str) -> Vec<&'a Client> {
        self.clients.iter().copied().filter(|client| client.has(command)).collect()
    }

    fn kcat_writes(&mut self, client: &Client, first: u32, records: u32) -> Result<String> {
        for (topic, mode) in self.topics(client).iter().zip(client.modes) {
            self.kcat.write(topic, mode, first, records)?;
        }
        Ok(format!(
            "write: {} records of {} topics",
            records as usize * client.modes.len(),
            client.modes.len()
        ))
    }

    fn kcat_reads(&self, client: &Client, others: &[String], records: u32) -> Result<String> {
        let own = self.topics(client);
        own.iter().try_for_each(|topic| self.kcat.read_own(topic, records))?;
        others.iter().try_for_each(|topic| self.kcat.read(topic, PARTITIONS, records))?;
        if let Some(topic) = others.first() {
            self.kcat.metadata_and_errors(topic, PARTITIONS)?;
        }
        let count = records as usize * (own.len() + others.len() * PARTITIONS as usize);
        Ok(format!("read: {count} records of {} topics", own.len() + others.len()))
    }
}
