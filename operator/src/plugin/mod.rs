//! `kubectl chronik`: shows and operates clusters through the Kubernetes API. It never calls a broker itself.

mod api;
mod disk_pod;
mod forward;
mod output;
mod rebalance;
mod recover;
mod restart;
mod scale;
mod show;
#[cfg(test)]
mod tests;
mod volumes;

use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use api::{ClusterHandle, Target};
use clap::{Parser, Subcommand};
use output::{print, print_to_stderr};

/// Show and operate Chronik clusters.
#[derive(Parser)]
#[command(name = "kubectl-chronik", bin_name = "kubectl chronik", version = crate::version())]
struct Cli {
    #[command(flatten)]
    connection: api::Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
pub enum Command {
    /// Show the brokers of a cluster, the operation in progress, and problems
    Status(Target),
    /// Explain what a cluster is waiting for, with its latest Events
    Why(Target),
    /// Show who holds the disruption lease, which allows one operation at a time
    Lease(Target),
    /// Make the brokers reachable for Kafka clients on this machine, until Ctrl-C
    Forward(forward::Args),
    /// Restart brokers, one at a time
    Restart(restart::Args),
    /// Show the plan for changing the number of brokers, and apply it with --execute
    Scale(scale::Args),
    /// Show each broker's disk and traffic and the moves that balance them, start these with --execute, or --stop all moves
    Rebalance(rebalance::Args),
    /// Recover the metadata quorum after most voters are lost permanently: stop the brokers, show the data loss, and
    /// ask for confirmation
    Recover(recover::Args),
}

impl Command {
    /// Parses the command line, if the program has the name under which kubectl looks for the plugin.
    pub fn if_called_as_plugin() -> Option<Command> {
        let program = std::env::args_os().next()?;
        (Path::new(&program).file_stem()? == "kubectl-chronik").then(|| Cli::parse().command)
    }
}

pub async fn run(command: Command) -> ExitCode {
    let Err(error) = execute(command).await else { return ExitCode::SUCCESS };
    print_to_stderr(&format!("Error: {error:#}"));
    ExitCode::FAILURE
}

async fn execute(command: Command) -> Result<()> {
    match command {
        Command::Status(target) => {
            let found = target.find().await?;
            print(&show::status(&found.cluster, &volumes::kinds(&found).await?, found.now))
        }
        Command::Why(target) => {
            let found = target.find().await?;
            print(&show::why(&found.cluster, found.now))?;
            print(&show::events(found.events().await?, found.now))
        }
        Command::Lease(target) => {
            let ClusterHandle { cluster, now, .. } = target.find().await?;
            print(&show::lease(&cluster, now))
        }
        Command::Forward(args) => forward::run(&args).await,
        Command::Restart(args) => restart::run(&args).await,
        Command::Scale(args) => scale::run(&args).await,
        Command::Rebalance(args) => rebalance::run(&args).await,
        Command::Recover(args) => recover::run(&args).await,
    }
}
