//! Changes the WAL profiles of topics, and their definitions, while the broker is running. The effect is checked with
//! the broker's metrics and the latency of records. A second cluster must not be affected.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::metrics::Metrics;
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{condition, text};
use crate::stage::wait::{s, until};
use crate::stage::{Stage, kafka, manifest};

const NAMESPACE: &str = "e2e-profiles";
const OTHER: &str = "e2e-profiles-other";
/// Number of records that are written to check a topic.
const RECORDS: usize = 5;
/// Records of the profile that waits 300 ms stay in the queue for longer than this, all others for less.
const LATENCY_THRESHOLD: Duration = Duration::from_millis(120);

fn slow_profile() -> Value {
    json!({"policy": "fixed", "maxDelayUs": 300_000})
}

fn cluster(namespace: &str) -> Value {
    let mut cluster = manifest::cluster(namespace, "one");
    cluster["spec"]["walProfiles"] = json!({"steady": slow_profile()});
    cluster
}

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    for namespace in [NAMESPACE, OTHER] {
        stage.namespace(namespace).await?;
        stage.volume(2).await?;
        stage.apply(&cluster(namespace)).await?;
        for (name, profile) in [("low", "low"), ("high", "high"), ("steady", "steady")] {
            stage.apply(&manifest::topic(namespace, "one", name, &json!({"walProfile": profile}))).await?;
        }
        stage.apply(&manifest::topic(namespace, "one", "plain", &json!({}))).await?;
    }
    let mut bootstraps = Vec::new();
    for namespace in [NAMESPACE, OTHER] {
        let ready = stage.wait_ready(namespace, "one", s(90)).await?;
        for name in ["low", "high", "steady", "plain"] {
            let topic = stage.wait_topic_ready(namespace, name, s(30)).await?;
            let expected = if name == "plain" { "high" } else { name };
            ensure!(text(&topic, "/status/walProfile") == expected, "{name}: status {}", topic["status"]);
        }
        bootstraps.push(stage.bootstrap(&ready, "outside")?);
    }
    let bootstrap = &bootstraps[0];
    kafka::produce(&bootstraps[1], "steady", 1).await?;
    let life = stage.pod_instance(NAMESPACE, "one").await?;
    let other = (
        stage.pod_instance(OTHER, "one").await?,
        change_indicators(&stage.broker_metrics(OTHER, "one").await?),
    );

    let check = Check { stage, bootstrap };
    for (topic, profile, waits) in
        [("low", "low", false), ("high", "high", false), ("steady", "steady", true)]
    {
        check.topic(topic, profile, waits).await?;
    }

    // Change the profile of a topic.
    let steady = json!({"walProfile": "steady"});
    stage.apply(&manifest::topic(NAMESPACE, "one", "high", &steady)).await?;
    stage.wait_topic_ready(NAMESPACE, "high", s(30)).await?;
    let slow = check.topic("high", "steady", true).await?;

    // Change the definition of a profile.
    let mut changed = cluster(NAMESPACE);
    changed["spec"]["walProfiles"] = json!({"steady": {"policy": "pipelined"}});
    stage.apply(&changed).await?;
    stage.wait_ready(NAMESPACE, "one", s(30)).await?;
    let quick = check.topic("high", "steady", false).await?;
    figures.add(format!(
        "a record of profile steady: {:.0} ms with fixed 300 ms, {:.1} ms as pipelined",
        slow.as_secs_f64() * 1e3,
        quick.as_secs_f64() * 1e3
    ));

    // Change the default profile, for a topic that does not set one.
    check.topic("plain", "high", false).await?;
    changed["spec"]["defaultWalProfile"] = json!("steady");
    stage.apply(&changed).await?;
    stage.wait_ready(NAMESPACE, "one", s(30)).await?;
    check.topic("plain", "steady", false).await?;

    in_use(stage, changed).await?;

    ensure!(stage.pod_instance(NAMESPACE, "one").await? == life, "the broker was restarted");
    let after = (
        stage.pod_instance(OTHER, "one").await?,
        change_indicators(&stage.broker_metrics(OTHER, "one").await?),
    );
    ensure!(after == other, "the other cluster has changed: {other:?} became {after:?}");
    kafka::produce(&bootstraps[1], "steady", 1).await?;
    figures.add("no restart; pod, metadata and profiles of the other cluster have not changed");
    for namespace in [NAMESPACE, OTHER] {
        stage.delete_namespace(namespace).await?;
    }
    Ok(())
}

/// A profile that topics use cannot be removed. A condition reports this until no topic uses it any more.
async fn in_use(stage: &Stage, mut changed: Value) -> Result<()> {
    let spec = changed["spec"].as_object_mut().context("a cluster without spec")?;
    spec.remove("walProfiles");
    spec.remove("defaultWalProfile");
    stage.apply(&changed).await?;
    until("ConfigApplied False, naming the profile", s(30), || async {
        let cluster = stage.api.get("chronikcluster", NAMESPACE, "one").await?;
        let applied = condition(&cluster, "ConfigApplied");
        ensure!(
            applied.status == "False" && applied.message.contains("steady"),
            "ConfigApplied is {applied}"
        );
        Ok(())
    })
    .await?;
    for name in ["high", "steady"] {
        stage.apply(&manifest::topic(NAMESPACE, "one", name, &json!({"walProfile": "low"}))).await?;
    }
    until("ConfigApplied True", s(60), || async {
        let cluster = stage.api.get("chronikcluster", NAMESPACE, "one").await?;
        let applied = condition(&cluster, "ConfigApplied");
        ensure!(applied.status == "True", "ConfigApplied is {applied}");
        Ok(())
    })
    .await
}

/// Metrics that change if anything in the broker's cluster changes.
fn change_indicators(metrics: &Metrics) -> [f64; 3] {
    ["chronik_metadata_offset", "chronik_topics", "chronik_wal_appended_records_total"]
        .map(|name| metrics.sum(name, &[]))
}

struct Check<'a> {
    stage: &'a Stage,
    bootstrap: &'a str,
}

impl Check<'_> {
    /// Writes to a topic. The records must be counted for `profile`, and stay in the queue only if it `waits`.
    /// Returns the median latency.
    async fn topic(&self, topic: &str, profile: &str, waits: bool) -> Result<Duration> {
        let labels = [("profile", profile)];
        let queue = [("profile", profile), ("stage", "queue")];
        let read = |metrics: &Metrics| {
            (
                metrics.sum("chronik_wal_appended_records_total", &labels),
                metrics.sum("chronik_produce_stage_seconds_sum", &queue),
                metrics.sum("chronik_produce_stage_seconds_count", &queue),
            )
        };
        let before = read(&self.stage.broker_metrics(NAMESPACE, "one").await?);
        let time = kafka::median(&kafka::produce(self.bootstrap, topic, RECORDS).await?);
        let after = read(&self.stage.broker_metrics(NAMESPACE, "one").await?);
        let appended = after.0 - before.0;
        ensure!(
            appended == RECORDS as f64,
            "{RECORDS} records to {topic}, {appended} counted for profile {profile}"
        );
        let waited = (after.1 - before.1) / (after.2 - before.2).max(1.0);
        let threshold = LATENCY_THRESHOLD.as_secs_f64();
        ensure!(
            (waited > threshold) == waits,
            "{topic}: records of profile {profile} waited {waited:.3} s according to the metrics"
        );
        // There is no upper limit: a flush can take any time on a busy disk.
        ensure!(!waits || time > LATENCY_THRESHOLD, "{topic}: a record of profile {profile} took {time:?}");
        Ok(time)
    }
}
