//! Watches for partitions below `min.insync.replicas`: in the metadata, and in the errors that producers get.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use chronik_client::ClientError;
use tokio::task::JoinSet;

use crate::client::ledger::Ledger;
use crate::client::retry::connect_to_next;
use crate::clock;
use crate::cluster::MIN_IN_SYNC;
use crate::reader::{ANSWER, Clients};

const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A task that ends with the first such partition.
pub struct Watch(JoinSet<String>);

impl Watch {
    pub fn start(clients: Arc<Clients>) -> Watch {
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut attempts = 0;
            loop {
                match find(&clients, attempts).await {
                    Ok(found) => return found,
                    Err(_) => attempts += 1,
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        });
        Watch(task)
    }

    pub fn finish(mut self) -> Result<()> {
        match self.0.try_join_next() {
            Some(found) => bail!("a partition was below min.insync.replicas {}", found?),
            None => Ok(()),
        }
    }
}

/// Asks one broker for as long as it answers.
async fn find(clients: &Clients, attempt: usize) -> Result<String, ClientError> {
    let mut client = connect_to_next(&clients.servers, attempt, ANSWER).await?;
    loop {
        for topic in client.cluster(None).await?.topics {
            if let Some(partition) = topic.partitions.iter().find(|p| p.isr.len() < MIN_IN_SYNC) {
                let now = clock(clients.begun_at(), clients.now_us());
                return Ok(format!("at {now}: {} {partition:?}", topic.name));
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Producers also notice what happens between two looks at the metadata.
pub fn check_refusals(ledgers: &[Ledger]) -> Result<()> {
    for (name, seen) in ledgers.iter().flat_map(|ledger| &ledger.head.errors) {
        ensure!(!name.starts_with("NOT_ENOUGH_REPLICAS"), "producers got {name} {} times", seen.count);
    }
    Ok(())
}
