//! `chronik segment`: inspects and verifies segment files, and prints their records.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use chronik_base_protocol::compression::Codec;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, EndMarker, RecordIter};
use chronik_store_disk::segments::{self, Extent, index};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{DeferredErrorWriter, count};

#[derive(Args)]
pub struct SegmentArgs {
    #[command(subcommand)]
    command: SegmentCommand,
}

#[derive(Subcommand)]
enum SegmentCommand {
    /// List the batches in segment files
    Inspect {
        /// Segment files, or directories such as DATA/topics/TOPIC_ID/0
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Verify every batch in segment files; fails if one is damaged
    Verify {
        /// Segment files, or directories
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
    /// Print the records in segment files
    Dump {
        /// Segment files, or directories
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
}

pub fn run(args: SegmentArgs) -> Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    match args.command {
        SegmentCommand::Inspect { paths, json: true } => {
            let mut files = Vec::new();
            each(&paths, &mut |path| {
                files.push(as_json(path)?);
                Ok(())
            })?;
            writeln!(out, "{:#}", Value::from(files))?;
        }
        SegmentCommand::Inspect { paths, .. } => each(&paths, &mut |path| inspect(path, &mut out))?,
        SegmentCommand::Verify { paths } => {
            // The exit status tells whether files are damaged, also if the output is closed early.
            let mut out = DeferredErrorWriter::new(out);
            verify(&paths, &mut out)?;
            return Ok(out.finish()?);
        }
        SegmentCommand::Dump { paths } => each(&paths, &mut |path| dump(path, &mut out))?,
    }
    Ok(out.flush()?)
}

/// Calls `file` for every segment file in or below `paths`, in the order of their names.
fn each(paths: &[PathBuf], file: &mut dyn FnMut(&Path) -> Result<()>) -> Result<()> {
    let mut files = Vec::new();
    let mut dirs: Vec<PathBuf> = Vec::new();
    for path in paths {
        if path.is_dir() { dirs.push(path.clone()) } else { files.push(path.clone()) }
    }
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
            let path = entry?.path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|extension| extension == "log") {
                files.push(path);
            }
        }
    }
    ensure!(!files.is_empty(), "no segment files found (their names end in .log)");
    files.sort();
    files.iter().try_for_each(|path| file(path))
}

/// Statistics of a file.
#[derive(Default)]
struct FileSummary {
    batches: u64,
    records: u64,
    bytes: u64,
    /// Describes the first position without an intact batch, which may be damaged or not synced.
    damage: Option<String>,
}

fn walk(path: &Path, sink: &mut dyn FnMut(u64, &BatchHeader, &Bytes) -> Result<()>) -> Result<FileSummary> {
    let len = std::fs::metadata(path).with_context(|| format!("cannot read {}", path.display()))?.len();
    let mut summary = FileSummary::default();
    let damage = segments::walk(path, len, &mut |at, header, batch| {
        summary.batches += 1;
        summary.records += u64::from(header.record_count.unsigned_abs());
        summary.bytes = at + batch.len() as u64;
        sink(at, header, batch).map(|()| true)
    })?;
    summary.damage =
        damage.filter(|damage| !segments::is_padding(path, damage.at)).map(|damage| damage.to_string());
    Ok(summary)
}

/// Describes a segment file and its batches.
fn as_json(path: &Path) -> Result<Value> {
    let mut batches = Vec::new();
    let summary = walk(path, &mut |at, header, batch| {
        let producer = header.has_producer().then(|| {
            let id = header.producer_id.0;
            let epoch = header.producer_epoch.0;
            json!({ "id": id, "epoch": epoch, "sequence": header.base_sequence })
        });
        batches.push(json!({
            "byte": at,
            "offset": header.base_offset,
            "last_offset": header.last_offset(),
            "records": header.record_count,
            "bytes": batch.len(),
            "leader_epoch": header.leader_epoch.0,
            "compression": codec(header),
            "latest_timestamp": header.max_timestamp,
            "producer": producer,
            "transactional": header.is_transactional(),
            "marker": EndMarker::of(header, batch).map(|marker| if marker.commit { "commit" } else { "abort" }),
            "delete_horizon_ms": header.delete_horizon_ms(),
        }));
        Ok(())
    })?;

    Ok(json!({
        "file": path.display().to_string(),
        "records": summary.records,
        "bytes": summary.bytes,
        "damage": summary.damage,
        "batches": batches,
    }))
}

fn codec(header: &BatchHeader) -> String {
    Codec::of(header.attributes).map_or_else(|e| e.to_string(), |codec| format!("{codec:?}").to_lowercase())
}

fn inspect(path: &Path, out: &mut dyn Write) -> Result<()> {
    writeln!(out, "{}", path.display())?;
    let summary = walk(path, &mut |at, header, batch| print_batch(at, header, batch, out))?;

    let batches = count(summary.batches, "batch");
    let records = count(summary.records, "record");
    writeln!(out, "  {batches}, {records}, {} bytes", summary.bytes)?;
    if let Some(damage) = summary.damage {
        writeln!(out, "  no intact batch at {damage}")?;
    }
    Ok(())
}

/// Prints one line about the batch that begins at byte `at`.
fn print_batch(at: u64, header: &BatchHeader, batch: &Bytes, out: &mut dyn Write) -> Result<()> {
    write!(
        out,
        "  byte {at}: offsets {} to {}, {}, {} bytes, leader epoch {}, compression {}, latest timestamp {}",
        header.base_offset,
        header.last_offset(),
        count(header.record_count, "record"),
        batch.len(),
        header.leader_epoch.0,
        codec(header),
        header.max_timestamp,
    )?;

    if header.has_producer() {
        write!(
            out,
            ", producer {} epoch {} from sequence {}",
            header.producer_id, header.producer_epoch.0, header.base_sequence
        )?;
    }
    if header.is_transactional() && !header.is_control() {
        write!(out, ", in a transaction")?;
    }
    if let Some(horizon) = header.delete_horizon_ms() {
        let what = if header.is_control() { "the marker" } else { "tombstones" };
        write!(out, ", {what} can be removed after {horizon}")?;
    }
    match EndMarker::of(header, batch) {
        Some(marker) => write!(out, ", {}", describe(&marker))?,
        None if header.is_control() => write!(out, ", control")?,
        None => {}
    }
    Ok(writeln!(out)?)
}

/// Verifies files in the same way as the broker's scrub, with the same messages.
fn verify(paths: &[PathBuf], out: &mut dyn Write) -> Result<()> {
    let mut damaged = 0;
    each(paths, &mut |path| {
        if verify_file(path, out)? == Condition::Damaged {
            damaged += 1;
        }
        Ok(())
    })?;

    ensure!(
        damaged == 0,
        "{} damaged. At the end of the newest file of a partition, this can also be data that a broker \
         had not synced before it was killed",
        count(damaged, "file")
    );
    Ok(())
}

#[derive(PartialEq, Eq)]
enum Condition {
    Intact,
    Damaged,
}

/// Checks the batches of one file and its index, and prints the result.
fn verify_file(path: &Path, out: &mut dyn Write) -> Result<Condition> {
    let bytes = std::fs::metadata(path).with_context(|| format!("cannot read {}", path.display()))?.len();
    // Without the checkpoint, it is unknown where the segment should end, and whether it may have gaps.
    let extent = Extent { base_offset: base_offset_of(path), bytes, end_offset: i64::MAX, is_dense: false };

    let mut records = 0;
    let mut undecodable = None;
    let mut verified = segments::verify_file(path, &extent, &mut |header, batch| {
        records += u64::from(header.record_count.unsigned_abs());
        if let Err(e) = records_of(header, batch) {
            undecodable.get_or_insert(e);
        }
        Ok::<_, io::Error>(())
    })?;

    verified.damaged.pop_if(|last| segments::is_padding(path, last.at));
    for stretch in &verified.damaged {
        writeln!(out, "damaged  {}: {stretch}", path.display())?;
    }
    if let Some(e) = &undecodable {
        writeln!(out, "damaged  {}: {e:#}", path.display())?;
    }
    if !verified.damaged.is_empty() || undecodable.is_some() {
        return Ok(Condition::Damaged);
    }

    writeln!(out, "intact   {}: {}", path.display(), count(records, "record"))?;
    if !index::matches(path, &verified.entries) {
        writeln!(out, "index    {}: does not match the segment; a broker will rebuild it", path.display())?;
    }
    Ok(Condition::Intact)
}

/// The base offset in the name of a file.
fn base_offset_of(path: &Path) -> Offset {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    name.split('.').next().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

fn dump(path: &Path, out: &mut dyn Write) -> Result<()> {
    let summary = walk(path, &mut |_, header, batch| dump_batch(header, batch, out))?;
    if let Some(damage) = summary.damage {
        writeln!(out, "no intact batch at {damage}")?;
    }
    Ok(())
}

/// Prints a line for each record, or one for a transaction marker. Tabs separate the fields.
fn dump_batch(header: &BatchHeader, batch: &Bytes, out: &mut dyn Write) -> Result<()> {
    if let Some(marker) = EndMarker::of(header, batch) {
        let EndMarker { producer_id, producer_epoch, .. } = marker;
        writeln!(
            out,
            "{}\t{}\t{} of producer {producer_id} epoch {producer_epoch}",
            header.base_offset,
            header.max_timestamp,
            describe(&marker)
        )?;
        return Ok(());
    }

    let shown = |bytes: Option<&[u8]>| match bytes {
        Some(bytes) => format!("{:?}", String::from_utf8_lossy(bytes)),
        None => "null".to_string(),
    };
    let records = records_of(header, batch)?;
    for record in RecordIter::decompressed(header, &records) {
        let record = record?;
        write!(
            out,
            "{}\t{}\t{}\t{}",
            record.offset,
            record.timestamp,
            shown(record.key),
            shown(record.value)
        )?;
        for (name, value) in record.headers {
            write!(out, "\t{}={}", String::from_utf8_lossy(name), shown(value))?;
        }
        writeln!(out)?;
    }
    Ok(())
}

fn describe(marker: &EndMarker) -> String {
    let what = if marker.commit { "commit" } else { "abort" };
    format!("{what} by coordinator epoch {}", marker.coordinator_epoch)
}

fn records_of(header: &BatchHeader, batch: &Bytes) -> Result<Bytes> {
    let records = segments::records_of(header, batch);
    records.with_context(|| format!("the batch at offset {} cannot be decompressed", header.base_offset))
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{LeaderEpoch, ProducerEpoch, ProducerId};
    use chronik_base_protocol::record_batch::{BatchBuilder, patch_base};

    use super::*;

    #[test]
    fn files_are_shown_and_damage_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("00000000000000000000.log");
        let batch = |offset: i64| {
            BatchBuilder::new()
                .at(offset, LeaderEpoch(2))
                .record(7, Some(b"k"), None)
                .record(8, None, Some(b"v"))
                .build()
        };
        std::fs::write(&path, [batch(0), batch(2)].concat()).unwrap();
        let shown = |show: &dyn Fn(&mut Vec<u8>)| {
            let mut out = Vec::new();
            show(&mut out);
            String::from_utf8(out).unwrap()
        };
        let text = shown(&|out| inspect(&path, out).unwrap());
        assert!(
            text.contains("offsets 2 to 3, 2 records") && text.contains("2 batches, 4 records"),
            "{text}"
        );
        let text = shown(&|out| dump(&path, out).unwrap());
        assert_eq!(text.lines().next(), Some("0\t7\t\"k\"\tnull"), "{text}");
        let listed = as_json(&path).unwrap();
        assert_eq!((&listed["batches"][1]["offset"], &listed["damage"]), (&json!(2), &Value::Null));
        let dirs = [dir.path().to_path_buf()];
        assert!(shown(&|out| verify(&dirs, out).unwrap()).starts_with("intact"));
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let text = shown(&|out| assert!(verify(&dirs, out).is_err()));
        assert!(text.starts_with("damaged") && text.contains("checksum"), "{text}");
        assert!(text.contains("offsets from 2 on cannot be read"), "{text}");
        std::fs::write(&path, [batch(0), vec![7; 90], batch(2)].concat()).unwrap();
        let text = shown(&|out| assert!(verify(&dirs, out).is_err()));
        assert!(text.contains(&format!("bytes {} to", batch(0).len())), "{text}");
        let marker = |commit| EndMarker {
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(2),
            coordinator_epoch: 5,
            commit,
        };
        let mut second = marker(false).batch(9);
        patch_base(&mut second, 1, LeaderEpoch(2)).unwrap();
        std::fs::write(&path, [marker(true).batch(9), second].concat()).unwrap();
        let text = shown(&|out| dump(&path, out).unwrap());
        assert!(text.starts_with("0\t9\tcommit by coordinator epoch 5 of producer 7 epoch 2\n"), "{text}");
        let text = shown(&|out| inspect(&path, out).unwrap());
        assert!(text.contains(", abort by coordinator epoch 5\n"), "{text}");
        std::fs::write(&path, batch(0)).unwrap();
        std::fs::write(path.with_extension("index"), [1; 32]).unwrap();
        let text = shown(&|out| verify(&dirs, out).unwrap());
        assert!(text.starts_with("intact") && text.contains("index    "), "{text}");
        assert!(each(&[dir.path().join("none.txt")], &mut |path| inspect(path, &mut io::sink())).is_err());
    }
}
