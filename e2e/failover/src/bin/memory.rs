//! `chronik-memory`: three brokers with a memory limit, and clients that need much memory.
//! `cargo xtask memory` builds everything that it needs and runs it.

use chronik_failover::memory::{self, Options};
use clap::Parser;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    memory::run(&Options::parse()).await
}
