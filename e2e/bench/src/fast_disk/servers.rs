//! The servers that are compared, each with a memory limit, and with a consumer that commits.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::cgroup::Cgroup;
use chronik_rig::kafka;
use chronik_rig::process::{Run, Running, until};
use chronik_rig::server::Server;

use super::Plan;
use crate::files::{dir_of, each_file};
use crate::{CHRONIK, KAFKA, PREVIOUS, Testbed, write_back};

const MEMORY_MIB: u64 = 2048;
/// A load writes gigabytes, which have to go before the next one.
const DELETE_AT_ONCE: &str = "log.segment.delete.delay.ms=0";
const LIMIT: Duration = Duration::from_secs(300);
/// The load of the warm-up. It runs in parts, whose topics are deleted.
const WARM_UP: &str = "--producers 12 --in-flight 5 --record-bytes 1024 --records-per-batch 16 --warmup 0";
const PART_SECONDS: f64 = 10.0;
const CHRONIK_WARM_UP_SECONDS: f64 = 2.0;

pub struct Contender<'a> {
    pub name: &'static str,
    /// A slow producer and its consumer. As in any real cluster, their quiet topics put the device limit into force.
    _quiet_clients: Vec<Running>,
    pub server: Server,
    pub dir: PathBuf,
    pub bed: &'a Testbed<'a>,
}

impl<'a> Contender<'a> {
    /// The last one is the peer of the others.
    pub fn start_all(bed: &'a Testbed<'a>, plan: &Plan<'_>, cgroup: &Cgroup) -> Result<Vec<Self>> {
        let mut chroniks = vec![(CHRONIK, bed.program, None)];
        if plan.without_io_uring {
            chroniks.push(("without io_uring", bed.program, Some("chronik.wal.engine=disabled")));
        }
        chroniks.extend(plan.previous.map(|program| (PREVIOUS, program, None)));

        let mut all = Vec::new();
        for (name, program, setting) in chroniks {
            let dir = dir_of(bed.dir, name);
            fs::create_dir_all(&dir)?;
            let launcher = cgroup.launcher(&dir, program, MEMORY_MIB)?;
            let mut settings = bed.settings.to_vec();
            settings.extend([DELETE_AT_ONCE].into_iter().chain(setting).map(String::from));
            let server = Server::chronik(&launcher, &dir, &settings)?;
            all.push(Contender::warm(name, server, dir, bed, CHRONIK_WARM_UP_SECONDS)?);
        }

        if plan.with_kafka {
            let dir = bed.dir.join(KAFKA);
            let server = kafka::start(bed.jars()?, &dir, &[DELETE_AT_ONCE.to_owned()])?;
            cgroup.limit(server.pid(), MEMORY_MIB)?;
            all.push(Contender::warm(KAFKA, server, dir, bed, bed.warm_up_seconds)?);
        }
        Ok(all)
    }

    fn warm(
        name: &'static str,
        mut server: Server,
        dir: PathBuf,
        bed: &'a Testbed<'a>,
        seconds: f64,
    ) -> Result<Self> {
        eprintln!("warming up {name}");
        server.wait_ready().context(name)?;
        let mut contender = Contender { name, _quiet_clients: Vec::new(), server, dir, bed };
        let parts = (seconds / PART_SECONDS).ceil();
        let load = format!("bench --topic warm-up {WARM_UP} --duration {}", seconds / parts);
        for _ in 0..parts as usize {
            contender.with_topic("warm-up", 12, || contender.command(&load).output())?;
        }

        contender.command("topics create quiet --partitions 1").output()?;
        let clients = [
            "bench --topic quiet --producers 1 --rate 1 --duration 36000 --quiet",
            "consume --topic quiet --group quiet --follow --format value",
        ];
        contender._quiet_clients =
            clients.map(|words| contender.command(words).start()).into_iter().collect::<Result<_>>()?;
        Ok(contender)
    }

    /// A command of `chronik`, given as words.
    pub fn command(&self, words: &str) -> Run {
        let run = Run::new(self.bed.program).args(words.split_whitespace());
        run.args(["--bootstrap", &self.server.bootstrap]).limit(LIMIT)
    }

    /// Runs a load on a new topic, and afterwards waits until its files are gone.
    pub fn with_topic<T>(&self, topic: &str, partitions: u32, load: impl FnOnce() -> Result<T>) -> Result<T> {
        let bytes_before = segment_bytes(&self.dir);
        self.command(&format!("topics create {topic} --partitions {partitions}")).output()?;
        let result = load()?;

        self.command(&format!("topics delete {topic}")).output()?;
        until("the topic's files are removed", LIMIT, || {
            Ok(segment_bytes(&self.dir) < bytes_before + (16 << 20))
        })?;
        write_back(&self.dir)?;
        Ok(result)
    }
}

/// Also counts files that wait for their removal under another name.
fn segment_bytes(dir: &Path) -> u64 {
    let mut bytes = 0;
    each_file(&dir.join("data"), &mut |path, file| {
        if path.extension().is_none_or(|extension| extension != "wal") {
            bytes += file.len();
        }
    });
    bytes
}
