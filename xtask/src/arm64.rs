//! `cargo xtask arm64`: builds the broker for arm64, and checks that it keeps its records when it is killed.
//!
//! Other machines run it under QEMU. That has no io_uring, and does not show the weaker memory order of Arm processors.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail, ensure};
use chronik_rig::ports::free_addresses;
use chronik_rig::process::Run;
use chronik_rig::server::Server;
use chronik_rig::system::{Missing, Program};
use chronik_rig::workspace::{cargo, succeed, target_dir};

use crate::smoke::keeps_records;

const TARGET: &str = "aarch64-unknown-linux-gnu";
const IS_NATIVE: bool = cfg!(target_arch = "aarch64");
const QEMU: Program = ("qemu-aarch64", "qemu-user");
const GCC: Program = ("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu");
const LIBC: Program = ("/usr/aarch64-linux-gnu/lib/libc.so", "libc6-dev-arm64-cross");
/// Where that package has the dynamic loader and the shared libraries.
const LIBRARIES: &str = "/usr/aarch64-linux-gnu";

/// Build the broker for arm64, and test it under QEMU.
#[derive(clap::Args)]
pub struct Args {
    /// Test this `chronik` for arm64 instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let needed: &[Program] = if args.program.is_some() { &[QEMU, LIBC] } else { &[QEMU, LIBC, GCC] };
    if !IS_NATIVE && let Some(missing) = Missing::of(needed) {
        bail!("{missing}");
    }
    let program = args.program.clone().map_or_else(|| build(root), Ok)?;
    let work = tempfile::tempdir()?;
    let mut broker = start(&program, work.path())?;
    broker.wait_ready()?;
    println!("{}", broker.wait_for_line(&["WAL engine"])?);

    let count = keeps_records(&mut broker, || command(&program), work.path())?;
    broker.stop()?;
    println!("the broker for arm64 has all {count} records after a kill");
    Ok(())
}

/// Builds the broker without optimisation, and returns its path.
fn build(root: &Path) -> Result<PathBuf> {
    let printed =
        Run::new("rustc").dir(root).args(["--print", "target-libdir", "--target", TARGET]).output()?;
    ensure!(
        Path::new(&printed.last_line()).is_dir(),
        "not installed: Rust's standard library for arm64 (rustup target add {TARGET})"
    );
    let mut build = cargo();
    build.current_dir(root).env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", GCC.0);
    succeed(build.args(["build", "--target", TARGET, "--package", "chronik-broker", "--bin", "chronik"]))?;
    Ok(target_dir(root).join(TARGET).join("debug/chronik"))
}

fn command(program: &Path) -> Command {
    if IS_NATIVE {
        return Command::new(program);
    }
    let mut qemu = Command::new(QEMU.0);
    qemu.args(["-L", LIBRARIES]).arg(program);
    qemu
}

fn start(program: &Path, dir: &Path) -> Result<Server> {
    let [bootstrap, admin] = free_addresses()?;
    let mut broker = command(program);
    broker
        .args(["broker", "--listen", &bootstrap, "--admin-listen", &admin, "--data-dir"])
        .arg(dir.join("data"));
    Ok(Server { process: Run::from(broker).start()?, bootstrap, admin: Some(admin) })
}
