//! With `unclean.leader.election.enable`, a replica that has records which its new leader lacks saves them in a file, and
//! removes them without an administrator. Nothing reads or removes these files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::ids::{LeaderEpoch, Offset};
use chronik_core::record_batch::{Batches, Crc};
use chronik_core::wal::pacing::Pressure;
use tokio::task::spawn_blocking;

use super::{Links, Role};
use crate::free_space;
use crate::partition::Partition;

/// Below the data directory.
const DIRECTORY: &str = "set-aside";
/// With partition, topic id and label, this fits into the name of a directory.
const TOPIC_CHARS_MAX: usize = 180;
const READ_BYTES: usize = 1 << 20;
const FLUSH_POLL: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(30);

/// Where a replica's log differs from that of the leader of an epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Divergence {
    pub epoch: LeaderEpoch,
    /// The leader lacks the records from here on.
    pub end: Offset,
    /// It has those before this offset. Of those in between, nothing is known yet.
    pub common_end: Offset,
}

/// The records that were saved.
struct Saved {
    from: Offset,
    path: PathBuf,
    /// Whether they can be cut off. Otherwise the whole log has to be replaced.
    is_cut: bool,
    has_markers: bool,
}

/// What the records from an offset on contain.
#[derive(Default)]
struct Survey {
    bytes: u64,
    has_markers: bool,
}

impl Partition {
    /// Saves the records that the leader lacks, if this replica has found any, and lets it follow again. Until they are saved, it
    /// keeps them and does not follow.
    pub async fn set_aside(self: &Arc<Self>) {
        let (found, moved) = self.assignment().as_ref().map_or((None, None), |now| {
            (now.to_set_aside, (!now.image.replicas.contains(&now.links.me)).then(|| now.image.clone()))
        });
        match (found, moved) {
            (_, Some(image)) => self.set_aside_moved(&image).await,
            (Some(found), None) => self.set_aside_divergent(found).await,
            (None, None) => {}
        }
    }

    pub(super) fn set_aside_later(&self, links: &Links) {
        let (waiting, id) = (links.set_aside.clone(), self.id);
        tokio::spawn(async move {
            tokio::time::sleep(RETRY).await;
            waiting.add(id);
        });
    }

    async fn set_aside_divergent(self: &Arc<Self>, found: Divergence) {
        let saved = self.save(found).await;
        let mut assignment = self.assignment();
        // In another epoch, the logs are compared again.
        let Some(assignment) =
            assignment.as_mut().filter(|now| now.to_set_aside.is_some_and(|it| it.epoch == found.epoch))
        else {
            return;
        };
        let Saved { from, path, is_cut, has_markers } = match saved {
            Ok(saved) => saved,
            Err(e) => {
                tracing::error!(
                    partition = self.name(),
                    "after an unclean election, the records from offset {} on cannot be set aside: {e}. This replica keeps them, \
                     and tries again. `chronik cluster recopy` replaces them by the leader's",
                    found.end
                );
                return self.set_aside_later(&assignment.links);
            }
        };
        assignment.to_set_aside = None;
        if !is_cut {
            self.state().log.withdraw();
        }
        tracing::warn!(
            partition = self.name(),
            "after an unclean election, the leader lacks records. Those from offset {from} on are saved in {}, and {}{}",
            path.display(),
            if is_cut { "removed from the log" } else { "this replica is copied anew" },
            if has_markers {
                ". Transactions have ended in them: see `kafka-transactions find-hanging`"
            } else {
                ""
            }
        );
        self.take_role(assignment);
        if let Role::Follower { follower, .. } = &mut assignment.role {
            follower.saved_from = Some(from);
        }
    }

    /// Writes all that the next step removes, unless the leader is known to have it, into a file of Kafka's format.
    async fn save(self: &Arc<Self>, found: Divergence) -> io::Result<Saved> {
        let end = self.flushed_end().await;
        let mut survey = self.survey(found.end, end).await?;
        let this = self.clone();
        let is_cut = !survey.has_markers && spawn_blocking(move || this.prepare_cut(found)).await?;
        let from = if is_cut { found.end } else { found.common_end };
        if from < found.end {
            survey = self.survey(from, end).await?;
        }
        let path = self.store(from..end, survey.bytes, &format!("epoch-{}", found.epoch)).await?;
        Ok(Saved { from, path, is_cut, has_markers: survey.has_markers })
    }

    pub(super) async fn save_whole(self: &Arc<Self>, label: &str) -> io::Result<PathBuf> {
        let end = self.flushed_end().await;
        let from = self.state().log.log_start();
        let this = self.clone();
        self.store(from..end, spawn_blocking(move || this.size_bytes()).await?, label).await
    }

    async fn flushed_end(&self) -> Offset {
        let end = self.state().log.log_end();
        while !self.has_flushed(end) {
            tokio::time::sleep(FLUSH_POLL).await;
        }
        end
    }

    /// Writes these offsets, which take this many bytes, into a directory whose name ends with `label`.
    async fn store(self: &Arc<Self>, offsets: Range<Offset>, bytes: u64, label: &str) -> io::Result<PathBuf> {
        let Range { start: from, end } = offsets;
        // Filling the disk in each attempt would stop the producers of other topics.
        if !self.disk.space.has_room_for(bytes) {
            return Err(io::Error::other(format!("the disk has too little room for their {bytes} bytes")));
        }
        let name = self.name();
        let (topic, number) = name.rsplit_once('-').unwrap_or((&name, ""));
        // The id tells topics of the same name apart.
        let name = format!("{topic:.TOPIC_CHARS_MAX$}-{number}-{}-{label}", self.id.topic_id);
        let path = self.disk.data_dir.join(DIRECTORY).join(name).join(format!("{from:020}.log"));
        if let Err(e) = self.write(from, end, &path).await {
            let _ = spawn_blocking(move || fs::remove_file(path)).await;
            return Err(e);
        }
        Ok(path)
    }

    /// Lets the log be cut, unless compaction may have removed earlier values in favour of the records that go.
    fn prepare_cut(&self, found: Divergence) -> bool {
        let is_compacted = self.settings().topic.cleanup.compact;
        // The cleaner reads only closed segments, and only what is committed. The lock keeps another segment from being closed.
        let on_disk = self.on_disk();
        let is_closed = on_disk.segments.cleanable().iter().any(|segment| segment.end_offset > found.end);
        let may_be_cleaned = (is_compacted && is_closed) || on_disk.cleaned_to > found.end;
        let log = &mut self.state().log;
        !may_be_cleaned && log.epoch() == found.epoch && log.uncommit_from(found.end)
    }

    async fn survey(self: &Arc<Self>, mut next: Offset, end: Offset) -> io::Result<Survey> {
        let mut survey = Survey::default();
        while let Some(batches) = self.read_next(&mut next, end).await? {
            survey.bytes += batches.len() as u64;
            survey.has_markers |= Batches::new(&batches, Crc::Skip)
                .map_while(Result::ok)
                .any(|(header, _)| header.is_control());
        }
        Ok(survey)
    }

    async fn write(self: &Arc<Self>, mut next: Offset, end: Offset, path: &Path) -> io::Result<()> {
        let (created, path) = (path.to_owned(), path.to_owned());
        let mut file = spawn_blocking(move || {
            created.parent().map(fs::create_dir_all).transpose()?;
            File::create(created)
        })
        .await??;
        while let Some(batches) = self.read_next(&mut next, end).await? {
            let this = self.clone();
            file = spawn_blocking(move || {
                if !this.disk.space.admits(batches.len() as u64) {
                    return Err(io::Error::other(free_space::REFUSED));
                }
                let started = Instant::now();
                file.write_all(&batches).and_then(|()| file.sync_data())?;
                this.disk.wal.pacer().rest(started, Pressure::NONE);
                Ok(file)
            })
            .await??;
        }
        spawn_blocking(move || {
            file.sync_all()?;
            path.ancestors().skip(1).take(3).try_for_each(|dir| File::open(dir)?.sync_all())
        })
        .await?
    }

    /// Some batches from `next` on, which is moved behind them. `None` at the end.
    async fn read_next(self: &Arc<Self>, next: &mut Offset, end: Offset) -> io::Result<Option<Vec<u8>>> {
        let from = (*next).max(self.state().log.log_start());
        if from >= end {
            return Ok(None);
        }
        let read = self.clone().read_even_if_fenced(from, end, READ_BYTES).await.map_err(io::Error::other)?;
        let batches = read.pieces.concat();
        // Without a batch, compaction has removed the rest.
        let last = Batches::new(&batches, Crc::Skip).map_while(Result::ok).last();
        *next = last.map_or(end, |(header, _)| header.next_offset());
        Ok(Some(batches))
    }
}
