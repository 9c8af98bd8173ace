//! `chronik-operator install-seccomp`: installs a seccomp profile in the kubelet's directory of a node.
//!
//! The chart's installer DaemonSet runs this. The image has no shell that could copy the file.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

/// Install a seccomp profile on this node and keep it up to date
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The profile, in the JSON format of the OCI runtime specification
    #[arg(long, value_name = "FILE")]
    source: PathBuf,
    /// Where to install it; missing directories are created
    #[arg(long, value_name = "FILE")]
    target: PathBuf,
    /// Install it once and exit
    #[arg(long)]
    once: bool,
}

/// How often the installed file is checked: it may be removed, and the source may change.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Profiles have a few kilobytes. Larger files are rejected.
const PROFILE_BYTES_MAX: u64 = 1 << 20;

/// Installs the profile, and again whenever the target is missing or different, until SIGTERM.
///
/// # Errors
/// When the source is not a seccomp profile, or the target cannot be written.
pub async fn run(args: Args) -> Result<()> {
    let mut stop = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    loop {
        if install(&args.source, &args.target)? {
            tracing::info!(target = %args.target.display(), "installed the seccomp profile");
        }
        if args.once {
            return Ok(());
        }
        tokio::select! {
            _ = stop.recv() => return Ok(()),
            _ = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Copies the source to the target. Returns whether the target has changed.
fn install(source: &Path, target: &Path) -> Result<bool> {
    let length =
        std::fs::metadata(source).with_context(|| format!("cannot read {}", source.display()))?.len();
    anyhow::ensure!(length <= PROFILE_BYTES_MAX, "{} is too large for a seccomp profile", source.display());
    let profile = std::fs::read(source).with_context(|| format!("cannot read {}", source.display()))?;

    // With an invalid profile, containers that refer to it could not start.
    let parsed: serde_json::Value =
        serde_json::from_slice(&profile).with_context(|| format!("{} is not JSON", source.display()))?;
    anyhow::ensure!(
        parsed.get("defaultAction").is_some_and(serde_json::Value::is_string),
        "{} is not a seccomp profile: it has no defaultAction",
        source.display()
    );

    if std::fs::read(target).is_ok_and(|installed| installed == profile) {
        return Ok(false);
    }
    let directory = target.parent().context("the target has no directory")?;
    std::fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;

    // Write to a temporary file and rename it: a container that is being started must not see an incomplete profile.
    let partial = directory.join(".chronik-seccomp.partial");
    let write = || -> std::io::Result<()> {
        let mut file = std::fs::File::create(&partial)?;
        file.write_all(&profile)?;
        file.sync_all()?;
        std::fs::rename(&partial, target)
    };
    write().with_context(|| format!("cannot write {}", target.display()))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scratch(name: &str) -> PathBuf {
        let directory = std::env::temp_dir().join(format!("chronik-seccomp-{}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&directory);
        std::fs::create_dir_all(&directory).unwrap();
        directory
    }

    #[test]
    fn a_profile_is_installed_once_and_repaired() {
        let directory = scratch("written");
        let (source, target) = (directory.join("in.json"), directory.join("host/chronik/out.json"));
        std::fs::write(&source, r#"{"defaultAction":"SCMP_ACT_ERRNO"}"#).unwrap();
        assert!(install(&source, &target).unwrap());
        assert!(!install(&source, &target).unwrap());
        std::fs::write(&target, "{").unwrap();
        assert!(install(&source, &target).unwrap());
        assert_eq!(std::fs::read(&target).unwrap(), std::fs::read(&source).unwrap());
        let files = std::fs::read_dir(target.parent().unwrap()).unwrap().count();
        assert_eq!(files, 1, "the temporary file was not removed");
        std::fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn invalid_profiles_are_not_installed() {
        let directory = scratch("refused");
        let (source, target) = (directory.join("in.json"), directory.join("out.json"));
        for bad in ["", "[]", "{}", r#"{"defaultAction":1}"#] {
            std::fs::write(&source, bad).unwrap();
            assert!(install(&source, &target).is_err(), "{bad:?}");
        }
        assert!(install(&directory.join("missing"), &target).is_err());
        assert!(!target.exists());
        std::fs::remove_dir_all(directory).unwrap();
    }

    /// The chart's profile allows the system calls of the write-ahead log, but none that could be used to escape from a
    /// container.
    #[test]
    fn the_charts_profile_allows_io_uring() {
        let profile: serde_json::Value =
            serde_json::from_str(include_str!("../../charts/chronik-operator/files/seccomp/io-uring.json"))
                .unwrap();
        assert_eq!(profile["defaultAction"], "SCMP_ACT_ERRNO");
        let allowed: Vec<&str> = profile["syscalls"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|rule| rule["action"] == "SCMP_ACT_ALLOW")
            .flat_map(|rule| rule["names"].as_array().unwrap())
            .map(|name| name.as_str().unwrap())
            .collect();
        for needed in
            ["io_uring_setup", "io_uring_enter", "io_uring_register", "clone", "fdatasync", "fallocate"]
        {
            assert!(allowed.contains(&needed), "{needed}");
        }
        for refused in ["mount", "ptrace", "bpf", "unshare", "setns", "keyctl", "init_module", "kexec_load"] {
            assert!(!allowed.contains(&refused), "{refused}");
        }

        // Unix, IPv4, IPv6 and netlink, by which the resolver finds the pod's addresses.
        let for_sockets = profile["syscalls"].as_array().unwrap().iter().filter(|rule| {
            rule["names"].as_array().unwrap().iter().any(|name| name == "socket" || name == "socketcall")
        });
        let family = |value| serde_json::json!([{"index": 0, "value": value, "op": "SCMP_CMP_EQ"}]);
        assert_eq!(Vec::from_iter(for_sockets.map(|rule| rule["args"].clone())), [1, 2, 10, 16].map(family));
    }
}
