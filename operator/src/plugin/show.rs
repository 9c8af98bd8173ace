//! The texts of `status`, `why` and `lease`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

use super::output::{age, or_dash, table};
use crate::cluster::copy;
use crate::cluster::observed::warnings::last_seen;
use crate::crd::cluster::{BrokerStatus, Operation};
use crate::crd::{ChronikCluster, ChronikClusterStatus};

const EVENTS_MAX: usize = 10;
const NO_STATUS: &str = "The cluster has no status yet.\n";
pub const PAUSED: &str = "the cluster is paused: nothing happens until spec.paused is false";

/// The status, unless it is only the default of the CRD.
fn reported(cluster: &ChronikCluster) -> Option<&ChronikClusterStatus> {
    let default = ChronikClusterStatus { observed_generation: Some(-1), ..ChronikClusterStatus::default() };
    cluster.status.as_ref().filter(|status| **status != default)
}

/// Why the status does not describe the current spec.
pub fn outdated(cluster: &ChronikCluster) -> Option<String> {
    let generation = cluster.metadata.generation?;
    let what = match cluster.status.as_ref().and_then(|status| status.observed_generation) {
        Some(seen) if seen >= generation => return None,
        Some(seen @ 1..) => format!("the status is older than the spec (generation {seen} of {generation})"),
        _ => "the operator has not reported on this cluster".to_string(),
    };
    Some(format!("{what}; if that lasts, check that the operator runs and watches this namespace"))
}

/// A summary, the listeners, a table of the brokers, and what the cluster waits for.
pub fn status(cluster: &ChronikCluster, volumes: &BTreeMap<i32, String>, now: Timestamp) -> String {
    let Some(status) = reported(cluster) else { return NO_STATUS.to_string() };

    let mut text =
        format!("Cluster {}: {} brokers ready", cluster.name_any(), or_dash(status.ready.as_ref()));
    // Each broker counts the under-replicated partitions of the whole cluster.
    text += &match status.brokers.iter().filter_map(|broker| broker.under_replicated).max() {
        Some(count) => format!(", {count} partitions under-replicated"),
        None => ", state of the partitions unknown".to_string(),
    };
    for listener in &status.listeners {
        text += &format!(
            "\nListener {}: {}",
            listener.name,
            listener.bootstrap.as_deref().unwrap_or("no address yet")
        );
    }
    if let Some(disk_copy) = &status.disk_copy
        && let Some(end) = &disk_copy.finished_at
    {
        let (id, ago) = (disk_copy.broker_id, age(end.0, now));
        text += &format!("\nLast new disk: broker {id}, {ago} ago, {}", copy::describe(disk_copy));
    }

    let rows = status.brokers.iter().map(|broker| {
        [
            broker.id.to_string(),
            broker.pod.clone(),
            broker.phase.clone(),
            or_dash(broker.quorum.as_ref()),
            or_dash(broker.partitions),
            or_dash(broker.node.as_ref()),
            or_dash(broker.rack.as_ref()),
            or_dash(broker.wal_engine.as_ref()),
            or_dash(version(broker)),
            or_dash(volumes.get(&broker.id)),
        ]
    });
    let head =
        ["BROKER", "POD", "PHASE", "QUORUM", "PARTITIONS", "NODE", "RACK", "WAL", "VERSION", "VOLUMES"];
    format!("{text}\n\n{}\n{}", table(head, rows), why(cluster, now))
}

fn version(broker: &BrokerStatus) -> Option<String> {
    let commit = broker.commit.as_ref().map(|commit| format!("+{commit}")).unwrap_or_default();
    Some(format!("{}{commit}", broker.version.as_ref()?))
}

pub fn why(cluster: &ChronikCluster, now: Timestamp) -> String {
    let Some(status) = reported(cluster) else { return NO_STATUS.to_string() };
    let mut text = status.operation.as_ref().map(|current| operation(current, Some(now))).unwrap_or_default();
    text += &conditions(status);
    for broker in &status.brokers {
        if broker.phase != "Ready" {
            let message = broker.message.as_ref().filter(|message| !text.contains(*message));
            let why = message.map(|message| format!(": {message}")).unwrap_or_default();
            text += &format!("Broker {} is {}{why}\n", broker.id, broker.phase);
        }
        if let Some(lost) = &broker.node_lost_at {
            text += &format!("The node of broker {} was lost {} ago\n", broker.id, age(lost.0, now));
        }
    }
    if let Some(restart) = cluster.spec.restart.as_ref().filter(|restart| restart.requested_at.0 > now) {
        text += &format!("A restart is requested for {}\n", restart.requested_at.0);
    }
    if outdated(cluster).is_some() {
        text += "Waiting for the operator to read the spec.\n";
    }
    if text.is_empty() { "The cluster is ready, and waits for nothing.\n".to_string() } else { text }
}

/// Describes an operation and what it waits for; with `now`, also its age.
pub fn operation(operation: &Operation, now: Option<Timestamp>) -> String {
    let Operation { kind, broker_id, step, .. } = operation;
    let since =
        operation.started_at.as_ref().zip(now).map(|(at, now)| format!(", begun {} ago", age(at.0, now)));
    let mut text = format!("{kind} of broker {broker_id}: {step}{}\n", since.unwrap_or_default());
    for why in &operation.blocked_by {
        text += &format!("  waiting: {why}\n");
    }
    text
}

/// The conditions that differ from those of a healthy, idle cluster. Those with the same message share a line.
pub fn conditions(status: &ChronikClusterStatus) -> String {
    // The operation has lines of its own. Progressing repeats it, and so may Ready.
    let repeated =
        status.conditions.iter().find(|each| each.type_ == "Progressing" && status.operation.is_some());
    let unusual = |condition: &&Condition| match condition.type_.as_str() {
        _ if repeated.is_some_and(|repeated| repeated.message == condition.message) => false,
        "Progressing" | "Degraded" | "Paused" => condition.status != "False",
        _ => condition.status != "True",
    };
    let mut lines: Vec<(String, &str)> = Vec::new();
    for Condition { type_, status, reason, message, .. } in status.conditions.iter().filter(unusual) {
        let name = format!("{type_}={status} ({reason})");
        match lines.iter_mut().find(|(_, earlier)| earlier == message) {
            Some((names, _)) => *names += &format!(", {name}"),
            None => lines.push((name, message)),
        }
    }
    lines.into_iter().map(|(names, message)| names + ": " + message + "\n").collect()
}

pub fn lease(cluster: &ChronikCluster, now: Timestamp) -> String {
    let Some(status) = reported(cluster) else { return NO_STATUS.to_string() };
    let text = match &status.lease {
        Some(lease) => {
            let renewed = lease.renewed_at.as_ref().map(|at| format!(", renewed {} ago", age(at.0, now)));
            format!("{} holds the disruption lease{}.\n", lease.holder, renewed.unwrap_or_default())
        }
        None if status.brokers.iter().any(|broker| broker.under_replicated.is_some()) => {
            "Nobody holds the disruption lease.\n".to_string()
        }
        None => "The holder of the disruption lease is not known: the metadata quorum does not respond.\n"
            .to_string(),
    };
    text + &status.operation.as_ref().map(|current| operation(current, Some(now))).unwrap_or_default()
}

/// The latest Events, the newest last.
pub fn events(mut events: Vec<Event>, now: Timestamp) -> String {
    if events.is_empty() {
        return "\nNo recent Events.\n".to_string();
    }
    events.sort_by_key(last_seen);
    let rows = events.split_off(events.len().saturating_sub(EVENTS_MAX)).into_iter().map(|event| {
        [
            or_dash(last_seen(&event).map(|at| age(at, now))),
            or_dash(event.type_),
            or_dash(event.reason),
            or_dash(event.message),
        ]
    });
    format!("\n{}", table(["AGE", "TYPE", "REASON", "MESSAGE"], rows))
}
