//! `chronik-failover`: three brokers under load, with faults of their processes and of the network between them.
//! `cargo xtask failover` builds everything that it needs and runs it.

use std::process::ExitCode;

use chronik_failover::{Options, launch};
use clap::Parser;

/// Three brokers under load, with faults of their processes and of the network between them
#[derive(Parser)]
#[command(name = "chronik-failover")]
struct Cli {
    #[command(flatten)]
    options: Options,
    #[arg(long, hide = true)]
    inside: bool,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    launch::main("chronik-failover", cli.inside, &cli.options.dir, chronik_failover::run(&cli.options))
}
