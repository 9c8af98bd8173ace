//! Chooses the data directory of a broker that is given none, and keeps the records of a container on its volume.

use std::path::{Path, PathBuf};

use chronik_store_disk::directory::{identity, mounts};

use super::ProcessContext;

const SYSTEM_DIR: &str = "/var/lib/chronik";
/// The homes of containers' users: that of the image `chronik-broker`, and that of a user whom the image does not know.
const CONTAINER_HOMES: [&str; 2] = ["/tmp", "/"];

/// The default of `chronik.data.dir`; `None` for a user without a home directory.
pub fn default_data_dir(process: &ProcessContext) -> Option<PathBuf> {
    // A directory that cannot be read may have data. Opening it will show the error.
    choose(process, |dir| !matches!(identity::load(dir), Ok(None)))
}

fn choose(process: &ProcessContext, has_data: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let absolute_path = |name: &str| process.environment.get(name).filter(|value| value.starts_with('/'));
    if process.is_root {
        return Some(PathBuf::from(SYSTEM_DIR));
    }
    if let Some(data_home) = absolute_path("XDG_DATA_HOME") {
        return Some(Path::new(data_home).join("chronik"));
    }

    let home = absolute_path("HOME")?;
    let in_home = Path::new(home).join(".local/share/chronik");
    let is_container = process.is_container || CONTAINER_HOMES.contains(&home.as_str());
    if is_container && process.has_data_volume && !has_data(&in_home) {
        return Some(PathBuf::from(SYSTEM_DIR));
    }
    Some(in_home)
}

/// Checks that a directory with records does not vanish with its container, if that has a volume for them.
pub(super) fn check_kept(dir: &Path, process: &ProcessContext) -> Result<(), String> {
    let is_on_volume = || process.is_on_volume.is_none_or(|is_on_volume| is_on_volume(dir));
    if !process.is_container || !process.has_data_volume || is_on_volume() {
        return Ok(());
    }
    Err(format!(
        "{} would be lost with the container, although a volume is mounted on {SYSTEM_DIR}. Use a directory on \
         the volume, and move any data there",
        dir.display()
    ))
}

/// Whether the current process runs in a container, as far as its root file system or its `home` tell.
pub(super) fn is_container(home: Option<&String>) -> bool {
    mounts::is_root_overlay() || home.is_some_and(|home| home == CONTAINER_HOMES[0])
}

/// Whether a volume is mounted on [`SYSTEM_DIR`].
pub(super) fn has_volume() -> bool {
    mounts::is_mount_point(Path::new(SYSTEM_DIR))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_with_a_volume_keeps_no_records_elsewhere() {
        let load = |is_container, setting: &str| {
            let process = ProcessContext {
                environment: [("HOME".to_string(), "/home/app".to_string())].into(),
                is_container,
                has_data_volume: true,
                is_on_volume: Some(|dir| dir.starts_with(SYSTEM_DIR)),
                ..ProcessContext::default()
            };
            crate::Config::load(
                &crate::BrokerArgs { set: vec![setting.to_string()], ..Default::default() },
                &process,
            )
        };
        assert_eq!(load(true, "broker.id=1").unwrap().data_dir, Path::new(SYSTEM_DIR));
        for setting in ["log.dirs=/tmp/kraft-combined-logs", "chronik.wal.dir=/wal"] {
            let why = load(true, setting).unwrap_err().to_string();
            assert!(why.contains("would be lost with the container"), "{why}");
            assert!(load(false, setting).is_ok());
        }
    }

    #[test]
    fn a_container_uses_its_volume_unless_its_home_has_data() {
        for (home, has_data_volume, has_data, expected) in [
            ("/tmp", true, false, SYSTEM_DIR),
            ("/", true, false, SYSTEM_DIR),
            ("/tmp", true, true, "/tmp/.local/share/chronik"),
            ("/tmp", false, false, "/tmp/.local/share/chronik"),
            ("/home/u", true, false, "/home/u/.local/share/chronik"),
        ] {
            let environment = [("HOME".to_string(), home.to_string())].into();
            let process = ProcessContext { environment, has_data_volume, ..ProcessContext::default() };
            assert_eq!(choose(&process, |_| has_data), Some(PathBuf::from(expected)));
        }
    }
}
