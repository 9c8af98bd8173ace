//! What a machine needs to run the Kubernetes of the tests.

use std::path::Path;

use chronik_rig::cgroup::Tree;
use chronik_rig::system::{Missing, NAMESPACES, NODES, OPENSSL};

use chronik_failover::process::run;

/// A node's cgroups.
pub fn cgroups(node: u32) -> Tree {
    Tree { name: format!("kn{node}") }
}

/// Why this machine cannot have the Kubernetes cluster; `None` if it can, as far as can be seen without trying.
pub fn why_not() -> Option<String> {
    if !cfg!(target_os = "linux") {
        return Some("this is not Linux".to_owned());
    }
    if !rustix::process::geteuid().is_root() {
        return Some("not root".to_owned());
    }
    let probe = Tree { name: "chronik-e2e-probe".to_owned() };
    let created = probe.create();
    probe.remove();
    if let Err(error) = created {
        return Some(format!("no cgroups: {error:#}"));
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
