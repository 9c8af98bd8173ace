//! 2,000 records per second with `acks=all` during a series of steps, half from a pod and half from outside, and the table of
//! what the producers noticed of each step.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use chronik_client::Position;
use serde_json::json;

use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::load::{ExternalLoad, LoadSpec, PodLoad};
use crate::stage::wait::until;
use crate::stage::{kafka, manifest};
use chronik_failover::client::ledger::Ledger;
use chronik_failover::lifecycle::watch::Watch;
use chronik_failover::reader::Clients;
use chronik_failover::silence;

/// The topics of the two loads, named after the listeners that they use.
pub const TOPICS: [&str; 2] = ["internal", "outside"];
const PARTITIONS: i32 = 3;
/// Records per second of each load.
const RATE: u64 = 1000;

/// Creates or changes the ChronikTopics of the loads, and waits until they are ready.
pub async fn apply_topics(cluster: Cluster<'_>, replicas: usize) -> Result<()> {
    let mut spec = json!({"partitions": PARTITIONS});
    // Older CRDs do not have these fields.
    if replicas > 1 {
        spec["replicas"] = json!(replicas);
        spec["minInSyncReplicas"] = json!(2);
    }
    for name in TOPICS {
        cluster.stage.apply(&manifest::topic(cluster.namespace, cluster.name, name, &spec)).await?;
    }
    for name in TOPICS {
        cluster.stage.wait_topic_ready(cluster.namespace, name, LIMIT).await?;
    }
    Ok(())
}

/// Two running loads.
pub struct Traffic<'a> {
    cluster: Cluster<'a>,
    inside: PodLoad,
    outside: ExternalLoad,
    clients: Arc<Clients>,
    watch: Option<Watch>,
    /// Name and time of each step, in microseconds since the start of the load from outside.
    steps: Vec<(String, Range<u64>)>,
}

impl<'a> Traffic<'a> {
    /// Starts the loads on new topics. If these have several replicas, no partition may fall below `min.insync.replicas`.
    pub async fn start(cluster: Cluster<'a>, replicas: usize) -> Result<Traffic<'a>> {
        apply_topics(cluster, replicas).await?;
        let spec = async |name: &str| {
            let bootstrap = cluster.bootstrap(name).await?;
            // A leader that steps down rejects records that its successor may have. Only idempotence keeps them single.
            anyhow::Ok(LoadSpec {
                bootstrap,
                topic: name.to_owned(),
                rate: RATE,
                acks: "all",
                idempotent: true,
            })
        };
        let inside =
            cluster.stage.start_pod_load(cluster.namespace, "load", &spec("internal").await?).await?;
        let mut spec = spec("outside").await?;
        // The bootstrap Service has its port on every node, and no test takes the first one away.
        let port = spec.bootstrap.rsplit(':').next().unwrap_or_default();
        spec.bootstrap = format!("{}:{port}", cluster.stage.kubernetes.address(1));
        let outside = cluster.stage.start_external_load(cluster.namespace, &spec).await?;
        let clients =
            Arc::new(Clients { servers: spec.bootstrap, begun: Instant::now(), generators: Vec::new() });
        let watch = (replicas > 1).then(|| Watch::start(clients.clone()));
        let traffic = Traffic { cluster, inside, outside, clients, watch, steps: Vec::new() };
        traffic.wait_for_records().await?;
        Ok(traffic)
    }

    /// The ledger of the load from outside.
    pub fn ledger(&self) -> PathBuf {
        self.outside.ledger.clone()
    }

    /// Runs a step, which becomes a row of the table.
    pub async fn step(&mut self, name: &str, step: impl Future<Output = Result<()>>) -> Result<()> {
        println!("   {name} ...");
        let from_us = self.clients.now_us();
        step.await.context(name.to_owned())?;
        self.steps.push((name.to_owned(), from_us..self.clients.now_us()));
        self.wait_for_records().await.with_context(|| format!("after {name}"))?;
        if let Some(watch) = &mut self.watch {
            std::mem::replace(watch, Watch::start(self.clients.clone())).finish().context(name.to_owned())?;
        }
        Ok(())
    }

    /// Waits until every partition has received another second of records.
    async fn wait_for_records(&self) -> Result<()> {
        let ends = || async {
            let mut client = kafka::connect(&self.clients.servers).await?;
            let mut ends = Vec::new();
            for topic in TOPICS {
                for partition in 0..PARTITIONS {
                    ends.push(client.list_offset(topic, partition, Position::Latest).await?);
                }
            }
            anyhow::Ok(ends)
        };
        let before = until("the ends of the partitions", LIMIT, ends).await?;
        until("more records", LIMIT, || async {
            let (now, more) = (ends().await?, RATE as i64 / i64::from(PARTITIONS));
            let have_grown = now.iter().zip(&before).all(|(now, before)| now - before >= more);
            ensure!(have_grown, "the partitions ended at {before:?}, and now at {now:?}");
            Ok(())
        })
        .await
    }

    /// Stops the loads and checks every record. `print` gets the lines of the table.
    pub async fn finish(self, print: impl Fn(String)) -> Result<()> {
        let ledger = self.outside.ledger.clone();
        let (inside, outside) =
            tokio::try_join!(self.inside.finish(self.cluster.stage), self.outside.finish())?;
        let ledgers = [Ledger::read(&ledger)?];
        print(format!("{:<44} {:>8} {:>16}", "under 2,000 records/s", "duration", "longest silence"));
        for (name, during_us) in &self.steps {
            let seconds = (during_us.end - during_us.start) as f64 / 1e6;
            print(format!(
                "{name:<44} {seconds:>6.1} s {:>13} ms",
                silence::longest_us(&ledgers, during_us) / 1000
            ));
        }
        for (name, report) in [("load from a pod", inside), ("load from outside", outside)] {
            let is_exact = report.verdict.as_ref().is_some_and(|verdict| verdict.duplicates == 0);
            ensure!(report.is_good() && is_exact, "{name}: {report}");
            // Producers also notice what happens between two looks at the metadata.
            let was_refused = report.errors.keys().any(|error| error.starts_with("NOT_ENOUGH_REPLICAS"));
            ensure!(
                self.watch.is_none() || !was_refused,
                "a partition was below min.insync.replicas; {name}: {report}"
            );
            print(format!("{name}: {report}"));
        }
        Ok(())
    }
}
