//! `chronik cluster drain`, `cordon` and `decommission`. The cluster does the work: a command that is interrupted can be run
//! again, and resumes waiting.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use chronik_client::{Client, readable};
use chronik_logic_controller::Operation;
use chronik_server_admin::{AffectedPartition, LeaseHolder, LeaseResponse, Progress};
use clap::Args;
use reqwest::Method;

use super::admin::{AdminOptions, AdminServer};
use super::plan::{ROWS_MAX, print_rest};
use super::progress::Meter;
use crate::cli::{count, table};

const LEASE: &str = "/v1/disruption-lease";
/// How long the lease of an interrupted command blocks other operations.
const LEASE_SECONDS: u32 = 30;
const RENEW_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct MaintenanceArgs {
    /// Id of the broker
    broker: i32,
    /// Undo or cancel the operation
    #[arg(long)]
    undo: bool,
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as the operation has started, without waiting for it to complete
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    admin: AdminOptions,
}

/// One operation on one broker.
struct Job<'a> {
    operation: Operation,
    args: &'a MaintenanceArgs,
    server: AdminServer,
    path: String,
    lease: u64,
}

pub async fn run(
    client: Client,
    operation: Operation,
    args: &MaintenanceArgs,
    out: &mut impl Write,
) -> Result<()> {
    let path = format!("/v1/brokers/{}/{}", args.broker, operation.name());
    let mut job = Job { operation, args, server: args.admin.connect(client).await?, path, lease: 0 };
    let before: Progress = job.server.get(&job.path).await?;
    if args.undo && !before.requested {
        return Ok(writeln!(out, "Broker {} is not {}ed.", args.broker, operation.name())?);
    }
    if args.dry_run {
        return job.preview(&before, out);
    }
    job.renew().await?;
    let result = job.execute(out).await;
    // If this fails, the lease expires.
    let release = format!("{LEASE}?lease={}", job.lease);
    let _ = job.server.call::<LeaseResponse>(Method::DELETE, &release, Vec::new()).await;
    result
}

impl Job<'_> {
    fn preview(&self, progress: &Progress, out: &mut impl Write) -> Result<()> {
        let id = self.args.broker;
        let name = self.operation.name();
        if self.args.undo {
            return Ok(writeln!(out, "Dry run: the {name} of broker {id} would be undone.")?);
        }
        print_partitions(&progress.pending, progress.pending_count, "WHAT HAPPENS", out)?;
        print_unavoidable(progress, out)?;
        for reason in &progress.reasons {
            writeln!(out, "Broker {id}: {reason}.")?;
        }
        Ok(writeln!(out, "Dry run: the {name} of broker {id} would change {}.", remaining_work(progress))?)
    }

    async fn renew(&mut self) -> Result<()> {
        let operation_id = format!("chronik cluster {} {}", self.operation.name(), self.args.broker);
        let holder = LeaseHolder { cluster_uid: String::new(), operation_id, ttl: LEASE_SECONDS };
        let granted: LeaseResponse =
            self.server.call(Method::POST, LEASE, serde_json::to_vec(&holder)?).await?;
        self.lease = granted.number.unwrap_or_default();
        Ok(())
    }

    async fn execute(&mut self, out: &mut impl Write) -> Result<()> {
        let id = self.args.broker;
        let name = self.operation.name();
        let method = if self.args.undo { Method::DELETE } else { Method::PUT };
        let path = format!("{}?lease={}", self.path, self.lease);
        let mut progress: Progress = self.server.call(method, &path, Vec::new()).await?;
        if self.args.undo {
            return Ok(writeln!(out, "The {name} of broker {id} is undone.")?);
        }

        if !progress.done {
            writeln!(out, "The {name} of broker {id} has begun: {}.", remaining_work(&progress))?;
            if self.args.no_wait {
                return Ok(());
            }
            progress = self.wait(out).await?;
        }

        print_unavoidable(&progress, out)?;
        let next = match self.operation {
            Operation::Drain => {
                format!("It stays drained across restarts, until you run `chronik cluster drain {id} --undo`")
            }
            Operation::Cordon => "It gets no new replicas".to_owned(),
            Operation::Decommission => format!("Stop it, then run `chronik cluster unregister {id}`"),
        };
        Ok(writeln!(out, "Broker {id} is {name}ed. {next}.")?)
    }

    async fn wait(&mut self, out: &mut impl Write) -> Result<Progress> {
        let mut meter = Meter::new();
        let mut renewed = Instant::now();
        loop {
            meter.pause().await;
            if renewed.elapsed() >= RENEW_EVERY && self.renew().await.is_ok() {
                renewed = Instant::now();
            }

            match self.server.get::<Progress>(&self.path).await {
                Ok(progress) if progress.done => return Ok(progress),
                Ok(progress) if !progress.requested => {
                    bail!("the {} was undone before it completed", self.operation.name())
                }
                Ok(progress) => {
                    let first = progress
                        .pending
                        .first()
                        .map(|p| format!("{}-{}: {}", p.topic, p.partition, p.reason));
                    // A lack of space on the other brokers is among the reasons.
                    let causes: Vec<String> = first.into_iter().chain(progress.reasons).collect();
                    meter.report(progress.pending_count, progress.bytes_left, &causes.join("; "), out)?;
                }
                Err(e) => meter.tolerate(e)?,
            }
        }
    }
}

fn remaining_work(progress: &Progress) -> String {
    let partitions = count(progress.pending_count, "partition");
    match progress.bytes_left {
        0 => partitions,
        bytes => format!("{partitions}, {} to copy", readable(bytes)),
    }
}

fn print_unavoidable(progress: &Progress, out: &mut impl Write) -> Result<()> {
    print_partitions(&progress.unavoidable, progress.unavoidable_count, "WHY IT STILL NEEDS THE BROKER", out)
}

fn print_partitions(
    first: &[AffectedPartition],
    total: usize,
    heading: &str,
    out: &mut impl Write,
) -> Result<()> {
    if total == 0 {
        return Ok(());
    }
    let rows = first.iter().take(ROWS_MAX).map(|p| {
        let bytes = p.bytes_left.map(|bytes| format!(" ({})", readable(bytes))).unwrap_or_default();
        vec![format!("{}-{}", p.topic, p.partition), format!("{}{bytes}", p.reason)]
    });
    table(out, [vec!["PARTITION".to_owned(), heading.to_owned()]].into_iter().chain(rows).collect())?;
    print_rest(total, out)
}
