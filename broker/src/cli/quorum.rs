//! `chronik quorum`: shows the metadata on the disks of stopped brokers, and recovers a cluster that has lost most of its voters.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_cluster_quorum::{Dirs, DiskReport, Disks, RecoveryPlan, StoppedDisk};
use chronik_logic_controller::{Recovery, Survival};
use clap::{Args, Subcommand};
use serde_json::json;

use super::{DeferredErrorWriter, Table, count, escape, runtime};

const HAVE_MAJORITY: &str =
    "These disks are a majority of the voters: start their brokers. No recovery is needed.";
const LACK_MAJORITY: &str = "These disks are not a majority of the voters. \
                             If no other voter can be brought back, see `chronik quorum recover`.";

#[derive(Args)]
pub struct QuorumArgs {
    #[command(subcommand)]
    command: QuorumCommand,
}

#[derive(Subcommand)]
enum QuorumCommand {
    /// Show the state of the metadata on the disks of stopped brokers, and which disk has the newest; changes nothing
    Inspect {
        #[command(flatten)]
        disks: DiskArgs,
        /// Print a report as JSON, which can be used in place of these disks on another machine
        #[arg(long)]
        json: bool,
    },
    /// Show what is lost if the cluster continues with these disks only; with --execute, make the first disk's broker
    /// the only voter
    Recover {
        #[command(flatten)]
        disks: DiskArgs,
        /// Brokers whose disks are lost permanently; separate several with commas
        #[arg(long, value_name = "ID", value_delimiter = ',')]
        lost: Vec<i32>,
        /// Write the recovery to the first disk
        #[arg(long)]
        execute: bool,
    },
}

#[derive(Args)]
struct DiskArgs {
    /// Data directory of a stopped broker, or a file with the output of `chronik quorum inspect --json`
    disk: PathBuf,
    /// Data directories or reports of the other surviving brokers
    others: Vec<PathBuf>,
    /// `chronik.metadata.dir` of the first disk [default: DISK/metadata]
    #[arg(long, value_name = "DIR")]
    metadata_dir: Option<PathBuf>,
    /// `chronik.wal.dir` of the first disk [default: DISK/wal]
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
}

impl DiskArgs {
    fn open(&self, data: &Path) -> Result<StoppedDisk> {
        let dir = |given: &Option<PathBuf>, name| {
            given.clone().filter(|_| data == self.disk).unwrap_or(data.join(name))
        };
        let metadata = dir(&self.metadata_dir, "metadata");
        let wal = dir(&self.wal_dir, "wal");
        StoppedDisk::read(Dirs { data: data.to_path_buf(), metadata, wal })
            .with_context(|| data.display().to_string())
    }

    fn read(&self, path: &Path) -> Result<Vec<DiskReport>> {
        if path.is_dir() {
            return Ok(vec![self.open(path)?.report]);
        }
        let file = std::fs::File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_reader(std::io::BufReader::new(file))
            .with_context(|| format!("{} is not a report of `chronik quorum inspect --json`", path.display()))
    }

    fn with_others(&self, mut reports: Vec<DiskReport>) -> Result<Vec<DiskReport>> {
        for path in &self.others {
            ensure!(*path != self.disk, "{} is named twice", path.display());
            reports.extend(self.read(path)?);
        }
        Ok(reports)
    }
}

pub fn run(args: QuorumArgs) -> Result<()> {
    let mut out = DeferredErrorWriter::new(escape::stdout());
    match args.command {
        QuorumCommand::Inspect { disks, json } => inspect(&disks, json, &mut out),
        QuorumCommand::Recover { disks, lost, execute } => {
            let lost: Vec<BrokerId> = lost.into_iter().map(BrokerId).collect();
            recover(&disks, &lost, execute, &mut out)
        }
    }?;
    Ok(out.finish()?)
}

fn inspect(args: &DiskArgs, json: bool, out: &mut impl Write) -> Result<()> {
    let reports = args.with_others(args.read(&args.disk)?)?;
    if json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&reports)?)?);
    }

    let row = |disk: &DiskReport| {
        let last = format!("{} of term {}", disk.last_entry.index, disk.last_entry.leader_id.term);
        [
            json!(disk.broker_id),
            json!(disk.cluster_id),
            json!(disk.disk_uuid),
            json!(disk.term),
            json!(last),
            json!(disk.voters()),
            json!(disk.replicas.len()),
        ]
    };
    Table::new(
        ["BROKER", "CLUSTER", "DISK", "TERM", "LAST ENTRY", "VOTERS", "REPLICAS"],
        reports.iter().map(row),
    )
    .print(out)?;

    let disks = Disks::compare(&reports)?;
    writeln!(
        out,
        "\nBroker {} has the newest metadata. Missing brokers: {}.",
        disks.newest.broker_id,
        missing(&disks)
    )?;
    for id in disks.restored() {
        writeln!(out, "The disk of broker {id} is from before its last start, as in a backup.")?;
    }
    Ok(writeln!(out, "{}", if disks.have_majority() { HAVE_MAJORITY } else { LACK_MAJORITY })?)
}

fn missing(disks: &Disks<'_>) -> String {
    let missing = disks.newest.brokers.iter().filter(|id| !disks.all.contains_key(id));
    let missing: Vec<String> = missing.map(BrokerId::to_string).collect();
    if missing.is_empty() { "none".to_owned() } else { missing.join(",") }
}

/// Makes the broker of the first disk the only voter, after the loss of a majority. Without `execute`, only prints what
/// that costs.
fn recover(args: &DiskArgs, lost: &[BrokerId], execute: bool, out: &mut impl Write) -> Result<()> {
    ensure!(
        args.disk.is_dir(),
        "{} is not a directory. Name the newest data directory first",
        args.disk.display()
    );
    let disk = args.open(&args.disk)?;
    let reports = args.with_others(vec![disk.report.clone()])?;
    let disks = Disks::compare(&reports)?;
    if disks.have_majority() {
        return Ok(writeln!(out, "{HAVE_MAJORITY}")?);
    }

    let plan = RecoveryPlan::new(&disk, &disks, lost)?;
    print_consequences(&disk, &disks, &plan.outcome, out)?;
    if !execute {
        return Ok(writeln!(
            out,
            "\nNothing was written. To accept this, repeat the command with --execute."
        )?);
    }

    let broker_id = disk.report.broker_id;
    let backup = runtime()?.block_on(plan.execute())?;
    writeln!(out, "\nRecovered. The previous metadata is saved in {}.", backup.display())?;
    Ok(writeln!(
        out,
        "Start broker {broker_id}, then any other survivors, then the lost brokers with empty disks."
    )?)
}

fn print_consequences(
    disk: &StoppedDisk,
    disks: &Disks<'_>,
    outcome: &Recovery,
    out: &mut impl Write,
) -> Result<()> {
    let DiskReport { broker_id, cluster_id, last_entry, .. } = &disk.report;
    writeln!(out, "Broker {broker_id} becomes the only voter of cluster {cluster_id}.")?;
    writeln!(out, "Brokers that are removed, and whose disks can never return: {}.", missing(disks))?;

    let index = last_entry.index;
    let topics = count(disk.image.topic_count(), "topic");
    writeln!(
        out,
        "The metadata is kept up to entry {index}, with {topics}. If the lost voters continued without"
    )?;
    writeln!(
        out,
        "these disks, their later changes and records are lost, too, and cannot be listed here.\n"
    )?;
    if outcome.image.tier().owner.is_some() {
        writeln!(
            out,
            "If the tier has a newer backup, tiered topics continue from that backup, and lose less than is listed.\n"
        )?;
    }

    print_partitions(outcome, out)
}

/// Prints the partitions that may lose records, and how many cannot be written until brokers are replaced.
fn print_partitions(recovery: &Recovery, out: &mut impl Write) -> Result<()> {
    let mut rows = Vec::new();
    let mut waiting = 0;
    for topic in recovery.image.topics() {
        for (partition, p) in (0..).zip(&topic.partitions) {
            let surviving = p.replicas.iter().filter(|id| recovery.image.broker(**id).is_some());
            waiting += usize::from(surviving.count() < topic.min_in_sync(p));

            let id = TopicIdPartition { topic_id: topic.id, partition };
            let Some(found) = recovery.partitions.get(&id) else { continue };
            let loss = match found.survival {
                Survival::InSync => continue,
                Survival::Behind => {
                    format!("any records from offset {} on: no intact survivor was in sync", found.end)
                }
                Survival::Nothing => match recovery.image.tier().states.get(&id).map(|state| state.end()) {
                    None => "all records: no replica survives, and it begins again at offset 0".to_owned(),
                    Some(end) => format!("any records from offset {end} on: only the tier survives"),
                },
            };
            rows.push([json!(*topic.name), json!(partition), json!(found.eligible), json!(loss)]);
        }
    }

    let all = recovery.partitions.len();
    writeln!(out, "Partitions with a surviving replica that was in sync: {} of {all}.", all - rows.len())?;
    writeln!(out, "Partitions below min.insync.replicas until brokers are replaced: {waiting}.")?;
    if rows.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    Table::new(["TOPIC", "PARTITION", "CONTINUES AT", "LOST"], rows).print(out)
}
