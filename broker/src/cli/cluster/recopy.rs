//! `chronik cluster recopy`: resynchronizes one replica from its leader.

use std::io::Write;

use anyhow::{Result, ensure};
use chronik_client::Client;
use chronik_server_admin::RecopyResponse;
use clap::Args;

use super::admin::AdminOptions;
use super::progress::Meter;
use crate::cli::find_topic;

/// Unlike other commands, this one cannot use the admin server of any broker.
const ADMIN_HELP: &str = "Admin server of the broker given by --broker, with https:// if it uses TLS \
                          [default: its chronik.admin.listen]";

#[derive(Debug, Args)]
#[command(mut_arg("admin", |arg| arg.help(ADMIN_HELP)))]
pub struct RecopyArgs {
    /// Topic of the replica
    #[arg(long, short)]
    topic: String,
    /// Partition of the replica
    #[arg(long, short)]
    partition: i32,
    /// Broker whose replica is resynchronized
    #[arg(long, value_name = "ID")]
    broker: i32,
    /// For a fenced replica that no other can replace: the broker that leads instead, although it may lack records
    #[arg(long, value_name = "ID")]
    from: Option<i32>,
    #[command(flatten)]
    admin: AdminOptions,
}

pub async fn run(mut client: Client, args: &RecopyArgs, out: &mut impl Write) -> Result<()> {
    let RecopyArgs { topic, partition, broker, from, admin } = args;
    let known = find_topic(&mut client, topic).await?.partitions;
    let has_replica = known.iter().any(|known| known.index == *partition && known.replicas.contains(broker));
    ensure!(has_replica, "broker {broker} has no replica of {topic}-{partition}");

    let mut server = admin.connect_to(client, *broker).await?;
    let path = format!("/v1/replicas/{topic}/{partition}/recopy");
    let query = from.map(|leader| format!("?from={leader}")).unwrap_or_default();
    let mut state: Result<RecopyResponse> =
        Ok(server.post_once(&format!("{path}{query}"), Vec::new()).await?);
    if let Some(leader) = from {
        writeln!(out, "Broker {leader} leads {topic}-{partition}.")?;
    }
    writeln!(out, "Broker {broker} is resynchronizing {topic}-{partition} from the leader.")?;
    writeln!(out, "It saves the records that the leader lacks in set-aside/, and names them in its log.")?;

    let mut meter = Meter::new();
    loop {
        match state {
            Ok(RecopyResponse { in_sync: true, .. }) => {
                return Ok(writeln!(out, "The replica is in sync again.")?);
            }
            Ok(RecopyResponse { log_end_offset, .. }) => {
                meter.report(1, 0, &format!("broker {broker} is at offset {log_end_offset}"), out)?;
            }
            Err(error) => meter.tolerate(error)?,
        }
        meter.pause().await;
        state = server.get(&path).await;
    }
}
