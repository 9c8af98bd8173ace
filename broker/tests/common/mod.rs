//! Starts the real binary in a directory of its own.

pub mod cluster;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use chronik_rig::ports::free_addresses;
use chronik_rig::process::Run;
use chronik_rig::server::Server;

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_chronik");
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// If there is such a file at the start, the broker's clock is wrong by the milliseconds in it, at any moment.
pub const CLOCK: &str = "clock";
/// If its directory has this file, an empty broker takes the time to listen for a cluster before it founds one.
pub const LISTENS_FIRST: &str = "listens-first";

/// Starts a broker with its data in `dir` and with more lines of YAML. As in a container, it has no environment but
/// its own variables, and can write only to its data directory. With an `ssl.*` key, its listener uses TLS,
/// and with a `sasl.*` key, SASL.
pub fn start(dir: &Path, more: &str) -> Result<Server> {
    start_program(Path::new(PROGRAM), dir, more)
}

/// The same with another version of the program.
pub fn start_program(program: &Path, dir: &Path, more: &str) -> Result<Server> {
    start_at(Command::new(program), dir, free_addresses()?, more, None)
}

/// Starts a broker with the addresses of an earlier one.
pub fn start_again(dir: &Path, earlier: &Server, more: &str) -> Result<Server> {
    start_at(Command::new(PROGRAM), dir, [earlier.bootstrap.clone(), earlier.admin()?.to_owned()], more, None)
}

/// Starts a broker after a command of the shell, such as `ulimit`.
pub fn start_after(command: &str, dir: &Path, more: &str) -> Result<Server> {
    let mut shell = Command::new("/bin/bash");
    shell.args(["--norc", "-c", &format!(r#"{command} && exec "$0" "$@""#), PROGRAM]);
    start_at(shell, dir, free_addresses()?, more, None)
}

fn start_at(
    mut program: Command,
    dir: &Path,
    [bootstrap, admin]: [String; 2],
    more: &str,
    log: Option<&Path>,
) -> Result<Server> {
    let config = dir.join("broker.yaml");
    let reserve =
        if more.contains("chronik.disk.reserve.bytes") { "" } else { "chronik.disk.reserve.bytes: 0\n" };
    let sasl = if more.contains("\nsasl.") { "SASL_" } else { "" };
    let protocol = if more.contains("\nssl.") { "SSL" } else { "PLAINTEXT" };
    let text = format!(
        "listeners: INTERNAL://{bootstrap}\n\
         listener.security.protocol.map: INTERNAL:{sasl}{protocol}\n\
         chronik.admin.listen: {admin}\n\
         chronik.data.dir: {data}\n\
         chronik.wal.file.bytes: 16777216\n\
         chronik.wal.flush.mode: fdatasync\n\
         chronik.wal.in.flight: 1\n\
         {reserve}{more}\n",
        data = dir.join("data").display(),
    );
    std::fs::write(&config, text)?;
    let id = (!more.contains("broker.id")).then_some(("CHRONIK_BROKER_ID", "3"));
    let clock = Some(dir.join(CLOCK)).filter(|clock| clock.exists());
    anyhow::ensure!(
        clock.is_none() || cfg!(debug_assertions),
        "only a broker with debug assertions has a test clock"
    );
    program.args(["broker", "--config"]).arg(&config);
    program.env_clear().envs(id).envs(clock.map(|clock| ("CHRONIK_TEST_CLOCK", clock)));
    if !dir.join(LISTENS_FIRST).exists() {
        program.env("CHRONIK_TEST_FOUND_AT_ONCE", "1");
    }
    let run = Run::from(program).limit(TIMEOUT);
    let process = match log {
        Some(log) => run.start_with_log(log)?,
        None => run.start()?,
    };
    Ok(Server { process, bootstrap, admin: Some(admin) })
}
