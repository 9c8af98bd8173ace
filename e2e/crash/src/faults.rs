//! Faults other than a crash, each with a real broker: a full or failing disk, a wrong data directory, misbehaving
//! clients. Each must give a clear error, lose nothing, and leave the broker running wherever possible.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use chronik_faultfs::mount::{Mounted, Shared};
use chronik_faultfs::seed::Seed;
use chronik_faultfs::state::CutMode;

use crate::batch::{Writer, encode};
use crate::journal::Journal;
use crate::kafka::Connection;
use crate::load::{KINDS, Producer, Signals};
use crate::process::{Broker, Spec};
use crate::records::record_for;
use crate::rounds::{BYPASS, sync_dir};
use crate::{bypass, early_acks, full_disk, random_requests, unreadable};

/// How long a condition may take to come true.
const TIMEOUT: Duration = Duration::from_secs(20);
const MIB: u64 = 1 << 20;
/// The most memory that the broker may use for incomplete requests.
const RESIDENT_MAX: u64 = 200 * MIB;

/// The environment of a test.
#[derive(Clone, Debug)]
pub struct TestEnv {
    /// The broker's binary.
    pub binary: PathBuf,
    /// A directory on a real disk.
    pub work_dir: PathBuf,
    /// For random requests and the records of producers.
    pub seed: u64,
}

/// A test: its name and its function, which returns a remark for the output.
pub type Test = (&'static str, fn(&TestEnv) -> Result<String>);

/// All of them.
pub const TESTS: [Test; 23] = [
    ("a disk below its reserve", |env| disk_fills_up(env, 64 * MIB, &[])),
    ("a disk without a free byte", |env| disk_fills_up(env, 0, &[])),
    ("a full disk, and records are deleted", full_disk::deleting_frees_space),
    ("a full disk, and the broker is killed", full_disk::killed_while_full),
    ("a failing flush, io_uring", |env| failing_disks(env, "required", Failure::Flush)),
    ("a failing flush, pwrite", |env| failing_disks(env, "disabled", Failure::Flush)),
    ("short writes and a failing one, io_uring", |env| failing_disks(env, "required", Failure::Write)),
    ("short writes and a failing one, pwrite", |env| failing_disks(env, "disabled", Failure::Write)),
    ("a write that io_uring cancels", cancelled_write),
    ("bypass: a failing flush of a segment", bypass::failing_flush),
    ("bypass: a full disk", |env| disk_fills_up(env, 0, &BYPASS)),
    ("bypass: a run is damaged after a kill", bypass::damaged_run),
    ("a segment with an unreadable block", unreadable::a_block_of_a_segment),
    ("ack=quorum: power lost everywhere", early_acks::quorum),
    ("ack=replicated: power lost on all but one", early_acks::replicated),
    ("a read-only directory", read_only),
    ("a second broker on the same directory", second_broker),
    ("the directory of another cluster", other_cluster),
    ("500 unfinished requests of 90 MiB", unfinished_requests),
    ("garbage, oversized and truncated frames", garbage),
    ("a frame that stalls", stalled_frame),
    ("random requests to coordinators", random_requests::send_random_requests),
    ("each list of each API at its limit", crate::full_lists::send_full_lists),
];

impl TestEnv {
    fn log(&self) -> PathBuf {
        self.work_dir.join("broker.log")
    }

    /// A broker on an empty directory of the real disk.
    pub(super) fn on_disk(&self) -> Result<Spec> {
        let data = self.work_dir.join("disk/data");
        if data.exists() {
            std::fs::remove_dir_all(&data)?;
        }
        std::fs::create_dir_all(&data)?;
        Spec::new(&self.binary, &data, &self.log())
    }

    /// A broker on an empty directory of a newly mounted fault-injecting file system.
    pub(super) fn on_mount(&self) -> Result<(Mounted, Spec)> {
        self.on_mount_named("mount")
    }

    pub(super) fn on_mount_named(&self, name: &str) -> Result<(Mounted, Spec)> {
        if let Some(why) = chronik_faultfs::mount::unavailable() {
            bail!("cannot mount the test's file system: {why}");
        }
        let mount_point = self.work_dir.join(name);
        let mounted = Mounted::new(&mount_point, false).context("cannot mount")?;
        let data = mount_point.join("data");
        std::fs::create_dir(&data)?;
        sync_dir(&mount_point)?;
        let spec = Spec::new(&self.binary, &data, &self.log())?;
        Ok((mounted, spec))
    }
}

/// Producers in the background, with their journal.
pub(super) struct Load {
    pub journal: Journal,
    producers: Vec<Producer>,
}

impl Load {
    pub fn new(env: &TestEnv) -> Self {
        let producers = KINDS.iter().enumerate().map(|(n, kind)| Producer::new(n, *kind, env.seed)).collect();
        Self { journal: Journal::new(env.seed, KINDS.len()), producers }
    }

    /// Produces to the broker while `during` runs, and then waits for the outstanding responses.
    pub fn run<T>(&mut self, spec: &Spec, during: impl FnOnce(&Signals) -> Result<T>) -> Result<T> {
        let signals = Signals::default();
        let address = spec.address();
        let result = std::thread::scope(|scope| {
            for (producer, history) in self.producers.iter_mut().zip(&mut self.journal.producers) {
                scope.spawn(|| producer.run(&address, history, &signals));
            }
            let running = || signals.running.load(Ordering::SeqCst) == KINDS.len();
            let result = wait_until("every producer has a response", running).and_then(|()| during(&signals));
            signals.stop.store(true, Ordering::SeqCst);
            result
        });
        let violations: Vec<&String> = self.producers.iter().flat_map(|p| &p.violations).collect();
        ensure!(violations.is_empty(), "responses that no correct broker sends: {violations:#?}");
        result
    }

    /// Checks that everything acknowledged is there.
    pub fn verify(&mut self, running: &Broker) -> Result<()> {
        let mut broker = Connection::open(&running.spec().address())?;
        running.wait_leaders(&mut broker)?;
        let verdict = self.journal.verify(&mut broker);
        ensure!(verdict.is_good(), "{:#?}", verdict.problems);
        Ok(())
    }
}

/// Limits the free space to `left` bytes until a produce request is rejected. Space that the broker frees meanwhile
/// (a log file that it could not create, old segments) is taken away, too.
pub(super) fn fill_disk(mounted: &Mounted, left: u64, signals: &Signals) -> Result<()> {
    wait_until("a produce request is rejected", || {
        mounted.state().lock().limit_free_space(left);
        signals.storage_errors.load(Ordering::SeqCst) > 0
    })
}

fn disk_fills_up(env: &TestEnv, left: u64, settings: &[(&str, &str)]) -> Result<String> {
    let (mounted, spec) = env.on_mount()?;
    let spec = spec.with_all(settings);
    let mut running = spec.start()?;
    running.create_topics()?;
    let mut load = Load::new(env);
    let refused = load.run(&spec, |signals| {
        wait_for_bypass(&running, settings)?;
        fill_disk(&mounted, left, signals)?;
        running.check_alive()?;
        if left > 0 {
            let mut broker = Connection::open(&spec.address())?;
            broker
                .create_topic("while-the-disk-is-full", 1, &[])
                .context("metadata changes must still work")?;
        }
        mounted.state().lock().unlimit_free_space();
        let refused = signals.storage_errors.load(Ordering::SeqCst);
        let before = signals.acked.load(Ordering::SeqCst);
        wait_until("writes resume", || signals.acked.load(Ordering::SeqCst) > before + 100)?;
        running.check_alive()?;
        Ok(refused)
    })?;
    load.verify(&running).context("before the restart")?;
    running.stop()?;
    let restarted = spec.start()?;
    load.verify(&restarted).context("after the restart")?;
    Ok(format!("{refused} requests rejected, {} records kept", load.journal.acked_records()))
}

fn wait_for_bypass(running: &Broker, settings: &[(&str, &str)]) -> Result<()> {
    let has_bypassed = || running.bypassed_bytes() > 0 && running.direct_bytes() > 0;
    wait_until("batches bypass the log and the page cache", || settings != BYPASS || has_bypassed())
}

/// The operation that fails.
#[derive(Clone, Copy)]
enum Failure {
    Flush,
    Write,
}

fn failing_disks(env: &TestEnv, engine: &str, failure: Failure) -> Result<String> {
    failing_disk(env, engine, failure, &BYPASS).context("with batches that bypass the log")?;
    failing_disk(env, engine, failure, &[("chronik.wal.in.flight", "1")])
        .context("with one group in flight")?;
    failing_disk(env, engine, failure, &[("chronik.wal.in.flight", "4")])
        .context("with four groups in flight")
}

fn failing_disk(env: &TestEnv, engine: &str, failure: Failure, settings: &[(&str, &str)]) -> Result<String> {
    let (mounted, spec) = env.on_mount()?;
    let spec = Spec { engine: engine.into(), ..spec.with_all(settings) };
    mounted.state().lock().faults_mut().short_writes = matches!(failure, Failure::Write);
    // The pool is preallocated, so that only the log itself is written during the load.
    let mut running = spec.start()?;
    running.create_topics()?;
    let mut load = Load::new(env);
    let status = load.run(&spec, |_| {
        running.check_engine()?;
        wait_for_bypass(&running, settings)?;
        fail(mounted.state(), failure);
        running.wait_exit()
    })?;
    ensure!(!status.success(), "the broker ended with {status}, not with an error");
    ensure!(!running.output().contains("panicked"), "the broker panicked:\n{}", running.tail());
    let acked = load.journal.acked_records();
    // The worst case: everything that the failed flushes left behind is lost with the power.
    mounted.state().lock().cut(CutMode::Forget, env.seed);
    mounted.state().lock().power_on();
    let restarted = spec.start()?;
    load.verify(&restarted)?;
    Ok(format!("ended with {status}, {acked} records kept"))
}

/// The kernel cancels an operation if it cannot start a worker for it, at the limit of threads.
fn cancelled_write(env: &TestEnv) -> Result<String> {
    let (mounted, spec) = env.on_mount()?;
    let spec = Spec { engine: "required".into(), ..spec };
    let running = spec.start()?;
    running.create_topics()?;

    let mut load = Load::new(env);
    load.run(&spec, |_| {
        // The magic number of a commit group.
        mounted.state().lock().faults_mut().cancel_write_of = Some(b"CKGH");
        wait_until("a write is cancelled", || mounted.state().lock().faults_mut().cancel_write_of.is_none())
    })?;
    load.verify(&running)?;
    Ok(format!("{} records kept", load.journal.acked_records()))
}

fn fail(state: &Shared, failure: Failure) {
    let mut fs = state.lock();
    match failure {
        Failure::Flush => fs.faults_mut().fail_flush_after = Some(0),
        Failure::Write => fs.faults_mut().fail_write_after = Some(0),
    }
}

fn read_only(env: &TestEnv) -> Result<String> {
    let (mounted, spec) = env.on_mount()?;
    mounted.state().lock().faults_mut().read_only = true;
    let empty = expect_failed_start(&spec, &["ead-only"])?;
    mounted.state().lock().faults_mut().read_only = false;
    let mut running = spec.start()?;
    running.terminate()?;
    mounted.state().lock().faults_mut().read_only = true;
    expect_failed_start(&spec, &["ead-only"])?;
    Ok(empty)
}

fn second_broker(env: &TestEnv) -> Result<String> {
    let spec = env.on_disk()?;
    let first = spec.start()?;
    let second = Spec::new(&env.binary, &spec.data_dir, &env.work_dir.join("second-broker.log"))?;
    let reason = expect_failed_start(&second, &[&spec.data_dir.to_string_lossy()])?;
    produce_one(env, first.spec()).context("the first broker must keep working")?;
    Ok(reason)
}

fn other_cluster(env: &TestEnv) -> Result<String> {
    let spec = env.on_disk()?;
    let mut running = spec.clone().with("chronik.cluster.id", "cluster-one").start()?;
    running.terminate()?;
    expect_failed_start(
        &spec.clone().with("chronik.cluster.id", "cluster-two"),
        &["cluster-one", "cluster-two"],
    )
}

/// Checks that the broker fails to start. Returns the line of its output that contains all these words.
fn expect_failed_start(spec: &Spec, words: &[&str]) -> Result<String> {
    let mut running = spec.spawn()?;
    running.limit = TIMEOUT;
    let status = running.wait_exit()?;
    let output = running.output();
    ensure!(!status.success(), "the broker ended with {status}, not with an error:\n{output}");
    ensure!(!output.contains("panicked"), "the broker panicked:\n{output}");
    let line = output.lines().find(|line| words.iter().all(|word| line.contains(word)));
    match line {
        Some(line) => Ok(line.trim().to_owned()),
        None => bail!("no line contains {words:?}:\n{output}"),
    }
}

fn unfinished_requests(env: &TestEnv) -> Result<String> {
    let spec = env.on_disk()?;
    let mut running = spec.start()?;
    produce_one(env, &spec)?;
    let mut random = Seed::new(env.seed).fork(500);
    let mut unfinished = Vec::new();
    for _ in 0..500 {
        let mut stream = TcpStream::connect(spec.address())?;
        stream.write_all(&(90u32 << 20).to_be_bytes())?;
        // The start of a valid Produce request, version 9.
        let mut bytes = [0; 1024];
        random.fill(&mut bytes);
        bytes[..4].copy_from_slice(&[0, 0, 0, 9]);
        // The broker may close such a connection.
        let _ = stream.write_all(&bytes);
        unfinished.push(stream);
    }
    produce_one(env, &spec).context("during 500 unfinished requests")?;
    let resident = chronik_rig::process::resident_bytes(running.pid())?;
    ensure!(resident < RESIDENT_MAX, "{} MiB resident", resident / MIB);
    running.check_alive()?;
    drop(unfinished);
    produce_one(env, &spec).context("after the unfinished requests")?;
    Ok(format!("{} MiB resident", resident / MIB))
}

fn garbage(env: &TestEnv) -> Result<String> {
    let spec = env.on_disk()?;
    let mut running = spec.start()?;
    let mut random = Seed::new(env.seed).fork(501);
    let mut frames = 0;
    // Invalid frame lengths: the connection must be closed at once.
    for length in [-1i32, i32::MIN, i32::MAX, 0, 1, 3, 104_857_601] {
        let mut stream = TcpStream::connect(spec.address())?;
        let _ = stream.write_all(&length.to_be_bytes());
        let _ = stream.write_all(&[0; 3]);
        wait_closed(stream).with_context(|| format!("a frame of length {length}"))?;
        frames += 1;
    }
    // Random frames, some with a plausible header, some cut off by the end of the connection.
    for _ in 0..400 {
        let mut bytes = vec![0; random.between(4, 3000) as usize];
        random.fill(&mut bytes);
        if random.one_in(2) {
            bytes[0] = 0;
            bytes[1] = random.below(90) as u8;
            bytes[2] = 0;
            bytes[3] = random.below(18) as u8;
        }
        let claimed = bytes.len() + if random.one_in(3) { 7 } else { 0 };
        let mut stream = TcpStream::connect(spec.address())?;
        let _ = stream.write_all(&(claimed as u32).to_be_bytes());
        let _ = stream.write_all(&bytes);
        frames += 1;
    }
    produce_one(env, &spec)?;
    running.check_alive()?;
    ensure!(!running.output().contains("panicked"), "the broker panicked:\n{}", running.tail());
    Ok(format!("{frames} frames"))
}

fn stalled_frame(env: &TestEnv) -> Result<String> {
    let spec = env.on_disk()?.with("chronik.connection.partial.frame.timeout.ms", "300");
    let running = spec.start()?;
    let mut honest = Connection::open(&spec.address())?;
    honest.partitions_with_leader("stalled")?;
    let mut stream = TcpStream::connect(spec.address())?;
    stream.write_all(&100u32.to_be_bytes())?;
    stream.write_all(&[0; 20])?;
    let since = Instant::now();
    wait_closed(stream)?;
    let after = since.elapsed();
    honest
        .partitions_with_leader("stalled")
        .context("an idle connection without a partial frame must stay")?;
    drop(running);
    Ok(format!("closed after {} ms", after.as_millis()))
}

/// Produces one record and reads it back.
fn produce_one(env: &TestEnv, spec: &Spec) -> Result<()> {
    let mut broker = Connection::open(&spec.address())?;
    broker.create_topic("one", 1, &[])?;
    wait_until("the topic has a leader", || broker.partitions_with_leader("one").is_ok_and(|n| n == 1))?;
    let record = record_for(env.seed, 0, 0);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis() as i64;
    let batch = encode(std::slice::from_ref(&record), Writer::PLAIN, now);
    let correlation = broker.send_produce(-1, vec![("one", 0, batch)])?;
    let answers = broker.receive_produce(correlation)?;
    let (_, _, produced) = answers.first().context("empty Produce response")?;
    ensure!(produced.error == 0, "Produce: error {}", produced.error);
    let read = broker.fetch("one", 0, produced.base_offset)?;
    ensure!(
        read.first().is_some_and(|batch| batch.records == [record]),
        "the record that was read back differs"
    );
    Ok(())
}

/// Waits for the other side to close, ignoring what it still sends.
fn wait_closed(mut stream: TcpStream) -> Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut sink = [0; 4096];
    loop {
        match stream.read(&mut sink) {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return Ok(()),
            Err(error) => return Err(error).context("the connection stays open"),
        }
    }
}

pub(super) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        ensure!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Runs all tests, or those whose name contains `only`. False when one failed.
pub fn run(env: &TestEnv, only: Option<&str>) -> bool {
    let mut good = true;
    for (name, test) in TESTS.iter().filter(|(name, _)| only.is_none_or(|only| name.contains(only))) {
        match test(env) {
            Ok(remark) => println!("ok      {name}: {remark}"),
            Err(error) => {
                good = false;
                println!("FAILED  {name}: {error:#}");
            }
        }
    }
    good
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_test_has_a_name_of_its_own() {
        let names: std::collections::BTreeSet<_> = TESTS.iter().map(|(name, _)| name).collect();
        assert_eq!(names.len(), TESTS.len());
    }

    #[test]
    fn waiting_for_a_close_sees_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.write_all(b"bye").unwrap();
        drop(server);
        wait_closed(client).unwrap();
    }
}
