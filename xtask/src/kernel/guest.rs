//! The checks that run as root inside the virtual machine.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use chronik_rig::cgroup::{Cgroup, Tree, is_unified};
use chronik_rig::process::Run;
use chronik_rig::server::Server;
use rustix::fs::{IFlags, XattrFlags, ioctl_getflags, setxattr};

use crate::smoke::keeps_records;

/// The output begins with it.
pub const FIRST_WORD: &str = "Linux version";
const PROGRAM: &str = "/usr/bin/chronik";
const MEMORY_MIB: u64 = 512;
/// The default of many distributions. It does not apply to root.
const MEMLOCK_KIB: u32 = 64;
/// Small batches go through the WAL, and large ones are written directly to their segments.
const SETTINGS: [&str; 2] = ["chronik.segment.direct.writes=always", "chronik.wal.bypass=always"];
const RECORDS_PER_BATCH: [u32; 2] = [1, 200];

pub fn run() -> Result<()> {
    println!("{FIRST_WORD} {}", fs::read_to_string("/proc/sys/kernel/osrelease")?.trim());
    ensure!(is_unified(), "this machine does not have cgroups v2");
    check_tree()?;
    ["zstd", "none"].into_iter().try_for_each(check_btrfs)?;

    let cgroup = Cgroup::create()?;
    check_broker(&cgroup, "auto", "WAL engine io_uring", "2 worker threads")?;
    cgroup.limit_processors(1)?;
    check_broker(&cgroup, "disabled", "WAL engine pwrite", "1 worker thread")
}

/// Runs a broker with this `chronik.wal.engine`, and expects these words in its log.
fn check_broker(cgroup: &Cgroup, engine: &str, engine_line: &str, workers_line: &str) -> Result<()> {
    let dir = Path::new("/data").join(engine);
    fs::create_dir(&dir)?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o777))?;
    let launcher = cgroup.launcher(&dir, &as_ordinary_user(&dir)?, MEMORY_MIB)?;
    let settings: Vec<String> =
        SETTINGS.map(String::from).into_iter().chain([format!("chronik.wal.engine={engine}")]).collect();

    let mut broker = Server::chronik(&launcher, &dir, &settings)?;
    broker.wait_ready()?;
    broker.wait_for_line(&["default WAL profile"])?;
    for words in [engine_line, workers_line] {
        ensure!(broker.output().contains(words), "no {words:?} in the broker's log:\n{}", broker.output());
    }

    let bootstrap = broker.bootstrap.clone();
    let tool =
        |line: &str| Run::new(PROGRAM).args(line.split(' ')).env("CHRONIK_BOOTSTRAP", &bootstrap).output();
    let buffer = tool("configs describe --broker 1 chronik.request.memory.bytes")?.text();
    let eighth = (MEMORY_MIB << 20) / 8;
    ensure!(buffer.contains(&eighth.to_string()), "the buffers do not follow the memory limit:\n{buffer}");

    for records in RECORDS_PER_BATCH {
        let load = "--partitions 4 --producers 4 --in-flight 3 --record-bytes 1000 --warmup 0 --duration 3";
        tool(&format!("bench --quiet --verify --idempotent {load} --records-per-batch {records}"))?;
    }
    let direct_bytes = broker.metrics()?.value("chronik_log_direct_written_bytes_total", &[]);
    ensure!(direct_bytes > Some(0.0), "no segment was written directly");
    // This kernel has transparent huge pages set to `always`, and cannot limit them to the buffers of direct writes.
    let status = fs::read_to_string(format!("/proc/{}/status", broker.pid()))?;
    ensure!(status.contains("THP_enabled:\t0"), "the broker may use transparent huge pages:\n{status}");

    let count = keeps_records(&mut broker, || Command::new(PROGRAM), &dir)?;
    broker.stop()?;
    println!(
        "{engine_line}, {workers_line}, {MEMORY_MIB} MiB: two verified loads, and all {count} records after a kill"
    );
    Ok(())
}

/// The WAL is overwritten in place, whatever compression property its directory has.
fn check_btrfs(compression: &str) -> Result<()> {
    let dir = Path::new("/btrfs").join(compression);
    fs::create_dir(&dir)?;
    setxattr(&dir, "btrfs.compression", compression.as_bytes(), XattrFlags::empty())?;

    let settings =
        ["chronik.wal.file.bytes=16777216", "chronik.wal.flush.mode=fdatasync", "chronik.wal.in.flight=1"];
    let mut broker = Server::chronik(Path::new(PROGRAM), &dir, &settings.map(String::from))?;
    broker.wait_ready()?;
    let flags = ioctl_getflags(fs::File::open(dir.join("data/wal/00000.wal"))?)?;
    ensure!(flags.contains(IFlags::NOCOW), "with compression {compression}, the WAL has the flags {flags:?}");
    println!("btrfs with compression {compression}: the WAL is overwritten in place");
    broker.stop().map(drop)
}

/// Writes a script that runs the broker without privileges, and with little memory that it may lock.
fn as_ordinary_user(dir: &Path) -> Result<PathBuf> {
    let script = dir.join("unprivileged");
    let command = format!(r#"exec su -s /bin/sh -c 'exec {PROGRAM} "$@"' -- chronik sh "$@""#);
    fs::write(&script, format!("#!/bin/sh -e\nulimit -l {MEMLOCK_KIB}\n{command}\n"))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// Uses a node's cgroups as its kubelet would. Kubernetes itself is too slow for this machine.
fn check_tree() -> Result<()> {
    let tree = Tree { name: "node".to_owned() };
    tree.create()?;
    let pod = Path::new("/sys/fs/cgroup/node/pod");
    fs::create_dir(pod)?;
    for file in ["cpu.max", "cpuset.cpus", "memory.max", "pids.max"] {
        ensure!(pod.join(file).exists(), "a node's groups have no {file}");
    }

    let mut process = Run::new("sleep").args(["600"]).start()?;
    fs::write(pod.join("cgroup.procs"), process.pid().to_string())?;
    ensure!(tree.processes() == [process.pid()], "a node has the processes {:?}", tree.processes());
    process.kill()?;

    tree.clear();
    ensure!(!pod.exists(), "an empty group was not removed");
    tree.remove();
    ensure!(!Path::new("/sys/fs/cgroup/node").exists(), "the node's group was not removed");
    Ok(())
}
