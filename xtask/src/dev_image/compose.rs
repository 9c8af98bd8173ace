//! Runs the compose files of `examples`, with the commands of the manual.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use chronik_rig::conda::DOCKER_COMPOSE;
use chronik_rig::process::Run;

use super::client::Client;
use super::docker::{Docker, IMAGE};

/// Each file, and one of its brokers.
const FILES: [(&str, &str); 2] = [("one-broker.yaml", "kafka"), ("three-brokers.yaml", "kafka-2")];
/// The topic that each file creates.
const TOPIC: &str = "orders";

fn compose(root: &Path, file: &str, arguments: &str) -> Result<Run> {
    let compose = Run::new(DOCKER_COMPOSE.program(root)?).dir(&root.join("examples/compose"));
    Ok(compose.env("CHRONIK_IMAGE", IMAGE).args(["--file", file]).args(arguments.split(' ')))
}

pub fn validate(root: &Path) -> Result<()> {
    for (file, _) in FILES {
        compose(root, file, "--profile setup config")?.output()?;
    }
    Ok(())
}

pub fn run(root: &Path, docker: &Docker, program: &Path) -> Result<()> {
    for (file, broker) in FILES {
        let run = |arguments: &str| {
            docker
                .client(compose(root, file, arguments)?)
                .output()
                .with_context(|| format!("{file}: {arguments}"))
        };

        let started = Instant::now();
        run("up -d --wait")?;
        run("run --rm topics")?;
        // Both ask the leader of each partition, and so use the addresses of all brokers.
        Client { program, port: 9092, properties: None }.check(file, TOPIC, started)?;
        run(&format!("exec -T {broker} kafka-get-offsets --bootstrap-server localhost:9092"))?;
        run("down --volumes")?;
    }
    Ok(())
}
