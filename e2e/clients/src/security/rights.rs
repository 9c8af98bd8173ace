//! Each client by each of its mechanisms, with no more rights than `kafka-acls` gives a producer or a consumer.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::Run;

use super::broker::{Secured, user_name};
use super::{Extent, Security};
use crate::PARTITIONS;
use crate::each::each;
use crate::table::{CLIENTS, Client};
use crate::tests::{Tests, WAITING};
use chronik_rig::credentials::{Identity, Mechanism};

/// Of each partition. One of them is larger than a record of TLS.
const RECORDS: u32 = 12;
/// TOPIC_AUTHORIZATION_FAILED in the words of the clients.
const DENIED: [&str; 4] = [
    "topic_authorization_failed",
    "topicauthorization",
    "topic authorization failed",
    "not authorized to access this topic",
];

impl Security<'_> {
    pub(super) fn rights(&self, broker: &Secured, extent: Extent) {
        let mut cases = Vec::new();
        for &client in self.clients {
            let (all, row) = (client.mechanisms(), CLIENTS.iter().position(|of| of.name == client.name));
            // In turn, so that each mechanism is the chosen one of some client.
            let chosen = all[row.unwrap_or(0) % all.len()];
            cases.extend(all.into_iter().map(|by| (client, by, extent == Extent::Full || by == chosen)));
        }
        cases.sort_by_key(|(.., is_full)| !is_full);
        each(WAITING, cases, |(client, mechanism, is_full)| {
            let since = Instant::now();
            let done = self.case(broker, client, mechanism, is_full).context(mechanism.name());
            self.report.add(
                "secured",
                client.name,
                since,
                done.map(|done| format!("{}: {done}", mechanism.name())),
            );
        });
    }

    fn case(&self, broker: &Secured, client: &Client, mechanism: Mechanism, is_full: bool) -> Result<String> {
        let identity = broker.user(&user_name(client, mechanism), mechanism)?;
        let tests = Tests::of_user(self.places, broker.address(mechanism), &identity, self.report)?;
        let mode = if client.modes.contains(&"idempotent") { "idempotent" } else { "plain" };
        let [topic, transactions] =
            [mode, "transactions"].map(|end| format!("{}.{}.{end}", tests.prefix, client.name));
        let mut user = User { broker, client, identity, tests, has_rights: false };
        user.write(&topic, mode).context("write")?;
        let mut done = vec!["write"];
        if is_full {
            user.group(&topic).context("group")?;
            done.push("group");
            if client.has("transact") || ["kcat", "tools"].contains(&client.name) {
                user.transact(&transactions).context("transact")?;
                done.push("transact");
            }
            user.is_denied(&topic)?;
            done.push("denied");
        }
        Ok(done.join(", "))
    }
}

struct User<'a> {
    broker: &'a Secured,
    client: &'a Client,
    identity: Identity,
    tests: Tests<'a>,
    has_rights: bool,
}

impl User<'_> {
    /// Replaces the user's rights by those that these options of `acls add` give.
    fn may_only(&mut self, options: &str) -> Result<()> {
        let user = &self.identity.user;
        if std::mem::replace(&mut self.has_rights, true) {
            self.broker.administer(&format!("acls remove --user {user}"))?;
        }
        self.broker.administer(&format!("acls add --user {user} {options}")).map(drop)
    }

    fn write(&mut self, topic: &str, mode: &str) -> Result<()> {
        self.may_only(&format!("--producer --topic {topic}"))?;
        match self.client.name {
            "kcat" => self.tests.kcat.write(topic, mode, 0, RECORDS),
            "tools" => {
                self.perf_test(topic).output()?;
                has_all(&self.broker.administer(&format!("consume --topic {topic}"))?)
            }
            _ => self.program("write", topic),
        }
    }

    fn group(&mut self, topic: &str) -> Result<()> {
        self.may_only(&format!("--consumer --topic {topic} --group {topic}.group --group {topic}.consumer"))?;
        if self.client.has("consumer-group") {
            self.program("consumer-group", topic)?;
        }
        match self.client.name {
            "kcat" => self.tests.kcat.group(topic, 0, RECORDS),
            "tools" => has_all(&self.console_consumer(topic).output()?.text()),
            _ => self.program("group", topic),
        }
    }

    /// The programs commit a group's offsets with their records, and read both back.
    fn transact(&mut self, topic: &str) -> Result<()> {
        self.may_only(&format!(
            "--producer --consumer --topic {topic} --group {topic}.group --transactional-id {topic}"
        ))?;
        match self.client.name {
            "kcat" => {
                self.tests.kcat.write(topic, "transactions", 0, RECORDS)?;
                self.tests.kcat.read_own(topic, RECORDS)
            }
            "tools" => {
                self.perf_test(topic).args(["--transactional-id", topic]).output()?;
                has_all(&self.console_consumer(topic).output()?.text())
            }
            _ => self.program("transact", topic),
        }
    }

    /// It may use the group, so that only the topic is in the way.
    fn is_denied(&mut self, own: &str) -> Result<()> {
        // One for each user, or their consumers would wait for each other in one group.
        let foreign = &format!("not-of-{}.plain", self.identity.user);
        self.broker.create(foreign, PARTITIONS)?;
        let group = format!("{foreign}.group");
        self.may_only(&format!("--producer --consumer --topic {own} --group {group}"))?;
        let (tests, kcat) = (&self.tests, &self.tests.kcat);
        let (writer, reader) = match self.client.name {
            "kcat" => (
                kcat.run(&["-v", "-P", "-t", foreign]).args([self.identity.dir.join("user")]),
                kcat.run(&["-G", &group, foreign]),
            ),
            "tools" => (self.perf_test(foreign), self.console_consumer(foreign)),
            // From 1, so that it does not try to create the topic.
            _ => (
                tests.program(self.client, "write", 1, 1)?.args([foreign]),
                tests.program(self.client, "group", 0, 1)?.args([foreign]),
            ),
        };
        let mut reader = reader.start()?;
        let refused = match self.client.name {
            // Its consumer waits without an error, also with Kafka.
            "krafka" => self.broker.logs(&["denied", foreign]),
            _ => reader.wait_for_line(&DENIED).map(drop),
        };
        refused.context("reading a foreign topic")?;
        // Its writer looks into the list of all topics, from which Kafka, too, leaves this one out.
        let words = if self.client.name == "kafka-go" { &["unknown topic"][..] } else { &DENIED };
        writer.start()?.wait_for_line(words).context("writing to a foreign topic")?;
        ensure!(
            self.broker.administer(&format!("consume --topic {foreign}"))?.is_empty(),
            "it has written to {foreign}"
        );
        Ok(())
    }

    fn program(&self, command: &str, topic: &str) -> Result<()> {
        self.tests.said(self.client, command, 0, RECORDS, &[topic.to_owned()]).map(drop)
    }

    fn perf_test(&self, topic: &str) -> Run {
        let load = ["--record-size", "100", "--throughput", "-1", "--num-records", &RECORDS.to_string()];
        self.tool("ProducerPerformance", topic).args(load)
    }

    fn console_consumer(&self, topic: &str) -> Run {
        self.tool("consumer.ConsoleConsumer", topic)
            .args(["--group", &format!("{topic}.group"), "--max-messages", &RECORDS.to_string()])
            .args(["--from-beginning", "--isolation-level", "read_committed"])
    }

    fn tool(&self, class: &str, topic: &str) -> Run {
        let tool = self.identity.apply(self.tests.places.java(&format!("org.apache.kafka.tools.{class}")));
        tool.args(["--bootstrap-server", &self.tests.bootstrap, "--topic", topic, "--command-config"])
            .args([self.identity.properties()])
    }
}

/// Whether a consumer has printed the records of `kafka-producer-perf-test`, which are capital letters.
fn has_all(printed: &str) -> Result<()> {
    let records =
        printed.lines().filter(|line| line.len() == 100 && line.bytes().all(|c| c.is_ascii_uppercase()));
    ensure!(records.count() == RECORDS as usize, "not {RECORDS} records:\n{printed}");
    Ok(())
}
