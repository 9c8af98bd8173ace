//! `chronik tier verify`: reads every object that a restore of a cluster could need.

use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chronik_client::readable;
use chronik_logic_data::tier::{ObjectId, TierState};
use chronik_logic_data::units;
use chronik_store_tier::{Directory, Reader, TierError};
use clap::Args;
use futures::{StreamExt, stream};
use tokio::runtime::Handle;

use super::store::BackupOptions;
use crate::cli::{count, time};

const PROGRESS_EVERY: Duration = Duration::from_secs(5);
const OBJECTS_AHEAD: usize = 16;
const CHUNKS_AHEAD: usize = 8;
const MEMORY_BYTES: usize = 64 << 20;

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Check only this topic
    #[arg(long, short)]
    topic: Option<String>,
    /// Read only the footer of each object, and not its records
    #[arg(long)]
    quick: bool,
    /// Read at most this many bytes a second, such as 50MiB
    #[arg(long, value_name = "RATE", value_parser = units::read_rate)]
    throttle: Option<u64>,
    #[command(flatten)]
    backup: BackupOptions,
}

struct Verifier<'a, W> {
    reader: Arc<Reader>,
    out: &'a mut W,
    is_quick: bool,
    objects: u64,
    bytes: u64,
    total_bytes: u64,
    problems: u64,
    next_line: Instant,
}

pub async fn run(args: &VerifyArgs, out: &mut impl Write) -> Result<()> {
    let (store, backup) = args.backup.open().await?;
    let image = backup.image()?;
    let topics = image.topics().filter(|topic| args.topic.as_ref().is_none_or(|name| **name == *topic.name));
    let partitions: Vec<_> = topics
        .flat_map(|topic| image.tier().states_of(topic.id).map(move |(id, state)| (topic, id, state)))
        .collect();
    ensure!(args.topic.is_none() || !partitions.is_empty(), "the backup has no such topic in the tier");

    let reader = Reader::new(store, MEMORY_BYTES, Handle::current());
    reader.rate.set(args.throttle.unwrap_or(u64::MAX));
    let mut verifier = Verifier {
        reader,
        out,
        is_quick: args.quick,
        objects: 0,
        bytes: 0,
        total_bytes: partitions.iter().map(|(.., state)| state.bytes()).sum(),
        problems: 0,
        next_line: Instant::now() + PROGRESS_EVERY,
    };
    for (topic, id, state) in &partitions {
        let name = format!("{}-{}", topic.name, id.partition);
        verifier.check_partition(&name, &Directory::of(state, id.partition), state).await?;
    }

    let Verifier { out, objects, bytes, problems, .. } = verifier;
    let partitions = count(partitions.len(), "partition");
    let objects = count(objects, "object");
    writeln!(
        out,
        "Backup of {}: {partitions}, {objects}, {}.",
        time::show(backup.taken_ms),
        readable(bytes)
    )?;
    ensure!(problems == 0, "{} found", count(problems, "problem"));
    Ok(writeln!(out, "All {} are intact.", if args.quick { "footers" } else { "objects" })?)
}

impl<W: Write> Verifier<'_, W> {
    /// Checks the objects of one partition in the order of their offsets, and reports gaps between them, and missing and
    /// damaged objects. Other errors of the store end the verification.
    async fn check_partition(&mut self, name: &str, dir: &Directory, state: &TierState) -> Result<()> {
        // The head names the newest object, which lists the earlier ones. Without it, the tier has no records to check.
        let Some(head) = &state.head else { return Ok(()) };
        let reader = &self.reader.clone();
        let is_quick = self.is_quick;
        // The offset at which the next object should begin.
        let mut next = state.start;

        // Several objects are checked at once, and their results arrive in the order of their offsets.
        let checks = reader.entries(dir, &head.page, state.start).map(|(entry, listed)| async move {
            // A page of the list that cannot be read comes in place of its objects, with the error in `listed`.
            let result = if listed.is_ok() {
                check_object(reader, dir, &entry.object, is_quick).await
            } else {
                listed
            };
            (entry, result)
        });
        let mut checks = checks.buffered(OBJECTS_AHEAD);

        while let Some((entry, result)) = checks.next().await {
            // A backup is a copy of a compacted log, which only a restore reads. It begins at the broker's log start, which
            // may be after `state.start`, so offsets without an object are not reported for it.
            if entry.extent.base > next && !head.is_backup {
                self.problems += 1;
                writeln!(
                    self.out,
                    "{name}, offsets {next} to {}: no object contains these offsets",
                    entry.extent.base - 1
                )?;
            }
            if let Err(e) = result {
                self.report(name, entry.extent.base.max(next)..entry.extent.end, e)?;
            }

            self.objects += 1;
            self.bytes += entry.extent.bytes();
            next = entry.extent.end;
            if Instant::now() >= self.next_line {
                self.next_line = Instant::now() + PROGRESS_EVERY;
                let done = readable(self.bytes);
                let all = readable(self.total_bytes);
                writeln!(self.out, "{done} of {all} done; {name} at offset {next} of {}", state.end())?;
            }
        }
        Ok(())
    }

    fn report(&mut self, name: &str, offsets: std::ops::Range<i64>, error: TierError) -> Result<()> {
        ensure!(error.is_lost_object(), error);
        self.problems += 1;
        Ok(writeln!(self.out, "{name}, offsets {} to {}: {error}", offsets.start, offsets.end - 1)?)
    }
}

async fn check_object(
    reader: &Arc<Reader>,
    dir: &Directory,
    id: &ObjectId,
    is_quick: bool,
) -> Result<(), TierError> {
    let footer = reader.footer(dir, id).await?;
    let key = dir.object_key(id);
    if is_quick {
        return Ok(());
    }
    let downloads = footer.chunks.iter().map(|chunk| reader.clone().download_chunk(key.clone(), *chunk));
    let mut downloads = stream::iter(downloads).buffer_unordered(CHUNKS_AHEAD);
    while downloads.next().await.transpose()?.is_some() {}
    reader.producers(key.clone(), &footer).await.map(drop)
}
