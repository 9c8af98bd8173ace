//! A replica that has records which its new leader lacks saves them in a file, and removes them without an administrator: with
//! `unclean.leader.election.enable`, after a loss was accepted, and if it has missed the comparison of logs after a crash.
//! If its log cannot be cut there, it is resynchronized, and these records are set aside from its kept files (`upkeep/kept`).
//! Nothing reads or removes the files in `set-aside/`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::metadata::PartitionImage;
use tokio::task::spawn_blocking;

use super::Role;
use crate::directory::durable::sync_dir;
use crate::partition::Partition;
use crate::partition::disk::free_space;
use crate::partition::tier::Uploader;

/// The directory for these files, below the data directory. It has a directory for each time that records were set aside.
pub const SET_ASIDE_DIR: &str = "set-aside";
/// A topic's name is cut to this length, so that it fits into a directory name with partition, topic id and label.
const TOPIC_CHARS_MAX: usize = 170;
const FLUSH_POLL: Duration = Duration::from_millis(50);
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Where a replica's log differs from that of the leader of an epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Divergence {
    pub epoch: LeaderEpoch,
    /// The leader lacks the records from here on.
    pub end: Offset,
}

/// Why records are to be set aside.
enum Pending {
    Moved(BrokerId, Box<PartitionImage>),
    Divergent(Divergence),
}

/// What the records from an offset on contain.
#[derive(Default)]
struct Survey {
    bytes: u64,
    has_markers: bool,
    is_damaged: bool,
}

/// Saves the records that the leader lacks, if this replica has found any, and lets it follow again. Until they are saved, it
/// keeps them and does not follow.
pub async fn set_aside_pending(partition: &Partition) {
    let pending = match partition.assignment().as_ref() {
        Some(assignment) if assignment.has_moved_away() => {
            Some(Pending::Moved(assignment.queues.me, Box::new(assignment.image.clone())))
        }
        Some(assignment) => assignment.to_set_aside.map(Pending::Divergent),
        None => None,
    };

    match pending {
        Some(Pending::Moved(me, image)) => partition.removal().set_aside_moved(me, &image).await,
        Some(Pending::Divergent(found)) => set_aside_divergent(partition, found).await,
        None => {}
    }
}

/// Saves the records that the leader lacks, so that the log can be truncated, or else has it resynchronized. Then the replica
/// follows again.
async fn set_aside_divergent(partition: &Partition, found: Divergence) {
    let saved = save(partition, found).await;

    // In another epoch, the logs are compared again.
    let mut assignment = partition.assignment();
    let Some(assignment) = assignment.as_mut() else { return };
    if assignment.to_set_aside.is_none_or(|pending| pending.epoch != found.epoch) {
        return;
    }

    let saved = match saved {
        Ok(saved) => saved,
        Err(e) => {
            tracing::error!(
                partition = partition.name(),
                "the leader lacks the records from offset {} on, and they cannot be set aside: {e}. This replica keeps them, \
                 and retries",
                found.end
            );
            return assignment.queues.set_aside.add_after(partition.id, RETRY_AFTER);
        }
    };

    assignment.to_set_aside = None;
    let outcome = if let Some(path) = &saved {
        format!(
            "The records from offset {} on are saved in {}, and removed from the log",
            found.end,
            path.display()
        )
    } else {
        let log = &mut partition.state().log;
        if !log.is_incomplete() {
            log.withdraw();
        }
        "This replica is resynchronized from the leader, and then sets aside what the leader lacks".to_owned()
    };
    tracing::warn!(
        partition = partition.name(),
        "the leader may lack acknowledged records of this replica, because it was elected uncleanly, or after a crash \
         while this replica was absent. {outcome}"
    );

    partition.replication().take_role(assignment);
    if let Role::Follower { follower, .. } = &mut assignment.role {
        follower.saved_from = saved.map(|_| found.end);
    }
}

/// Saves the records that the truncation will remove, in a file of Kafka's format. `None` if the log cannot be cut there.
async fn save(partition: &Partition, found: Divergence) -> io::Result<Option<PathBuf>> {
    let end = flushed_end(partition).await;
    let survey = survey_of(partition, found.end, end).await?;

    // The state of transactions can be undone only for markers above the high watermark.
    let this = partition.arc();
    let is_cut = (!survey.has_markers || found.end >= partition.high_watermark())
        && !survey.is_damaged
        && spawn_blocking(move || prepare_cut(&this, found)).await?;
    if !is_cut {
        return Ok(None);
    }
    store(partition, found.end..end, survey.bytes, &format!("epoch-{}", found.epoch)).await.map(Some)
}

/// Saves the records from the offset `from` on, or from the start of the log if that is later.
pub(super) async fn save_from(partition: &Partition, from: Offset, label: &str) -> io::Result<PathBuf> {
    let end = flushed_end(partition).await;
    let start = partition.log_start();
    let bytes =
        if from <= start { partition.size_bytes() } else { survey_of(partition, from, end).await?.bytes };
    store(partition, from.max(start)..end, bytes, label).await
}

async fn flushed_end(partition: &Partition) -> Offset {
    let end = partition.state().log.log_end();
    while !partition.follower().has_flushed(end) {
        tokio::time::sleep(FLUSH_POLL).await;
    }
    end
}

/// Writes the log's intact batches with these `offsets`, which take `bytes`, into a directory whose name ends with `label`.
async fn store(
    partition: &Partition,
    offsets: Range<Offset>,
    bytes: u64,
    label: &str,
) -> io::Result<PathBuf> {
    let (partition, label) = (partition.arc(), label.to_owned());
    spawn_blocking(move || {
        write_set_aside(&partition, &label, offsets.start, bytes, &mut |write| {
            if partition.reader().search_log(offsets.clone(), &mut |_, batch| write(&batch).map(|()| true))? {
                tracing::warn!(
                    partition = partition.name(),
                    "some of the records to set aside are damaged; only the intact ones are saved"
                );
            }
            Ok(())
        })
    })
    .await?
}

/// Appends a batch to a file.
type WriteBatch<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Writes a durable file with the batches from `fill`, which begin at the offset `from` and take `bytes`. It is in a directory
/// whose name ends with `label`. Blocks.
pub(crate) fn write_set_aside(
    partition: &Partition,
    label: &str,
    from: Offset,
    bytes: u64,
    fill: &mut dyn FnMut(WriteBatch<'_>) -> io::Result<()>,
) -> io::Result<PathBuf> {
    // Filling the disk in each attempt would stop the producers of other topics.
    if !partition.disk.space.has_room_for(bytes) {
        return Err(io::Error::other(format!("not enough free disk space to set aside {bytes} bytes")));
    }

    let path = unused_path(&partition.disk.data_dir.join(SET_ASIDE_DIR), &dir_name(partition, label), from)?;

    // The file gets its name only when it is complete.
    let unfinished = path.with_extension("tmp");
    write_file(partition, &unfinished, fill).inspect_err(|_| _ = fs::remove_file(&unfinished))?;
    fs::rename(unfinished, &path)?;

    // Up to the data directory, since the directories in between may be new.
    for dir in path.ancestors().skip(1).take(3) {
        sync_dir(dir)?;
    }
    Ok(path)
}

fn dir_name(partition: &Partition, label: &str) -> String {
    let name = partition.name();
    let (topic, number) = name.rsplit_once('-').unwrap_or((&name, ""));
    // The id tells topics of the same name apart.
    format!("{topic:.TOPIC_CHARS_MAX$}-{number}-{}-{label}", partition.id.topic_id)
}

impl Uploader<'_> {
    /// Keeps the damaged segment with this offset in `set-aside/`. Returns its path there; `None` if its file is missing.
    ///
    /// # Errors
    /// When it cannot be kept, or is no longer damaged.
    pub async fn set_aside_damaged(self, offset: Offset) -> io::Result<Option<PathBuf>> {
        let partition = self.partition.arc();
        spawn_blocking(move || keep_damaged(&partition, offset)).await?
    }
}

/// Links the segment's file into `set-aside/`, or else copies it. Blocks.
fn keep_damaged(partition: &Partition, offset: Offset) -> io::Result<Option<PathBuf>> {
    let (segment, source) = {
        let segments = &partition.on_disk().segments;
        let mut damaged = segments.damage().into_iter().map(|(segment, _)| segment);
        let segment = damaged.find(|segment| (segment.base_offset..segment.end_offset).contains(&offset));
        let segment =
            segment.ok_or_else(|| io::Error::new(io::ErrorKind::Interrupted, "the segment was replaced"))?;
        let source = segments.path_of(&segment);
        (segment, source)
    };
    if !source.try_exists()? {
        return Ok(None);
    }

    // A segment with several damaged parts is kept once.
    let dir = partition.disk.data_dir.join(SET_ASIDE_DIR).join(dir_name(partition, "damaged"));
    let path = dir.join(format!("{:020}.log", segment.base_offset));
    fs::create_dir_all(&dir)?;
    if !path.try_exists()? && fs::hard_link(&source, &path).is_err() {
        // The segments may be on another file system.
        let unfinished = path.with_extension("tmp");
        let copied = fs::copy(&source, &unfinished).and_then(|_| File::open(&unfinished)?.sync_all());
        copied.inspect_err(|_| _ = fs::remove_file(&unfinished))?;
        fs::rename(unfinished, &path)?;
    }
    for dir in path.ancestors().skip(1).take(3) {
        sync_dir(dir)?;
    }
    Ok(Some(path))
}

/// A path for the records from `from` on. An earlier file is never replaced: it may be the only copy of other records.
fn unused_path(root: &Path, dir_name: &str, from: Offset) -> io::Result<PathBuf> {
    let file_name = format!("{from:020}.log");
    let mut path = root.join(dir_name).join(&file_name);
    let mut number = 1;
    while path.try_exists()? {
        number += 1;
        path = root.join(format!("{dir_name}-{number}")).join(&file_name);
    }
    Ok(path)
}

/// Allows the truncation and returns true, unless compaction may have removed earlier values in favour of the truncated records.
fn prepare_cut(partition: &Partition, found: Divergence) -> bool {
    let is_compacted = partition.settings().topic.cleanup.compact;
    // The cleaner reads only closed segments, and only what is committed. The lock keeps another segment from being closed.
    let on_disk = partition.on_disk();
    let is_closed = on_disk.segments.cleanable().iter().any(|segment| segment.end_offset > found.end);
    let may_be_cleaned = (is_compacted && is_closed) || on_disk.cleaned_to > found.end;
    let log = &mut partition.state().log;
    !may_be_cleaned && !log.is_incomplete() && log.epoch() == found.epoch && log.uncommit_from(found.end)
}

async fn survey_of(partition: &Partition, from: Offset, end: Offset) -> io::Result<Survey> {
    let this = partition.arc();
    spawn_blocking(move || {
        let mut survey = Survey::default();
        survey.is_damaged = this.reader().search_log(from..end, &mut |header, batch| {
            survey.bytes += batch.len() as u64;
            survey.has_markers |= header.is_control();
            Ok(true)
        })?;
        Ok(survey)
    })
    .await?
}

/// Writes and flushes a new file with the batches from `fill`. Blocks.
fn write_file(
    partition: &Partition,
    path: &Path,
    fill: &mut dyn FnMut(WriteBatch<'_>) -> io::Result<()>,
) -> io::Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    let file = File::create(path)?;
    let mut writer = partition.disk.wal.pacer().writer(&file, &|| Pressure::NONE);
    fill(&mut |batch| {
        if partition.disk.space.admits(batch.len() as u64) {
            writer.write_all(batch)
        } else {
            Err(io::Error::other(free_space::REFUSED))
        }
    })?;
    writer.flush()
}
