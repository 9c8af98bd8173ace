//! The files in a server's directory, while it runs.

use std::fs;
use std::path::{Path, PathBuf};

/// The directory for a server with this name in tables. Kafka takes a comma in a path for a separator.
pub fn dir_of(parent: &Path, server: &str) -> PathBuf {
    parent.join(server.replace(',', "").replace(' ', "-"))
}

pub fn each_file(dir: &Path, visit: &mut impl FnMut(&Path, &fs::Metadata)) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        // The file may have been deleted since the directory was read.
        let Ok(metadata) = entry.metadata() else { continue };
        match metadata.is_dir() {
            true => each_file(&entry.path(), visit),
            false => visit(&entry.path(), &metadata),
        }
    }
}

/// Removes the files below `dir` that have at least `bytes_min` from the page cache, so that a read comes from the disk.
pub fn evict(dir: &Path, bytes_min: u64) {
    each_file(dir, &mut |path, metadata| {
        if metadata.len() < bytes_min {
            return;
        }
        if let Ok(file) = fs::File::open(path) {
            // Dirty pages are not removed.
            let _ = file.sync_data();
            let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        }
    });
}
