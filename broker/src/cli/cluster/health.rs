//! `chronik cluster health`: tells by its exit status whether a cluster is healthy, or waits until it is.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chronik_client::ClientError;
use chronik_logic_data::health::{Notice, Problem};
use chronik_logic_data::units;
use clap::Args;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::status::Status;
use crate::cli::retry::note_wait;
use crate::cli::{Server, count};

/// A broker that hangs must not keep a check waiting for the client's usual timeouts.
const CHECK_LIMIT: Duration = Duration::from_secs(20);
/// The first check gets this time even with a shorter `--wait`. It is enough to find the brokers that do not answer.
const FIRST_CHECK_LIMIT: Duration = Duration::from_secs(5);
const CHECK_PAUSE: Duration = Duration::from_millis(250);
/// The user learns what the command waits for after this time, and then each time that it has doubled.
const FIRST_NOTE_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub struct HealthArgs {
    /// Wait until the cluster is healthy, for at most this time, such as 90s or 1h [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = units::duration, num_args = 0..=1, default_missing_value = "10m")]
    wait: Option<Duration>,
    /// Also require at least this many brokers, as while a new cluster starts
    #[arg(long, value_name = "COUNT")]
    min_brokers: Option<usize>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Default)]
struct Health {
    problems: Vec<Problem>,
    notices: Vec<Notice>,
    brokers: usize,
    partitions: usize,
}

impl Health {
    fn unreachable(message: String) -> Health {
        Health { problems: vec![Problem { kind: "unreachable", broker: None, message }], ..Health::default() }
    }

    fn print(&self, as_json: bool, out: &mut impl Write) -> Result<()> {
        let is_healthy = self.problems.is_empty();
        if as_json {
            let health = json!({ "healthy": is_healthy, "problems": self.problems, "notices": self.notices });
            return Ok(writeln!(out, "{health:#}")?);
        }

        if is_healthy {
            let (brokers, partitions) = (count(self.brokers, "broker"), count(self.partitions, "partition"));
            writeln!(out, "Healthy: {brokers} running, {partitions} in sync.")?;
        } else {
            self.problems.iter().try_for_each(|problem| writeln!(out, "{}", problem.message))?;
        }
        for notice in &self.notices {
            writeln!(out, "NOTICE: {}", notice.message)?;
        }
        Ok(())
    }
}

pub async fn run(server: &Server, args: &HealthArgs, out: &mut impl Write) -> Result<()> {
    let began = Instant::now();
    let mut note_after = FIRST_NOTE_AFTER;
    let limit = args.wait.map_or(CHECK_LIMIT, |wait| wait.clamp(FIRST_CHECK_LIMIT, CHECK_LIMIT));
    let mut health = check(server, args, limit).await?;

    let left = || args.wait.unwrap_or_default().saturating_sub(began.elapsed());
    while let Some(problem) = health.problems.first()
        && !left().is_zero()
    {
        if began.elapsed() >= note_after {
            note_wait(&problem.message);
            note_after = 2 * began.elapsed();
        }
        let next_check = async {
            sleep(CHECK_PAUSE).await;
            check(server, args, CHECK_LIMIT).await
        };
        // At the deadline, the last complete check counts.
        if let Ok(checked) = timeout(left(), next_check).await {
            health = checked?;
        }
    }

    health.print(args.json, out)?;
    ensure!(health.problems.is_empty(), "the cluster is not healthy");
    Ok(())
}

/// Fails only for what waiting does not mend, such as a wrong password.
async fn check(server: &Server, args: &HealthArgs, limit: Duration) -> Result<Health, ClientError> {
    let ask = async { Status::of(&mut server.connect().await?).await };
    let status = match timeout(limit, ask).await {
        Ok(Ok(status)) => status,
        Ok(Err(error)) if error.is_transient() => {
            return Ok(Health::unreachable(format!("{:#}", anyhow::Error::from(error))));
        }
        Ok(Err(error)) => return Err(error),
        Err(_) => return Ok(Health::unreachable(format!("no answer within {} s", limit.as_secs()))),
    };

    let facts = status.facts();
    // Without this right, the brokers do not tell their conditions either.
    if status.is_denied()
        && let Err(error) = status.quorum
    {
        return Err(error);
    }

    let brokers = facts.brokers.len();
    let mut problems = facts.problems();
    if let Some(wanted) = args.min_brokers.filter(|wanted| brokers < *wanted) {
        let message = format!("the cluster has {brokers} of {wanted} brokers");
        problems.push(Problem { kind: "too-few-brokers", broker: None, message });
    }
    Ok(Health { problems, notices: facts.notices(), brokers, partitions: status.partitions })
}
