//! Apache Kafka from Maven Central: the reference for tests, and the peer in benchmarks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::ports::{address, free_addresses, free_ports};
use crate::process::Run;
use crate::server::Server;
use crate::workspace::{succeed, target_dir};

/// The version of the brokers.
pub const VERSION: &str = "4.4.0";

/// The artifact with the schemas of Kafka's messages.
pub const KAFKA_CLIENTS: &str = "org.apache.kafka:kafka-clients:4.4.0";

/// The JVM options of Kafka's start scripts (`kafka-server-start.sh`, `kafka-run-class.sh`).
const KAFKA_JVM: [&str; 9] = [
    "-Xms1G",
    "-Xmx1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-XX:MaxInlineLevel=15",
    "-Djava.awt.headless=true",
];

/// The JVM options for tests that need no speed: little memory, and little work for the compiler.
pub const SMALL_JVM: [&str; 3] = ["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

/// Starts Apache Kafka, without waiting until it is ready. Formats the directory if it is new. `more`: additional
/// properties.
pub fn start(jars: &Path, dir: &Path, more: &[String]) -> Result<Server> {
    start_node(jars, &KAFKA_JVM, dir, 1, &free_addresses::<1>()?, more)
}

/// The same for tests that ask it for answers, not for speed. Its JVM spends far less time on compiling.
pub fn start_reference(jars: &Path, dir: &Path, more: &[String]) -> Result<Server> {
    start_node(jars, &[&SMALL_JVM[..], &["-Xmx1G"]].concat(), dir, 1, &free_addresses::<1>()?, more)
}

/// Starts one node of a cluster of Kafka. `controllers`: the addresses for the quorum, one for each node from 1 on.
fn start_node(
    jars: &Path,
    jvm: &[&str],
    dir: &Path,
    id: usize,
    controllers: &[String],
    more: &[String],
) -> Result<Server> {
    fs::create_dir_all(dir)?;
    let [bootstrap] = free_addresses()?;
    let controller = &controllers[id - 1];
    let voters: Vec<_> = (1..).zip(controllers).map(|(id, address)| format!("{id}@{address}")).collect();
    let replicas = controllers.len();
    let data = dir.join("data");
    let properties = dir.join("server.properties");
    // Only what the number of nodes requires. Everything else has Kafka's defaults.
    let settings = [
        "process.roles=broker,controller".to_owned(),
        format!("node.id={id}"),
        format!("controller.quorum.voters={}", voters.join(",")),
        format!("listeners=PLAINTEXT://{bootstrap},CONTROLLER://{controller}"),
        "controller.listener.names=CONTROLLER".to_owned(),
        format!("log.dirs={}", data.display()),
        format!("offsets.topic.replication.factor={replicas}"),
        format!("transaction.state.log.replication.factor={replicas}"),
        "transaction.state.log.min.isr=1".to_owned(),
        format!("share.coordinator.state.topic.replication.factor={replicas}"),
        "share.coordinator.state.topic.min.isr=1".to_owned(),
    ];
    fs::write(&properties, [&settings[..], more].concat().join("\n") + "\n")?;
    // All jars, and the classes beside them.
    let class_path = format!("{0}/*:{0}", jars.display());
    if !data.join("meta.properties").exists() {
        let format =
            ["-cp", &class_path, "kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c"];
        Run::new("java")
            .args(SMALL_JVM)
            .args(format)
            .args([&properties])
            .output()
            .context("formatting Kafka's directory")?;
    }
    let java = Run::new("java").args(jvm).args(["-cp", &class_path, "kafka.Kafka"]).args([&properties]);
    Ok(Server { process: java.start_with_log(&dir.join("broker.log"))?, bootstrap, admin: None })
}

/// Starts `count` nodes of Kafka that form a cluster, and waits until they are ready.
pub fn cluster(jars: &Path, dir: &Path, count: usize) -> Result<Vec<Server>> {
    cluster_with(jars, &KAFKA_JVM, dir, count, &[])
}

/// The same with other options of the JVM, and additional properties.
pub fn cluster_with(
    jars: &Path,
    jvm: &[&str],
    dir: &Path,
    count: usize,
    more: &[String],
) -> Result<Vec<Server>> {
    let controllers = (0..count).map(|_| free_ports(1).map(address)).collect::<Result<Vec<_>>>()?;
    let start = |id| start_node(jars, jvm, &dir.join(format!("node-{id}")), id, &controllers, more);
    let mut nodes = (1..=count).map(start).collect::<Result<Vec<_>>>()?;
    for node in &mut nodes {
        node.wait_ready()?;
    }
    Ok(nodes)
}

/// Fetches Kafka's jars from Maven Central to the target directory, unless they are already there.
pub fn fetch_jars(root: &Path) -> Result<PathBuf> {
    fetch(root, VERSION, &[])
}

/// The same for MirrorMaker 2. It is a client, and need not have the version of the brokers.
pub fn fetch_mirror_maker(root: &Path) -> Result<PathBuf> {
    fetch(root, "4.3.1", &["--activate-profiles", "mirror"])
}

fn fetch(root: &Path, version: &str, options: &[&str]) -> Result<PathBuf> {
    let jars = target_dir(root).join(format!("bench/kafka-{version}"));
    let pom = root.join("e2e/rig/pom.xml");
    // This file is written after all jars have been copied. It contains the list of dependencies.
    let (stamp, list) = (jars.join("complete"), fs::read_to_string(&pom)?);
    if !fs::read_to_string(&stamp).is_ok_and(|copied| copied == list) {
        eprintln!("fetching Apache Kafka {version} from Maven Central");
        succeed(
            Command::new("mvn")
                .args(["--quiet", "--batch-mode", "--file"])
                .arg(pom)
                .args(options)
                .arg(format!("-Dkafka.version={version}"))
                .arg("dependency:copy-dependencies")
                .arg(format!("-DoutputDirectory={}", jars.display())),
        )
        .context("cannot fetch Kafka (is Maven installed?)")?;
        fs::write(stamp, list)?;
    }
    Ok(jars)
}

/// Fetches the schemas from Maven Central to the target directory, unless they are already there.
pub fn fetch_schemas(root: &Path) -> Result<PathBuf> {
    let unpacked = target_dir(root).join(KAFKA_CLIENTS.replace(':', "-"));
    let messages = unpacked.join("common/message");
    if messages.is_dir() {
        return Ok(messages);
    }
    // Another task may do the same at this moment: the directory appears when it is complete.
    let partial = unpacked.with_extension(std::process::id().to_string());
    std::fs::create_dir_all(&partial)?;
    // Without a Maven project, the plugin creates marker files in the current directory.
    succeed(
        Command::new("mvn")
            .args(["-q", "-B", "dependency:unpack", "-Dmdep.unpack.includes=common/message/*.json"])
            .arg(format!("-Dartifact={KAFKA_CLIENTS}"))
            .arg(format!("-DoutputDirectory={}", partial.display()))
            .current_dir(&partial),
    )
    .context("cannot fetch the schemas (or name a directory with --schemas)")?;
    if std::fs::rename(&partial, &unpacked).is_err() {
        std::fs::remove_dir_all(&partial)?;
        ensure!(messages.is_dir(), "{} is not complete; delete it", unpacked.display());
    }
    Ok(messages)
}
