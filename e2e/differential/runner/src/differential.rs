//! `cargo xtask differential`: a real Kafka and Chronik get the same requests, and must answer the same.
//! `chronik-differential` sends, reads and judges.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chronik_rig::kafka;
use chronik_rig::ports::free_addresses;
use chronik_rig::server::Server;
use chronik_rig::workspace::{build, target_dir};

use chronik_rig::place::Place;

/// Options of `cargo xtask differential`.
#[derive(clap::Args)]
pub struct Args {
    /// Only the cases of this API
    #[arg(long, value_name = "API")]
    only: Option<String>,
    /// Compare authorization: both servers get the same users and ACLs
    #[arg(long)]
    acls: bool,
    /// Compare the states that timers reach: both servers get short ones
    #[arg(long, conflicts_with_all = ["only", "acls"])]
    timers: bool,
    /// Print every request with both answers
    #[arg(long)]
    verbose: bool,
    /// Use this `chronik-differential` instead of building one
    #[arg(long)]
    differential: Option<PathBuf>,
    #[command(flatten)]
    place: Place,
}

/// For both: members join at once and get their partitions at once, few partitions of coordinators are waited
/// for, and topics are created when asked for. The last four have other defaults, or are in the file that Kafka is started
/// with.
const BOTH: [&str; 14] = [
    "auto.create.topics.enable=false",
    "group.initial.rebalance.delay.ms=0",
    "group.consumer.assignment.interval.ms=0",
    "group.share.assignment.interval.ms=0",
    "group.streams.assignment.interval.ms=0",
    "group.streams.initial.rebalance.delay.ms=0",
    "share.coordinator.state.topic.num.partitions=2",
    "share.coordinator.state.topic.replication.factor=1",
    "offsets.topic.num.partitions=2",
    "transaction.state.log.num.partitions=2",
    "offsets.topic.replication.factor=1",
    "transaction.state.log.replication.factor=1",
    "broker.session.timeout.ms=9000",
    "replica.lag.time.max.ms=30000",
];

/// For `--timers`. Ids must outlast the probes of their transactions, and a consumer's session that of its revocation.
const SHORT_TIMERS: [&str; 9] = [
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=500",
    "transaction.remove.expired.transaction.cleanup.interval.ms=500",
    "transactional.id.expiration.ms=20000",
    "producer.id.expiration.check.interval.ms=500",
    "producer.id.expiration.ms=20000",
    "offsets.retention.check.interval.ms=500",
    "group.min.session.timeout.ms=0",
    "group.consumer.min.session.timeout.ms=15000",
    "group.consumer.session.timeout.ms=15000",
];

/// Runs both servers and the comparison.
///
/// # Errors
/// When something cannot be built, fetched or started, and when Chronik answers otherwise than Kafka.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let target = target_dir(root);
    let program = args.place.program(|| build(root, "chronik"))?;
    let differential = match &args.differential {
        Some(differential) => differential.canonicalize().context("--differential")?,
        None => build(root, "chronik-differential")?,
    };
    let jars = kafka::fetch_jars(root)?;
    compile_receiver(root, &jars)?;
    let schemas = kafka::fetch_schemas(root)?;
    let dir = args.place.run_dir(&target.join("differential"))?;
    let timers = SHORT_TIMERS.into_iter().filter(|_| args.timers);
    let both: Vec<String> = BOTH.into_iter().chain(timers).map(str::to_owned).collect();
    let of_chronik = [&both[..], &args.place.set].concat();
    let of_kafka = [&both[..], &[format!("metric.reporters={RECEIVER}")]].concat();
    let mut judge = Command::new(&differential);
    judge.arg("--schemas").arg(schemas);
    if let Some(only) = &args.only {
        judge.args(["--only", only]);
    }
    if args.timers {
        judge.arg("--timers");
    }
    if args.verbose {
        judge.arg("--verbose");
    }
    if args.acls {
        return compare_acls(&dir, (&jars, of_kafka), (&program, of_chronik), judge);
    }
    let complaint = "Chronik does not answer as Kafka does";
    super::run_judge(&dir, (&jars, &of_kafka), (&program, &of_chronik), judge, complaint)
}

/// Starts both servers with users and an authorizer, and runs the comparison.
fn compare_acls(
    dir: &Path,
    (jars, mut of_kafka): (&Path, Vec<String>),
    (program, mut of_chronik): (&Path, Vec<String>),
    mut judge: Command,
) -> Result<()> {
    let (at_kafka, at_chronik, [controller]) = (free_addresses()?, free_addresses()?, free_addresses()?);
    of_kafka.extend(secured(&at_kafka, &format!(",CONTROLLER://{controller}")));
    of_kafka.extend(KAFKA_AS_ADMIN.map(str::to_owned));
    of_kafka.push(format!("controller.quorum.voters=1@{controller}"));
    of_kafka.push(format!("listener.name.controller.plain.sasl.jaas.config={}", users()));
    of_chronik.extend(secured(&at_chronik, ""));
    let mut kafka = kafka::start_reference(jars, &dir.join("kafka"), &of_kafka)?;
    let mut chronik = Server::chronik(program, &dir.join("chronik"), &of_chronik)?;
    chronik.wait_ready().context("Chronik")?;
    for address in &at_kafka {
        kafka.bootstrap.clone_from(address);
        kafka.wait_ready().context("Kafka")?;
    }
    judge.args(["--reference", &at_kafka[0], "--bootstrap", &at_chronik[0]]);
    let status = judge.args(["--acls", &at_kafka[1], &at_chronik[1]]).status()?;
    ensure!(status.success(), "Chronik does not authorize as Kafka does; kept: {}", dir.display());
    drop((kafka, chronik));
    Ok(std::fs::remove_dir_all(dir)?)
}

/// Kafka's broker and controller are clients of each other, and need rights.
const KAFKA_AS_ADMIN: [&str; 4] = [
    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
    "inter.broker.listener.name=SASL_PLAINTEXT",
    "sasl.mechanism.inter.broker.protocol=PLAIN",
    "sasl.mechanism.controller.protocol=PLAIN",
];

/// An authorizer, and a listener with SASL beside the one for anonymous clients.
fn secured([anonymous, sasl]: &[String; 2], more_listeners: &str) -> [String; 7] {
    [
        format!("listeners=PLAINTEXT://{anonymous},SASL_PLAINTEXT://{sasl}{more_listeners}"),
        format!("listener.name.sasl_plaintext.plain.sasl.jaas.config={}", users()),
        "sasl.enabled.mechanisms=PLAIN".to_owned(),
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer".to_owned(),
        "super.users=User:admin".to_owned(),
        // Members must not expire at different moments.
        "group.consumer.session.timeout.ms=3600000".to_owned(),
        "group.consumer.max.session.timeout.ms=3600000".to_owned(),
    ]
}

/// The users of `e2e/differential/src/cases/acls.rs`, with their names as passwords.
fn users() -> String {
    let single = (3..=12).flat_map(|operation| [format!("only{operation}"), format!("cluster{operation}")]);
    let names = ["admin", "alice", "nobody"].map(str::to_owned).into_iter().chain(single);
    let users: Vec<String> = names.map(|name| format!("user_{name}={name:?}")).collect();
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    format!(r#"{module} required username="admin" password="admin" {};"#, users.join(" "))
}

/// Kafka's plugin for the metrics of clients.
const RECEIVER: &str = "ClientMetricsReceiver";

fn compile_receiver(root: &Path, jars: &Path) -> Result<()> {
    let status = Command::new("javac")
        .args(["-cp", &format!("{}/*", jars.display()), "-d"])
        .arg(jars)
        .arg(root.join(format!("e2e/differential/runner/java/{RECEIVER}.java")))
        .status()
        .context("cannot run javac (is a JDK installed?)")?;
    ensure!(status.success(), "{RECEIVER}.java does not compile: {status}");
    Ok(())
}
