//! Validates the files of `examples/compose` with Docker Compose, and starts their services as it would.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use chronik_rig::conda::DOCKER_COMPOSE;
use chronik_rig::process::Run;
use serde::Deserialize;

use super::containers::{Host, Options};

const FILES: [&str; 2] = ["one-broker.yaml", "three-brokers.yaml"];
/// The topic that each file creates.
const TOPIC: &str = "orders";

/// What `docker compose config` prints.
#[derive(Deserialize)]
struct Project {
    services: BTreeMap<String, Service>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Service {
    command: Option<Vec<String>>,
    environment: BTreeMap<String, String>,
    ports: Vec<Port>,
    volumes: Vec<Volume>,
    /// Brokers have one. The other services run once, when all brokers are healthy.
    healthcheck: Option<Healthcheck>,
}

#[derive(Deserialize)]
struct Port {
    published: String,
    target: u16,
}

#[derive(Deserialize)]
struct Volume {
    target: String,
}

#[derive(Deserialize)]
struct Healthcheck {
    /// `CMD`, and the command.
    test: Vec<String>,
}

impl Service {
    fn options(&self) -> Result<Options> {
        let mut ports = Vec::new();
        for port in &self.ports {
            ports.push((port.published.parse::<u16>()?, port.target));
        }
        Ok(Options {
            environment: self.environment.clone(),
            command: self.command.clone(),
            files: BTreeMap::new(),
            volumes: self.volumes.iter().map(|volume| volume.target.clone()).collect(),
            ports,
        })
    }
}

fn read(root: &Path, file: &str) -> Result<Project> {
    let compose = Run::new(DOCKER_COMPOSE.program(root)?).dir(&root.join("examples/compose"));
    let printed =
        compose.args(["--file", file, "--profile", "setup", "config", "--format", "json"]).output()?;
    serde_json::from_slice(&printed.stdout).with_context(|| format!("the services of {file}"))
}

pub fn validate(root: &Path) -> Result<()> {
    FILES.iter().try_for_each(|file| read(root, file).map(drop))
}

pub fn run(root: &Path, host: &Host) -> Result<()> {
    for file in FILES {
        start(host, file, &read(root, file)?).context(file)?;
    }
    Ok(())
}

fn start(host: &Host, file: &str, project: &Project) -> Result<()> {
    let names = Vec::from_iter(project.services.keys().map(String::as_str));
    let (mut brokers, mut jobs, mut ports) = (Vec::new(), Vec::new(), Vec::new());
    for (place, service) in project.services.values().enumerate() {
        let options = service.options()?;
        ports.extend(options.ports.iter().map(|(port, _)| *port));
        match &service.healthcheck {
            Some(check) => brokers.push((host.start(&names, place, &options)?, check)),
            None => jobs.push((place, options)),
        }
    }
    for (broker, check) in &mut brokers {
        let healthy = broker.wait_until(&Vec::from_iter(check.test.iter().skip(1).map(String::as_str)));
        healthy.with_context(|| broker.process.tail())?;
    }
    for (place, options) in jobs {
        let mut job = host.start(&names, place, &options)?;
        ensure!(job.process.wait_exit()?.success(), "{} failed:\n{}", names[place], job.process.tail());
    }
    for (broker, _) in &brokers {
        broker.exec(&["kafka-get-offsets", "--bootstrap-server", "localhost:9092"]).output()?;
    }
    let ((first, _), port) = brokers.first().zip(ports.first()).context("no broker publishes a port")?;
    // The consumer asks the leader of each partition, and so uses all published ports.
    host.client(*port, None).check(file, TOPIC, first.started)
}
