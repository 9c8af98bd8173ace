//! A named group at the root, below which another program makes groups of its own, as a kubelet does.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{MOUNT, delegate, is_unified};

/// The hierarchies of version 1 that a kubelet needs.
const HIERARCHIES: [&str; 9] =
    ["cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "systemd"];

/// It outlives this process, until it is removed.
pub struct Tree {
    pub name: String,
}

impl Tree {
    /// Its directory in each hierarchy.
    fn dirs(&self) -> Vec<PathBuf> {
        let hierarchies: &[&str] = if is_unified() { &[""] } else { &HIERARCHIES };
        hierarchies.iter().map(|hierarchy| Path::new(MOUNT).join(hierarchy).join(&self.name)).collect()
    }

    /// # Errors
    /// Without root, or without one of the hierarchies.
    pub fn create(&self) -> Result<()> {
        for dir in self.dirs().iter().filter(|dir| !dir.exists()) {
            fs::create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        }
        if is_unified() {
            return [Path::new(MOUNT), &Path::new(MOUNT).join(&self.name)].into_iter().try_for_each(delegate);
        }

        // A new cpuset takes no processes before it has processors and memory.
        let cpusets = Path::new(MOUNT).join("cpuset");
        for file in ["cpuset.cpus", "cpuset.mems"] {
            fs::write(cpusets.join(&self.name).join(file), fs::read_to_string(cpusets.join(file))?)?;
        }
        Ok(())
    }

    /// The ids of the processes in all of its groups.
    pub fn processes(&self) -> Vec<u32> {
        let mut pids = Vec::new();
        let mut dirs = vec![Path::new(MOUNT).join(if is_unified() { "" } else { "pids" }).join(&self.name)];
        while let Some(dir) = dirs.pop() {
            let listed = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
            pids.extend(listed.lines().filter_map(|line| line.parse::<u32>().ok()));
            dirs.extend(subgroups(&dir));
        }
        pids
    }

    /// Removes the groups below it that have no processes.
    pub fn clear(&self) {
        for group in self.dirs().iter().flat_map(|dir| subgroups(dir)) {
            remove(&group);
        }
    }

    /// Removes it, if it has no processes. containerd also uses hierarchies that it was not created in.
    pub fn remove(&self) {
        let hierarchies = if is_unified() { vec![MOUNT.into()] } else { subgroups(Path::new(MOUNT)) };
        for hierarchy in hierarchies {
            remove(&hierarchy.join(&self.name));
        }
    }
}

fn subgroups(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// A group goes when it has no processes and no subgroups.
pub(super) fn remove(group: &Path) {
    for below in subgroups(group) {
        remove(&below);
    }
    let _ = fs::remove_dir(group);
}
