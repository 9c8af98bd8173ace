//! `cargo xtask bench --counts`: what one Produce request costs, in units that are less noisy than time.
//!
//! One producer sends one record at a time, so each request is a commit group of its own. The brokers run under callgrind.

mod dump;

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use chronik_rig::process::Run;
use chronik_rig::server::{Server, chronik_cluster};

use self::dump::{Call, Dump};
use super::table::{columns, grouped};

/// The connection's task in the profile `ci`. Lower these when they have become too high.
const EXPECTED: Counts = Counts { instructions: 13_850.0, system_calls: 2.0, allocations: 6.2 };
const TOLERANCE: f64 = 1.05;
/// The function in which a connection's requests are read, handled and answered.
const CONNECTION: &str = "chronik_server_kafka::net::connection::serve_requests::{closure#0}";
/// `chronik bench` asks each broker whether it is optimised. That costs as much as a hundred Produce requests, and is not counted.
const DESCRIBE_CONFIGS: &str = "chronik_server_kafka::api::admin::describe_configs::serve";
/// The functions of libc that use a socket, a file or a timer. Callgrind's own count has the clock, and depends on how it runs threads.
const SYSTEM_CALLS: &str = "recv send recvmsg sendmsg read write readv writev pread pread64 pwrite pwrite64 open open64 close \
                            fsync fdatasync statx statvfs epoll_wait epoll_ctl timerfd_settime getsockopt setsockopt ioctl";
/// Enough to make the cost of connecting negligible.
const REQUESTS_MIN: f64 = 3_000.0;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Counts {
    instructions: f64,
    system_calls: f64,
    allocations: f64,
}

impl Counts {
    const NAMES: [&str; 3] = ["instructions", "system calls", "allocations"];

    fn values(self) -> [f64; 3] {
        [self.instructions, self.system_calls, self.allocations]
    }

    /// From callgrind's dumps of all threads, for each of so many requests.
    fn parse(dumps: &[String], requests: f64) -> Result<Counts> {
        let (mut instructions, mut system_calls, mut allocations) = (0.0, 0.0, 0.0);
        for dump in dumps.iter().map(|text| Dump::parse(text)) {
            instructions += dump.instructions;
            for Call { caller, callee, count } in dump.calls {
                if SYSTEM_CALLS.split_whitespace().any(|name| callee.split('@').next() == Some(name)) {
                    system_calls += count;
                }
                if is_allocator(callee) && !is_allocator(caller) {
                    allocations += count;
                }
            }
        }
        ensure!(
            system_calls > 0.0 && allocations > 0.0,
            "callgrind has counted no system call or no allocation"
        );
        let [instructions, system_calls, allocations] =
            [instructions, system_calls, allocations].map(|count| count / requests);
        Ok(Counts { instructions, system_calls, allocations })
    }

    fn check(self, expected: Counts) -> Result<()> {
        for ((name, now), before) in Counts::NAMES.iter().zip(self.values()).zip(expected.values()) {
            ensure!(
                now <= before * TOLERANCE,
                "a request takes {now:.1} {name} instead of {before}. If that is intended, change EXPECTED in {}",
                file!()
            );
        }
        Ok(())
    }
}

/// The functions between the program and mimalloc. Which of them are inlined depends on the profile.
fn is_allocator(name: &str) -> bool {
    ["__rustc::__rust_alloc", "__rustc::__rust_alloc_zeroed", "__rustc::__rust_realloc"].contains(&name)
        || name.starts_with("<mimalloc::MiMalloc") && !name.ends_with("dealloc")
        || ["mi_malloc", "mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"].contains(&name)
}

/// Prints the counts of whole brokers: of one alone, and of each role among three.
pub fn run(program: &Path, dir: &Path, settings: &[String]) -> Result<()> {
    let mut lines =
        vec![[&[""], &Counts::NAMES[..], &["wake-ups"]].concat().into_iter().map(String::from).collect()];
    for roles in [&["one broker"][..], &["leader", "follower", "follower"]] {
        let wake_ups = wake_ups(program, &dir.join("native"), settings, roles.len())?;
        let counts = count(program, &dir.join("counted"), settings, roles.len(), None)?;
        for ((role, counts), wake_ups) in roles.iter().zip(counts).zip(wake_ups) {
            let small =
                [counts.system_calls, counts.allocations, wake_ups].map(|count| format!("{count:.1}"));
            lines.push([&[role.to_string(), grouped(counts.instructions)], &small[..]].concat());
        }
    }
    println!("\n{}for each request of a single producer; instructions outside the kernel", columns(&lines));
    Ok(())
}

/// Fails if a request costs the connection's task more than expected. Other tasks are left out, since their work goes by the clock.
pub fn check(program: &Path, dir: &Path, settings: &[String]) -> Result<()> {
    let counts = count(program, &dir.join("counted"), settings, 1, Some(CONNECTION))?[0];
    println!("a request in the connection's task: {counts:.1?}");
    counts.check(EXPECTED)
}

/// The counts of each broker, within the function `only` if there is one.
fn count(
    program: &Path,
    dir: &Path,
    settings: &[String],
    brokers: usize,
    only: Option<&str>,
) -> Result<Vec<Counts>> {
    // Valgrind does not know io_uring. The other settings keep a slow broker from changing how it writes.
    let fixed = ["chronik.wal.engine=disabled", "chronik.wal.flush.mode=dsync", "chronik.wal.in.flight=1"];
    let settings = [&fixed.map(String::from)[..], settings].concat();
    let brokers = start(program, &under_callgrind(program, dir, only)?, dir, &settings, brokers)?;
    let control = |args: &[&str]| {
        let pids = brokers.iter().map(|broker| broker.pid().to_string());
        Run::new("callgrind_control").args(args).args(pids).output()
    };
    control(&["--instr=on"])?;
    let requests = produce(program, &brokers, REQUESTS_MIN)?;
    control(&["--dump"])?;
    let read = |broker: &Server| {
        let prefix = format!("counts-{}.1-", broker.pid());
        let files = fs::read_dir(dir)?
            .flatten()
            .filter(|file| file.file_name().to_string_lossy().starts_with(&prefix));
        let dumps = files.map(|file| fs::read_to_string(file.path())).collect::<Result<Vec<_>, _>>()?;
        Counts::parse(&dumps, requests)
    };
    let counts = brokers.iter().map(read).collect();
    drop(brokers);
    fs::remove_dir_all(dir)?;
    counts
}

/// A script that starts the program under callgrind.
fn under_callgrind(program: &Path, dir: &Path, only: Option<&str>) -> Result<PathBuf> {
    // Entering a function that is named here turns the counting on if it is off, and off if it is on.
    let start = match only {
        Some(function) => format!("'--toggle-collect={function}'"),
        None => "--collect-atstart=yes".to_string(),
    };
    let counted = format!("--toggle-collect={DESCRIBE_CONFIGS} {start}");
    let options = "--quiet --tool=callgrind --instr-atstart=no --separate-threads=yes --compress-strings=no";
    wrapper_script(
        program,
        dir,
        &format!("valgrind {options} {counted} --callgrind-out-file=\"$here/counts-%p\""),
    )
}

/// A script in `dir` that starts the program under `command`, in which `$here` is that directory.
fn wrapper_script(program: &Path, dir: &Path, command: &str) -> Result<PathBuf> {
    fs::create_dir_all(dir)?;
    symlink(program, dir.join("chronik"))?;
    let script = dir.join("wrapper");
    fs::write(&script, format!("#!/bin/sh\nhere=${{0%/*}}\nexec {command} \"$here/chronik\" \"$@\"\n"))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// How often a thread of each broker has gone to sleep, for each request. Valgrind would add its own switches between threads.
fn wake_ups(program: &Path, dir: &Path, settings: &[String], brokers: usize) -> Result<Vec<f64>> {
    let brokers = start(program, program, dir, settings, brokers)?;
    let sleeps = |broker: &Server| -> f64 {
        let tasks = fs::read_dir(format!("/proc/{}/task", broker.pid())).into_iter().flatten().flatten();
        let of_task = |task: fs::DirEntry| {
            let status = fs::read_to_string(task.path().join("status")).ok()?;
            status
                .lines()
                .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<f64>().ok())
        };
        tasks.filter_map(of_task).sum()
    };
    let before: Vec<f64> = brokers.iter().map(sleeps).collect();
    let requests = produce(program, &brokers, REQUESTS_MIN)?;
    let wake_ups =
        brokers.iter().zip(before).map(|(broker, before)| (sleeps(broker) - before) / requests).collect();
    drop(brokers);
    fs::remove_dir_all(dir)?;
    Ok(wake_ups)
}

/// Starts brokers with a topic of one partition. Its leader comes first.
fn start(tool: &Path, program: &Path, dir: &Path, settings: &[String], count: usize) -> Result<Vec<Server>> {
    let mut brokers = chronik_cluster(program, dir, settings, count)?;
    Run::new(tool)
        .args([
            "topics",
            "create",
            "counted",
            "--partitions",
            "1",
            "--replication-factor",
            &count.to_string(),
        ])
        .args(["--bootstrap", &brokers[0].bootstrap])
        .output()?;
    produce(tool, &brokers, 1.0)?;
    let requests = |broker: &Server| {
        broker.metrics().map_or(0.0, |it| it.sum("chronik_requests_total", &[("api", "Produce")]))
    };
    brokers.sort_by_cached_key(|broker| requests(broker) == 0.0);
    Ok(brokers)
}

/// Sends at least so many requests, and returns their number.
fn produce(tool: &Path, brokers: &[Server], at_least: f64) -> Result<f64> {
    let (mut requests, mut seconds) = (0.0, 1.0_f64);
    while requests < at_least {
        let output = Run::new(tool)
            .args("bench --quiet --json - --topic counted --producers 1 --acks all --warmup 0".split(' '))
            .args(["--bootstrap", &brokers[0].bootstrap, "--duration", &seconds.to_string()])
            .output()?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let sent = report["requests_all"].as_f64().context("no number of requests")?;
        requests += sent;
        // Few runs, since each one connects.
        seconds = (1.2 * seconds * (at_least - requests) / sent).clamp(1.0, 60.0);
    }
    Ok(requests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_more_allocation_fails_the_check() {
        let dump = |allocations: u32| {
            let call = |callee, calls, cost| format!("cfn={callee}\ncalls={calls} 0\n0 {cost}\n");
            let lines = [
                "fn=send\n0 200\nfn=clock_gettime@@GLIBC_2.17\n+1 700\nfn=serve\n0 8100\n".to_owned(),
                call("send", 20, 200),
                call("clock_gettime@@GLIBC_2.17", 70, 700),
                call("__rustc::__rust_alloc", allocations, 999),
                "fn=__rustc::__rust_alloc\n".to_owned() + &call("mi_malloc_aligned", 500, 999),
                "fn=another_task\n".to_owned() + &call("__rustc::__rust_alloc", 300, 0),
            ];
            [lines.concat()]
        };
        let expected = Counts::parse(&dump(120), 10.0).unwrap();
        assert_eq!(expected, Counts { instructions: 900.0, system_calls: 2.0, allocations: 12.0 });
        Counts::parse(&dump(125), 10.0).unwrap().check(expected).unwrap();
        let error = Counts::parse(&dump(130), 10.0).unwrap().check(expected).unwrap_err();
        assert!(error.to_string().contains("13.0 allocations instead of 12"), "{error}");
    }
}
