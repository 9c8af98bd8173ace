//! `chronik cluster assignments`: the partitions that were assigned by hand, which balancing leaves alone.

use std::io::Write;

use anyhow::Result;
use chronik_client::Client;
use chronik_server_admin::ManualAssignment;
use clap::Args;
use reqwest::Method;

use super::admin::AdminOptions;
use crate::cli::{Table, count, find_topic};

#[derive(Debug, Args)]
pub struct AssignmentsArgs {
    /// Select only the partitions of this topic
    #[arg(long, short)]
    topic: Option<String>,
    /// Let balancing move the topic's partitions again; this moves nothing by itself
    #[arg(long, requires = "topic")]
    release: bool,
    /// Print JSON
    #[arg(long, conflicts_with = "release")]
    json: bool,
    #[command(flatten)]
    admin: AdminOptions,
}

pub async fn run(client: Client, args: &AssignmentsArgs, out: &mut impl Write) -> Result<()> {
    let mut admin = args.admin.connect(client).await?;
    if let Some(topic) = &args.topic {
        find_topic(&mut admin.client, topic).await?;
    }
    let mut found: Vec<ManualAssignment> = admin.get("/v1/assignments").await?;
    found.retain(|one| args.topic.as_ref().is_none_or(|topic| *topic == one.topic));

    if let Some(topic) = args.topic.as_ref().filter(|_| args.release && !found.is_empty()) {
        admin
            .call::<Vec<ManualAssignment>>(Method::DELETE, &format!("/v1/assignments/{topic}"), Vec::new())
            .await?;
        return Ok(writeln!(
            out,
            "Balancing may move {} of {topic} again.",
            count(found.len(), "partition")
        )?);
    }
    let rows = found.into_iter().map(|one| [one.topic.into(), one.partition.into(), one.replicas.into()]);
    Table::new(["TOPIC", "PARTITION", "REPLICAS"], rows).list(
        args.json,
        "No partition is assigned by hand.",
        out,
    )
}
