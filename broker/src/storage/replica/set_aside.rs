//! With `unclean.leader.election.enable`, a replica that has records which its new leader lacks saves them in a file, and
//! removes them without an administrator. Nothing reads or removes these files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::ids::Offset;
use chronik_core::log::Closed;
use chronik_core::record_batch::{Batches, Crc};
use tokio::task::spawn_blocking;

use super::Role;
use crate::storage::free_space;
use crate::storage::partition::Partition;

/// Below the data directory.
const DIRECTORY: &str = "set-aside";
const READ_BYTES: usize = 1 << 20;
const FLUSH_POLL: Duration = Duration::from_millis(50);

impl Partition {
    /// Saves the records that the leader lacks, if this replica has found any, and lets it follow again. If they cannot be saved, it
    /// is fenced and keeps them.
    pub async fn set_aside(self: &Arc<Self>) {
        let Some((epoch, from)) = self.assignment().as_ref().and_then(|assignment| assignment.to_set_aside)
        else {
            return;
        };
        // The id tells topics of the same name apart.
        let name = format!("{}-{}-epoch-{epoch}", self.name(), self.id.topic_id);
        let path = self.disk.data_dir.join(DIRECTORY).join(name).join(format!("{from:020}.log"));
        let saved = self.save(from, &path).await;
        let (this, file, is_partial) = (self.clone(), path.clone(), saved.is_err());
        let is_compacted = spawn_blocking(move || {
            if is_partial {
                let _ = fs::remove_file(file);
            }
            this.settings().topic.cleanup.compact || this.on_disk().cleaned_to > from
        });
        let is_compacted = is_compacted.await.unwrap_or(true);
        let mut assignment = self.assignment();
        // In another epoch, the logs are compared again.
        let Some(assignment) = assignment.as_mut().filter(|now| now.image.leader_epoch == epoch) else {
            return;
        };
        assignment.to_set_aside = None;
        match saved {
            Ok(has_markers) => {
                let log = &mut self.state().log;
                // Compaction may have removed earlier values in favour of these records.
                let is_cut = !has_markers && !is_compacted && log.uncommit_from(from);
                if !is_cut {
                    log.withdraw();
                }
                tracing::warn!(
                    partition = self.name(),
                    "after an unclean election, the leader lacks the records from offset {from} on. They are saved in {}, and {}",
                    path.display(),
                    if is_cut { "removed from the log" } else { "this replica is copied anew" }
                );
            }
            Err(e) => {
                let why = format!(
                    "after an unclean election, the records from offset {from} on cannot be set aside: {e}"
                );
                tracing::error!(
                    partition = self.name(),
                    "this replica is fenced and keeps its records: {why}. `chronik cluster recopy` replaces them by the leader's"
                );
                self.change(|state| state.close(Closed::Fenced(why)));
            }
        }
        self.take_role(assignment);
        if let Role::Follower { follower, .. } = &mut assignment.role {
            follower.saved_from = Some(from).filter(|_| !is_partial);
        }
    }

    /// Writes the batches from `from` on into a file of Kafka's format. Returns whether there are transaction markers among them.
    async fn save(self: &Arc<Self>, from: Offset, path: &Path) -> io::Result<bool> {
        let (mut next, end) = {
            let log = &self.state().log;
            (from.max(log.log_start()), log.log_end())
        };
        while !self.has_flushed(end) {
            tokio::time::sleep(FLUSH_POLL).await;
        }
        let (created, path) = (path.to_owned(), path.to_owned());
        let mut file = spawn_blocking(move || {
            created.parent().map(fs::create_dir_all).transpose()?;
            File::create(created)
        })
        .await??;
        let mut has_markers = false;
        while next < end {
            let read =
                self.clone().read_pieces(next, end, READ_BYTES, true).await.map_err(io::Error::other)?;
            let batches = read.pieces.concat();
            // Without a batch, compaction has removed the rest.
            next = end;
            for (header, _) in Batches::new(&batches, Crc::Skip).map_while(Result::ok) {
                (next, has_markers) = (header.next_offset(), has_markers || header.is_control());
            }
            let this = self.clone();
            file = spawn_blocking(move || match this.disk.space.admits(batches.len() as u64) {
                true => file.write_all(&batches).map(|()| file),
                false => Err(io::Error::other(free_space::REFUSED)),
            })
            .await??;
        }
        spawn_blocking(move || {
            file.sync_all()?;
            path.ancestors().skip(1).take(3).try_for_each(|dir| File::open(dir)?.sync_all())
        })
        .await??;
        Ok(has_markers)
    }
}
