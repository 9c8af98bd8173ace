//! Memory limits for brokers, with version 1 of control groups.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// A group below that of this process, with a subgroup for each broker. It is removed when dropped, if they have ended.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// # Errors
    /// Without root, or without the memory controller of version 1.
    pub fn create() -> Result<Cgroup> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = groups.lines().find_map(|line| line.split_once(":memory:/"));
        let (_, own) = own.context("needs the memory controller of cgroups v1")?;
        let dir =
            Path::new("/sys/fs/cgroup/memory").join(own).join(format!("chronik-{}", std::process::id()));
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Cgroup(dir))
    }

    /// Limits a running process from now on.
    pub fn limit(&self, pid: u32, limit_mib: u64) -> Result<()> {
        let dir = self.0.join(pid.to_string());
        fs::create_dir(&dir)?;
        fs::write(dir.join("memory.limit_in_bytes"), format!("{limit_mib}M"))?;
        fs::write(dir.join("memory.swappiness"), "0")?;
        Ok(fs::write(dir.join("cgroup.procs"), pid.to_string())?)
    }

    /// Writes a script into `dir` that runs `program` with a limit of its own, as systemd runs a service. Returns its path.
    pub fn launcher(&self, dir: &Path, program: &Path, limit_mib: u64) -> Result<PathBuf> {
        // Links, so that no path has to be quoted.
        std::os::unix::fs::symlink(&self.0, dir.join("cgroup"))?;
        std::os::unix::fs::symlink(program.canonicalize()?, dir.join("chronik"))?;
        let script = format!(
            r#"#!/bin/sh -e
here=$(dirname "$0")
mkdir "$here/cgroup/$$"
echo {limit_mib}M > "$here/cgroup/$$/memory.limit_in_bytes"
echo 0 > "$here/cgroup/$$/memory.swappiness"
echo $$ > "$here/cgroup/$$/cgroup.procs"
exec "$here/chronik" "$@"
"#
        );
        let path = dir.join("limited");
        fs::write(&path, script)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // This fails for the group's own files, which go with it.
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let _ = fs::remove_dir(entry.path());
        }
        let _ = fs::remove_dir(&self.0);
    }
}
