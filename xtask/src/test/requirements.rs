//! What the steps need beyond Rust and a C compiler. All of it is checked before the first step begins.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail, ensure};
use chronik_rig::conda::{
    ACTIONLINT, CARGO_DENY, DOCKER_COMPOSE, ETCD, HELM, KUBERNETES, OLDEST_API_SERVER, Package, SEAWEEDFS,
};
use chronik_rig::level::Level;
use chronik_rig::system::{
    DOWNLOADS, GO, JAVA, KCAT, KEYTOOL, Missing, NAMESPACES, NODES, OPENSSL, PYTHON_VENV, Program, on_path,
    skip_named,
};
use chronik_rig::workspace::succeed;

use super::schedule::Step;
use super::steps::CLIENT_FOR_PUSH;

const NODE_JS: [Program; 2] = [("node", "nodejs"), ("npm", "npm")];
/// The steps that start Apache Kafka, and those that start the programs of `e2e/clients`.
const WITH_KAFKA: [&str; 6] = ["differential", "acls", "timers", "compare", "mirror", "link"];
const WITH_CLIENTS: [&str; 3] = ["clients", "tier", "share"];

/// Why a step cannot run on this machine, whatever is installed.
fn obstacle(step: &Step) -> Option<String> {
    match step.name {
        "crash" => chronik_faultfs::mount::unavailable(),
        "e2e" | "failover" | "lifecycle" | "image" => {
            (!rustix::process::geteuid().is_root()).then(|| "needs root".to_owned())
        }
        _ => None,
    }
}

/// The steps that can run on this machine. Names the others.
pub fn possible(steps: Vec<&'static Step>) -> Result<Vec<&'static Step>> {
    let mut possible = Vec::new();
    for step in steps {
        match obstacle(step) {
            Some(why) => skip_named(&format!("the step {}", step.name), why)?,
            None => possible.push(step),
        }
    }
    Ok(possible)
}

fn programs(step: &Step, level: Level) -> Vec<Program> {
    match step.name {
        "unit" | "long" => vec![OPENSSL, KEYTOOL],
        "lints" => [JAVA, DOWNLOADS].concat(),
        name if WITH_KAFKA.contains(&name) => JAVA.to_vec(),
        "clients" if level == Level::Push => [&JAVA[..], &[OPENSSL]].concat(),
        name if WITH_CLIENTS.contains(&name) => {
            [&JAVA[..], &NODE_JS, &DOWNLOADS, &[GO, OPENSSL, KCAT, PYTHON_VENV]].concat()
        }
        "e2e" => [&NODES[..], &NAMESPACES, &DOWNLOADS, &[OPENSSL]].concat(),
        "failover" | "lifecycle" => NAMESPACES.to_vec(),
        "page" => [&NODE_JS[..], &[("chromium", "chromium")]].concat(),
        "image" => crate::dev_image::programs(),
        "kernel" => crate::kernel::programs(),
        "fuzz" | "fuzzers" => vec![("g++", "g++")],
        "counts" => vec![("valgrind", "valgrind"), ("perl", "perl")],
        "alerts" => [&DOWNLOADS[..], &[("promtool", "prometheus")]].concat(),
        "definitions" => [&DOWNLOADS[..], &[OPENSSL]].concat(),
        "deny" => DOWNLOADS.to_vec(),
        _ => Vec::new(),
    }
}

fn packages(step: &Step) -> &'static [Package] {
    match step.name {
        "tier" => &[SEAWEEDFS],
        "e2e" => &KUBERNETES,
        "definitions" => &[OLDEST_API_SERVER, ETCD],
        "image" => &[DOCKER_COMPOSE],
        "deny" => &[CARGO_DENY],
        "lints" => &[ACTIONLINT, HELM],
        "alerts" => &[HELM],
        _ => &[],
    }
}

/// Names all that is missing for these steps, and downloads what needs no root. With `install`, installs the rest.
///
/// # Errors
/// If something is still missing.
pub fn provide(root: &Path, steps: &[&Step], level: Level, install: bool) -> Result<()> {
    let needed = Vec::from_iter(steps.iter().flat_map(|step| programs(step, level)));
    let mut downloads = BTreeMap::from_iter(
        steps.iter().flat_map(|step| packages(step)).map(|package| (package.name(), package)),
    );
    downloads.retain(|_, package| package.find(root).is_none());
    if !downloads.is_empty() {
        println!(
            "not on PATH, and to be downloaded: {}",
            Vec::from_iter(downloads.keys().copied()).join(", ")
        );
    }
    if let Some(missing) = Missing::of(&needed) {
        let lacking = steps.iter().filter(|step| Missing::of(&programs(step, level)).is_some());
        let lacking = Vec::from_iter(lacking.map(|step| step.name)).join(", ");
        ensure!(
            install,
            "{missing}\nThe steps {lacking} need them. As root, `cargo xtask test --install` installs them; --skip leaves out a step."
        );
        println!("{missing}");
        apt_get_install(&missing.packages())?;
        if let Some(missing) = Missing::of(&needed) {
            bail!("after apt-get, still {missing}");
        }
    }
    downloads.values().try_for_each(|package| package.install(root).map(drop))?;
    // Now, since steps that share them run at the same time.
    if steps.iter().any(|step| WITH_KAFKA.contains(&step.name)) {
        chronik_rig::kafka::fetch_jars(root)?;
    }
    if steps.iter().any(|step| WITH_CLIENTS.contains(&step.name)) {
        let is_needed = |client: &str| level > Level::Push || client == CLIENT_FOR_PUSH;
        chronik_clients::install_where(root, is_needed)?;
    }
    Ok(())
}

fn apt_get_install(packages: &[&str]) -> Result<()> {
    ensure!(on_path("apt-get").is_some(), "--install needs apt-get");
    ensure!(rustix::process::geteuid().is_root(), "--install needs root");
    succeed(Command::new("apt-get").args(["update", "-qq"]))?;
    let mut install = Command::new("apt-get");
    install.args(["install", "-y", "-qq", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=600"]);
    succeed(install.args(packages).env("DEBIAN_FRONTEND", "noninteractive"))
}
