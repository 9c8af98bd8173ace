//! Runs a test in namespaces and a directory of its own.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use tokio::signal::unix::{SignalKind, signal};

use super::broker::BROKERS_MAX;
use super::net;

/// The `main` of a program with the flag `--inside`, which says that namespaces have been made for it.
pub fn main(name: &str, inside: bool, dir: &Path, test: impl Future<Output = Result<()>>) -> ExitCode {
    match if inside { run(dir, test) } else { enter() } {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn enter() -> Result<()> {
    if let Some(why) = net::why_not() {
        return chronik_rig::system::skip(why);
    }
    net::enter("--inside")
}

/// The first process of its namespace gets only the signals that it waits for.
#[tokio::main(worker_threads = 2)]
async fn run(dir: &Path, test: impl Future<Output = Result<()>>) -> Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        result = test => return result,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    // The brokers have ended with the run.
    std::fs::remove_dir_all(dir).with_context(|| dir.display().to_string())?;
    bail!("interrupted")
}

/// Removes what an earlier run has left, and makes the network. Returns a lock that keeps other runs away.
pub(crate) fn prepare(dir: &Path) -> Result<std::fs::File> {
    std::fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
    let lock = std::fs::File::open(dir)?;
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive)
        .with_context(|| format!("another run uses {}", dir.display()))?;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { std::fs::remove_dir_all(path)? } else { std::fs::remove_file(path)? }
    }
    net::set_up(BROKERS_MAX).context("making the network")?;
    Ok(lock)
}
