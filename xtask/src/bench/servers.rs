//! Starts and stops the servers of a benchmark: Chronik, and Apache Kafka from Maven Central.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

/// Time limit for the start of a server.
const START_TIMEOUT: Duration = Duration::from_secs(90);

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

/// A running server. Dropping this stops it, and kills it if necessary.
pub struct Server {
    command: Command,
    child: Child,
    log: PathBuf,
    /// Bootstrap address for Kafka clients.
    pub bootstrap: String,
    /// Address of Chronik's admin server.
    pub admin: Option<String>,
}

impl Server {
    /// Starts Chronik, without waiting until it is ready.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn chronik(program: &Path, dir: &Path, settings: &[String]) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let (bootstrap, admin) = (free_address()?, free_address()?);
        let mut command = Command::new(program);
        command.args(["broker", "--listen", &bootstrap, "--admin-listen", &admin, "--data-dir"]);
        command.arg(dir.join("data"));
        for setting in settings {
            command.args(["--set", setting]);
        }
        let log = dir.join("broker.log");
        Ok(Self { child: start(&mut command, &log)?, command, log, bootstrap, admin: Some(admin) })
    }

    /// The same with settings in a file. They name the listeners, of which `bootstrap` is one.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn configured(
        program: &Path,
        dir: &Path,
        settings: &[String],
        bootstrap: String,
        admin: String,
    ) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let (properties, log) = (dir.join("broker.properties"), dir.join("broker.log"));
        fs::write(&properties, settings.join("\n") + "\n")?;
        let mut command = Command::new(program);
        command.args(["broker", "--admin-listen", &admin, "--config"]).arg(properties);
        command.arg("--data-dir").arg(dir.join("data"));
        Ok(Self { child: start(&mut command, &log)?, command, log, bootstrap, admin: Some(admin) })
    }

    /// What the server has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Starts Apache Kafka, without waiting until it is ready. Formats the directory if it is new. `more`: additional
    /// properties.
    ///
    /// # Errors
    /// When it cannot be formatted or started.
    pub fn kafka(jars: &Path, dir: &Path, more: &[String]) -> Result<Self> {
        Self::kafka_node(jars, dir, 1, &[free_address()?], more)
    }

    /// Starts one node of a cluster of Kafka. `controllers`: the addresses for the quorum, one for each node from 1 on.
    fn kafka_node(
        jars: &Path,
        dir: &Path,
        id: usize,
        controllers: &[String],
        more: &[String],
    ) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let bootstrap = free_address()?;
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
        ];
        fs::write(&properties, [&settings[..], more].concat().join("\n") + "\n")?;
        // All jars, and the classes beside them.
        let class_path = format!("{0}/*:{0}", jars.display());
        if !data.join("meta.properties").exists() {
            let cluster = ["format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c"];
            let format = Command::new("java")
                .args(["-cp", &class_path, "kafka.tools.StorageTool"])
                .args(cluster)
                .arg(&properties)
                .output();
            let format = format.context("cannot run java")?;
            ensure!(
                format.status.success(),
                "formatting Kafka's directory failed: {}",
                String::from_utf8_lossy(&format.stderr)
            );
        }
        let mut command = Command::new("java");
        command.args(KAFKA_JVM).args(["-cp", &class_path, "kafka.Kafka"]).arg(&properties);
        let log = dir.join("broker.log");
        Ok(Self { child: start(&mut command, &log)?, command, log, bootstrap, admin: None })
    }

    /// The id of the process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the server is ready: Chronik according to `/readyz`, Kafka when its port accepts connections.
    ///
    /// # Errors
    /// When it exits, or is not ready within 90 s.
    pub fn wait(&mut self) -> Result<()> {
        let begun = Instant::now();
        loop {
            let ready = match &self.admin {
                Some(admin) => http_get(admin, "/readyz").is_ok(),
                None => TcpStream::connect(&self.bootstrap).is_ok(),
            };
            if ready {
                return Ok(());
            }
            self.check_alive()?;
            ensure!(
                begun.elapsed() < START_TIMEOUT,
                "the server is not ready after {START_TIMEOUT:?}; see {}",
                self.log.display()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Fails if the process has exited.
    ///
    /// # Errors
    /// Contains the last lines of its log.
    pub fn check_alive(&mut self) -> Result<()> {
        if let Some(status) = self.child.try_wait()? {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(15)..].join("\n");
            bail!("the server exited ({status}):\n{last}");
        }
        Ok(())
    }

    /// The text of Chronik's `/metrics`.
    pub fn metrics(&self) -> Option<String> {
        self.get("/metrics").ok()
    }

    /// A response of Chronik's admin server.
    ///
    /// # Errors
    /// When there is none, or its status is not 200.
    pub fn get(&self, path: &str) -> Result<String> {
        http_get(self.admin.as_ref().context("no admin server")?, path)
    }

    /// The labels of a metric of Chronik.
    pub fn labels(&self, name: &str) -> Option<String> {
        let metrics = self.metrics()?;
        let labels = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('{'))?;
        Some(labels.rsplit_once('}')?.0.replace("\",", "\", "))
    }

    /// Kills the server with SIGKILL, like a crash.
    ///
    /// # Errors
    /// When the process cannot be killed.
    pub fn crash(mut self) -> Result<()> {
        self.kill()
    }

    /// The same, for a server that will be [started again](Self::start_again).
    ///
    /// # Errors
    /// When the process cannot be killed.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Starts the server again with the same data and addresses, without waiting until it is ready.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start_again(&mut self) -> Result<()> {
        self.child = start(&mut self.command, &self.log)?;
        Ok(())
    }

    /// Stops the server and waits until it has exited.
    pub fn stop(mut self) {
        self.end();
    }

    fn end(&mut self) {
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }
        // The standard library can only send SIGKILL.
        let _ = Command::new("kill").args(["-TERM", &self.child.id().to_string()]).status();
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(30) {
            if matches!(self.child.try_wait(), Ok(Some(_))) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}

fn start(command: &mut Command, log: &Path) -> Result<Child> {
    let out = File::options().create(true).append(true).open(log)?;
    let program = command.get_program().to_owned();
    command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out);
    command.spawn().with_context(|| format!("cannot start {}", program.display()))
}

/// A free port on the loopback address.
fn free_address() -> Result<String> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string())
}

/// Different free ports on the loopback address.
///
/// # Errors
/// When there are none.
pub fn free_addresses<const N: usize>() -> Result<[String; N]> {
    let mut addresses = [const { String::new() }; N];
    for at in 0..N {
        while addresses[at].is_empty() || addresses[..at].contains(&addresses[at]) {
            addresses[at] = free_address()?;
        }
    }
    Ok(addresses)
}

/// Sends a GET request and returns the body. Any status other than 200 is an error.
fn http_get(address: &str, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("not an HTTP response")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{path}: {}", head.lines().next().unwrap_or_default());
    Ok(body.to_owned())
}

/// Starts Chronik and, with `kafka`, also Kafka, with their data in `dir`, and waits until they are ready. Returns them
/// with their names for tables.
///
/// # Errors
/// When one cannot be started.
pub fn side_by_side(
    program: &Path,
    jars: &Path,
    dir: &Path,
    settings: &[String],
    kafka: bool,
) -> Result<Vec<(&'static str, Server)>> {
    let mut brokers = vec![("Chronik", Server::chronik(program, &dir.join("chronik"), settings)?)];
    if kafka {
        brokers.push(("Kafka 4.4.0", Server::kafka(jars, &dir.join("kafka"), &[])?));
    }
    for (name, broker) in &mut brokers {
        broker.wait().context(*name)?;
    }
    Ok(brokers)
}

/// Starts `count` brokers of Chronik that form a cluster, and waits until they are ready.
///
/// # Errors
/// When one cannot be started.
pub fn chronik_cluster(program: &Path, dir: &Path, settings: &[String], count: usize) -> Result<Vec<Server>> {
    let (mut peers, mut brokers) = (Vec::new(), Vec::new());
    for id in 1..=count {
        peers.push(free_address()?);
        let mut settings = settings.to_vec();
        if count > 1 {
            settings.push(format!("broker.id={id}"));
            settings.push(format!("chronik.peer.listener={}", peers[id - 1]));
        }
        if id > 1 {
            settings.push(format!("controller.quorum.bootstrap.servers={}", peers[0]));
        }
        let mut broker = Server::chronik(program, &dir.join(format!("broker-{id}")), &settings)?;
        broker.wait().with_context(|| format!("broker {id}"))?;
        brokers.push(broker);
    }
    Ok(brokers)
}

/// Starts `count` nodes of Kafka that form a cluster, and waits until they are ready.
///
/// # Errors
/// When one cannot be started.
pub fn kafka_cluster(jars: &Path, dir: &Path, count: usize) -> Result<Vec<Server>> {
    let controllers = (0..count).map(|_| free_address()).collect::<Result<Vec<_>>>()?;
    let start = |id| Server::kafka_node(jars, &dir.join(format!("node-{id}")), id, &controllers, &[]);
    let mut nodes = (1..=count).map(start).collect::<Result<Vec<_>>>()?;
    for node in &mut nodes {
        node.wait()?;
    }
    Ok(nodes)
}

/// Starts Kafka and Chronik with their data in `dir`, and runs the program `judge` with both addresses to compare them.
/// If they differ, `dir` is kept.
///
/// # Errors
/// When a server cannot be started or exits, and with the message `complaint` when `judge` fails.
pub fn compare(
    dir: &Path,
    (jars, of_kafka): (&Path, &[String]),
    (program, of_chronik): (&Path, &[String]),
    mut judge: Command,
    complaint: &str,
) -> Result<()> {
    let mut kafka = Server::kafka(jars, &dir.join("kafka"), of_kafka)?;
    let mut chronik = Server::chronik(program, &dir.join("chronik"), of_chronik)?;
    chronik.wait().context("Chronik")?;
    kafka.wait().context("Kafka")?;
    judge.args(["--reference", &kafka.bootstrap, "--bootstrap", &chronik.bootstrap]);
    let status = judge.stdin(Stdio::null()).status()?;
    kafka.check_alive().context("Kafka")?;
    chronik.check_alive().context("Chronik")?;
    ensure!(status.success(), "{complaint}; kept: {}", dir.display());
    kafka.stop();
    chronik.stop();
    fs::remove_dir_all(dir)?;
    Ok(())
}

/// Fetches Kafka's jars from Maven Central to the target directory, unless they are already there.
///
/// # Errors
/// When Maven fails.
pub fn fetch_kafka(root: &Path, target: &Path) -> Result<PathBuf> {
    fetch(root, target, "4.4.0", &[])
}

/// The same for MirrorMaker 2. It is a client, and need not have the version of the brokers.
///
/// # Errors
/// When Maven fails.
pub fn fetch_mirror_maker(root: &Path, target: &Path) -> Result<PathBuf> {
    fetch(root, target, "4.3.1", &["--activate-profiles", "mirror"])
}

fn fetch(root: &Path, target: &Path, version: &str, options: &[&str]) -> Result<PathBuf> {
    let jars = target.join(format!("bench/kafka-{version}"));
    let pom = root.join("xtask/kafka/pom.xml");
    // This file is written after all jars have been copied. It contains the list of dependencies.
    let (stamp, list) = (jars.join("complete"), fs::read_to_string(&pom)?);
    if !fs::read_to_string(&stamp).is_ok_and(|copied| copied == list) {
        eprintln!("fetching Apache Kafka {version} from Maven Central");
        let status = Command::new("mvn")
            .args(["--quiet", "--batch-mode", "--file"])
            .arg(pom)
            .args(options)
            .arg(format!("-Dkafka.version={version}"))
            .arg("dependency:copy-dependencies")
            .arg(format!("-DoutputDirectory={}", jars.display()))
            .status()
            .context("cannot run mvn (is Maven installed?)")?;
        ensure!(status.success(), "mvn failed with {status}");
        fs::write(stamp, list)?;
    }
    Ok(jars)
}
