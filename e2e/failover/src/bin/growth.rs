//! `chronik-growth`: compares the costs of a broker at two sizes, and fills one with a memory limit until it refuses.
//! `cargo xtask growth` builds everything that it needs and runs it.

use chronik_failover::growth::{self, Options};
use clap::Parser;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    growth::run(&Options::parse()).await
}
