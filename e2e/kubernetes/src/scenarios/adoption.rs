//! Existing topics with each adoption policy, two objects for one topic, drift, and deletion policies.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{number, text};
use crate::stage::wait::{s, until};
use crate::stage::{Stage, kafka, manifest};

const NAMESPACE: &str = "e2e-adoption";
const CLUSTER: &str = "topics";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    stage.namespace(NAMESPACE).await?;
    stage.volume(2).await?;
    stage.apply(&manifest::cluster(NAMESPACE, CLUSTER)).await?;
    let cluster = stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
    let test = Test { stage, bootstrap: stage.bootstrap(&cluster, "outside")? };
    test.policies(figures).await?;
    test.conflict().await?;
    test.drift(figures).await?;
    test.deletion(figures).await?;
    stage.delete_namespace(NAMESPACE).await
}

struct Test<'a> {
    stage: &'a Stage,
    bootstrap: String,
}

impl Test<'_> {
    async fn apply(&self, name: &str, spec: Value) -> Result<()> {
        self.stage.apply(&manifest::topic(NAMESPACE, CLUSTER, name, &spec)).await
    }

    async fn policies(&self, figures: &Figures) -> Result<()> {
        for name in ["never", "differs", "equal", "always", "more"] {
            kafka::create_topic(&self.bootstrap, name, 2).await?;
        }
        self.apply("never", json!({"partitions": 2, "adoptionPolicy": "Never"})).await?;
        self.apply("differs", json!({"partitions": 3, "adoptionPolicy": "IfEqual"})).await?;
        self.apply("equal", json!({"partitions": 2, "adoptionPolicy": "IfEqual"})).await?;
        let always = json!({"partitions": 3, "walProfile": "low", "adoptionPolicy": "Always"});
        self.apply("always", always).await?;
        self.apply("more", json!({"partitions": 1, "adoptionPolicy": "Always"})).await?;

        self.stage.wait_topic_not_ready(NAMESPACE, "never", "TopicExists", s(30)).await?;
        self.stage.wait_topic_not_ready(NAMESPACE, "differs", "TopicExists", s(30)).await?;
        self.stage.wait_topic_ready(NAMESPACE, "equal", s(30)).await?;
        let always = self.stage.wait_topic_ready(NAMESPACE, "always", s(30)).await?;
        ensure!(number(&always, "/status/partitions") == 3, "always: {}", always["status"]);
        ensure!(text(&always, "/status/walProfile") == "low", "always: {}", always["status"]);
        for (name, partitions) in [("never", 2), ("differs", 2), ("equal", 2), ("always", 3), ("more", 2)] {
            let there = kafka::partitions(&self.bootstrap, name).await?;
            ensure!(there == Some(partitions), "{name} has {there:?} partitions");
        }
        // Partitions cannot be removed; the status reports this, and the actual number.
        let more = self.stage.wait_topic_not_ready(NAMESPACE, "more", "TooManyPartitions", s(30)).await?;
        ensure!(number(&more, "/status/partitions") == 2, "status {}", more["status"]);

        // Changing the objects resolves the conflicts.
        self.apply("never", json!({"partitions": 2, "adoptionPolicy": "IfEqual"})).await?;
        self.stage.wait_topic_ready(NAMESPACE, "never", s(30)).await?;
        self.apply("differs", json!({"partitions": 3, "adoptionPolicy": "Always"})).await?;
        self.stage.wait_topic_ready(NAMESPACE, "differs", s(30)).await?;
        figures.add(
            "existing topics: not adopted by Never, only if equal by IfEqual, adopted and changed by Always",
        );
        Ok(())
    }

    /// A second object for the same topic reports a conflict, and manages the topic after the first one was deleted.
    async fn conflict(&self) -> Result<()> {
        self.apply("second", json!({"topicName": "equal", "partitions": 2})).await?;
        self.stage.wait_topic_not_ready(NAMESPACE, "second", "Conflict", s(30)).await?;
        self.stage.delete(NAMESPACE, "chroniktopic", "equal", s(30)).await?;
        self.stage.wait_topic_ready(NAMESPACE, "second", s(60)).await?;
        Ok(())
    }

    async fn drift(&self, figures: &Figures) -> Result<()> {
        let (name, setting) = ("kept", "max.message.bytes");
        self.apply(name, json!({"config": {setting: "200000"}, "walProfile": "low"})).await?;
        self.stage.wait_topic_ready(NAMESPACE, name, s(30)).await?;
        ensure!(
            kafka::setting(&self.bootstrap, name, setting).await?.as_deref() == Some("200000"),
            "not set"
        );
        kafka::alter(&self.bootstrap, name, setting, "300000").await?;
        kafka::alter(&self.bootstrap, name, "chronik.wal.profile", "ultra").await?;
        let begun = std::time::Instant::now();
        until("the drift is corrected", s(60), || async {
            let is = kafka::setting(&self.bootstrap, name, setting).await?;
            let profile = kafka::setting(&self.bootstrap, name, "chronik.wal.profile").await?;
            ensure!(is.as_deref() == Some("200000"), "{setting} is {is:?}");
            ensure!(profile.as_deref() == Some("low"), "the profile is {profile:?}");
            Ok(())
        })
        .await?;
        let corrected = begun.elapsed();
        // The status only shows drift while it exists; afterwards there is an Event.
        until("an Event about the drift", s(30), || async {
            let events = self.stage.api.list("event", NAMESPACE, None).await?;
            let matches = |event: &Value| {
                text(event, "/involvedObject/name") == name && text(event, "/message").contains(setting)
            };
            ensure!(events.iter().any(matches), "no Event names {setting}");
            Ok(())
        })
        .await?;
        figures.add(format!("drift corrected after {:.1} s", corrected.as_secs_f64()));
        Ok(())
    }

    async fn deletion(&self, figures: &Figures) -> Result<()> {
        self.apply("goes", json!({"deletionPolicy": "Delete"})).await?;
        self.apply("stays", json!({"deletionPolicy": "Retain"})).await?;
        for name in ["goes", "stays"] {
            self.stage.wait_topic_ready(NAMESPACE, name, s(30)).await?;
        }
        for name in ["goes", "stays"] {
            self.stage.delete(NAMESPACE, "chroniktopic", name, s(30)).await?;
        }
        ensure!(kafka::partitions(&self.bootstrap, "goes").await?.is_none(), "the topic `goes` still exists");
        ensure!(
            kafka::partitions(&self.bootstrap, "stays").await? == Some(1),
            "the topic `stays` no longer exists"
        );
        figures.add("deleted objects: Delete also deletes the topic, Retain keeps it");
        Ok(())
    }
}
