//! What each step runs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};
use chronik_rig::conda::{ACTIONLINT, CARGO_DENY};
use chronik_rig::level::Level::{Full, Nightly, Push};
use chronik_rig::level::{self, Level};
use chronik_rig::workspace::{profile_dir, program_path};

use super::command::Shell;
use super::schedule::Lane::{Background, Main, Side};
use super::schedule::{Lane, Step};
use crate::{cargo, programs};

/// In the order in which they start. Kubernetes and Kafka's clients come last: their sessions and retries go by the clock, and by
/// then the side lane is nearly done.
#[rustfmt::skip]
pub static STEPS: [Step; 35] = [
    step("format", "rustfmt finds nothing to change", Push, Main, &[], format),
    step("build", "builds the programs without optimisation", Push, Main, &[], build),
    step("broker", "builds the optimised broker, simulator and crash tests", Full, Side, &[], broker),
    step("versions", "builds the older versions that tests upgrade", Nightly, Side, &[], versions),

    // These need no optimised broker, and run while it is built.
    step("differential", "every request is answered as Kafka answers it", Push, Main, &["build"], differential),
    step("acls", "users with different rights are answered as Kafka answers them", Nightly, Main, &["build"], acls),
    step("timers", "what has expired is answered as Kafka answers it", Full, Main, &["build"], timers),
    step("compare", "compaction keeps what Kafka's own cleaner keeps", Full, Main, &["build"], compare),
    step("mirror", "MirrorMaker copies topics from Kafka and back", Full, Main, &["build"], mirror),
    step("harness", "unit tests of the programs that test", Full, Main, &["build"], harness),
    step("definitions", "the oldest promised Kubernetes accepts the CRDs and the examples", Push, Main, &[], definitions),
    step("alerts", "the chart's alerts fire when they should", Nightly, Main, &[], alerts),

    step("crash", "kill, power loss and faults against the real broker", Push, Main, &["build", "broker"], crash),
    step("bench", "the benchmark runs, and every record is read back", Full, Main, &["broker"], bench),
    step("page", "the status page in a browser", Nightly, Main, &["build", "broker"], page),
    step("e2e", "operator, brokers and clients on a real Kubernetes", Push, Main, &["build", "broker", "versions"], e2e),
    step("clients", "Kafka's own clients, over restarts and deaths, theirs and the broker's", Push, Main, &["build", "broker"], clients),
    step("growth", "costs grow no faster than the work, and a broker starts with all that it has accepted", Push, Main, &["build", "broker"], growth),
    step("lifecycle", "a cluster under load grows, shrinks, is upgraded and is balanced", Nightly, Main, &["build", "broker", "versions"], lifecycle),
    step("memory", "bursts of clients get no broker with 512 MiB killed", Nightly, Main, &["build", "broker"], memory),

    step("unit", "cargo test", Push, Side, &["build"], unit),
    step("long", "the long tests of the real program, which cargo test leaves out", Push, Side, &["build"], long),
    // Beside the property tests, the broker falls seconds behind its load, and the allocator keeps the memory of that backlog.
    step("endurance", "1,000 partitions with retention and compaction: nothing grows", Full, Main, &["broker", "unit"], endurance),

    // Clippy holds the lock of `target/debug` at the lowest priority, so it follows all steps that run cargo there.
    step("lints", "clippy and actionlint find nothing; generated files are up to date", Push, Background, &["build", "harness", "unit", "long"], lints),
    step("fuzzers", "builds the fuzz targets", Full, Background, &[], fuzzers),
    step("sim", "the simulator: clusters with faults, and what the write path promises", Push, Background, &["build", "broker"], sim),
    step("deny", "licences, sources and bans of all dependencies", Push, Background, &[], deny),

    step("failover", "three brokers that are killed, paused and cut off lose nothing", Push, Side, &["build", "broker"], failover),
    step("link", "a link copies Kafka exactly, and an application moves", Full, Side, &["broker"], link),
    step("tier", "real clients read from a real S3 server, over failovers", Full, Side, &["broker"], tier),
    step("share", "real share consumers work through a queue, over failovers", Full, Side, &["broker"], share),
    step("image", "chronik-dev works as Testcontainers and Compose start it", Full, Side, &["broker"], image),
    step("kernel", "the broker on Linux 6.1 with cgroups v2 and XFS, in a virtual machine", Full, Side, &["broker"], kernel),
    step("counts", "a request costs no more instructions and allocations than expected", Full, Side, &["broker"], counts),
    step("fuzz", "every decoder under libFuzzer", Full, Side, &["fuzzers"], fuzz),
];

/// The steps that compile the programs which others start.
pub const COMPILE: [&str; 2] = ["build", "broker"];

/// The only client and the only Kubernetes scenario that run for a push.
pub const CLIENT_FOR_PUSH: &str = "java";
const SCENARIO_FOR_PUSH: &str = "install";

const fn step(
    name: &'static str,
    what: &'static str,
    level: Level,
    lane: Lane,
    after: &'static [&'static str],
    run: fn(&Shell<'_>) -> Result<()>,
) -> Step {
    Step { name, what, level, lane, after, run }
}

/// The members of the workspace that `cargo test` leaves out.
pub const HARNESS: [&str; 9] = [
    "chronik-bench",
    "chronik-clients",
    "chronik-crash",
    "chronik-differential",
    "chronik-differential-runner",
    "chronik-e2e",
    "chronik-failover",
    "chronik-rig",
    "xtask",
];
/// The fuzz targets, and the Rust client that the broker is tested with.
const OTHER_WORKSPACES: [&str; 2] = ["broker/rigs/fuzz/Cargo.toml", "e2e/clients/rust/Cargo.toml"];

/// This program again, with another task.
fn xtask(shell: &Shell<'_>, args: &[&str]) -> Result<()> {
    shell.run(Command::new(std::env::current_exe()?).args(args))
}

fn target(shell: &Shell<'_>) -> Result<PathBuf> {
    Ok(std::path::absolute(crate::target_dir(shell.root))?)
}

/// The directory of the programs that this level tests.
fn bin_dir(shell: &Shell<'_>) -> Result<PathBuf> {
    match shell.level {
        Push => Ok(profile_dir(shell.root, "dev")),
        Full | Nightly => programs::dir(shell.root),
    }
}

fn binary(shell: &Shell<'_>, name: &str) -> Result<PathBuf> {
    Ok(bin_dir(shell)?.join(name))
}

/// A task that takes a path with its last option.
fn with_path(shell: &Shell<'_>, args: &[&str], path: &Path) -> Result<()> {
    shell.run(Command::new(std::env::current_exe()?).args(args).arg(path))
}

/// A task that takes the programs of this level. They come first, since some tasks pass all further arguments on.
fn with_programs(shell: &Shell<'_>, task: &str, args: &[&str]) -> Result<()> {
    shell
        .run(Command::new(std::env::current_exe()?).args([task, "--bin-dir"]).arg(bin_dir(shell)?).args(args))
}

/// A task that takes the broker of this level.
fn with_broker(shell: &Shell<'_>, task: &str, args: &[&str], option: &str) -> Result<()> {
    with_path(shell, &[&[task], args, &[option]].concat(), &binary(shell, "chronik")?)
}

fn with_unoptimised_broker(shell: &Shell<'_>, task: &str, args: &[&str]) -> Result<()> {
    with_path(shell, &[&[task], args, &["--program"]].concat(), &program_path(shell.root, "dev", "chronik"))
}

fn format(shell: &Shell<'_>) -> Result<()> {
    shell.run(cargo().args(["fmt", "--all", "--check"]))?;
    OTHER_WORKSPACES
        .iter()
        .try_for_each(|other| shell.run(cargo().args(["fmt", "--check", "--manifest-path", other])))
}

fn lints(shell: &Shell<'_>) -> Result<()> {
    let clippy = ["clippy", "--quiet", "--workspace", "--all-targets"];
    shell.run(cargo().args(clippy).args(["--", "--deny", "warnings"]))?;
    // They build late: an incomplete lock file is reported here.
    for other in OTHER_WORKSPACES {
        let tree = ["tree", "--quiet", "--locked", "--depth", "0", "--manifest-path", other];
        shell.run(cargo().args(tree))?;
    }
    // Without the linters that it would use only where they happen to be installed.
    let workflows = ["ci", "nightly", "release"].map(|name| format!(".github/workflows/{name}.yml"));
    let actionlint = ACTIONLINT.program(shell.root)?;
    shell.run(Command::new(actionlint).args(["-shellcheck=", "-pyflakes="]).args(workflows))?;
    xtask(shell, &["shapes", "--check"])?;
    xtask(shell, &["charts", "--check"])
}

/// The advisory database is fetched from its repository. Where that cannot be reached, only the rest is checked,
/// unless `CHRONIK_ADVISORIES` is `required`, as it is for releases.
fn deny(shell: &Shell<'_>) -> Result<()> {
    let program = CARGO_DENY.program(shell.root)?;
    shell.run(Command::new(&program).args(["check", "bans", "licenses", "sources"]))?;
    let advisories = Command::new(&program).current_dir(shell.root).args(["check", "advisories"]).output()?;
    if advisories.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&advisories.stderr);
    if said.contains("failed to fetch advisory database") || said.contains("failed to clone") {
        let is_required = std::env::var("CHRONIK_ADVISORIES").is_ok_and(|value| value == "required");
        anyhow::ensure!(
            !is_required,
            "the advisories must be checked, but their database cannot be fetched:\n{said}"
        );
        shell.skip("the advisories, whose database cannot be fetched");
        return Ok(());
    }
    bail!("advisories:\n{said}")
}

fn build(shell: &Shell<'_>) -> Result<()> {
    shell.run(&mut programs::build_unoptimised())
}

fn broker(shell: &Shell<'_>) -> Result<()> {
    shell.run(&mut programs::build_optimised())
}

fn versions(shell: &Shell<'_>) -> Result<()> {
    xtask(shell, &["versions"])
}

fn unit(shell: &Shell<'_>) -> Result<()> {
    shell.run(cargo().args(["test", "--no-fail-fast"]).env(level::VARIABLE, shell.level.name()))
}

fn long(shell: &Shell<'_>) -> Result<()> {
    // `write_archive` is run by hand, with a released program. Most of these tests start a cluster, so fewer run at a time.
    let selection = ["--ignored", "--skip", "write_archive", "--test-threads", "4"];
    shell.run(cargo().args(["test", "--test", "program", "--"]).args(selection))
}

fn harness(shell: &Shell<'_>) -> Result<()> {
    shell.run(
        cargo().args(["test", "--no-fail-fast"]).args(HARNESS.iter().flat_map(|name| ["--package", name])),
    )
}

fn sim(shell: &Shell<'_>) -> Result<()> {
    let simulator = binary(shell, "chronik-sim")?;
    let simulate = |args: &[&str]| shell.run(Command::new(&simulator).args(args));
    let (seeds, planted): (&[&str], _) = match shell.level {
        Push => (&["--from", "1", "--seeds", "3"], "damage"),
        Full => (&["--seeds", "100"], "common"),
        Nightly => (&["--seeds", "1000"], "common"),
    };
    simulate(&["--load", "all"])?;
    simulate(seeds)?;
    simulate(&["--planted", planted, "--aimed"])
}

fn crash(shell: &Shell<'_>) -> Result<()> {
    let mut crash = Command::new(binary(shell, "chronik-crash")?);
    crash.env(level::VARIABLE, shell.level.name()).arg("--broker-bin").arg(binary(shell, "chronik")?);
    shell.run(crash.arg("--work-dir").arg(target(shell)?.join("crash")).arg("ci"))
}

/// Until each kind of fault has happened. Skips itself like `e2e`. How much load the brokers bear is for a machine that does
/// nothing else.
fn failover(shell: &Shell<'_>) -> Result<()> {
    with_programs(shell, "failover", &["--minutes", "0.5", "--saturate", "0"])
}

/// All parts, among them `balance`.
fn lifecycle(shell: &Shell<'_>) -> Result<()> {
    with_programs(shell, "lifecycle", &[])
}

/// Skips itself without root and cgroups, unless CHRONIK_E2E=required.
fn memory(shell: &Shell<'_>) -> Result<()> {
    with_programs(shell, "memory", &["--minutes", "2", "--scale", "10", "--set", "chronik.worker.threads=64"])
}

/// Counting instructions needs valgrind, and an optimised broker.
fn growth(shell: &Shell<'_>) -> Result<()> {
    let options: &[&str] = match shell.level {
        Push => &["--idle-seconds", "2", "--limit-mib", "192"],
        Full => &["--idle-seconds", "2", "--limit-mib", "256", "--instructions"],
        Nightly => &["--scale", "10"],
    };
    with_programs(shell, "growth", options)
}

fn definitions(shell: &Shell<'_>) -> Result<()> {
    xtask(shell, &["definitions"])
}

fn alerts(shell: &Shell<'_>) -> Result<()> {
    xtask(shell, &["alerts"])
}

fn page(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "page", &[], "--program")
}

/// No figure is judged, only that everything that measures runs, and that all acknowledged records are read back.
fn bench(shell: &Shell<'_>) -> Result<()> {
    let short = ["--quick", "--no-kafka", "--no-life", "--rows", "lone,adaptive,floor"];
    with_broker(shell, "bench", &short, "--program")?;
    with_broker(shell, "bench", &["--quick", "--no-kafka", "--latency", "--duration", "1"], "--program")
}

fn image(shell: &Shell<'_>) -> Result<()> {
    with_programs(shell, "dev-image", &[])
}

fn kernel(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "kernel", &[], "--program")
}

fn counts(shell: &Shell<'_>) -> Result<()> {
    with_broker(shell, "bench", &["--counts", "--check"], "--program")
}

/// Two minutes of Chronik alone. Records, memory, descriptors and the disk are judged; times are not.
fn endurance(shell: &Shell<'_>) -> Result<()> {
    let short = ["--no-kafka", "--minutes", "1.2", "--cold-mib", "256"];
    with_broker(shell, "endurance", &short, "--program")
}

fn compare(shell: &Shell<'_>) -> Result<()> {
    with_unoptimised_broker(shell, "compare", &[])
}

fn mirror(shell: &Shell<'_>) -> Result<()> {
    with_unoptimised_broker(shell, "mirror", &[])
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
    compare_answers(shell, &[])
}

fn acls(shell: &Shell<'_>) -> Result<()> {
    compare_answers(shell, &["--acls"])
}

fn timers(shell: &Shell<'_>) -> Result<()> {
    compare_answers(shell, &["--timers"])
}

fn compare_answers(shell: &Shell<'_>, options: &[&str]) -> Result<()> {
    let judge = binary(shell, "chronik-differential")?;
    let judge = ["--differential", &judge.to_string_lossy()];
    with_unoptimised_broker(shell, "differential", &[options, &judge].concat())
}

fn clients(shell: &Shell<'_>) -> Result<()> {
    let only: &[&str] = if shell.level == Push { &[CLIENT_FOR_PUSH] } else { &[] };
    with_broker(shell, "clients", only, "--broker-bin")
}

fn fuzzers(shell: &Shell<'_>) -> Result<()> {
    xtask(shell, &["fuzz", "--no-run"])
}

fn fuzz(shell: &Shell<'_>) -> Result<()> {
    let seconds_per_target = if shell.level == Nightly { "120" } else { "5" };
    xtask(shell, &["fuzz", "--seconds", seconds_per_target])
}

/// Skips itself where no Kubernetes can run, unless CHRONIK_E2E=required.
fn e2e(shell: &Shell<'_>) -> Result<()> {
    let scenarios: &[&str] = match shell.level {
        Push => &[SCENARIO_FOR_PUSH],
        Full => &[],
        Nightly => &["--full"],
    };
    with_programs(shell, "e2e", scenarios)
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
