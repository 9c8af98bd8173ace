//! What tests need from the machine, and what they do if it is missing.

use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::process::Run;

/// A program, by its name or its path, and the Debian package that has it.
pub type Program = (&'static str, &'static str);

pub const JAVA: [Program; 2] = [("javac", "default-jdk-headless"), ("mvn", "maven")];
pub const GO: Program = ("go", "golang-go");
pub const OPENSSL: Program = ("openssl", "openssl");
pub const KCAT: Program = ("kcat", "kcat");
pub const KEYTOOL: Program = ("keytool", "default-jdk-headless");
/// For [`crate::conda`].
pub const DOWNLOADS: [Program; 2] = [("curl", "curl"), ("python3", "python3")];
/// Debian's Python comes without this module, and cannot make virtual environments then.
pub const PYTHON_VENV: Program = ("ensurepip", "python3-venv");
pub const NAMESPACES: [Program; 2] = [("ip", "iproute2"), ("nsenter", "util-linux")];
pub const RUNC: Program = ("runc", "runc");
/// For the nodes of a Kubernetes cluster.
pub const NODES: [Program; 6] = [
    ("containerd", "containerd"),
    RUNC,
    ("conntrack", "conntrack"),
    ("iptables", "iptables"),
    ("gcc", "gcc"),
    ("/usr/lib/cni/bridge", "containernetworking-plugins"),
];

/// Where a program is, if it is installed.
pub fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // The programs for root are not on everybody's path.
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    dirs.map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// `PATH`, and then the places of the programs that every Linux has.
pub fn standard_path() -> String {
    format!("{}:/usr/bin:/bin", std::env::var("PATH").unwrap_or_default())
}

/// A program that every Linux has, whatever `PATH` is.
pub fn standard_command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", standard_path());
    command
}

fn is_installed(program: &Program) -> bool {
    match *program {
        PYTHON_VENV => Run::new("python3").args(["-c", "import ensurepip"]).output().is_ok(),
        (name, _) => on_path(name).is_some(),
    }
}

/// Those of these programs that are not installed.
#[derive(Debug)]
pub struct Missing(Vec<Program>);

impl Missing {
    /// `None` if all are installed.
    pub fn of(programs: &[Program]) -> Option<Missing> {
        let mut missing = Vec::from_iter(programs.iter().copied().filter(|program| !is_installed(program)));
        missing.sort_unstable();
        missing.dedup();
        (!missing.is_empty()).then_some(Missing(missing))
    }

    /// Their Debian packages.
    pub fn packages(&self) -> Vec<&'static str> {
        let packages: std::collections::BTreeSet<_> = self.0.iter().map(|(_, package)| *package).collect();
        packages.into_iter().collect()
    }
}

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names = Vec::from_iter(self.0.iter().map(|(name, _)| *name)).join(", ");
        write!(f, "not installed: {names} (apt-get install {})", self.packages().join(" "))
    }
}

/// Reports that the calling test cannot run on this machine.
///
/// # Errors
/// With `CHRONIK_E2E=required`.
pub fn skip(reason: impl std::fmt::Display) -> Result<()> {
    let thread = std::thread::current();
    skip_named(thread.name().filter(|name| *name != "main").unwrap_or("this test"), reason)
}

/// The same for a test that is not the calling one.
pub fn skip_named(test: &str, reason: impl std::fmt::Display) -> Result<()> {
    let is_required = std::env::var("CHRONIK_E2E").is_ok_and(|value| value == "required");
    ensure!(!is_required, "CHRONIK_E2E=required, but {test} cannot run: {reason}");
    // The test harness would hide the output of `eprintln!`.
    Ok(std::io::stderr().write_all(format!("SKIPPED {test}: {reason}\n").as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_programs_are_named_with_the_command_that_installs_them() {
        assert!(Missing::of(&[("sh", "dash")]).is_none());
        let missing = Missing::of(&[("no-b", "p"), ("sh", "dash"), ("/no/a", "p"), ("no-b", "p")]).unwrap();
        assert_eq!(missing.to_string(), "not installed: /no/a, no-b (apt-get install p)");
    }
}
