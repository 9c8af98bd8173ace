//! `chronik bench connections`: measures the rate of new connections. A connection counts when ApiVersions is answered, and
//! TLS and SASL are done if they are configured.

use std::io::{Write, stdout};
use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::ClientError;
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};

use super::stats::{cpu_time, histogram};
use super::{grouped, seconds};
use crate::cli::{Server, count, runtime};

/// Options of `chronik bench connections`.
#[derive(Debug, Args)]
pub struct ConnectionsArgs {
    #[command(flatten)]
    server: Server,
    /// Number of connections that are being opened at the same time
    #[arg(long, default_value = "16", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    parallel: u16,
    /// How long to measure or to hold the connections, in seconds
    #[arg(long, default_value = "10", value_parser = seconds)]
    duration: Duration,
    /// Do not measure, but open this many connections and leave them idle
    #[arg(long, value_name = "CONNECTIONS", conflicts_with = "json")]
    hold: Option<u32>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs `chronik bench connections`.
///
/// # Errors
/// When a connection fails.
pub fn run(args: &ConnectionsArgs) -> Result<()> {
    match args.hold {
        Some(connections) => runtime()?.block_on(hold(args, connections)),
        None => runtime()?.block_on(measure(args)),
    }
}

async fn hold(args: &ConnectionsArgs, connections: u32) -> Result<()> {
    let opening = stream::iter(0..connections).map(|_| args.server.connect());
    let open: Vec<_> = opening.buffer_unordered(args.parallel.into()).try_collect().await?;
    writeln!(stdout(), "Holding {}.", count(grouped(open.len() as u64), "connection"))?;
    tokio::time::sleep(args.duration).await;
    Ok(())
}

/// Opens connections for `args.duration`, several at a time, and prints their rate and latency. The first failure ends the
/// run.
async fn measure(args: &ConnectionsArgs) -> Result<()> {
    let mut latency = histogram();
    let cpu_before = cpu_time();
    let begun = Instant::now();

    // There is at least one attempt, however short the duration.
    let attempts =
        (0_u64..).take_while(|number| *number == 0 || begun.elapsed() < args.duration).map(|_| async {
            let since = Instant::now();
            args.server.connect().await?;
            Ok::<_, ClientError>(since.elapsed())
        });
    let mut done = stream::iter(attempts).buffer_unordered(args.parallel.into());
    while let Some(took) = done.try_next().await? {
        latency.saturating_record(took.as_nanos() as u64);
    }

    let rate = latency.len() as f64 / begun.elapsed().as_secs_f64();
    // The generator is this process. This is its CPU time for each connection.
    let generator_us = cpu_time().saturating_sub(cpu_before).as_secs_f64() * 1e6 / latency.len() as f64;
    let [p50_us, p99_us] = [0.5, 0.99].map(|quantile| latency.value_at_quantile(quantile) as f64 / 1e3);

    if args.json {
        let report = serde_json::json!({
            "connections": latency.len(),
            "connections_per_second": rate,
            "p50_us": p50_us,
            "p99_us": p99_us,
            "generator_us_per_connection": generator_us,
        });
        return Ok(writeln!(stdout(), "{report:#}")?);
    }

    let rate = grouped(rate as u64);
    let p50 = p50_us / 1e3;
    let p99 = p99_us / 1e3;
    Ok(writeln!(
        stdout(),
        "{rate} connections/s, p50 {p50:.2} ms, p99 {p99:.2} ms; generator: {generator_us:.0} us each"
    )?)
}
