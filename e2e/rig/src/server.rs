//! The process of a broker: Chronik, or [Apache Kafka](crate::kafka).

use std::fs;
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::http;
use crate::metrics::Metrics;
use crate::ports::free_addresses;
use crate::process::{Run, Running, until};

/// The functions that start one do not wait until it is ready.
#[derive(Debug)]
pub struct Server {
    pub process: Running,
    /// The address for Kafka clients.
    pub bootstrap: String,
    /// The address of Chronik's admin server.
    pub admin: Option<String>,
}

impl Deref for Server {
    type Target = Running;

    fn deref(&self) -> &Running {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Running {
        &mut self.process
    }
}

/// Adds `--set` for each `NAME=VALUE`.
pub fn add_settings<'a>(command: &'a mut Command, settings: &[impl AsRef<str>]) -> &'a mut Command {
    command.args(settings.iter().flat_map(|setting| ["--set", setting.as_ref()]))
}

impl Server {
    /// Starts Chronik on free ports, with `dir/data` and `dir/broker.log`.
    pub fn chronik(program: &Path, dir: &Path, settings: &[String]) -> Result<Server> {
        let [bootstrap, admin] = free_addresses()?;
        let mut command = Command::new(program);
        add_settings(command.args(["broker", "--listen", &bootstrap]), settings);
        Server::in_dir(command, dir, bootstrap, admin)
    }

    /// The same with the settings in a file. They name the listeners, of which `bootstrap` is one.
    pub fn configured(
        program: &Path,
        dir: &Path,
        settings: &[String],
        bootstrap: String,
        admin: String,
    ) -> Result<Server> {
        let properties = dir.join("broker.properties");
        fs::create_dir_all(dir)?;
        fs::write(&properties, settings.join("\n") + "\n")?;
        let mut command = Command::new(program);
        command.args(["broker", "--config"]).arg(properties);
        Server::in_dir(command, dir, bootstrap, admin)
    }

    fn in_dir(mut command: Command, dir: &Path, bootstrap: String, admin: String) -> Result<Server> {
        fs::create_dir_all(dir)?;
        command.args(["--admin-listen", &admin, "--data-dir"]).arg(dir.join("data"));
        let process = Run::from(command).start_with_log(&dir.join("broker.log"))?;
        Ok(Server { process, bootstrap, admin: Some(admin) })
    }

    /// Waits for a condition, and fails if the process ends before.
    pub fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&Server) -> bool) -> Result<()> {
        let waited = until(what, self.limit, || Ok(holds(self) || !self.is_alive()));
        self.check_alive()?;
        waited.with_context(|| format!("the broker's output:\n{}\n", self.tail()))
    }

    /// Chronik is ready according to `/readyz`, Kafka when its port accepts connections.
    pub fn wait_ready(&mut self) -> Result<()> {
        self.wait_until("the broker is ready", |server| match server.admin {
            Some(_) => server.get("/readyz").is_ok(),
            None => TcpStream::connect(&server.bootstrap).is_ok(),
        })
    }

    /// Waits until the [response](Self::response) for `path` contains `words`, and returns it.
    pub fn wait_for(&mut self, path: &str, words: &str) -> Result<String> {
        let mut last = String::new();
        let waited = self.wait_until(&format!("{path} responds with {words:?}"), |server| {
            last = server.response(path).unwrap_or_else(|error| error.to_string());
            last.contains(words)
        });
        waited.with_context(|| format!("the last response: {last}")).map(|()| last)
    }

    pub fn admin(&self) -> Result<&str> {
        self.admin.as_deref().context("no admin server")
    }

    /// The body of a response of the admin server. Any status other than 200 is an error.
    pub fn get(&self, path: &str) -> Result<String> {
        http::get(self.admin()?, path)
    }

    /// A whole response of the admin server, with any status.
    pub fn response(&self, path: &str) -> Result<String> {
        http::exchange(
            self.admin()?,
            &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"),
        )
    }

    pub fn metrics(&self) -> Result<Metrics> {
        Ok(Metrics { text: self.get("/metrics")? })
    }
}

/// Starts `count` brokers of Chronik that form a cluster, and waits until they are ready.
pub fn chronik_cluster(program: &Path, dir: &Path, settings: &[String], count: usize) -> Result<Vec<Server>> {
    let (mut peers, mut brokers) = (Vec::new(), Vec::new());
    for id in 1..=count {
        peers.extend(free_addresses::<1>()?);
        let mut settings = settings.to_vec();
        if count > 1 {
            settings.push(format!("broker.id={id}"));
            settings.push(format!("chronik.peer.listener={}", peers[id - 1]));
            // The ports are on the loopback interface. A later line overrides this one.
            settings.insert(0, "chronik.peer.tls=disabled".to_owned());
        }
        if id > 1 {
            settings.push(format!("controller.quorum.bootstrap.servers={}", peers[0]));
        }
        let mut broker = Server::chronik(program, &dir.join(format!("broker-{id}")), &settings)?;
        broker.wait_ready().with_context(|| format!("broker {id}"))?;
        brokers.push(broker);
    }
    Ok(brokers)
}
