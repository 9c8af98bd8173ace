//! `chronik tier verify`: reads all that a restore of a cluster could need.

use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::readable;
use chronik_core::tier::{ObjectId, TierState};
use chronik_tier::{Directory, Reader, TierError};
use clap::Args;
use futures::{StreamExt, stream};
use tokio::runtime::Handle;

use super::store::StoreOptions;
use crate::cli::{count, time};

const PROGRESS_EVERY: Duration = Duration::from_secs(5);
const CHUNKS_AHEAD: usize = 16;
const MEMORY_BYTES: usize = 64 << 20;

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Id of the cluster, as `chronik tier clusters` shows it
    cluster: String,
    /// Check only this topic
    #[arg(long, short)]
    topic: Option<String>,
    /// Read only the footer of each object, and not its records
    #[arg(long)]
    quick: bool,
    /// Read at most this many bytes a second
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1024..))]
    throttle: Option<u64>,
    #[command(flatten)]
    store: StoreOptions,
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
    let store = args.store.open()?;
    let backup = store.newest_backup(&args.cluster).await?.map(|(backup, _)| backup);
    let backup = backup.with_context(|| format!("the store has no backup of cluster {}", args.cluster))?;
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
        verifier.check_partition(&name, Directory::of(state, id.partition), state).await?;
    }
    let Verifier { out, objects, bytes, problems, .. } = verifier;
    let (partitions, objects) = (count(partitions.len(), "partition"), count(objects, "object"));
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
    /// Fails only if the store does.
    async fn check_partition(&mut self, name: &str, dir: Directory, state: &TierState) -> Result<()> {
        let Some(head) = &state.head else { return Ok(()) };
        let mut next = state.start;
        while next < state.end() {
            let entry = match self.reader.find(dir, &head.page, next, |_| true).await {
                Ok(entries) => entries.into_iter().next(),
                Err(e) => return self.report(name, next..state.end(), e),
            };
            let Some(entry) = entry else { break };
            if entry.extent.base > next && !head.is_backup {
                self.problems += 1;
                writeln!(
                    self.out,
                    "{name}, offsets {next} to {}: no object has them",
                    entry.extent.base - 1
                )?;
            }
            if let Err(e) = self.check_object(dir, &entry.object).await {
                self.report(name, entry.extent.base.max(next)..entry.extent.end, e)?;
            }
            (self.objects, self.bytes, next) =
                (self.objects + 1, self.bytes + entry.extent.bytes(), entry.extent.end);
            if Instant::now() >= self.next_line {
                self.next_line = Instant::now() + PROGRESS_EVERY;
                let (done, all) = (readable(self.bytes), readable(self.total_bytes));
                writeln!(self.out, "{done} of {all} done; {name} at offset {next} of {}", state.end())?;
            }
        }
        Ok(())
    }

    async fn check_object(&self, dir: Directory, id: &ObjectId) -> Result<(), TierError> {
        let (footer, key) = (self.reader.footer(dir, id).await?, dir.object_key(id));
        if self.is_quick {
            return Ok(());
        }
        let downloads =
            footer.chunks.iter().map(|chunk| self.reader.clone().download_chunk(key.clone(), *chunk));
        let mut downloads = stream::iter(downloads).buffered(CHUNKS_AHEAD);
        while downloads.next().await.transpose()?.is_some() {}
        self.reader.producers(key.clone(), &footer).await.map(drop)
    }

    fn report(&mut self, name: &str, offsets: std::ops::Range<i64>, error: TierError) -> Result<()> {
        ensure!(error.is_lost_object(), error);
        self.problems += 1;
        Ok(writeln!(self.out, "{name}, offsets {} to {}: {error}", offsets.start, offsets.end - 1)?)
    }
}
