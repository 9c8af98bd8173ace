//! Starts the image with the real Testcontainers for Python. `cases.yaml` replays what the modules of other languages do.

use std::path::Path;

use anyhow::{Context, Result};
use chronik_clients::Places;
use chronik_rig::process::Run;
use chronik_rig::workspace::target_dir;

use super::docker::{Docker, IMAGE};

const NAME: &str = "testcontainers";
/// The module reads the tag as a version of Confluent's platform, and refuses KRaft with others.
const WITH_VERSION: &str = "localhost/chronik-dev:8.0.0";

fn places(root: &Path) -> Result<Places> {
    Ok(Places::new(root, &std::path::absolute(target_dir(root))?))
}

/// Installs the library, which needs the network, and lints the program that uses it.
pub fn install(root: &Path) -> Result<()> {
    let places = places(root)?;
    places.install(NAME)?;
    let ruff = Run::new(places.installed(NAME).join("bin/ruff"));
    ruff.args(["check", "--no-cache"]).args([places.sources(NAME)]).output()?;
    Ok(())
}

pub fn run(root: &Path, docker: &Docker, program: &Path) -> Result<()> {
    let places = places(root)?;
    docker.command(["tag", IMAGE, WITH_VERSION]).output()?;

    for (image, mode) in [(IMAGE, "zookeeper"), (WITH_VERSION, "kraft")] {
        let python = Run::new(places.installed(NAME).join("bin/python"))
            .args([places.sources(NAME).join("kafka_container.py")])
            .args([image.as_ref(), program.as_os_str(), mode.as_ref()])
            // Its reaper would have to come from a registry.
            .env("TESTCONTAINERS_RYUK_DISABLED", "true")
            .env("TESTCONTAINERS_HOST_OVERRIDE", "localhost")
            .env("TESTCONTAINERS_CONNECTION_MODE", "docker_host")
            // A .testcontainers.properties there would name the user's own Docker.
            .env("HOME", "/run");
        docker.client(python).output().with_context(|| format!("Testcontainers for Python, {mode}"))?;
        println!("Testcontainers for Python works with {mode}");
    }
    Ok(())
}
