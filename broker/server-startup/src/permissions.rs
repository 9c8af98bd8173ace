//! Keeps other users of the machine away from records and password hashes.
//!
//! New files get no rights for others, by the process's umask. For what earlier releases have written, it is enough to close the
//! topmost directories. The group keeps its rights, which the volumes of Kubernetes need.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use chronik_node_config::Config;
use chronik_store_tier::Location;
use rustix::fs::Mode;

/// The names of the broker's entries in the data and WAL directories, apart from numbered ones and `chronik.*`.
const OWN_NAMES: [&str; 12] = [
    "checkpoint",
    "clock.json",
    "fallback",
    "headers",
    "metadata",
    "new-users",
    "probe",
    "set-aside",
    "topics",
    "torn-tails",
    "trash",
    "wal",
];

/// Removes the rights of others from all files that this process creates from now on.
pub fn restrict_new_files() {
    let given = rustix::process::umask(Mode::RWXO);
    rustix::process::umask(given | Mode::RWXO);
}

/// Removes the rights of others from the broker's directories, and from its cluster's in a `file:` tier. A failure does not
/// stop the broker: some file systems have no permissions, and a volume may belong to another user.
pub(super) fn restrict_existing_files(config: &Config, cluster_id: &str) {
    let mut results = vec![
        (config.data_dir.clone(), restrict_own_entries(&config.data_dir)),
        (config.wal_dir.clone(), restrict_own_entries(&config.wal_dir)),
        (config.metadata_dir.clone(), restrict(&config.metadata_dir)),
    ];
    if let Some(Location::Directory(tier)) = &config.tier.location {
        let dir = tier.join(cluster_id);
        let result = restrict(&dir);
        results.push((dir, result));
    }

    for (dir, result) in results {
        if let Err(e) = result {
            tracing::warn!(
                "other users of this machine may be able to read {}; use chmod o-rwx ({e})",
                dir.display()
            );
        }
    }
}

fn is_own_name(name: &str) -> bool {
    let name = name.trim_end_matches(".tmp").trim_end_matches(".spare");
    let is_number = |digits: &str| u32::from_str_radix(digits, 16).is_ok();
    OWN_NAMES.contains(&name)
        || name.starts_with("chronik.")
        || name.strip_suffix(".wal").is_some_and(is_number)
        || name.strip_prefix("checkpoint-").is_some_and(is_number)
}

/// Restricts the broker's entries of a directory, and the directory itself unless it is shared with others, as `/tmp` is.
fn restrict_own_entries(dir: &Path) -> io::Result<()> {
    let mut is_shared = false;
    let mut result = Ok(());
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_own_name(&name) {
            result = result.and(restrict(&entry.path()));
        } else {
            is_shared |= name != "lost+found";
        }
    }
    // Either is enough. The root of a volume often belongs to another user.
    if !is_shared && restrict(dir).is_ok() { Ok(()) } else { result }
}

fn restrict(path: &Path) -> io::Result<()> {
    let others = Mode::RWXO.bits();
    match fs::metadata(path).map(|found| found.permissions().mode()) {
        Ok(mode) if mode & others != 0 => {
            fs::set_permissions(path, fs::Permissions::from_mode(mode & !others))
        }
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_directory_stays_open_but_the_brokers_entries_do_not() {
        for (other, own_directory) in [("lost+found", 0o770), ("notes", 0o775), ("wallpapers", 0o775)] {
            let dir = tempfile::tempdir().unwrap();
            let paths = ["", "topics", "00000.wal", other].map(|name| dir.path().join(name));
            for path in &paths {
                fs::create_dir_all(path).unwrap();
                fs::set_permissions(path, fs::Permissions::from_mode(0o775)).unwrap();
            }

            restrict_own_entries(dir.path()).unwrap();
            let modes = paths.map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777);
            assert_eq!(modes, [own_directory, 0o770, 0o770, 0o775], "{other}");
        }
    }
}
