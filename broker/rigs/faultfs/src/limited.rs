//! A disk with a limited bandwidth and a limited number of operations, like a volume in a cloud.
//!
//! It is a real ext4 or XFS on a loop device, so the page cache and the file system's journal behave as usual. The device's file is in
//! memory, behind FUSE, which delays its replies.

mod device;
mod queue;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use fuser::BackgroundSession;

pub use self::queue::{Limits, Queue, Request, Usage};
use crate::mount::detach;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    fn mkfs(self, device: &str) -> Command {
        let (program, options): (_, &[&str]) = match self {
            FileSystem::Ext4 => ("mkfs.ext4", &["-E", "lazy_itable_init=0"]),
            FileSystem::Xfs => ("mkfs.xfs", &[]),
        };
        let mut command = Command::new(program);
        command.arg("-q").args(options).arg(device);
        command
    }
}

/// A mounted disk. Dropping it unmounts it, and frees its memory.
pub struct LimitedDisk {
    path: PathBuf,
    device_dir: PathBuf,
    /// The kernel's settings for writing back to the loop device.
    write_back_dir: Option<PathBuf>,
    queue: Arc<Mutex<Queue>>,
    _session: BackgroundSession,
}

impl LimitedDisk {
    /// Mounts an empty disk at `path`, at first without limits. Needs what [`crate::mount::unavailable`] checks, loop devices,
    /// `losetup` and the file system's `mkfs`.
    ///
    /// # Errors
    /// When one of these is missing.
    pub fn new(path: &Path, file_system: FileSystem) -> io::Result<LimitedDisk> {
        let device_dir = path.with_extension("device");
        for dir in [path, &device_dir] {
            // A run that was killed may have left its mount behind.
            detach(dir);
            fs::create_dir_all(dir)?;
        }
        let queue = Arc::default();
        let session = device::mount(&device_dir, Arc::clone(&queue))?;
        let mut disk =
            LimitedDisk { path: path.to_owned(), device_dir, write_back_dir: None, queue, _session: session };

        let file = disk.device_dir.join(device::FILE_NAME);
        let device = run(Command::new("losetup").args(["--find", "--show", "--direct-io=on"]).arg(file))?;
        let mounted = run(&mut file_system.mkfs(&device))
            .and_then(|_| run(Command::new("mount").args(["-o", "noatime", &device]).arg(path)));
        // The kernel detaches a device that is in use as soon as it is unmounted.
        run(Command::new("losetup").args(["--detach", &device]))?;
        mounted?;

        disk.write_back_dir =
            device.strip_prefix("/dev/").map(|name| Path::new("/sys/block").join(name).join("bdi"));
        Ok(disk)
    }

    /// With `None`, the disk is as fast as the processors allow.
    pub fn set_limits(&self, limits: Option<Limits>) {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).limits = limits;
    }

    /// What the disk has done since it was mounted.
    pub fn usage(&self) -> Usage {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).usage
    }

    /// Limits the unwritten data in the page cache. Otherwise, a program that does not flush would not notice the disk during
    /// a short run.
    ///
    /// # Errors
    /// Before Linux 6.2.
    pub fn limit_dirty_bytes(&self, bytes: u64) -> io::Result<()> {
        self.set_write_back([("max_bytes", bytes), ("min_bytes", bytes / 2), ("strict_limit", 1)])
    }

    fn set_write_back(&self, settings: [(&str, u64); 3]) -> io::Result<()> {
        let dir = self.write_back_dir.as_ref().ok_or(io::ErrorKind::NotFound)?;
        settings.into_iter().try_for_each(|(name, value)| fs::write(dir.join(name), value.to_string()))
    }

    /// Writes what is only in the page cache.
    ///
    /// # Errors
    /// When `sync` fails.
    pub fn sync(&self) -> io::Result<()> {
        // In another process: if this one were killed while it waits for its own device, it could never end.
        run(Command::new("sync").arg("--file-system").arg(&self.path)).map(drop)
    }
}

impl Drop for LimitedDisk {
    fn drop(&mut self) {
        self.set_limits(None);
        // The kernel's defaults, since the next user of the loop device would inherit the limit.
        let _ = self.set_write_back([("strict_limit", 0), ("min_ratio", 0), ("max_ratio", 100)]);
        if run(Command::new("umount").arg(&self.path)).is_err() {
            detach(&self.path);
        }
        detach(&self.device_dir);
    }
}

/// Returns the command's output, without the line break at its end.
fn run(command: &mut Command) -> io::Result<String> {
    let program = command.get_program().display().to_string();
    let output =
        command.output().map_err(|e| io::Error::new(e.kind(), format!("cannot start {program}: {e}")))?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "{program}: {}",
            String::from_utf8_lossy(&output.stderr).trim_end()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}
