//! `chronik dev-cluster`: runs several brokers as processes on this machine, for development and tests.
//!
//! The data directory has a directory for each broker, `broker-1` and so on, with its `data`, its `log`, its process id in
//! `pid` while it runs, and a file `restart`, by which `chronik dev-cluster restart` sends its request to the
//! command that runs the brokers.

mod member;

use std::ffi::OsString;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use chronik_client::Client;
use chronik_node_config::{BrokerArgs, Config, HostPort, ProcessContext, default_data_dir};
use chronik_server_kafka::build_info::{IS_UNOPTIMISED, unoptimised_warning};
use chronik_server_startup::Signals;
use chronik_store_disk::directory::identity;
use chronik_store_disk::directory::identity::IdentityError;
use clap::{Args, Subcommand};

use self::member::{Change, Member, RESTART};
use super::{count, note, runtime};

/// Run several brokers on this machine, for development and tests
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct DevClusterArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Args)]
struct ClusterArgs {
    /// Number of brokers; at least as many as already have data in --data-dir
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u16).range(1..=100))]
    brokers: u16,
    /// Address of the first broker for Kafka clients; the others use the next ports
    ///
    /// Each broker also listens on 127.0.0.1: at its port plus 100 for other brokers, and plus 200 for health checks and metrics.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9092", value_parser = HostPort::parse)]
    listen: HostPort,
    /// Directory for the brokers' data, logs and process ids [default: ~/.local/share/chronik-dev-cluster, or
    /// /var/lib/chronik-dev-cluster for root]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Set any configuration key of all brokers; can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    set: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a broker that has exited, or restart a running one
    Restart {
        /// Id of the broker
        broker: u16,
        /// Data directory of the running cluster, if it was started with one
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Run a broker that exits when its parent process does
    #[command(hide = true)]
    Member {
        parent: i32,
        #[arg(last = true)]
        arguments: Vec<OsString>,
    },
}

/// How often to look for brokers that have ended, are ready, or are to be started again.
const TICK: Duration = Duration::from_millis(50);
/// How long the brokers of a command that was killed may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a broker that is ready may take to describe the quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time, the user is told which brokers are not ready.
const SLOW_START_AFTER: Duration = Duration::from_secs(10);
const PEER_PORTS: u16 = 100;
const ADMIN_PORTS: u16 = 200;

/// Runs `chronik dev-cluster`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user, which includes the last lines of the log of a broker that does not start.
pub fn run(args: DevClusterArgs) -> Result<()> {
    match args.command {
        None => {
            let ClusterArgs { brokers, listen, data_dir, set } = args.cluster;
            let cluster = Cluster { brokers, listen, dir: dir_or_default(data_dir)?, set };
            runtime()?.block_on(cluster.run())
        }
        Some(Command::Restart { broker, data_dir }) => restart(&dir_or_default(data_dir)?, broker),
        Some(Command::Member { parent, arguments }) => become_broker(parent, &arguments),
    }
}

/// The default is beside the data directory of a single broker.
fn dir_or_default(data_dir: Option<PathBuf>) -> Result<PathBuf> {
    let default =
        || Some(default_data_dir(&ProcessContext::current())?.with_file_name("chronik-dev-cluster"));
    data_dir.or_else(default).context("HOME is not set, so there is no default directory: use --data-dir")
}

fn member_dir(data_dir: &Path, broker: u16) -> PathBuf {
    data_dir.join(format!("broker-{broker}"))
}

/// The cluster that [`ClusterArgs`] asks for.
struct Cluster {
    brokers: u16,
    listen: HostPort,
    dir: PathBuf,
    set: Vec<String>,
}

impl Cluster {
    fn data_dir_of(&self, broker: u16) -> PathBuf {
        member_dir(&self.dir, broker).join("data")
    }

    async fn run(&self) -> Result<()> {
        let mut signals = Signals::new()?;
        let _lock = identity::lock(&self.dir)?;
        let more = (self.brokers + 1..=u16::MAX).take_while(|id| member_dir(&self.dir, *id).exists()).last();
        if let Some(more) = more {
            bail!("{} has the data of {more} brokers: use --brokers {more}", self.dir.display());
        }

        let mut members = Vec::new();
        for id in 1..=self.brokers {
            let config = self.config(id)?;
            self.wait_until_unused(id).await?;
            check_ports(id, &config)?;
            members.push(Member::new(id, member_dir(&self.dir, id), &config)?);
        }

        // The brokers' own warnings go to their log files.
        if IS_UNOPTIMISED {
            note(format_args!("Warning: {}.", unoptimised_warning("this program")));
        }
        note(format_args!("data and logs in {}", self.dir.display()));

        let result = tokio::select! {
            result = self.supervise(&mut members) => result,
            () = signals.any() => Ok(()),
        };
        stop(&mut members, &mut signals).await;
        result
    }

    /// Starts the brokers and watches them. Returns only on an error, such as a broker that fails its first start.
    async fn supervise(&self, members: &mut [Member]) -> Result<()> {
        for member in &mut *members {
            member.start(&self.settings(member.id)?)?;
        }

        let started = Instant::now();
        let mut announced = false;
        let mut warned = false;
        loop {
            for member in &mut *members {
                match member.watch().await? {
                    Some(Change::Failed(why)) if !announced => bail!(why),
                    Some(Change::Failed(why)) => note(why),
                    Some(Change::Ended(how)) => self.note_ended(member.id, &how),
                    Some(Change::StartRequested) => member.start(&self.settings(member.id)?)?,
                    None => {}
                }
            }

            if !announced && members.iter().all(Member::is_ready) && self.has_voters(members).await {
                let servers: Vec<&str> = members.iter().map(|member| member.advertised.as_str()).collect();
                writeln!(std::io::stdout(), "bootstrap.servers={}", servers.join(","))?;
                if let Some(page) = members.iter().find_map(|member| member.page.as_ref()) {
                    note(format_args!("status page at {page}"));
                }
                note(format_args!("{} running; Ctrl-C stops the cluster", count(members.len(), "broker")));
                announced = true;
            }
            if !announced && !warned && started.elapsed() > SLOW_START_AFTER {
                self.note_slow_start(members);
                warned = true;
            }
            tokio::time::sleep(TICK).await;
        }
    }

    fn note_ended(&self, id: u16, how: &str) {
        let dir = self.dir.display();
        note(format_args!(
            "broker {id} has ended ({how}); to start it again: chronik dev-cluster restart {id} --data-dir {dir}"
        ));
    }

    fn note_slow_start(&self, members: &[Member]) {
        let slow: Vec<String> =
            members.iter().filter(|member| !member.is_ready()).map(|member| member.id.to_string()).collect();
        let awaited = if slow.is_empty() {
            "the brokers to elect a controller".to_owned()
        } else {
            format!("broker {}", slow.join(", "))
        };
        note(format_args!("still waiting for {awaited}; see {}/broker-*/log", self.dir.display()));
    }

    /// Whether the metadata quorum has three voters, so that it survives the loss of one. With fewer brokers, one is enough.
    async fn has_voters(&self, members: &[Member]) -> bool {
        let needed = if self.brokers < 3 { 1 } else { 3 };
        let Some(member) = members.first() else { return false };
        let Ok(mut client) = Client::connect(&member.bound, QUORUM_TIMEOUT).await else { return false };
        let quorum = client.quorum().await;
        quorum.is_ok_and(|quorum| quorum.replicas.iter().filter(|replica| replica.votes).count() >= needed)
    }

    /// The settings of a broker at its next start, as `NAME=VALUE`: those that differ by broker, then the user's.
    fn settings(&self, broker: u16) -> Result<Vec<String>> {
        let own = self.own_settings(broker)?;
        Ok(own.into_iter().map(|(name, value)| format!("{name}={value}")).chain(self.set.clone()).collect())
    }

    fn own_settings(&self, broker: u16) -> Result<Vec<(&'static str, String)>> {
        // Each kind of listener has a range of ports, which begins `above` that of `--listen`.
        let port = |broker: u16, above: u16| {
            let port = self.listen.port.checked_add(above + broker - 1).filter(|_| self.listen.port > 0);
            port.with_context(|| {
                format!(
                    "the port of --listen {} is 0 or too high to derive the other ports from it",
                    self.listen
                )
            })
        };
        let clients = HostPort { host: self.listen.host.clone(), port: port(broker, 0)? };
        let peer = |broker| Ok(format!("127.0.0.1:{}", port(broker, PEER_PORTS)?));

        let mut settings = vec![
            ("broker.id", broker.to_string()),
            ("listeners", format!("PLAINTEXT://{clients}")),
            ("chronik.admin.listen", format!("127.0.0.1:{}", port(broker, ADMIN_PORTS)?)),
            ("chronik.data.dir", self.data_dir_of(broker).display().to_string()),
        ];

        if self.brokers > 1 {
            settings.push(("chronik.peer.listener", peer(broker)?));
            // Without seeds, a broker with an empty disk founds a cluster. All others join.
            if broker > 1 || self.is_used()? {
                let others = (1..=self.brokers).filter(|other| *other != broker).map(peer);
                let seeds = others.collect::<Result<Vec<_>>>()?.join(",");
                settings.push(("controller.quorum.bootstrap.servers", seeds));
            } else {
                settings.push(("chronik.expected.brokers", self.brokers.to_string()));
            }
        }
        Ok(settings)
    }

    /// Whether one of the brokers has been part of a cluster.
    fn is_used(&self) -> Result<bool, IdentityError> {
        for broker in 1..=self.brokers {
            if identity::is_used(&self.data_dir_of(broker))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The configuration with which a broker will start.
    fn config(&self, broker: u16) -> Result<Config> {
        let args = BrokerArgs { set: self.settings(broker)?, ..BrokerArgs::default() };
        let config = Config::load(&args, &ProcessContext::current())?;
        for (name, value) in self.own_settings(broker)? {
            let is_same = config.value_of(name) == Some(&value) || name == "chronik.admin.listen";
            ensure!(is_same, "{name} cannot be set for all brokers: it differs from broker to broker");
        }
        Ok(config)
    }

    /// If the command that ran the brokers was killed, they stop by themselves, which takes a moment.
    async fn wait_until_unused(&self, broker: u16) -> Result<(), IdentityError> {
        let started = Instant::now();
        loop {
            match identity::lock(&self.data_dir_of(broker)) {
                Err(IdentityError::Locked(_)) if started.elapsed() < STOP_TIMEOUT => {
                    tokio::time::sleep(TICK).await
                }
                locked => return locked.map(drop),
            }
        }
    }
}

/// Checks that a broker's ports are free. This is done before any broker starts, so that the error names only the port.
fn check_ports(broker: u16, config: &Config) -> Result<()> {
    let clients = config.listeners.iter().map(|listener| &listener.bind);
    let peers = config.peer_listener.iter().map(|listener| &listener.bind);
    for address in clients.chain(peers).chain(&config.admin_listen) {
        TcpListener::bind(address.to_string()).with_context(|| {
            format!("broker {broker} cannot use {address}; choose other ports with --listen")
        })?;
    }
    Ok(())
}

/// Asks the brokers to shut down, and waits until they have ended. Another signal kills them.
async fn stop(members: &mut [Member], signals: &mut Signals) {
    for member in &*members {
        member.terminate();
    }

    while !members.iter_mut().all(Member::has_ended) {
        tokio::select! {
            () = tokio::time::sleep(TICK) => {}
            () = signals.any() => {
                for member in &mut *members {
                    member.kill();
                }
            }
        }
    }
}

/// Sends a restart request to the command that runs the brokers, and waits until the broker is ready.
fn restart(data_dir: &Path, broker: u16) -> Result<()> {
    let dir = member_dir(data_dir, broker);
    ensure!(dir.is_dir(), "there is no broker {broker} in {}", data_dir.display());
    let request = dir.join(RESTART);
    std::fs::write(&request, "").with_context(|| format!("cannot write to {}", dir.display()))?;

    // The supervisor answers through the same file: it removes it on success, or writes the reason of a failure into it.
    loop {
        match std::fs::read_to_string(&request) {
            Err(_) => return Ok(writeln!(std::io::stdout(), "Broker {broker} is ready.")?),
            Ok(why) if !why.is_empty() => {
                let _ = std::fs::remove_file(&request);
                bail!(why);
            }
            Ok(_) => {}
        }

        // A running supervisor holds the lock of the directory.
        if !matches!(identity::lock(data_dir), Err(IdentityError::Locked(_))) {
            let _ = std::fs::remove_file(&request);
            bail!(
                "no cluster runs in {0}: start it with chronik dev-cluster --data-dir {0}",
                data_dir.display()
            );
        }
        std::thread::sleep(TICK);
    }
}

/// Replaces this process by a broker. The kernel stops it when the process that started it ends, even if that is killed.
fn become_broker(parent: i32, arguments: &[OsString]) -> Result<()> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?;
    let is_alive = rustix::process::getppid().is_some_and(|now| now.as_raw_nonzero().get() == parent);
    ensure!(is_alive, "the process that started this broker has ended");
    let program = std::env::current_exe().context("cannot find the running program")?;
    Err(std::process::Command::new(program).arg("broker").args(arguments).exec())
        .context("cannot start a broker")
}
