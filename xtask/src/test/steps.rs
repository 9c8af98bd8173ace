//! What each step runs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use super::command::Shell;
use super::schedule::{Load, Step};
use crate::cargo;

/// In the order in which they start. Kafka's clients come last of the steps that wait: their sessions and retries go by the
/// clock, and by then the processors are free.
pub static STEPS: [Step; 21] = [
    step("format", "rustfmt finds nothing to change", Load::Computes, &[], format),
    step("broker", "builds the broker, in the profile that all tests share", Load::Computes, &[], broker),
    step("build", "builds all other programs", Load::Computes, &["broker"], build),
    step("kubernetes", "builds Kubernetes and Helm, once", Load::Computes, &["build"], kubernetes),
    step(
        "e2e",
        "operator, brokers and clients on a real Kubernetes",
        Load::Waits,
        &["build", "kubernetes"],
        e2e,
    ),
    step("unit", "unit, property and golden tests", Load::Computes, &["build"], unit),
    step("crash", "kill, power loss and faults against the real broker", Load::Waits, &["build"], crash),
    step(
        "endurance",
        "1,000 partitions with retention and compaction: nothing grows",
        Load::Waits,
        &["broker"],
        endurance,
    ),
    step(
        "differential",
        "every request is answered as Kafka answers it",
        Load::Waits,
        &["build"],
        differential,
    ),
    step("compare", "compaction keeps what Kafka's own cleaner keeps", Load::Waits, &["broker"], compare),
    step("bench", "the benchmark runs, and every record is read back", Load::Waits, &["broker"], bench),
    step(
        "clients",
        "Kafka's own clients, over restarts and deaths, theirs and the broker's",
        Load::Waits,
        &["build"],
        clients,
    ),
    step("lints", "clippy finds nothing; generated files are up to date", Load::Computes, &[], lints),
    step("sim", "the simulator: clusters with faults, by seed", Load::Computes, &["build"], sim),
    step("fuzz", "every decoder under libFuzzer, 5 s each", Load::Computes, &[], fuzz),
    step("deny", "licences, sources and bans of all dependencies", Load::Computes, &[], deny),
    // These mostly wait, but at the end the processors are free, and the steps that wait take longer than the others.
    step(
        "failover",
        "three brokers that are killed, paused and cut off lose nothing",
        Load::Computes,
        // Which installs what makes network namespaces.
        &["build", "kubernetes"],
        failover,
    ),
    step("mirror", "MirrorMaker copies topics from Kafka and back", Load::Computes, &["broker"], mirror),
    step("link", "a link copies Kafka exactly, and an application moves", Load::Computes, &["broker"], link),
    // After `clients`, which installs them.
    step(
        "tier",
        "real clients read from a real S3 server, over failovers",
        Load::Computes,
        &["broker", "clients"],
        tier,
    ),
    step(
        "share",
        "real share consumers work through a queue, over failovers",
        Load::Computes,
        &["broker", "clients"],
        share,
    ),
];

/// The steps that compile the programs which others start.
pub const COMPILE: [&str; 2] = ["broker", "build"];

const fn step(
    name: &'static str,
    what: &'static str,
    load: Load,
    after: &'static [&'static str],
    run: fn(&Shell<'_>) -> Result<()>,
) -> Step {
    Step { name, what, load, after, run }
}

/// One set of packages and features for every build, so that nothing is compiled twice.
const WHOLE: [&str; 5] = ["--profile", "ci", "--workspace", "--features", "chronik-broker/test-switches"];
/// A small test target. With one, cargo enables the features of development dependencies, as it does for all tests.
const AS_FOR_TESTS: [&str; 2] = ["--test", "mount"];
/// The fuzz targets, and the Rust client that the broker is tested with.
const OTHER_WORKSPACES: [&str; 2] = ["broker/fuzz/Cargo.toml", "e2e/clients/rust/Cargo.toml"];

/// This program again, with another task.
fn xtask(shell: &Shell<'_>, args: &[&str]) -> Result<()> {
    shell.run(Command::new(std::env::current_exe()?).args(args))
}

fn target(shell: &Shell<'_>) -> Result<PathBuf> {
    Ok(std::path::absolute(crate::target_dir(shell.root))?)
}

fn binary(shell: &Shell<'_>, name: &str) -> Result<PathBuf> {
    Ok(target(shell)?.join("ci").join(name))
}

/// A task that takes the broker's program.
fn with_broker(shell: &Shell<'_>, task: &str, args: &[&str], option: &str) -> Result<()> {
    let chronik = binary(shell, "chronik")?;
    let mut command = Command::new(std::env::current_exe()?);
    shell.run(command.arg(task).args(args).arg(option).arg(chronik))
}

fn format(shell: &Shell<'_>) -> Result<()> {
    shell.run(cargo().args(["fmt", "--all", "--check"]))?;
    OTHER_WORKSPACES
        .iter()
        .try_for_each(|other| shell.run(cargo().args(["fmt", "--check", "--manifest-path", other])))
}

fn lints(shell: &Shell<'_>) -> Result<()> {
    let features = ["--features", "chronik-broker/test-switches"];
    let clippy = ["clippy", "--quiet", "--workspace", "--all-targets"];
    shell.run(cargo().args(clippy).args(features).args(["--", "--deny", "warnings"]))?;
    // They build late: an incomplete lock file is reported here.
    for other in OTHER_WORKSPACES {
        let tree = ["tree", "--quiet", "--locked", "--depth", "0", "--manifest-path", other];
        shell.run(cargo().args(tree))?;
    }
    xtask(shell, &["shapes", "--check"])?;
    xtask(shell, &["charts", "--check"])
}

/// The advisory database is fetched from its repository. Where that cannot be reached, the rest is checked.
fn deny(shell: &Shell<'_>) -> Result<()> {
    const VERSION: &str = "0.20.2";
    let tools = target(shell)?.join("tools");
    let installed = tools.join("bin/cargo-deny");
    let program = if installed.is_file() {
        installed
    } else if on_path("cargo-deny") {
        PathBuf::from("cargo-deny")
    } else {
        shell.say(&format!("installing cargo-deny {VERSION}, once"));
        let install = ["install", "--quiet", "--locked", "cargo-deny", "--version", VERSION, "--root"];
        shell.run(cargo().args(install).arg(&tools).args(["--no-default-features", "--debug"]))?;
        installed
    };
    shell.run(Command::new(&program).args(["check", "bans", "licenses", "sources"]))?;
    let advisories = Command::new(&program).current_dir(shell.root).args(["check", "advisories"]).output()?;
    if advisories.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&advisories.stderr);
    if said.contains("failed to fetch advisory database") || said.contains("failed to clone") {
        shell.say("advisories: not checked, their database cannot be fetched from here");
        return Ok(());
    }
    bail!("advisories:\n{said}")
}

fn on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir: PathBuf| Path::new(&dir).join(program).is_file())
}

/// The steps that wait need little more than the broker, and begin while the rest is compiled.
fn broker(shell: &Shell<'_>) -> Result<()> {
    shell.run(cargo().arg("build").args(WHOLE).args(["--bin", "chronik"]).args(AS_FOR_TESTS))
}

fn build(shell: &Shell<'_>) -> Result<()> {
    shell.run(cargo().arg("build").args(WHOLE).arg("--bins").args(AS_FOR_TESTS))
}

fn unit(shell: &Shell<'_>) -> Result<()> {
    let mut test = cargo();
    test.env("RUSTC_WRAPPER", shell.root.join("xtask/unoptimised-tests.sh"));
    if std::env::var_os("CI").is_some() {
        // CI has FUSE: a test that skips itself has not passed.
        test.env("CHRONIK_FAULTFS", "required");
    }
    shell.run(test.args(["test", "--no-fail-fast"]).args(WHOLE))
}

fn sim(shell: &Shell<'_>) -> Result<()> {
    let simulator = binary(shell, "chronik-sim")?;
    shell.run(Command::new(&simulator).args(["--seeds", "100"]))?;
    shell.run(Command::new(&simulator).args(["--planted", "common", "--aimed"]))
}

fn crash(shell: &Shell<'_>) -> Result<()> {
    let mut crash = Command::new(binary(shell, "chronik-crash")?);
    crash.arg("--broker-bin").arg(binary(shell, "chronik")?);
    shell.run(crash.arg("--work-dir").arg(target(shell)?.join("crash")).arg("ci"))
}

/// Until each kind of fault has happened. Skips itself like `e2e`. How much load the brokers bear is for a machine that does
/// nothing else.
fn failover(shell: &Shell<'_>) -> Result<()> {
    let short = ["--minutes", "0.5", "--saturate", "0"];
    let programs = target(shell)?.join("ci");
    xtask(shell, &[&["failover", "--bin-dir", &programs.to_string_lossy()], &short[..]].concat())
}

/// No figure is judged, only that everything that measures runs, and that all acknowledged records are read back.
fn bench(shell: &Shell<'_>) -> Result<()> {
    let short = ["--quick", "--no-kafka", "--no-life", "--rows", "fixed,pipelined,floor"];
    with_broker(shell, "bench", &short, "--program")?;
    with_broker(shell, "bench", &["--quick", "--no-kafka", "--latency", "--duration", "1"], "--program")
}

/// Two minutes of Chronik alone. Records, memory, descriptors and the disk are judged; times are not.
fn endurance(shell: &Shell<'_>) -> Result<()> {
    let short = ["--no-kafka", "--minutes", "1.2", "--cold-mib", "256"];
    with_broker(shell, "endurance", &short, "--program")
}

fn compare(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "compare", &[], "--program")
}

fn mirror(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "mirror", &[], "--program")
}

fn link(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "link", &[], "--program")
}

fn share(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "share", &[], "--program")
}

fn tier(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "tier", &[], "--program")
}

fn differential(shell: &Shell<'_>) -> Result<()> {
    let judge = binary(shell, "chronik-differential")?;
    with_broker(shell, "differential", &["--differential", &judge.to_string_lossy()], "--program")
}

fn clients(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "clients", &[], "--broker-bin")
}

fn fuzz(shell: &Shell<'_>) -> Result<()> {
    xtask(shell, &["fuzz", "--seconds", "5"])
}

fn kubernetes(shell: &Shell<'_>) -> Result<()> {
    xtask(shell, &["e2e", "--prepare", "--bin-dir", &target(shell)?.join("ci").to_string_lossy()])
}

/// Skips itself where no Kubernetes can run, unless CHRONIK_E2E=required.
fn e2e(shell: &Shell<'_>) -> Result<()> {
    xtask(shell, &["e2e", "--bin-dir", &target(shell)?.join("ci").to_string_lossy()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_come_after_steps_that_exist_and_stand_before() {
        for (at, step) in STEPS.iter().enumerate() {
            let known = |name: &&str| STEPS[..at].iter().any(|earlier| earlier.name == *name);
            assert!(step.after.iter().all(known), "{}", step.name);
        }
    }
}
