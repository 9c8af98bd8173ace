//! What a machine needs to run the Kubernetes of the tests.

use std::path::{Path, PathBuf};

use chronik_rig::system::{Missing, NAMESPACES, NODES, OPENSSL};

use super::process::run;

/// The hierarchies in which a node has a cgroup. The kubelet is told to use cgroups of version 1.
const HIERARCHIES: [&str; 9] =
    ["cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "systemd"];

/// A node's cgroups.
pub fn cgroups(node: u32) -> Vec<PathBuf> {
    let dir = |name: &&str| Path::new("/sys/fs/cgroup").join(name).join(format!("kn{node}"));
    HIERARCHIES.iter().map(dir).collect()
}

/// Why this machine cannot have the Kubernetes cluster; `None` if it can, as far as can be seen without trying.
pub fn why_not() -> Option<String> {
    if !cfg!(target_os = "linux") {
        return Some("this is not Linux".to_owned());
    }
    if !rustix::process::geteuid().is_root() {
        return Some("not root".to_owned());
    }
    for name in HIERARCHIES {
        let probe = Path::new("/sys/fs/cgroup").join(name).join("chronik-e2e-probe");
        if let Err(error) = std::fs::create_dir(&probe) {
            return Some(format!("no cgroup of version 1 can be made in {name}: {error}"));
        }
        let _ = std::fs::remove_dir(&probe);
    }
    if let Err(error) = run("unshare", &["--net", "--mount", "mount", "-t", "tmpfs", "tmpfs", "/mnt"]) {
        return Some(format!("no namespaces: {error:#}"));
    }
    if !std::fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("\toverlay\n")) {
        return Some("the kernel has no overlayfs".to_owned());
    }
    if let Some(missing) = Missing::of(&[&NODES[..], &NAMESPACES, &[OPENSSL]].concat()) {
        return Some(missing.to_string());
    }
    let foreign = Path::new("/run/netns/kc").exists() && !Path::new(super::POINTER).exists();
    foreign.then(|| "a network namespace named kc is there, which is not ours".to_owned())
}
