//! Takes the Kubernetes cluster down, whatever state it is in: also after a run that was interrupted, or killed in the middle of
//! setting it up.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::node::processes_of_node;
use super::{Kubernetes, NODES_MAX, POINTER, STATE, SYSCTLS, ip, requirements};
use chronik_failover::process::{is_running, output, run, signal, wait};

/// Removes the Kubernetes cluster that is up, and all that is left of one. Nothing is done if there is none.
pub fn down() -> Result<()> {
    let Ok(run_dir) = std::fs::read_to_string(POINTER) else { return Ok(()) };
    let run_dir = Path::new(&run_dir);
    // Without its state it was interrupted right at the beginning.
    let kubernetes: Option<Kubernetes> =
        std::fs::read(run_dir.join(STATE)).ok().and_then(|state| serde_json::from_slice(&state).ok());
    if let Some(kubernetes) = &kubernetes {
        for node in kubernetes.nodes() {
            kubernetes.kill_node(node)?;
        }
    }
    end_processes(run_dir)?;
    for node in 1..=NODES_MAX {
        requirements::cgroups(node).remove();
    }
    for name in std::iter::once("kc".to_owned()).chain((1..=NODES_MAX).map(|n| format!("kn{n}"))) {
        if Path::new("/run/netns").join(&name).exists() {
            ip(&format!("netns del {name}"))?;
        }
    }
    if let Some(kubernetes) = &kubernetes {
        for (name, value) in SYSCTLS.iter().zip(&kubernetes.sysctls) {
            std::fs::write(Path::new("/proc/sys").join(name), value).context(*name)?;
        }
        if kubernetes.volumes.exists() {
            std::fs::remove_dir_all(&kubernetes.volumes)
                .with_context(|| kubernetes.volumes.display().to_string())?;
        }
    }
    unmount(run_dir)?;
    std::fs::remove_file(POINTER)?;
    Ok(())
}

/// Ends what runs in our namespaces and cgroups: first by the names it was started under, then by where it is.
fn end_processes(run_dir: &Path) -> Result<()> {
    let mut named = Vec::new();
    for entry in std::fs::read_dir(run_dir.join("pid")).into_iter().flatten().flatten() {
        let pid = std::fs::read_to_string(entry.path()).ok().and_then(|text| text.trim().parse::<u32>().ok());
        named.extend(pid);
    }
    named.iter().for_each(|pid| signal(*pid, Signal::TERM));
    let pause = Duration::from_millis(50);
    let in_time = wait("the end of the control plane", Duration::from_secs(2), pause, || {
        !named.iter().any(|pid| is_running(*pid))
    });
    if in_time.is_err() {
        named.iter().for_each(|pid| signal(*pid, Signal::KILL));
    }
    wait("the end of the cluster's processes", Duration::from_secs(20), pause, || {
        let mut left: Vec<u32> = (1..=NODES_MAX).flat_map(processes_of_node).collect();
        for name in std::iter::once("kc".to_owned()).chain((1..=NODES_MAX).map(|n| format!("kn{n}"))) {
            if Path::new("/run/netns").join(&name).exists() {
                let pids = run("ip", &["netns", "pids", &name]).unwrap_or_default();
                left.extend(pids.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
            }
        }
        left.retain(|pid| *pid != std::process::id() && is_running(*pid));
        left.iter().for_each(|pid| signal(*pid, Signal::KILL));
        left.is_empty()
    })
}

fn unmount(run_dir: &Path) -> Result<()> {
    let _ = wait("unmounting", Duration::from_secs(5), Duration::from_millis(200), || {
        !is_mounted(run_dir) || output(Command::new("umount").arg(run_dir)).is_ok()
    });
    if is_mounted(run_dir) {
        // Somebody looks into it; it goes when they leave.
        output(Command::new("umount").arg("--lazy").arg(run_dir))?;
    }
    ensure!(!is_mounted(run_dir), "{} stays mounted", run_dir.display());
    if run_dir.exists() {
        std::fs::remove_dir_all(run_dir).with_context(|| run_dir.display().to_string())?;
    }
    Ok(())
}

fn is_mounted(dir: &Path) -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    mounts.lines().any(|line| line.split(' ').nth(4) == dir.to_str())
}
