//! Members of one group write into all kinds of readers, while others come and go, signals arrive, and brokers are killed.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::sync::mpsc;
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use rustix::process::Signal;

use super::{RECORDS, SETTINGS, Tool, describe, fill, numbers, sum};
use crate::common::cluster::Cluster;

/// `CHRONIK_PIPE_SEEDS` asks for more.
const SEEDS: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reader {
    Fast,
    Slow,
    /// It reads only after the command's end.
    Blocked,
    GoneAfter(usize),
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Start { reader: Reader, follows: bool },
    Signal { member: usize, signal: Signal },
    KillAndRestart { broker: u16 },
}

/// The events of a seed, each with the milliseconds after it. The first is a member that cannot finish at once.
fn events(seed: u8) -> Vec<(Event, u64)> {
    let lasting = || prop_oneof![Just(Reader::Slow), Just(Reader::Blocked)];
    let reader = prop_oneof![2 => Just(Reader::Fast), 6 => lasting(), 3 => (0..1000_usize).prop_map(Reader::GoneAfter)];
    let signal = prop_oneof![Just(Signal::TERM), Just(Signal::INT)];
    let event = prop_oneof![
        3 => (reader, any::<bool>()).prop_map(|(reader, follows)| Event::Start { reader, follows }),
        2 => (any::<usize>(), signal).prop_map(|(member, signal)| Event::Signal { member, signal }),
        1 => (1..=3_u16).prop_map(|broker| Event::KillAndRestart { broker }),
    ];
    let first = lasting().prop_map(|reader| (Event::Start { reader, follows: false }, 500));
    let all = (first, vec((event, 0..1500_u64), 8)).prop_map(|(first, rest)| [vec![first], rest].concat());

    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
    all.new_tree(&mut TestRunner::new_with_rng(Config::default(), random)).unwrap().current()
}

struct Pipeline {
    tool: Tool,
    /// Whether the command ends without a signal.
    ends: bool,
    /// Dropping it lets a blocked reader read.
    blockage: mpsc::Sender<()>,
    output: JoinHandle<std::io::Result<String>>,
}

impl Pipeline {
    fn start(cluster: &Cluster, group: &str, reader: Reader, follows: bool) -> Result<Pipeline> {
        let (blockage, unblocked) = mpsc::channel();
        let (stdout, output): (OwnedFd, _) = if let Reader::GoneAfter(lines) = reader {
            let (ours, theirs) = UnixStream::pair()?;
            (theirs.into(), spawn(move || read_and_go(&ours, lines)))
        } else {
            let (ours, theirs) = std::io::pipe()?;
            (theirs.into(), spawn(move || read_all(ours, reader, &unblocked)))
        };

        let line =
            format!("consume t --group {group} --from-beginning{}", if follows { " --follow" } else { "" });
        let tool = Tool::start(cluster, &line, stdout, Stdio::inherit())?;
        Ok(Pipeline { tool, ends: !follows && reader != Reader::Blocked, blockage, output })
    }

    fn finish(mut self) -> Result<Vec<usize>> {
        if !self.ends {
            self.tool.signal(Signal::TERM)?;
        }
        self.tool.wait()?;
        drop(self.blockage);
        numbers(&self.output.join().map_err(|_| anyhow!("the reader has panicked"))??)
    }
}

fn read_all(input: impl Read, reader: Reader, unblocked: &mpsc::Receiver<()>) -> std::io::Result<String> {
    if reader == Reader::Blocked {
        let _ = unblocked.recv();
    }
    let (mut input, mut text) = (BufReader::new(input), String::new());
    while input.read_line(&mut text)? > 0 {
        if reader == Reader::Slow {
            sleep(Duration::from_millis(1));
        }
    }
    Ok(text)
}

/// Unlike a closed pipe, a socket that is shut down still shows what had been written to it.
fn read_and_go(socket: &UnixStream, lines: usize) -> std::io::Result<String> {
    let (mut input, mut text) = (BufReader::new(socket), String::new());
    for _ in 0..lines {
        input.read_line(&mut text)?;
    }
    socket.shutdown(Shutdown::Read)?;
    input.read_to_string(&mut text)?;
    Ok(text)
}

fn run(cluster: &mut Cluster, group: &str, events: &[(Event, u64)]) -> Result<()> {
    let mut pipelines = Vec::new();
    for &(event, pause_ms) in events {
        match event {
            Event::Start { reader, follows } => {
                pipelines.push(Pipeline::start(cluster, group, reader, follows)?)
            }
            Event::Signal { member, signal } => {
                let at = member % pipelines.len();
                pipelines[at].tool.signal(signal)?;
                pipelines[at].ends = true;
            }
            Event::KillAndRestart { broker } => {
                cluster.kill(broker);
                cluster.start(broker)?;
            }
        }
        sleep(Duration::from_millis(pause_ms));
    }

    // Those that end by themselves do so beside the others.
    pipelines.sort_by_key(|pipeline| !pipeline.ends);
    let mut printed = BTreeSet::new();
    for pipeline in pipelines {
        printed.extend(pipeline.finish()?);
    }
    printed.extend(Pipeline::start(cluster, group, Reader::Fast, false)?.finish()?);

    ensure!(printed.iter().copied().eq(0..RECORDS), "only {} records were printed", printed.len());
    let described = describe(cluster, group)?;
    ensure!(sum(&described, "offset") == RECORDS as u64 && described["state"] == "Empty", "{described}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn every_record_is_printed_and_every_member_ends() -> Result<()> {
    let mut cluster = Cluster::new(3, SETTINGS)?;
    cluster.voters(&[1, 2, 3]).await?;
    fill(&cluster, 6).await?;

    let seeds = std::env::var("CHRONIK_PIPE_SEEDS").map_or(Ok(SEEDS), |text| text.parse())?;
    for seed in 0..seeds {
        let events = events(seed);
        run(&mut cluster, &format!("g{seed}"), &events)
            .with_context(|| format!("seed {seed}: {events:?}"))?;
    }
    Ok(())
}
