//! Sends the same requests to Apache Kafka and to Chronik, and compares the responses.
//!
//! Requests are encoded and responses decoded by Kafka's own message schemas, so that every field of every version is
//! compared, also those that our libraries do not know. [`cases`] has the requests, [`differences`] knows which fields
//! always differ, and [`rules`] lists the other allowed differences, with reasons.

mod cases;
mod differences;
mod mutations;
mod pair;
mod records;
mod report;
mod results;
mod rules;
mod schema;
mod server;
mod wire;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
#[cfg(test)]
use chronik_deps as _;
use clap::Parser;

use crate::cases::Part;

/// Compares the responses of two brokers. Both should be new: leftovers of an earlier run would count as differences.
#[derive(Parser)]
#[command(name = "chronik-differential")]
struct Args {
    /// The address of Apache Kafka, the reference
    #[arg(long, value_name = "HOST:PORT")]
    reference: String,
    /// The address of Chronik
    #[arg(long, value_name = "HOST:PORT")]
    bootstrap: String,
    /// The directory of Kafka's message schemas
    #[arg(long)]
    schemas: PathBuf,
    /// Only the cases of this API, and what they depend on
    #[arg(long, value_name = "API")]
    only: Option<String>,
    /// Compare authorization instead, with the SASL listeners of Kafka and of Chronik
    #[arg(long, value_name = "HOST:PORT", num_args = 2)]
    acls: Option<Vec<String>>,
    /// Compare the states that timers reach instead. Both brokers need short timers
    #[arg(long, conflicts_with_all = ["only", "acls"])]
    timers: bool,
    /// Print every request with both responses
    #[arg(long)]
    verbose: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let schemas = schema::Schemas::load(&args.schemas)?;
    if let Some(only) = &args.only {
        schemas.api(only)?;
    }
    let mut pair = pair::Pair::open(&schemas, &args.reference, &args.bootstrap)?;
    pair.results.verbose = args.verbose;
    let (part, ran) = match &args.acls {
        Some(addresses) => (Part::Acls, cases::acls::run(&mut pair, addresses, args.only.as_deref())),
        None if args.timers => (Part::Timers, cases::timers::run(&mut pair)),
        None => (Part::Requests, cases::run(&mut pair, args.only.as_deref())),
    };
    let wrong = report::print(&pair, args.only.is_none(), part);
    ran.with_context(|| format!("in {}", pair.case))?;
    ensure!(wrong == 0, "{wrong} problems, see above");
    Ok(())
}
