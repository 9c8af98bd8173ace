//! Rounds of load and a crash: `kill -9`, or a power cut on the fault-injecting file system.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use chronik_faultfs::mount::Mounted;
use chronik_faultfs::seed::Seed;
use chronik_faultfs::state::{CutMode, CutReport};

use crate::consumers::{Consumers, consumers};
use crate::coverage::Coverage;
use crate::journal::{Journal, Verdict};
use crate::kafka::Connection;
use crate::load::{KINDS, Producer, Signals};
use crate::log_starts::delete_at_random;
use crate::members::{Members, members};
use crate::process::{Broker, Spec};
use crate::transactors::Transactors;

/// How the broker crashes.
#[derive(Debug)]
pub enum Crash {
    /// `kill -9`: the kernel keeps what was written.
    Kill,
    /// A power cut: what was not flushed is lost. The broker's directory is on this mount.
    Power(Mounted),
}

/// The sums of a run.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub rounds: u64,
    pub acked: u64,
    pub in_doubt: u64,
    pub recovered: u64,
    pub lost: u64,
    pub duplicates: u64,
    pub wrong: u64,
    /// The longest time from the start of the process to ready.
    pub slowest_restart: Duration,
    /// Blocks that power cuts lost, kept and tore.
    pub cut: CutReport,
    pub coverage: Coverage,
}

/// Rounds beyond the requested ones, for what has not happened in those.
const EXTRA_ROUNDS_MAX: u64 = 6;
/// Unless it is set, the rounds take turns with these numbers of commit groups in flight.
const IN_FLIGHT: &str = "chronik.wal.in.flight";
const IN_FLIGHT_BY_ROUND: [&str; 4] = ["1", "4", "1", "auto"];
/// Settings with which retention and the log cleaner run all the time.
pub const FREQUENT_CLEANUP: [(&str, &str); 2] =
    [("log.retention.check.interval.ms", "100"), ("log.cleaner.backoff.ms", "100")];

/// Settings with which the larger batches of the load bypass the write-ahead log and the page cache, and the others do not.
pub const BYPASS: [(&str, &str); 3] =
    [CACHED_BYPASS[0], CACHED_BYPASS[1], ("chronik.segment.direct.writes", "always")];
/// The same through the page cache.
pub const CACHED_BYPASS: [(&str, &str); 2] =
    [("chronik.wal.bypass", "always"), ("chronik.wal.bypass.bytes", "1000")];

/// A run: one data directory through many crashes.
pub struct Run {
    spec: Spec,
    crash: Crash,
    seed: u64,
    journal: Journal,
    producers: Vec<Producer>,
    /// `None` where records are lost on purpose, since that would include committed transactions and offsets.
    coordinator_clients: Option<CoordinatorClients>,
    totals: Totals,
}

/// The clients of coordinators.
pub struct CoordinatorClients {
    pub transactors: Transactors,
    pub members: Members,
    pub consumers: Consumers,
}

impl Run {
    /// A run on an empty directory.
    ///
    /// # Errors
    /// When the directory cannot be made.
    pub fn new(mut spec: Spec, crash: Crash, seed: u64) -> Result<Self> {
        if let Crash::Kill = crash
            && spec.data_dir.exists()
        {
            std::fs::remove_dir_all(&spec.data_dir)?;
        }
        std::fs::create_dir_all(&spec.data_dir)?;
        if let Crash::Power(_) = crash {
            // The data directory counts as created long ago, so its name is durable.
            sync_dir(spec.data_dir.parent().context("a data directory at the root")?)?;
        }
        let producers = KINDS.iter().enumerate().map(|(n, kind)| Producer::new(n, *kind, seed)).collect();
        let journal = Journal::new(seed, KINDS.len());
        let coordinator_clients = (!spec.no_flush && spec.command.is_none()).then(|| CoordinatorClients {
            transactors: Transactors::new(seed),
            members: members(seed),
            consumers: consumers(seed),
        });
        if coordinator_clients.is_some() {
            // Rounds are too short for a group to wait for more members or for its next assignment.
            spec = spec
                .with("group.initial.rebalance.delay.ms", "0")
                .with("group.consumer.assignment.interval.ms", "0");
        }
        Ok(Self { spec, crash, seed, journal, producers, coordinator_clients, totals: Totals::default() })
    }

    /// What has happened so far.
    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    /// Rounds until `rounds` are done or one finds a problem. Returns the last verdict.
    ///
    /// A slow broker does less in a round, so a few more follow while something has not happened yet.
    ///
    /// # Errors
    /// When the broker does not start, does not serve, or sends responses that no correct broker sends.
    pub fn rounds(&mut self, rounds: u64) -> Result<Verdict> {
        let mut running = self.spec_for_round(0).start()?;
        running.create_topics()?;
        Transactors::create_topic(&mut Connection::open(&self.spec.address())?)?;
        let mut verdict = Verdict::default();
        for round in 0..rounds + EXTRA_ROUNDS_MAX {
            if round >= rounds && self.check_coverage(rounds).is_ok() {
                break;
            }

            let mut random = Seed::new(self.seed).fork(round);
            let line = self.load_until_crash(running, round, &mut random)?;
            running = self.restart(round + 1, &mut random)?;
            let ready = running.wait_ready()?;
            verdict = self.verify(&running)?;
            self.totals.slowest_restart = self.totals.slowest_restart.max(ready);
            println!(
                "{line}; ready after {} ms, {} records read, {} batches recovered",
                ready.as_millis(),
                verdict.read,
                verdict.recovered
            );
            for problem in &verdict.problems {
                println!("  {problem}");
            }
            if !verdict.is_good() {
                return Ok(verdict);
            }
        }
        println!("  {}", self.totals.coverage);
        self.check_coverage(rounds)?;
        Ok(verdict)
    }

    fn check_coverage(&self, rounds: u64) -> Result<()> {
        let cleans_up = self.spec.command.is_none() && !self.spec.no_flush;
        if cleans_up { self.totals.coverage.check(rounds) } else { Ok(()) }
    }

    /// In two rounds of three, retention and compaction run all the time. In the third, most records are only in the
    /// write-ahead log; and always where flushes are skipped, since segments are synced even then. In the second and third of
    /// four rounds, batches bypass the log: first with direct writes, then without.
    fn spec_for_round(&self, round: u64) -> Spec {
        let uses_segments = !self.spec.no_flush && self.spec.command.is_none();
        let mut spec = self.spec.clone();
        if uses_segments && round % 3 != 2 {
            spec = spec.with_all(&FREQUENT_CLEANUP);
        }
        match round % 4 {
            1 if uses_segments => spec = spec.with_all(&BYPASS),
            2 if uses_segments => spec = spec.with_all(&CACHED_BYPASS),
            _ => {}
        }

        if spec.settings.iter().any(|setting| setting.starts_with(IN_FLIGHT)) {
            return spec;
        }
        spec.with(IN_FLIGHT, IN_FLIGHT_BY_ROUND[round as usize % IN_FLIGHT_BY_ROUND.len()])
    }

    /// Loads the broker, and kills it at a random moment after every producer has been answered.
    fn load_until_crash(&mut self, running: Broker, round: u64, random: &mut Seed) -> Result<String> {
        let signals = Signals::default();
        let address = self.spec.address();
        let before = self.journal.acked_records();
        let delay = Duration::from_millis(random.between(50, 1500));
        let (crash, totals) = (&self.crash, &mut self.totals);
        let deletes = random.fork(round);
        let starts = &mut self.journal.starts;
        let cut = std::thread::scope(|scope| {
            // It ends when its connection fails.
            scope.spawn(|| delete_at_random(&address, starts, deletes, &signals));
            for (producer, history) in self.producers.iter_mut().zip(&mut self.journal.producers) {
                scope.spawn(|| producer.run(&address, history, &signals));
            }
            if let Some(coordinator_clients) = &mut self.coordinator_clients {
                coordinator_clients.transactors.run(scope, &address, &signals);
                coordinator_clients.members.run(scope, &address, &signals);
                coordinator_clients.consumers.run(scope, &address, &signals);
            }
            let all_run = wait_until_all_respond(&signals);
            if all_run {
                std::thread::sleep(delay);
            }
            let ended = signals.ended.load(Ordering::SeqCst);
            totals.coverage.observe(&running);
            let engine_checked = if all_run { running.check_engine() } else { Ok(()) };
            let cut = crash_broker(crash, running, random)?;
            engine_checked?;
            Ok::<_, anyhow::Error>((all_run, ended, cut))
        });
        let (all_run, ended, cut) = cut?;
        let coordinated = self.coordinator_clients.iter_mut().flat_map(|c| {
            c.transactors.violations().chain(c.members.violations()).chain(c.consumers.violations())
        });
        let producers = self.producers.iter().flat_map(|p| &p.violations);
        let violations: Vec<&String> = producers.chain(coordinated).collect();
        ensure!(violations.is_empty(), "responses that no correct broker sends: {violations:#?}");
        if !all_run {
            let ends: Vec<&String> = self.producers.iter().filter_map(|p| p.end.as_ref()).collect();
            let running = signals.running.load(Ordering::SeqCst);
            bail!("only {running} of {} producers got a response, {ended} failed: {ends:#?}", KINDS.len());
        }
        totals.rounds += 1;
        totals.acked = self.journal.acked_records();
        totals.in_doubt += self.journal.in_doubt();
        Ok(format!(
            "round {round} of seed {:#x}: {} after {} ms, {} records acknowledged, {} batches in doubt{}",
            self.seed,
            if matches!(crash, Crash::Kill) { "killed" } else { "power cut" },
            delay.as_millis(),
            totals.acked - before,
            self.journal.in_doubt(),
            add_cut(totals, cut),
        ))
    }

    /// Starts the broker again; in one round of four it crashes during recovery first.
    fn restart(&mut self, round: u64, random: &mut Seed) -> Result<Broker> {
        let spec = self.spec_for_round(round);
        if random.one_in(4) {
            let early = spec.spawn()?;
            std::thread::sleep(Duration::from_millis(random.between(1, 150)));
            let cut = crash_broker(&self.crash, early, random)?;
            add_cut(&mut self.totals, cut);
        }
        spec.spawn()
    }

    fn verify(&mut self, running: &Broker) -> Result<Verdict> {
        let mut broker = Connection::open(&self.spec.address())?;
        // A missing topic is a loss that the check reports, not an error of the test.
        if let Err(error) = running.wait_leaders(&mut broker) {
            println!("  {error:#}");
        }
        let mut verdict = self.journal.verify(&mut broker);
        self.totals.coverage.add_log_checks(&self.journal);
        if let Some(coordinator_clients) = &mut self.coordinator_clients {
            let CoordinatorClients { transactors, members, consumers } = coordinator_clients;
            transactors.verify(&mut broker, &mut verdict)?;
            members.verify(&mut broker, &mut verdict)?;
            consumers.verify(&mut broker, &mut verdict)?;
            self.totals.coverage.add_coordinator_clients(coordinator_clients);
        }
        self.totals.recovered += verdict.recovered;
        self.totals.lost += verdict.lost;
        self.totals.duplicates += verdict.duplicates;
        self.totals.wrong += verdict.wrong;
        Ok(verdict)
    }
}

/// Waits until every producer has got a response. False when that takes too long, or the broker exits.
fn wait_until_all_respond(signals: &Signals) -> bool {
    let deadline = Instant::now() + Duration::from_secs(30);
    while signals.running.load(Ordering::SeqCst) < KINDS.len() {
        if Instant::now() > deadline || signals.ended.load(Ordering::SeqCst) > 0 {
            return false;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    true
}

fn crash_broker(crash: &Crash, running: Broker, random: &mut Seed) -> Result<Option<CutReport>> {
    match crash {
        Crash::Kill => {
            drop(running);
            Ok(None)
        }
        Crash::Power(mounted) => {
            let mode = if random.one_in(2) { CutMode::Forget } else { CutMode::Mixed };
            // The power goes first: what the process still writes must not reach the disk.
            let report = mounted.state().lock().cut(mode, random.draw());
            drop(running);
            mounted.state().lock().power_on();
            Ok(Some(report))
        }
    }
}

fn add_cut(totals: &mut Totals, cut: Option<CutReport>) -> String {
    let Some(cut) = cut else { return String::new() };
    totals.cut.lost += cut.lost;
    totals.cut.kept += cut.kept;
    totals.cut.torn += cut.torn;
    totals.cut.names_lost += cut.names_lost;
    totals.cut.names_kept += cut.names_kept;
    format!(", unflushed blocks {} lost {} kept {} torn", cut.lost, cut.kept, cut.torn)
}

/// Makes the entries of a directory durable.
///
/// # Errors
/// When it cannot be opened or flushed.
pub fn sync_dir(path: &Path) -> Result<()> {
    Ok(std::fs::File::open(path)?.sync_all()?)
}
