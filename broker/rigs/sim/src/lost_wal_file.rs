//! Destroys a file of a write-ahead log, as a repair of the file system or an incomplete copy may do.

use std::path::{Path, PathBuf};

use chronik_faultfs::state::Attr;
use chronik_logic_data::wal::format::{BLOCK, FileHeader};

use crate::os::{HostId, world};
use crate::random::{number, one_in, pick};

pub struct WalFile {
    pub disk: usize,
    pub path: PathBuf,
    pub attr: Attr,
    pub generation: u64,
    pub content: Vec<u8>,
}

/// Destroys all or a part of one file, mostly of the newest one of the data log. The broker must be down.
pub fn destroy_one(id: HostId) {
    let log = if one_in(5) { "metadata" } else { "wal" };
    let files = files_of_log(id, log);
    let chosen = if one_in(4) { pick(files) } else { files.into_iter().max_by_key(|file| file.generation) };
    let Some(WalFile { disk, path, attr, mut content, .. }) = chosen else { return };

    let blocks = (content.len() / BLOCK) as u64;
    let damage_end = BLOCK * number(0..=if one_in(2) { blocks.min(4) } else { blocks }) as usize;
    let (damage, result) = match number(0..=2) {
        0 => ("removed", world(|world| world.hosts[id].disks[disk].remove(&path))),
        1 => {
            content.truncate(damage_end);
            ("shortened", world(|world| world.hosts[id].disks[disk].set_content(&attr, &content)))
        }
        _ => {
            content[..damage_end].fill(0);
            ("zeroed", world(|world| world.hosts[id].disks[disk].set_content(&attr, &content)))
        }
    };
    tracing::info!(damage_end, ?result, "broker {id}: {} is {damage}", path.display());
}

/// The used files in the directories with this name.
pub fn files_of_log(id: HostId, dir_name: &str) -> Vec<WalFile> {
    let mut files = Vec::new();
    world(|world| {
        for (index, disk) in world.hosts[id].disks.iter_mut().enumerate() {
            for (path, attr) in disk.walk(Path::new("")) {
                let is_of_log = path.parent().is_some_and(|dir| dir.ends_with(dir_name))
                    && path.extension().is_some_and(|extension| extension == "wal");
                if is_of_log
                    && let Some(content) = disk.content(&attr)
                    && let Some(Ok(header)) = content.get(..BLOCK).map(FileHeader::decode)
                {
                    files.push(WalFile { disk: index, path, attr, generation: header.generation, content });
                }
            }
        }
    });
    files
}
