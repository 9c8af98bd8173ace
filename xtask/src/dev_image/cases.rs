//! Runs `cases.yaml`: single containers, as Testcontainers and users of Kafka's images start them.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::containers::{Container, Host, Options};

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

pub fn run(host: &Host) -> Result<()> {
    println!("From the start of a container to the first acknowledgement:");
    for case in read()? {
        let options = Options {
            environment: case.environment.clone(),
            command: case.command.clone().map(|command| vec!["sh".to_owned(), "-c".to_owned(), command]),
            files: case.files.clone(),
            volumes: case.volumes.clone(),
            ports: Vec::from_iter(case.ports),
        };
        let mut container = host.start(&["kafka"], 0, &options)?;
        let result = check(host, &case, &mut container);
        result.with_context(|| format!("{}, which printed:\n{}\n", case.name, container.process.tail()))?;
    }
    Ok(())
}

fn check(host: &Host, case: &Case, container: &mut Container) -> Result<()> {
    if let Some(line) = &case.line {
        container.process.wait_for_line(&[line.as_str()])?;
    }
    if let Some(condition) = &case.condition {
        container.wait_until(&["sh", "-c", condition.as_str()])?;
    }
    if let Some((port, _)) = case.ports {
        let properties =
            case.files.contains_key(CLIENT_PROPERTIES).then(|| container.root.join(CLIENT_PROPERTIES));
        let client = host.client(port, properties);
        client.run(&["topics", "create", "first"])?;
        client.check(&case.name, "first", container.started)?;
    }
    for command in &case.checks {
        container.exec(&["sh", "-c", command.as_str()]).output().with_context(|| command.clone())?;
    }
    // Only the image's own command passes signals on.
    if case.command.is_none() {
        container.process.stop()?;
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
