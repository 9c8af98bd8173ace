//! Limits for brokers, with either version of control groups.

mod tree;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

pub use self::tree::Tree;

const MOUNT: &str = "/sys/fs/cgroup";

/// Whether this machine has only version 2.
pub fn is_unified() -> bool {
    Path::new(MOUNT).join("cgroup.controllers").exists()
}

/// Lets the groups below `dir` use all controllers of version 2 that it has.
fn delegate(dir: &Path) -> Result<()> {
    let controllers = fs::read_to_string(dir.join("cgroup.controllers"))?;
    let enabled: Vec<String> = controllers.split_whitespace().map(|name| format!("+{name}")).collect();
    fs::write(dir.join("cgroup.subtree_control"), enabled.join(" ")).with_context(|| {
        format!(
            "cannot enable the controllers below {}, which needs root outside of a container",
            dir.display()
        )
    })
}

/// A group with a subgroup for each broker. It is removed when dropped, if they have ended.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// # Errors
    /// Without root, or without the memory controller.
    pub fn create() -> Result<Cgroup> {
        let dir = Cgroup::parent()?.join(format!("chronik-{}", std::process::id()));
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let group = Cgroup(dir);
        if is_unified() {
            delegate(&group.0)?;
        }
        Ok(group)
    }

    /// This process's own group. In version 2, only the root can have both processes and limited subgroups.
    fn parent() -> Result<PathBuf> {
        if is_unified() {
            return delegate(Path::new(MOUNT)).map(|()| MOUNT.into());
        }
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = groups.lines().find_map(|line| line.split_once(":memory:/"));
        let (_, own) = own.context("needs the memory controller of cgroups")?;
        Ok(Path::new(MOUNT).join("memory").join(own))
    }

    /// The files that limit a subgroup's memory, with their contents. A kernel without swap lacks that of version 2.
    fn memory_limits(&self, limit_mib: u64) -> Vec<(&'static str, String)> {
        let [limit, swap] = if is_unified() {
            ["memory.max", "memory.swap.max"]
        } else {
            ["memory.limit_in_bytes", "memory.swappiness"]
        };
        let no_swap = self.0.join(swap).exists().then(|| (swap, "0".to_owned()));
        [(limit, format!("{limit_mib}M"))].into_iter().chain(no_swap).collect()
    }

    /// Limits all brokers together to this many processors. Needs version 2.
    pub fn limit_processors(&self, processors: u32) -> Result<()> {
        const PERIOD_US: u32 = 100_000;
        let quota = format!("{} {PERIOD_US}", processors * PERIOD_US);
        fs::write(self.0.join("cpu.max"), quota).context("needs the controller cpu of cgroups v2")
    }

    /// Limits a running process from now on.
    pub fn limit(&self, pid: u32, limit_mib: u64) -> Result<()> {
        let dir = self.0.join(pid.to_string());
        fs::create_dir(&dir)?;
        for (file, value) in self.memory_limits(limit_mib) {
            fs::write(dir.join(file), value)?;
        }
        Ok(fs::write(dir.join("cgroup.procs"), pid.to_string())?)
    }

    /// Writes a script into `dir` that runs `program` with a limit of its own, as systemd runs a service. Returns its path.
    pub fn launcher(&self, dir: &Path, program: &Path, limit_mib: u64) -> Result<PathBuf> {
        // Links, so that no path has to be quoted.
        std::os::unix::fs::symlink(&self.0, dir.join("cgroup"))?;
        std::os::unix::fs::symlink(program.canonicalize()?, dir.join("chronik"))?;
        let set = |(file, value)| format!("echo {value} > \"$here/cgroup/$$/{file}\"\n");
        let limits: String = self.memory_limits(limit_mib).into_iter().map(set).collect();
        let script = format!(
            r#"#!/bin/sh -e
here=$(dirname "$0")
mkdir "$here/cgroup/$$"
{limits}echo $$ > "$here/cgroup/$$/cgroup.procs"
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
        tree::remove(&self.0);
    }
}
