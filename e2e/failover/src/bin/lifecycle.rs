//! `chronik-lifecycle`: a cluster under load grows, shrinks, is restarted, gets a new disk and is upgraded.
//! `cargo xtask lifecycle` builds everything that it needs and runs it.

use std::process::ExitCode;

use chronik_failover::launch;
use chronik_failover::lifecycle::{self, Options};
use clap::Parser;

/// A cluster under load grows, shrinks, is restarted, gets a new disk and is upgraded
#[derive(Parser)]
#[command(name = "chronik-lifecycle")]
struct Cli {
    #[command(flatten)]
    options: Options,
    #[arg(long, hide = true)]
    inside: bool,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    launch::main("chronik-lifecycle", cli.inside, &cli.options.dir, lifecycle::run(&cli.options))
}
