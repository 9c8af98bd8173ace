//! Runs `cases.yaml`: single containers, as Testcontainers and users of Kafka's images start them.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::process::{Running, until};
use serde::Deserialize;

use super::client::Client;
use super::docker::{Container, Docker};

const LIMIT: Duration = Duration::from_secs(60);
/// On a network of their own, containers are found by their names.
const NETWORK: &str = "cases";
/// If a case has this file, it is the client's configuration.
const CLIENT_PROPERTIES: &str = "client.properties";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Case {
    name: String,
    environment: BTreeMap<String, String>,
    /// For `sh -c`, in place of the image's command.
    command: Option<String>,
    files: BTreeMap<String, String>,
    volumes: Vec<String>,
    /// The container is ready when it has printed this.
    line: Option<String>,
    /// The container is ready when this succeeds in it.
    condition: Option<String>,
    /// The client's port on the host, and the container's port that it leads to.
    ports: Option<(u16, u16)>,
    /// Commands that must succeed in the container, after the client has written to the topic `first`.
    checks: Vec<String>,
}

fn read() -> Result<Vec<Case>> {
    let mut cases: serde_yaml::Value = serde_yaml::from_str(include_str!("cases.yaml"))?;
    cases.apply_merge()?;
    Ok(serde_yaml::from_value(cases)?)
}

pub fn run(docker: &Docker, program: &Path) -> Result<()> {
    docker.command(["network", "create", NETWORK]).output()?;
    for case in read()? {
        let files = tempfile::tempdir()?;
        let container = create(docker, &case, files.path()).with_context(|| case.name.clone())?;
        let properties =
            case.files.contains_key(CLIENT_PROPERTIES).then(|| files.path().join(CLIENT_PROPERTIES));
        let client = case.ports.map(|(port, _)| Client { program, port, properties });

        let started = Instant::now();
        let mut process = container.start()?;
        let result = check(&case, &container, &mut process, client.as_ref(), started);
        result.with_context(|| format!("{}, which printed:\n{}\n", case.name, process.tail()))?;
    }
    Ok(())
}

/// Creates the case's container, and copies its files into it by way of `dir`.
fn create<'a>(docker: &'a Docker, case: &Case, dir: &Path) -> Result<Container<'a>> {
    let mut options =
        vec!["--hostname=kafka".to_owned(), "--name=kafka".to_owned(), format!("--network={NETWORK}")];
    options.extend(case.environment.iter().map(|(name, value)| format!("--env={name}={value}")));
    options.extend(case.volumes.iter().map(|path| format!("--volume={path}")));
    options.extend(case.ports.map(|(outer, inner)| format!("--publish=127.0.0.1:{outer}:{inner}")));
    let command = case.command.as_ref().map_or(Vec::new(), |script| vec!["sh", "-c", script]);
    let container = docker.create(&options, &command)?;

    for (path, text) in &case.files {
        let file = dir.join(path.replace('/', "-"));
        fs::write(&file, text)?;
        fs::set_permissions(&file, Permissions::from_mode(0o755))?;
        container.copy_in(&file, path)?;
    }
    Ok(container)
}

fn check(
    case: &Case,
    container: &Container<'_>,
    process: &mut Running,
    client: Option<&Client<'_>>,
    started: Instant,
) -> Result<()> {
    if let Some(line) = &case.line {
        process.wait_for_line(&[line.as_str()])?;
    }
    if let Some(condition) = &case.condition {
        until(condition, LIMIT, || {
            process.check_alive()?;
            Ok(container.exec(condition).may_fail().output()?.success)
        })?;
    }

    if let Some(client) = client {
        client.run(&["topics", "create", "first"])?;
        client.check(&case.name, "first", started)?;
    }
    for command in &case.checks {
        container.exec(command).output().with_context(|| command.clone())?;
    }

    // Only the image's own command passes signals on.
    if case.command.is_none() {
        process.stop()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_case_waits_for_something_and_checks_something() {
        for case in read().unwrap() {
            assert!(case.line.is_some() != case.condition.is_some(), "{}", case.name);
            assert!(case.ports.is_some() || !case.checks.is_empty(), "{}", case.name);
        }
    }
}
