//! Clients that produce and consume without a pause, while each broker of a cluster is killed and comes back.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::PARTITIONS;
use super::cluster::{BROKERS, Cluster};
use super::table::Client;
use super::tests::Tests;
use super::work::Work;
use crate::each::each;

const MEMBERS: usize = 2;

fn conclude(work: Work<'_, '_>, cluster: &Cluster) -> Result<String> {
    let group = work.conclude()?;
    let id = group.id.clone();
    let said = group.conclude()?;
    let lag = cluster.lag(&id)?;
    ensure!(lag == 0, "the group has left {lag} records uncommitted");
    Ok(said)
}

impl Tests<'_> {
    /// All clients at once, so that they share each loss.
    pub fn lose_each_broker(&self, cluster: &mut Cluster) {
        let since = Instant::now();
        let done = |client: &Client, result| self.report.add("losses", client.name, since, result);
        let create = |topic: &str| cluster.create(topic, PARTITIONS);
        let begin = |client| {
            Work::begin(self, client, MEMBERS, create).map_err(|error| done(client, Err(error))).ok()
        };
        let mut working: Vec<Work<'_, '_>> = self.having("produce").into_iter().filter_map(begin).collect();
        let mut all_continue = |when: &str| {
            working.retain_mut(|work| {
                work.make_progress(when).map_err(|error| done(work.client, Err(error))).is_ok()
            });
        };
        all_continue("at first");
        for broker in 1..=BROKERS {
            let who = format!("broker {broker}");
            self.report.outcome("kill", &who, || cluster.brokers.kill(broker));
            all_continue(&format!("without {who}"));
            self.report.outcome("start", &who, || cluster.restart(broker));
        }
        each(working.len(), working, |work| {
            done(work.client, conclude(work, cluster));
        });
    }
}
