//! `chronik cluster`: shows the state of a cluster, and maintains its brokers and replicas.

pub(super) mod admin;
mod assignments;
mod give_up;
mod health;
mod maintenance;
mod members;
pub(super) mod plan;
pub(super) mod progress;
pub(super) mod reassignments;
mod rebalance;
mod recopy;
pub(super) mod status;
mod verify;

use std::io::Write;

use admin::AdminOptions;
use anyhow::Result;
use chronik_logic_controller::Operation;
use clap::{Args, Subcommand};
use maintenance::MaintenanceArgs;
use members::{MemberArgs, Role};
use plan::MoveOptions;

use super::{DeferredErrorWriter, Server, escape, name_target, runtime};

/// Show the state of a cluster, reassign replicas, and take brokers out of service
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
    /// Show the brokers, the controller, the metadata quorum, and the offline and under-replicated partitions
    Status {
        /// Print JSON, which lists all affected partitions
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        admin: AdminOptions,
    },
    /// Check that all brokers answer and all partitions are in sync; if not, say why and exit with status 1
    Health(health::HealthArgs),
    /// Compare the records of each partition's replicas, as consumers would see them
    Verify(verify::VerifyArgs),
    /// Resynchronize a replica: its broker discards the log and fetches it again from the leader
    Recopy(recopy::RecopyArgs),
    /// Bring offline partitions online without the records on their lost brokers; this loses data
    GiveUp(give_up::GiveUpArgs),
    /// Add replicas to all topics that have too few, internal topics first
    Replicate {
        /// Number of replicas that each partition should have at least
        #[arg(long, short, value_parser = clap::value_parser!(u16).range(1..))]
        replication_factor: u16,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Propose a plan that balances disks, traffic, replicas and leaders; execute it, or stop all moves
    Rebalance(rebalance::RebalanceArgs),
    /// Show the partitions that were assigned by hand, or let balancing move them again
    Assignments(assignments::AssignmentsArgs),
    /// Show, wait for or cancel the partition reassignments that are in progress
    Reassignments(reassignments::ReassignmentsArgs),
    /// Transfer the leadership of a broker's partitions to other brokers, so that it can stop without disrupting clients
    Drain(MaintenanceArgs),
    /// Place no new replicas on a broker
    Cordon(MaintenanceArgs),
    /// Move all replicas off a broker, so that it can be removed from the cluster
    Decommission(MaintenanceArgs),
    /// Remove a stopped broker from the cluster; its disks cannot be used again
    Unregister(MemberArgs),
    /// Add a broker to the voters of the metadata quorum
    AddVoter(MemberArgs),
    /// Remove a broker from the voters of the metadata quorum
    RemoveVoter(MemberArgs),
    /// Raise the cluster's feature level to the highest that this version supports; older versions cannot run the
    /// cluster afterwards
    Upgrade {
        /// Only check that all brokers support the new feature level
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
        let mut out = DeferredErrorWriter::new(escape::stdout());
        execute(&args.server, args.command, &mut out).await?;
        Ok(out.finish()?)
    })
}

async fn execute(server: &Server, command: Command, out: &mut impl Write) -> Result<()> {
    let connect = async || server.connect_with_retries().await;
    let connect_to_delete = async || {
        let mut client = connect().await?;
        name_target(&mut client).await.map(|()| client)
    };
    match command {
        Command::Status { json, admin } => status::run(connect().await?, &admin, json, out).await,
        Command::Health(args) => health::run(server, &args, out).await,
        Command::Verify(args) => verify::run(&mut connect().await?, &args, out).await,
        Command::Recopy(args) => recopy::run(connect_to_delete().await?, &args, out).await,
        Command::GiveUp(args) => give_up::run(connect_to_delete().await?, &args, out).await,
        Command::Replicate { replication_factor, options } => {
            plan::replicate(&mut connect().await?, replication_factor.into(), &options, out).await
        }
        Command::Rebalance(args) => rebalance::run(&mut connect().await?, server, &args, out).await,
        Command::Assignments(args) => assignments::run(connect().await?, &args, out).await,
        Command::Reassignments(args) => reassignments::run(&mut connect().await?, &args, out).await,
        Command::Drain(args) => maintenance::run(connect().await?, Operation::Drain, &args, out).await,
        Command::Cordon(args) => maintenance::run(connect().await?, Operation::Cordon, &args, out).await,
        Command::Decommission(args) => {
            maintenance::run(connect().await?, Operation::Decommission, &args, out).await
        }
        Command::Unregister(args) => members::unregister(&mut connect_to_delete().await?, &args, out).await,
        Command::AddVoter(args) => members::set_voter(&mut connect().await?, &args, Role::Voter, out).await,
        Command::RemoveVoter(args) => {
            members::set_voter(&mut connect().await?, &args, Role::Observer, out).await
        }
        Command::Upgrade { dry_run } => members::upgrade(&mut connect().await?, dry_run, out).await,
    }
}
