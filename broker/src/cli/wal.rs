//! `chronik wal`: measures a storage device, and inspects and verifies a write-ahead log.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use chronik_base_protocol::ids::{DiskUuid, TopicIdPartition, WalPosition};
use chronik_logic_data::store::bypass_item::BypassItem;
use chronik_logic_data::store::damaged_group::{self, Part};
use chronik_logic_data::wal::format::{BLOCK, EntryKind, FileHeader, Item};
use chronik_logic_data::wal::recovery::{Event, FoundGroup, Hole, PlantedBugs, Recovered, Remains, recover};
use chronik_store_disk::directory::identity;
use chronik_store_disk::logs;
use chronik_store_disk::logs::acceptance::{Fenced, accept_losses};
use chronik_store_disk::segments::ROOTS;
use chronik_store_disk::upkeep::checkpoints;
use chronik_store_disk::wal::{
    DirMedia, Engine, EngineChoice, choice, files, header_backups, probe, torn_tails,
};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{DeferredErrorWriter, count, escape};

#[derive(Args)]
pub struct WalArgs {
    #[command(subcommand)]
    command: WalCommand,
}

#[derive(Subcommand)]
enum WalCommand {
    /// Measure a storage device, and show which flush mode and number of commit groups in flight a broker would choose
    Probe {
        /// Directory to write to; temporary files are removed again
        #[arg(default_value = ".")]
        dir: PathBuf,
    },
    /// List the files and commit groups of a write-ahead log
    Inspect {
        /// WAL directory, such as DATA/wal
        dir: PathBuf,
        /// List every commit group, not only the files
        #[arg(long)]
        groups: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the fenced partitions, which a broker does not serve because records were lost, or accept the loss
    Fenced {
        /// Data directory; its broker must be stopped
        data_dir: PathBuf,
        /// Serve this partition again without the lost records, whose offsets may be skipped or reused; `all` for all partitions
        #[arg(long, value_name = "TOPIC_ID-PARTITION")]
        accept_loss: Vec<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check whether a broker could recover a write-ahead log; changes nothing
    Verify {
        /// WAL directory, such as DATA/wal or DATA/metadata
        dir: PathBuf,
        /// Data directory with the checkpoint [default: the parent of the WAL directory]
        #[arg(long)]
        data_dir: Option<PathBuf>,
    },
}

pub fn run(args: WalArgs) -> Result<()> {
    let mut writer = DeferredErrorWriter::new(escape::stdout());
    let out = &mut writer;
    match args.command {
        WalCommand::Probe { dir } => measure(&dir, out),
        WalCommand::Inspect { dir, groups, json } => {
            let detail = if groups { Detail::Groups } else { Detail::Files };
            if json { inspect_as_json(&dir, detail, out) } else { inspect(&dir, detail, out) }
        }
        WalCommand::Fenced { data_dir, accept_loss, json } => fenced(&data_dir, &accept_loss, json, out),
        WalCommand::Verify { dir, data_dir } => verify(&dir, data_dir.as_deref(), out),
    }?;
    Ok(writer.finish()?)
}

fn measure(dir: &Path, out: &mut impl Write) -> Result<()> {
    let place = || format!("cannot measure in {}", dir.display());
    let mut engines = vec![choice::choose(EngineChoice::Auto, dir).map_err(anyhow::Error::msg)?];
    if engines[0].0 != Engine::Pwrite {
        engines.push((Engine::Pwrite, "for comparison".to_string()));
    }

    for (engine, why) in engines {
        writeln!(out, "engine {engine} ({why})")?;
        let times = probe::flush_times(dir, engine).with_context(place)?;
        writeln!(
            out,
            "  one 4 KiB block, flushed:  O_DSYNC {} us, fdatasync {} us",
            times.dsync_us, times.fdatasync_us
        )?;

        let rates = probe::depth_rates(dir, engine, times.best()).with_context(place)?;
        for rate in &rates {
            let in_flight = rate.in_flight;
            let rate = rate.groups_per_second;
            writeln!(out, "  48 KiB groups, {in_flight} in flight: {rate} per second")?;
        }

        let depth = times.speed().in_flight();
        writeln!(out, "  a broker would use {} with {depth} in flight", times.best())?;
    }
    Ok(())
}

/// The id of the WAL, from the header of any of its files, or from a backup of one.
fn wal_of(dir: &Path) -> Result<DiskUuid> {
    let cannot_read = || format!("cannot read {}", dir.display());
    let found = files::list(dir).with_context(cannot_read)?;
    let backup = header_backups::read(dir).with_context(cannot_read)?.into_values().next();
    if found.is_empty() && backup.is_none() {
        bail!("{}: no WAL files (they are named 00000.wal and so on)", dir.display());
    }
    for (slot, _) in found {
        let file = files::open_for_reading(dir, slot)?;
        for copy in 0..2 {
            let (block, _) = files::read_aligned(&file, copy * BLOCK as u64, BLOCK)?;
            if let Ok(header) = FileHeader::decode(block.as_ref()) {
                return Ok(header.wal);
            }
        }
    }
    backup
        .map(|header| header.wal)
        .with_context(|| format!("{}: no file has a readable header", dir.display()))
}

fn walk(dir: &Path, checkpoint: Option<WalPosition>, sink: &mut dyn FnMut(Event<'_>)) -> Result<Recovered> {
    let wal = wal_of(dir)?;
    let mut media = DirMedia::open(dir)?;
    Ok(recover(&mut media, wal, checkpoint.map(Into::into), PlantedBugs::default(), sink)?)
}

/// How much `chronik wal inspect` lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    Files,
    /// Also every commit group with its entries.
    Groups,
}

/// Groups and damage are printed while the log is read, since there can be too many to keep. The files follow.
fn inspect(dir: &Path, detail: Detail, out: &mut impl Write) -> Result<()> {
    let mut group_count = 0u64;
    let mut entry_count = 0u64;
    // The callback cannot fail. `run` reports an error of the output at the end.
    let recovered = walk(dir, None, &mut |event| match event {
        Event::Group(group) => {
            group_count += 1;
            entry_count += group.items.len() as u64;
            if detail == Detail::Groups {
                let header = &group.header;
                let _ = writeln!(
                    out,
                    "{:>14}  {} bytes, durable to {}",
                    header.position, header.group_len, header.durable
                );
                for item in group.items.iter() {
                    let _ = writeln!(out, "{:>14}  {}", "", line_in(&group, item));
                }
            }
        }
        Event::Hole(hole, _) => {
            let _ = writeln!(out, "{:>14}  DAMAGED up to {} ({})", hole.start, hole.end, hole.row);
        }
    })?;

    let wal = wal_of(dir)?;
    writeln!(out, "write-ahead log {wal}")?;
    print_files(&recovered, out)?;
    let groups = count(group_count, "group");
    let entries = count(entry_count, "entry");
    Ok(writeln!(out, "{groups} with {entries}; the log ends at position {}", recovered.end)?)
}

fn print_files(recovered: &Recovered, out: &mut impl Write) -> Result<()> {
    writeln!(out, "{:<12} {:>10} {:>16} {:>16} {:>12}", "file", "generation", "from", "to", "bytes")?;
    for file in &recovered.files {
        let name = files::file_name(file.slot);
        let generation = file.generation;
        let from = file.base.0;
        let to = file.end.0;
        writeln!(out, "{name:<12} {generation:>10} {from:>16} {to:>16} {:>12}", to - from)?;
    }
    for slot in &recovered.blank {
        writeln!(out, "{:<12} {:>10}", files::file_name(*slot), "blank")?;
    }
    print_damaged_files(recovered, out)
}

fn print_damaged_files(recovered: &Recovered, out: &mut impl Write) -> Result<()> {
    for file in recovered.damaged_files() {
        writeln!(out, "{} {}", files::file_name(file.slot), file.state)?;
    }
    Ok(())
}

/// Prints the files and the damaged ranges of the write-ahead log in `dir` as JSON. The commit groups are always counted,
/// but listed only with [`Detail::Groups`].
fn inspect_as_json(dir: &Path, detail: Detail, out: &mut impl Write) -> Result<()> {
    let mut groups: Vec<Value> = Vec::new();
    let mut group_count = 0u64;
    let mut entry_count = 0u64;
    let no_checkpoint = None;
    let recovered = walk(dir, no_checkpoint, &mut |event| {
        let Event::Group(group) = event else { return };
        group_count += 1;
        entry_count += group.items.len() as u64;
        if detail == Detail::Groups {
            let header = &group.header;
            let entries: Value = group.items.iter().map(|item| line_in(&group, item)).collect();
            groups.push(
                json!({ "position": header.position.0, "bytes": header.group_len, "entries": entries }),
            );
        }
    })?;
    let wal = wal_of(dir)?;

    let files = recovered.files.iter().map(|file| {
        json!({
            "file": files::file_name(file.slot),
            "generation": file.generation,
            "from": file.base.0,
            "to": file.end.0,
            "condition": format!("{:?}", file.state),
        })
    });
    let damaged = recovered
        .holes
        .iter()
        .map(|hole| json!({ "from": hole.start.0, "to": hole.end.0, "reason": hole.row.to_string() }));

    let log = json!({
        "wal": wal.to_string(),
        "end": recovered.end.0,
        "files": files.collect::<Value>(),
        "blank_files": recovered.blank.iter().map(|slot| files::file_name(*slot)).collect::<Value>(),
        "damaged": damaged.collect::<Value>(),
        "group_count": group_count,
        "entry_count": entry_count,
        "groups": (detail == Detail::Groups).then_some(groups),
    });
    Ok(writeln!(out, "{log:#}")?)
}

/// Lists the fenced partitions of a stopped broker, and accepts the loss in those of `accept_loss`.
fn fenced(data_dir: &Path, accept_loss: &[String], json: bool, out: &mut impl Write) -> Result<()> {
    if !data_dir.is_dir() {
        bail!("{}: no such directory", data_dir.display());
    }
    let _lock = identity::lock(data_dir)?;
    let is_selected =
        |id: TopicIdPartition| accept_loss.iter().any(|name| name == "all" || *name == id.to_string());
    let fenced = accept_losses(data_dir, is_selected)?;

    print_fenced(&fenced, json, out)?;
    if !accept_loss.is_empty() && !fenced.iter().any(|partition| is_selected(partition.id)) {
        bail!("none of the selected partitions is fenced");
    }
    Ok(())
}

fn print_fenced(fenced: &[Fenced], json: bool, out: &mut impl Write) -> Result<()> {
    if json {
        let mut partitions = Vec::new();
        for Fenced { id, reason, is_loss_accepted } in fenced {
            partitions
                .push(json!({ "partition": id.to_string(), "accepted": is_loss_accepted, "reason": reason }));
        }
        return Ok(writeln!(out, "{:#}", Value::from(partitions))?);
    }

    if fenced.is_empty() {
        writeln!(out, "no partition is fenced")?;
    }
    for Fenced { id, reason, is_loss_accepted } in fenced {
        let accepted = if *is_loss_accepted { "will be served again; accepted loss: " } else { "" };
        writeln!(out, "{id}: {accepted}{reason}")?;
    }
    Ok(())
}

fn line(item: &Item) -> String {
    let Item { kind, tp, first, last, records, body_len, leader_epoch, .. } = item;
    let records = count(records, "record");
    format!("{kind:?} {tp} offsets {first}..={last} ({records}, {body_len} bytes, epoch {leader_epoch})")
}

/// Like [`line`], with the place of a run that has bypassed the log.
fn line_in(group: &FoundGroup<'_>, item: &Item) -> String {
    let bypassed = (item.kind == EntryKind::SegmentAppend).then(|| BypassItem::decode(group.body(item)).ok());
    let Some(run) = bypassed.flatten() else { return line(item) };
    let BypassItem { segment, position, .. } = &run;
    format!("{} for {} bytes at byte {position} of segment {}", line(item), run.bytes(), segment.base_offset)
}

/// Describes a damaged range of the log, and which of its records are lost.
fn lines_of_hole(hole: &Hole, remains: &Remains) -> Vec<String> {
    let mut lines = vec![format!("damaged: positions {} to {} ({})", hole.start, hole.end, hole.row)];
    let Some(items) = &hole.named else {
        lines.push("  it is unknown which records it contained".to_owned());
        return lines;
    };
    for Part { item, is_intact } in damaged_group::divide(items, remains) {
        lines.push(format!("  {:<8}{item}", if is_intact { "intact" } else { "lost" }));
    }
    lines
}

/// Where a start would begin to replay the log in `dir`.
fn checkpoint_of(dir: &Path, data_dir: Option<&Path>) -> Result<Option<WalPosition>> {
    let Some(data_dir) = data_dir else { return Ok(None) };
    // The metadata log has the id of the data directory, and a checkpoint of its own.
    if let Ok(Some(data)) = identity::load(data_dir)
        && data.disk_uuid == wal_of(dir)?
    {
        return Ok(Some(chronik_cluster_quorum::read_checkpoint(dir)?));
    }
    Ok(checkpoints::read(data_dir)?.map(|checkpoint| checkpoint.position))
}

/// Reads the log as a broker's recovery would, and fails if acknowledged records are damaged.
fn verify(dir: &Path, data_dir: Option<&Path>, out: &mut impl Write) -> Result<()> {
    let is_data_dir_given = data_dir.is_some();
    let data_dir = data_dir.or_else(|| dir.parent());
    let checkpoint = checkpoint_of(dir, data_dir)?;
    let mut has_bypassed_runs = false;
    let mut damage = Vec::new();
    let recovered = walk(dir, checkpoint, &mut |event| {
        let items = match event {
            Event::Group(group) => group.items,
            Event::Hole(hole, remains) => {
                damage.extend(lines_of_hole(hole, remains));
                hole.named.as_deref().unwrap_or_default()
            }
        };
        has_bypassed_runs |= items.iter().any(|item| item.kind == EntryKind::SegmentAppend);
    })?;

    // Each row is a case of recovery's decision table, and is listed with how often it applied.
    let mut rows: BTreeMap<String, u64> = BTreeMap::new();
    for (row, _) in &recovered.rows {
        *rows.entry(row.to_string()).or_default() += 1;
    }
    let from = match checkpoint {
        Some(position) => format!("checkpoint at {position}"),
        None => "oldest file (no checkpoint found)".to_owned(),
    };
    writeln!(out, "checked from the {from} to the end at {}", recovered.end)?;
    for (row, count) in rows {
        writeln!(out, "  {row:<20} {count:>10}")?;
    }

    print_damaged_files(&recovered, out)?;
    for line in damage {
        writeln!(out, "{line}")?;
    }

    let damaged_runs = match data_dir.filter(|_| has_bypassed_runs) {
        Some(guessed) if !is_data_dir_given && !ROOTS.iter().any(|root| guessed.join(root).is_dir()) => {
            bail!(
                "some records of this log are only in segments, and {} has none: pass --data-dir",
                guessed.display()
            )
        }
        Some(data_dir) => logs::damaged_runs(data_dir, dir, wal_of(dir)?)?,
        None => Vec::new(),
    };
    for (partition, why) in &damaged_runs {
        writeln!(out, "damaged: {partition}: {why}")?;
    }
    let has_torn_tails = print_torn_tails(dir, &recovered, out)?;

    let damaged = recovered.holes.len() + damaged_runs.len();
    if damaged > 0 {
        bail!("{} in the acknowledged part of the log", count(damaged, "damaged range"));
    }
    let verdict = if has_torn_tails {
        "nothing else is damaged. After a power failure, a torn tail is a write that was never acknowledged. \
         Otherwise it may have acknowledged records"
    } else {
        "intact: no acknowledged records are damaged"
    };
    Ok(writeln!(out, "{verdict}")?)
}

/// Prints the torn tails that earlier starts have kept, and the one that the next start would cut off. Returns whether there are any.
fn print_torn_tails(dir: &Path, recovered: &Recovered, out: &mut impl Write) -> Result<bool> {
    let kept = torn_tails::list(dir).context("cannot read the copies of torn tails")?;
    for copy in &kept {
        write!(out, "{}", copy.description)?;
        match &copy.bytes {
            Some(path) => writeln!(out, "  a start has cut it off, and kept it in {}", path.display())?,
            None => writeln!(out, "  a start has cut it off, and there is no copy of its bytes")?,
        }
    }
    if let Some(tail) = &recovered.torn_tail {
        writeln!(out, "{}  the next start cuts it off, and keeps a copy", torn_tails::describe(tail))?;
    }
    Ok(!kept.is_empty() || recovered.torn_tail.is_some())
}
