//! With `unclean.leader.election.enable`, a replica that has records which its new leader lacks saves them in a file, and is copied
//! anew without an administrator. Nothing reads or removes these files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use chronik_core::ids::{LeaderEpoch, Offset};
use chronik_core::log::Closed;
use chronik_core::record_batch::{Batches, Crc};
use tokio::task::spawn_blocking;

use crate::storage::free_space;
use crate::storage::partition::Partition;

/// Below the data directory.
const DIRECTORY: &str = "set-aside";
const READ_BYTES: usize = 1 << 20;

impl Partition {
    /// Saves the records that the leader lacks, if this replica has found any, and has it copied anew. If they cannot be saved, it
    /// is fenced and keeps them.
    pub async fn set_aside(self: &Arc<Self>) {
        let Some((epoch, from)) = self.assignment().as_ref().and_then(|assignment| assignment.to_set_aside)
        else {
            return;
        };
        let saved = self.save(epoch, from).await;
        let mut assignment = self.assignment();
        // In another epoch, the logs are compared again.
        let Some(assignment) = assignment.as_mut().filter(|now| now.image.leader_epoch == epoch) else {
            return;
        };
        assignment.to_set_aside = None;
        match saved {
            Ok(file) => {
                tracing::warn!(
                    partition = self.name(),
                    "after an unclean election, the leader lacks the records from offset {from} on. They are saved in {}, and this replica is copied anew",
                    file.display()
                );
                self.state().log.withdraw();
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
    }

    /// Writes the batches from `from` on into a file of Kafka's format, and returns its path.
    async fn save(self: &Arc<Self>, epoch: LeaderEpoch, from: Offset) -> io::Result<PathBuf> {
        let (mut next, end) = {
            let log = &self.state().log;
            (from.max(log.log_start()), log.durable_end())
        };
        // The id tells topics of the same name apart.
        let name = format!("{}-{}-epoch-{epoch}", self.name(), self.id.topic_id);
        let path = self.disk.data_dir.join(DIRECTORY).join(name).join(format!("{next:020}.log"));
        let mut file = spawn_blocking({
            let path = path.clone();
            move || create(&path)
        })
        .await??;
        while next < end {
            let read =
                self.clone().read_pieces(next, end, READ_BYTES, true).await.map_err(io::Error::other)?;
            let batches = Bytes::from(read.pieces.concat());
            // Without a batch, compaction has removed the rest.
            let last = Batches::new(&batches, Crc::Skip).map_while(Result::ok).last();
            next = last.map_or(end, |(header, _)| header.next_offset());
            let this = self.clone();
            file = spawn_blocking(move || match this.disk.space.admits(batches.len() as u64) {
                true => file.write_all(&batches).map(|()| file),
                false => Err(io::Error::other(free_space::REFUSED)),
            })
            .await??;
        }
        spawn_blocking(move || {
            file.sync_all()?;
            path.ancestors().skip(1).take(3).try_for_each(|dir| File::open(dir)?.sync_all())?;
            Ok(path)
        })
        .await?
    }
}

fn create(path: &Path) -> io::Result<File> {
    path.parent().map(fs::create_dir_all).transpose()?;
    File::create(path)
}
