//! `chronik cluster`: shows the state of a cluster, and looks after it.

pub(super) mod admin;
mod give_up;
mod maintenance;
mod members;
pub(super) mod plan;
pub(super) mod progress;
mod reassignments;
mod recopy;
mod status;
mod verify;

use std::io::Write;

use admin::AdminOptions;
use anyhow::Result;
use chronik_client::Client;
use chronik_controller::Operation;
use clap::{Args, Subcommand};
use maintenance::MaintenanceArgs;
use members::MemberArgs;
use plan::MoveOptions;

use super::{DeferredErrorWriter, Server, runtime};

/// Show the state of a cluster, move replicas, and take brokers out of service
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap", |arg| arg.global(true)))]
pub struct ClusterArgs {
    #[command(flatten)]
    server: Server,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the brokers, the controller and its quorum, and the partitions that are not well
    Status {
        /// Print JSON, with all these partitions
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        admin: AdminOptions,
    },
    /// Compare the replicas of a topic or of all, as consumers would see them
    Verify(verify::VerifyArgs),
    /// Have a broker drop its replica of a partition and copy the leader's; --admin must be that broker's
    Recopy(recopy::RecopyArgs),
    /// Continue offline partitions without the records that were lost with their brokers
    GiveUp(give_up::GiveUpArgs),
    /// Add replicas to all topics that have too few, internal topics first
    Replicate {
        /// Number of replicas that each partition should have at least
        #[arg(long, short, value_parser = clap::value_parser!(u16).range(1..))]
        replication_factor: u16,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Propose a plan that spreads replicas and leaders evenly over brokers and racks
    Rebalance {
        /// Carry the plan out
        #[arg(long, conflicts_with = "dry_run")]
        execute: bool,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Show, wait for or cancel the moves of replicas that are in progress
    Reassignments(reassignments::ReassignmentsArgs),
    /// Have others lead a broker's partitions, so that it can stop unnoticed
    Drain(MaintenanceArgs),
    /// Place no new replicas on a broker
    Cordon(MaintenanceArgs),
    /// Move all replicas of a broker to others, so that it can be given up
    Decommission(MaintenanceArgs),
    /// Remove a broker that has stopped from the cluster; its disks cannot be used again
    Unregister(MemberArgs),
    /// Let a broker vote in the metadata quorum
    AddVoter(MemberArgs),
    /// Take a broker's vote in the metadata quorum away
    RemoveVoter(MemberArgs),
    /// Raise the feature level to that of this version; older versions cannot run the cluster afterwards
    Upgrade {
        /// Only check that all brokers support it
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs `chronik cluster`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: ClusterArgs) -> Result<()> {
    runtime()?.block_on(async {
        let mut client = args.server.connect().await?;
        let mut out = DeferredErrorWriter::new(std::io::stdout().lock());
        execute(&mut client, args.command, &mut out).await?;
        Ok(out.finish()?)
    })
}

async fn execute(client: &mut Client, command: Command, out: &mut impl Write) -> Result<()> {
    match command {
        Command::Status { json, admin } => status::run(client, &admin, json, out).await,
        Command::Verify(args) => verify::run(client, &args, out).await,
        Command::Recopy(args) => recopy::run(client, &args, out).await,
        Command::GiveUp(args) => give_up::run(client, &args, out).await,
        Command::Replicate { replication_factor, options } => {
            plan::replicate(client, replication_factor.into(), &options, out).await
        }
        Command::Rebalance { execute, options } => plan::rebalance(client, execute, &options, out).await,
        Command::Reassignments(args) => reassignments::run(client, &args, out).await,
        Command::Drain(args) => maintenance::run(client, Operation::Drain, &args, out).await,
        Command::Cordon(args) => maintenance::run(client, Operation::Cordon, &args, out).await,
        Command::Decommission(args) => maintenance::run(client, Operation::Decommission, &args, out).await,
        Command::Unregister(args) => members::unregister(client, &args, out).await,
        Command::AddVoter(args) => members::set_voter(client, &args, true, out).await,
        Command::RemoveVoter(args) => members::set_voter(client, &args, false, out).await,
        Command::Upgrade { dry_run } => members::upgrade(client, dry_run, out).await,
    }
}
