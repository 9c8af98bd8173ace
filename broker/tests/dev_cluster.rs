//! `chronik dev-cluster`: its brokers are killed, come back, and never outlive it. What it refuses to start.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chronik_rig::dev_cluster::{self, DevCluster, ports};
use chronik_rig::ports::address;
use chronik_rig::process::Run;
use chronik_rig::system::{skip, standard_command};
use chronik_rig::workspace::succeed;

use crate::common::PROGRAM;

const SETTINGS: [&str; 4] = [
    "chronik.disk.reserve.bytes=0",
    "chronik.wal.file.bytes=16777216",
    "chronik.wal.flush.mode=fdatasync",
    "chronik.wal.in.flight=1",
];

fn command(dir: &Path, brokers: u16, port: u16, more: &[&str]) -> Command {
    dev_cluster::command(Path::new(PROGRAM), dir, brokers, port, &[&SETTINGS, more].concat())
}

/// Starts brokers from `port` on, and waits until they are ready.
pub fn start(dir: &Path, brokers: u16, port: u16, more: &[&str]) -> Result<DevCluster> {
    DevCluster::start(Path::new(PROGRAM), dir, brokers, port, &[&SETTINGS, more].concat())
}

/// Why broker 1 is not started again.
fn refused_restart(dir: &Path) -> Result<String> {
    let output = dev_cluster::restart(Path::new(PROGRAM), dir, 1).may_fail().output()?;
    ensure!(!output.success, "{}", output.text());
    Ok(output.stderr)
}

/// What the command says instead of starting the brokers.
fn refusal(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.code() == Some(1) && output.stdout.is_empty(), "{output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

#[test]
fn brokers_come_back_and_never_outlive_the_command() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let port = ports(1)?;
    let serves = || TcpStream::connect(("127.0.0.1", port)).is_ok();
    let mut cluster = start(dir.path(), 1, port, &[])?;
    let first = cluster.pid(1)?;
    cluster.kill(1)?;
    ensure!(!serves() && !dir.path().join("broker-1/pid").exists());
    cluster.restart(1)?;
    let second = cluster.pid(1)?;
    ensure!(serves() && second != first);
    // A running broker is stopped first.
    cluster.restart(1)?;
    ensure!(serves() && cluster.pid(1)? != second);

    // The next command waits for brokers that are still stopping.
    cluster.process.kill()?;
    let again = start(dir.path(), 1, port, &[])?;
    again.stop()?;
    ensure!(!serves());
    let log = std::fs::read_to_string(dir.path().join("broker-1/log"))?;
    // The one that was killed may not have got to that line.
    let ready = (3..=4).contains(&log.matches(" is ready after ").count());
    ensure!(ready && log.matches(": stopped").count() == 3, "{log}");
    Ok(())
}

#[test]
fn without_a_data_directory_the_cluster_is_kept_beside_that_of_a_single_broker() -> Result<()> {
    let home = tempfile::tempdir()?;
    // Root's default is not below its home. In a user namespace without a mapping, nobody is root.
    let prefix: &[&str] = if rustix::process::geteuid().is_root() { &["unshare", "--user"] } else { &[] };
    // There, root cannot enter the home of another user either, which may have the checkout.
    let program = home.path().join("chronik");
    succeed(standard_command("cp").args([Path::new(PROGRAM), &program]))?;
    let program = program.to_str().context("a path in UTF-8")?;
    let chronik = |args: &[&str]| {
        let line = [prefix, &[program, "dev-cluster"], args].concat();
        let mut command = standard_command(line[0]);
        command
            .args(&line[1..])
            .current_dir(home.path())
            .env("HOME", home.path())
            .env_remove("XDG_DATA_HOME");
        command
    };
    if let Err(why) = Run::from(chronik(&["--help"])).output() {
        return skip(format!("root cannot make a user namespace: {why}"));
    }

    let mut start = chronik(&["--brokers", "1", "--listen", &address(ports(1)?)]);
    start.args(SETTINGS.iter().flat_map(|setting| ["--set", setting]));
    let mut cluster = Run::from(start).start()?;
    cluster.wait_for_line(&["1 broker running"])?;

    let dir = home.path().join(".local/share/chronik-dev-cluster");
    ensure!(cluster.output().contains(&format!("data and logs in {}\n", dir.display())));
    ensure!(dir.join("broker-1/data").is_dir());
    ensure!(Run::from(chronik(&["restart", "1"])).output()?.text().trim() == "Broker 1 is ready.");
    cluster.stop().map(drop)
}

#[test]
fn what_cannot_start_is_explained() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let port = ports(1)?;
    let of = |more: &[&str]| refusal(&mut command(dir.path(), 1, port, more));
    let unknown = of(&["no.such.key=1"])?;
    ensure!(unknown.contains("unknown key \"no.such.key\""), "{unknown}");
    let own = of(&["log.dirs=/tmp"])?;
    ensure!(own.contains("chronik.data.dir cannot be set for all brokers"), "{own}");
    let failed = of(&["chronik.wal.dir=/proc/none"])?;
    ensure!(failed.contains("broker 1 did not start (exit status: 1):\n"), "{failed}");
    ensure!(failed.contains("chronik: /proc/none: "), "{failed}");
    let taken = std::net::TcpListener::bind(("127.0.0.1", port))?;
    let why = of(&[])?;
    ensure!(why.contains(&format!("broker 1 cannot use 127.0.0.1:{port}; choose other ports")), "{why}");
    drop(taken);

    let stopped = refused_restart(dir.path())?;
    ensure!(stopped.contains("no cluster runs in "), "{stopped}");
    let missing = refused_restart(&dir.path().join("none"))?;
    ensure!(missing.contains("there is no broker 1 in "), "{missing}");

    let cluster = start(dir.path(), 1, port, &[])?;
    let twice = refusal(&mut command(dir.path(), 1, port, &[]))?;
    ensure!(twice.contains("another process is using this directory"), "{twice}");
    cluster.stop()?;
    std::fs::create_dir(dir.path().join("broker-2"))?;
    let fewer = of(&[])?;
    ensure!(fewer.contains("has the data of 2 brokers: use --brokers 2"), "{fewer}");
    Ok(())
}

#[test]
fn a_broker_that_does_not_come_back_says_why() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let port = ports(1)?;
    let mut cluster = start(dir.path(), 1, port, &[])?;
    cluster.kill(1)?;
    let identity = dir.path().join("broker-1/data/chronik.identity.json");
    let good = std::fs::read(&identity)?;
    std::fs::write(&identity, "{")?;
    let why = refused_restart(dir.path())?;
    ensure!(why.contains("did not start") && why.contains("not an identity file"), "{why}");
    std::fs::write(&identity, good)?;
    cluster.restart(1)?;
    cluster.stop()
}
