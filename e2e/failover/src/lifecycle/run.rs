//! One cluster under load, and the steps that it goes through.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_client::Acks;

use super::Options;
use super::features::{self, Features};
use super::table::{Step, Table};
use super::watch::{Watch, check_refusals};
use crate::broker::Peers;
use crate::churn::{self, Churn};
use crate::cluster::{Cluster, MIN_IN_SYNC, REPLICAS};
use crate::reader::Clients;
use crate::work::{Traffic, Work, have_groups_read};
use crate::{PATIENCE, clock, judge};

const VALUE_BYTES: usize = 1024;
/// How long the load is measured alone, for comparison.
const UNDISTURBED: Duration = Duration::from_secs(3);

pub struct Run {
    cluster: Cluster,
    clients: Arc<Clients>,
    work: Work,
    churn: Option<Churn>,
    features: Option<Features>,
    /// From the first step on in which the partitions have all their replicas.
    watch: Option<Watch>,
    steps: Vec<Step>,
}

impl Run {
    /// Starts `brokers` brokers of the version `first`, and the clients. Returns when the topic is filled. `with_churn`
    /// adds compaction, transactions, deletion, retention, a link, the tier and a share group.
    pub async fn start(
        options: &Options,
        dir: &Path,
        first: &Path,
        brokers: usize,
        founder: Peers,
        with_churn: bool,
    ) -> Result<Run> {
        // Small segments, so that most of what is moved is in closed ones, as in a cluster of some age.
        let mut settings = vec![
            format!("min.insync.replicas={}", MIN_IN_SYNC.min(brokers)),
            "log.segment.bytes=1048576".to_owned(),
        ];
        if with_churn {
            settings.extend(churn::SETTINGS.map(str::to_owned));
            settings.extend(features::settings(dir)?);
        }
        let mut cluster = Cluster::new(&options.program, dir, &[&settings[..], &options.set].concat())?;
        cluster.found(first, brokers, founder).await?;
        let churn = if with_churn { Some(Churn::start(&mut cluster, 1).await?) } else { None };
        let features = if with_churn { Some(Features::start(&mut cluster, first, dir).await?) } else { None };

        // The load begins in the past. What is overdue fills the topic, and is checked like all other records.
        let overdue = (options.data_mib << 20) / VALUE_BYTES as u64;
        let begun = Instant::now().checked_sub(Duration::from_millis(overdue * 1000 / options.rate));
        let traffic = Traffic { seed: 1, rate: options.rate, acks: Acks::All, value_bytes: VALUE_BYTES };
        let clients = traffic.clients(begun.context("too much data for this rate")?);
        let work = Work::start(&clients, &traffic, dir);
        let caught_up = async |cluster: &Cluster| {
            let due_a_second_ago = clients.now_us().saturating_sub(1_000_000) * options.rate / 1_000_000;
            have_groups_read(&mut cluster.connect().await?, due_a_second_ago.max(overdue) as i64).await
        };
        cluster.until("the clients keep up with --rate", PATIENCE, caught_up).await?;

        let mut run = Run { cluster, clients, work, churn, features, watch: None, steps: Vec::new() };
        let nothing = async |_: &mut Cluster| {
            tokio::time::sleep(UNDISTURBED).await;
            Ok(())
        };
        run.step("undisturbed", nothing).await?;
        Ok(run)
    }

    /// Measures `act`, and what follows until the cluster is well.
    pub async fn step<T>(
        &mut self,
        name: &'static str,
        act: impl AsyncFnOnce(&mut Cluster) -> Result<T>,
    ) -> Result<T> {
        if self.cluster.replicas == REPLICAS {
            self.watch.get_or_insert_with(|| Watch::start(self.clients.clone()));
        }
        let (copied_before, from_us) = (self.cluster.copied_bytes().await, self.clients.now_us());
        println!("  {} {name}", clock(self.clients.begun_at(), from_us));
        let result = act(&mut self.cluster).await.context(name)?;
        self.cluster.wait_until_well(PATIENCE).await.context(name)?;
        let during_us = from_us..self.clients.now_us();
        let moved_bytes = self.cluster.copied_bytes().await.saturating_sub(copied_before);
        self.steps.push(Step { name, during_us, moved_bytes, silence_goal: None });
        Ok(result)
    }

    /// Has the table say whether producers were never without an acknowledgement for this long in the last step.
    pub fn set_silence_goal(&mut self, goal: Duration) {
        if let Some(step) = self.steps.last_mut() {
            step.silence_goal = Some(goal);
        }
    }

    /// Ends the load, adds the steps to the table, and checks every record.
    pub async fn finish(mut self, table: &mut Table) -> Result<()> {
        let watched = self.watch.map_or(Ok(()), Watch::finish);
        let (history, ledgers) = self.work.finish(&self.clients, &mut self.cluster).await?;
        self.steps.iter().for_each(|step| table.add(step, &ledgers));
        judge(&history, &[], self.clients.begun_at())?;
        if let Some(churn) = self.churn {
            churn.finish(&mut self.cluster).await?;
        }
        if let Some(features) = self.features {
            features.finish(&mut self.cluster).await?;
        }
        watched.and(check_refusals(&ledgers))
    }
}
