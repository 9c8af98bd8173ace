//! The files of the checkpoint (`logic-data/store/checkpoint`), and when it gets a new base.

use std::io;
use std::path::{Path, PathBuf};

use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::log::ProducerStateMap;
use chronik_logic_data::store::checkpoint::{Base, Checkpoint, CheckpointError};
use thiserror::Error;

use crate::directory::durable;
use crate::partition::disk::Disk;

pub const CHECKPOINT_FILE: &str = "checkpoint";
/// A checkpoint is written whole, without a base, while the write-ahead log is at least this many times as large: by default, up
/// to 256 KiB.
const WAL_BYTES_PER_WHOLE_BYTE: u64 = 4096;

#[derive(Debug, Error)]
pub enum ReadCheckpointError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    Invalid { path: PathBuf, source: CheckpointError },
}

/// The checkpoint in a data directory, if it has one.
pub fn read(data_dir: &Path) -> Result<Option<Checkpoint>, ReadCheckpointError> {
    let read = |name: &str| {
        durable::read(data_dir, name)
            .map_err(|source| ReadCheckpointError::Io { path: data_dir.join(name), source })
    };
    let Some(bytes) = read(CHECKPOINT_FILE)? else { return Ok(None) };
    let mut failure = None;
    let decoded = Checkpoint::decode(&bytes, &mut |name| read(name).map_err(|e| failure = Some(e)).ok()?);
    let invalid = |source| ReadCheckpointError::Invalid { path: data_dir.join(CHECKPOINT_FILE), source };
    decoded.map(Some).map_err(|source| failure.unwrap_or_else(|| invalid(source)))
}

#[derive(Default)]
pub(crate) struct CheckpointWriter {
    base: Option<Base>,
    /// The size of the last whole checkpoint.
    whole_bytes: usize,
    /// The producers in it, in all partitions.
    whole_producers: usize,
    /// The total size of the checkpoints that were written with the current base.
    change_bytes: usize,
    /// Whether all bases but the current one are removed, including those of earlier runs.
    are_old_bases_removed: bool,
}

impl CheckpointWriter {
    /// Makes a checkpoint durable, and returns the size of its own file.
    pub fn write(&mut self, disk: &Disk, checkpoint: &Checkpoint, pressure: Pressure) -> io::Result<usize> {
        let bytes = self.encode(disk, checkpoint, pressure);
        durable::replace_on_full_disk(&disk.data_dir, CHECKPOINT_FILE, &bytes, disk.wal.pacer(), pressure)?;
        self.change_bytes += bytes.len();

        // Without space for the next checkpoint, nothing could be deleted from a full disk. The first one after a start is whole.
        if let Err(e) =
            durable::reserve_space(&disk.data_dir, CHECKPOINT_FILE, self.whole_bytes.max(bytes.len()))
        {
            tracing::debug!("cannot reserve space for the next checkpoint: {e}");
        }

        self.are_old_bases_removed =
            self.are_old_bases_removed || self.remove_old_bases(&disk.data_dir).is_ok();
        Ok(bytes.len())
    }

    /// The contents of the checkpoint's own file. A new base is written first when the changes since the last base add
    /// up to its size, or when most of its producers are gone, which each checkpoint would have to list.
    fn encode(&mut self, disk: &Disk, checkpoint: &Checkpoint, pressure: Pressure) -> Vec<u8> {
        let states = checkpoint.partitions.values().filter_map(|partition| partition.producers.as_ref());
        let producers: usize = states.map(ProducerStateMap::len).sum();
        let is_base_useful = self.change_bytes < self.whole_bytes && 2 * producers >= self.whole_producers;
        if let Some(base) = self.base.as_ref().filter(|_| is_base_useful) {
            return checkpoint.encode_changes(base);
        }

        let whole = checkpoint.encode();
        self.whole_bytes = whole.len();
        self.whole_producers = producers;
        self.change_bytes = 0;
        self.are_old_bases_removed &= self.base.take().is_none();

        // A base pays off only for a large checkpoint. It also needs space.
        let is_large = whole.len() as u64 * WAL_BYTES_PER_WHOLE_BYTE > disk.wal.capacity();
        if !is_large || disk.space.refuses_produce().is_some() {
            return whole;
        }

        let base = Base::new(checkpoint.clone(), &whole);
        self.are_old_bases_removed = false;
        match durable::replace_on_full_disk(
            &disk.data_dir,
            &base.file_name(),
            &whole,
            disk.wal.pacer(),
            pressure,
        ) {
            Ok(()) => checkpoint.encode_changes(self.base.insert(base)),
            Err(e) => {
                tracing::debug!("cannot write a base for checkpoints: {e}");
                // The checkpoint may need the space of the unfinished file.
                let _ = std::fs::remove_file(durable::temporary(&disk.data_dir, &base.file_name()));
                whole
            }
        }
    }

    fn remove_old_bases(&self, data_dir: &Path) -> io::Result<()> {
        let current = self.base.as_ref().map(Base::file_name);
        for entry in std::fs::read_dir(data_dir)? {
            let name = entry?.file_name();
            if name
                .to_str()
                .is_some_and(|name| Checkpoint::is_base_name(name) && Some(name) != current.as_deref())
            {
                std::fs::remove_file(data_dir.join(name))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use chronik_client::{BatchBuilder, NewRecord, Producer};

    use super::*;
    use crate::testing::{Debris, TestStorage};

    #[test]
    fn checkpoints_cost_what_has_changed_and_keep_one_base() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let dir = storage.partition(id).unwrap().disk.data_dir.clone();
        let append = |storage: &mut TestStorage, producer| {
            let mut batch = BatchBuilder::new().producer(Producer { id: producer, epoch: 0 }, 0);
            batch.push(NewRecord { timestamp: 0, key: None, value: None, headers: &[] });
            storage.append(&storage.partition(id).unwrap(), &batch.build()).unwrap().1.queued
        };
        (0..200).for_each(|producer| assert!(append(&mut storage, producer)));
        let mut bases = std::collections::BTreeSet::new();
        for producer in 200..230 {
            append(&mut storage, producer);
            storage.settle();
            storage.checkpoint(true).unwrap();
            let names = std::fs::read_dir(&dir)
                .unwrap()
                .map(|entry| entry.unwrap().file_name().into_string().unwrap());
            let [base] = &names.filter(|name| Checkpoint::is_base_name(name)).collect::<Vec<_>>()[..] else {
                panic!()
            };
            let size = |name: &str| std::fs::metadata(dir.join(name)).unwrap().len();
            assert!(size(CHECKPOINT_FILE) * 5 < size(base));
            bases.insert(base.clone());
        }
        assert_eq!(bases.len(), 2);
        let durable = storage.delivered();
        storage.crash(Debris::default(), durable);
        assert!((0..230).all(|producer| !append(&mut storage, producer)), "each retry is recognized");
    }

    #[test]
    fn a_base_goes_when_its_producers_have_expired() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let partition = storage.partition(id).unwrap();
        for producer in 0..200 {
            let mut batch = BatchBuilder::new().producer(Producer { id: producer, epoch: 0 }, 0);
            batch.push(NewRecord { timestamp: 0, key: None, value: None, headers: &[] });
            storage.append(&partition, &batch.build()).unwrap();
        }
        let base_bytes_after_checkpoint = |storage: &mut TestStorage| -> u64 {
            storage.settle();
            storage.checkpoint(true).unwrap();
            let entries = std::fs::read_dir(&partition.disk.data_dir).unwrap().map(Result::unwrap);
            let bases = entries.filter(|entry| Checkpoint::is_base_name(entry.file_name().to_str().unwrap()));
            bases.map(|base| base.metadata().unwrap().len()).sum()
        };
        let before = base_bytes_after_checkpoint(&mut storage);

        storage.pass_time(10_000);
        assert_eq!(partition.producer_states().expire(&partition.disk.now(), 5_000), 200);
        let after = base_bytes_after_checkpoint(&mut storage);
        assert!(after * 10 < before, "{before} bytes, then {after}");
    }
}
