//! `chronik tier`: shows a running cluster's data in the tier, and the backups of any cluster in a store.

mod backups;
mod preview;
mod status;
mod store;
mod verify;

use std::io::Write;

use anyhow::{Result, bail};
use chronik_server_admin::{
    AcceptLossRequest, AcceptedLoss, DeletedTopicView, Failure, ResumedCleanup, TierStatus, UndeleteRequest,
};
use clap::{Args, Subcommand};
use reqwest::Method;

use self::store::{BackupOptions, StoreOptions};
use super::cluster::admin::{AdminServer, ClusterOptions};
use super::{DeferredErrorWriter, count, escape, runtime};

#[derive(Debug, Args)]
pub struct TierArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show a running cluster's tiered topics, its upload lag, and the deleted topics that can be undeleted
    Status {
        /// Show instead which offsets of this topic are in the tier, and which are on the brokers
        #[arg(long, short)]
        topic: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Bring a deleted topic back with the records that it had in the tier
    Undelete {
        /// Name of the deleted topic, or its id if several had that name
        topic: String,
        /// New name for the topic
        #[arg(long = "as", value_name = "NAME")]
        name: Option<String>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Let consumers and uploads skip the records that a partition has lost before their upload
    AcceptLoss {
        /// Name of the topic
        topic: String,
        /// The partition that `chronik tier status` names
        #[arg(long, short)]
        partition: i32,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// After a restore to an earlier time, let retention and compaction delete the restored records
    ResumeCleanup {
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// List the clusters that can be restored from a store, with their recovery points
    Clusters {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        store: StoreOptions,
    },
    /// List a cluster's backups, with their times and recovery points
    Backups(backups::BackupsArgs),
    /// List the topics in a cluster's backup, with the recovery point of each, and what a restore would undo
    Topics {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        backup: BackupOptions,
    },
    /// Check that a store has all objects of a cluster's backup, and that they are intact
    Verify(verify::VerifyArgs),
}

/// Runs `chronik tier`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user.
pub fn run(args: TierArgs) -> Result<()> {
    let mut out = DeferredErrorWriter::new(escape::stdout());
    runtime()?.block_on(execute(args.command, &mut out))?;
    Ok(out.finish()?)
}

async fn execute(command: Command, out: &mut impl Write) -> Result<()> {
    match command {
        Command::Status { topic, json, cluster } => {
            let mut admin = cluster.connect().await?;
            match topic {
                Some(topic) => status::of_topic(&mut admin, &topic, json, out).await,
                None => status::of_cluster(&mut admin, json, out).await,
            }
        }
        Command::Undelete { topic, name, cluster } => {
            undelete(&mut cluster.connect().await?, &topic, name, out).await
        }
        Command::AcceptLoss { topic, partition, cluster } => {
            accept_loss(&mut cluster.connect().await?, &AcceptLossRequest { topic, partition }, out).await
        }
        Command::ResumeCleanup { cluster } => resume_cleanup(&mut cluster.connect().await?, out).await,
        Command::Clusters { json, store } => store::list_clusters(&*store.open()?, json, out).await,
        Command::Topics { json, backup } => {
            let (store, backup) = backup.open().await?;
            store::list_topics(&backup, json, out)?;
            if json { Ok(()) } else { preview::print_undone(&store, &backup, out).await }
        }
        Command::Backups(args) => backups::run(&args, out).await,
        Command::Verify(args) => verify::run(&args, out).await,
    }
}

async fn accept_loss(
    admin: &mut AdminServer,
    request: &AcceptLossRequest,
    out: &mut impl Write,
) -> Result<()> {
    let accepted: AcceptedLoss =
        admin.call(Method::POST, "/v1/tier/accept-loss", serde_json::to_vec(request)?).await?;
    let unchanged = || format!("{}-{} has no loss to accept", request.topic, request.partition);
    Ok(writeln!(out, "{}.", accepted.description.unwrap_or_else(unchanged))?)
}

async fn resume_cleanup(admin: &mut AdminServer, out: &mut impl Write) -> Result<()> {
    let resumed: ResumedCleanup = admin.call(Method::POST, "/v1/tier/resume-cleanup", Vec::new()).await?;
    let state = if resumed.was_paused { "now apply to the restored records" } else { "are not paused" };
    Ok(writeln!(out, "Retention and compaction {state}.")?)
}

/// Brings back a deleted topic from the tier. `topic` is its former name or its id, and `name` an optional new name.
async fn undelete(
    admin: &mut AdminServer,
    topic: &str,
    name: Option<String>,
    out: &mut impl Write,
) -> Result<()> {
    let mut found: Vec<DeletedTopicView> = admin.get::<TierStatus>("/v1/tier").await?.deleted_topics;
    found.retain(|deleted| deleted.name == topic || deleted.id == topic);
    let deleted = match &found[..] {
        [one] => one,
        [] => {
            bail!("the tier has no deleted topic {topic:?}: it was not tiered, or its grace period is over")
        }
        several => bail!(
            "{} topics were named {topic:?}: give one of the ids that `chronik tier status` shows",
            several.len()
        ),
    };

    let request =
        UndeleteRequest { id: deleted.id.clone(), name: name.unwrap_or_else(|| deleted.name.clone()) };
    let body = serde_json::to_vec(&request)?;
    match admin.call::<UndeleteRequest>(Method::POST, "/v1/tier/undelete", body).await {
        // This is the refusal of a repetition.
        Err(error) if error.is::<Failure>() && is_undeleted(admin, &request).await => {}
        result => drop(result?),
    }

    let partitions = count(deleted.partitions, "partition");
    Ok(writeln!(
        out,
        "Topic {} is back with {partitions}, but without the offsets of its consumer groups.",
        request.name
    )?)
}

async fn is_undeleted(admin: &mut AdminServer, request: &UndeleteRequest) -> bool {
    admin.get::<TierStatus>("/v1/tier").await.is_ok_and(|status| {
        status.deleted_topics.iter().all(|deleted| deleted.id != request.id)
            && status.topics.iter().any(|topic| topic.name == request.name)
    })
}
