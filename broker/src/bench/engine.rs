//! The event loop of the load generator: a single thread with epoll, and one frame that is patched for every request. Since
//! it usually runs on the same machine as the broker, it must use little CPU time: each request takes one write, one read
//! and a checksum, and no allocation.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail};
use chronik_client::Acks;
use rustix::event::{Timespec, epoll};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

use super::dial::Dialer;
use super::frame::{Frames, Layout, Request};
use super::ledger::Ledger;
use super::plan::Plan;
use super::producer::{self, Pending, Producer};
use super::response::{self, ProduceResult};
use super::stats::{Second, Stats, cpu_time};

/// The parameters of the load.
#[derive(Debug, Clone)]
pub struct Load {
    /// The number of producers, each with its own connection.
    pub producers: u32,
    /// If several threads share a load: the number of producers on the threads before this one.
    pub producers_before: u32,
    /// The maximum number of unanswered requests per producer.
    pub in_flight: u32,
    /// The size of each record's value, in bytes.
    pub record_bytes: usize,
    /// The number of records in each request.
    pub records_per_batch: u32,
    /// The acknowledgements to wait for.
    pub acks: Acks,
    /// The duration of the load before the measurement.
    pub warmup: Duration,
    /// The duration of the measurement.
    pub duration: Duration,
    /// The total number of records per second; `None` to send as fast as responses arrive.
    pub rate: Option<u64>,
    /// With a fixed rate: how many requests that are due may be sent as one.
    pub accumulate: u32,
    /// The seed for the contents of the records.
    pub seed: u64,
    /// Whether to record every acknowledgement, for verification.
    pub keep_ledger: bool,
}

impl Load {
    /// With a fixed rate: the time between two requests, in nanoseconds.
    fn interval_ns(&self) -> Option<f64> {
        self.rate.map(|rate| 1e9 * f64::from(self.records_per_batch) / rate.max(1) as f64)
    }

    /// With a fixed rate: when a producer's request is due, in nanoseconds after the start. The producers take turns.
    pub(super) fn due_ns(&self, producer: u32, request: u32) -> Option<u64> {
        let place = u64::from(request) * u64::from(self.producers) + u64::from(producer);
        Some((place as f64 * self.interval_ns()?) as u64)
    }
}

/// If a request has no response after this time, its connection is closed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the last responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between attempts to reconnect.
const RECONNECT_EVERY: Duration = Duration::from_millis(100);
/// The time limit for the first connection of each producer. Many at once overflow the backlog of a listener (50 in Kafka),
/// and the kernel retries only after one second, then after two.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for reconnecting, which blocks the other producers.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The run is aborted if no server accepts a connection for this long.
const ABORT_AFTER: Duration = Duration::from_secs(30);
/// The maximum time between two checks of the clock.
const TICK_NS: i64 = 50_000_000;
/// Kafka's DUPLICATE_SEQUENCE_NUMBER: the records were stored before, but their offset is no longer known.
const DUPLICATE: i16 = 46;
/// The epoll tag of the timer. The tag of a producer is its number.
const TIMER: u64 = u64::MAX;

/// Why a connection is closed.
enum Disconnect {
    /// The broker rejected a batch of an idempotent producer. It would also reject the following ones because of their
    /// sequence numbers, so all of them are sent again in order.
    Refused,
    /// The connection failed, or received an invalid response.
    Broken(io::Error),
}

impl From<io::Error> for Disconnect {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

const SECOND_NS: u64 = 1_000_000_000;

/// Whether answered requests are replaced by new ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Sending,
    /// The run is over, and only waits for the last responses.
    Draining,
}

/// The load generator of one run.
pub struct Engine<'a> {
    plan: &'a Plan,
    load: &'a Load,
    dialer: Dialer<'a>,
    frames: Frames<'a>,
    poll: OwnedFd,
    producers: Vec<Producer>,
    stats: Stats,
    ledger: Ledger,
    begun: Instant,
    begun_wall_ms: i64,
    /// With a fixed rate: the time between two requests in nanoseconds, and the number of requests that are due.
    interval_ns: Option<f64>,
    released: u64,
}

/// The results of a run.
pub struct Outcome {
    /// The measurements.
    pub stats: Stats,
    /// The outcome of every request; empty if it was not recorded.
    pub ledger: Ledger,
    /// The duration of the measurement.
    pub elapsed: Duration,
}

impl<'a> Engine<'a> {
    /// Connects all producers.
    ///
    /// # Errors
    /// When a connection cannot be made.
    pub fn new(plan: &'a Plan, load: &'a Load, dialer: Dialer<'a>) -> Result<Self> {
        let layout = Layout {
            version: plan.version,
            topic: &plan.topic,
            topic_id: plan.topic_id,
            acks: load.acks,
            record_bytes: load.record_bytes,
            records_per_batch: load.records_per_batch,
            seed: load.seed,
        };
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mut engine = Self {
            plan,
            load,
            dialer,
            frames: Frames::new(layout),
            poll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            producers: Vec::new(),
            stats: Stats::new(),
            ledger: Ledger::new(if load.keep_ledger { load.producers as usize } else { 0 }),
            begun: Instant::now(),
            begun_wall_ms: now.as_millis() as i64,
            interval_ns: load.interval_ns(),
            released: 0,
        };

        engine.producers = producer::create_all(plan, load);
        for index in 0..engine.producers.len() {
            let address = engine.producers[index].address.clone();
            engine.connect(index, CONNECT_TIMEOUT).with_context(|| format!("cannot connect to {address}"))?;
        }

        // The time for connecting is not part of the run.
        engine.begun = Instant::now();
        Ok(engine)
    }

    /// The start of the load.
    pub(super) fn begun(&self) -> Instant {
        self.begun
    }

    /// Runs the load, and calls `on_second` with the measurements of each second.
    ///
    /// # Errors
    /// When no server accepts connections any more, or epoll fails.
    pub fn run(mut self, mut on_second: impl FnMut(&Second)) -> Result<Outcome> {
        // All points in time here are nanoseconds since the start of the run.
        let measured_from = self.load.warmup.as_nanos() as u64;
        let ends = measured_from + self.load.duration.as_nanos() as u64;

        // With a fixed rate, the timer wakes the loop when the next request is due.
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        epoll::add(&self.poll, &timer, epoll::EventData::new_u64(TIMER), epoll::EventFlags::IN)?;
        let mut events = Vec::with_capacity(self.producers.len() + 1);
        let mut next_second = SECOND_NS;
        let mut next_connection_check = 0;
        let mut last_connected = 0;
        let mut cpu_from = Duration::ZERO;
        let mut measuring = false;

        // Without a rate, each response makes room for the next request, so the pipelines are filled once.
        if self.interval_ns.is_none() {
            for index in 0..self.producers.len() {
                self.fill_pipeline(index, Phase::Sending);
            }
        }

        loop {
            let now = self.now_ns();
            if !measuring && now >= measured_from {
                cpu_from = cpu_time();
                measuring = true;
            }
            if now >= ends {
                break;
            }

            self.release(now, &timer)?;
            self.handle_events(&mut events, measured_from, ends, Phase::Sending)?;
            let now = self.now_ns();

            if now >= next_second {
                on_second(&self.end_second(next_second, now, measured_from, ends));
                next_second += SECOND_NS;
            }

            if now >= next_connection_check {
                next_connection_check = now + RECONNECT_EVERY.as_nanos() as u64;
                if self.check_connections(now) {
                    last_connected = now;
                } else if now - last_connected > ABORT_AFTER.as_nanos() as u64 {
                    bail!("no server has accepted a connection for {} s", ABORT_AFTER.as_secs());
                }
            }
        }

        self.stats.cpu = cpu_time().saturating_sub(cpu_from);
        self.drain(&mut events, measured_from, ends)?;
        Ok(Outcome { stats: self.stats, ledger: self.ledger, elapsed: self.load.duration })
    }

    /// Takes the measurements of the second that has ended at `second_end`. Only whole seconds of the measurement are
    /// kept for the report.
    fn end_second(&mut self, second_end: u64, now: u64, measured_from: u64, ends: u64) -> Second {
        let second =
            self.stats.take_second(second_end / SECOND_NS, now < measured_from, self.load.records_per_batch);
        if second_end >= measured_from + SECOND_NS && second_end <= ends {
            self.stats.records_by_second.push(second.records);
        }
        second
    }

    /// Waits for the last responses.
    fn drain(&mut self, events: &mut Vec<epoll::Event>, measured_from: u64, ends: u64) -> Result<()> {
        let deadline = self.now_ns() + DRAIN_TIMEOUT.as_nanos() as u64;
        while self.producers.iter().any(Producer::is_busy) && self.now_ns() < deadline {
            self.handle_events(events, measured_from, ends, Phase::Draining)?;
            if self.producers.iter().any(|producer| producer.wire.is_none() && producer.is_busy()) {
                self.check_connections(self.now_ns());
            }
        }
        if self.load.acks != Acks::None {
            let left: usize = self.producers.iter().map(|producer| producer.pending.len()).sum();
            self.stats.failed("unanswered", left as u64);
        }
        Ok(())
    }

    /// Waits for events, and handles them.
    fn handle_events(
        &mut self,
        events: &mut Vec<epoll::Event>,
        measured_from: u64,
        ends: u64,
        phase: Phase,
    ) -> Result<()> {
        events.clear();
        let tick = Timespec { tv_sec: 0, tv_nsec: TICK_NS };
        match epoll::wait(&self.poll, rustix::buffer::spare_capacity(events), Some(&tick)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("epoll_wait"),
        }

        for event in events.iter() {
            let flags = event.flags;
            let tag = event.data.u64();
            if tag == TIMER {
                // The timer only has to wake the loop. `release` arms it again.
                continue;
            }
            let index = tag as usize;
            if let Err(error) = self.ready(index, flags, measured_from, ends) {
                self.lost(index, &error);
            }
            self.fill_pipeline(index, phase);
        }
        Ok(())
    }

    /// Handles an event of a producer's socket.
    fn ready(
        &mut self,
        index: usize,
        flags: epoll::EventFlags,
        measured_from: u64,
        ends: u64,
    ) -> Result<(), Disconnect> {
        let producer = &mut self.producers[index];
        let Some(wire) = &mut producer.wire else { return Ok(()) };
        if flags.contains(epoll::EventFlags::OUT) {
            wire.flush()?;
        }
        if flags.intersects(epoll::EventFlags::IN | epoll::EventFlags::HUP | epoll::EventFlags::ERR) {
            wire.receive()?;
            let now = self.begun.elapsed().as_nanos() as u64;
            while let Some(wire) = &mut self.producers[index].wire {
                let Some(frame) = wire.next_frame()? else { break };
                let result = response::read(frame, self.plan.version)
                    .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
                self.handle_result(index, &result, now, (measured_from..ends).contains(&now))?;
            }
        }
        Ok(())
    }

    /// Handles the response to the oldest unanswered request of the producer `index`. `measured` is whether it counts for
    /// the measurement. An error means that the producer's connection has to be closed.
    fn handle_result(
        &mut self,
        index: usize,
        result: &ProduceResult,
        now: u64,
        measured: bool,
    ) -> Result<(), Disconnect> {
        let producer = &mut self.producers[index];
        let entry = producer.pending.front().copied();
        let entry = entry
            .filter(|entry| entry.correlation == result.correlation)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a response out of order"))?;

        // For an idempotent producer, a duplicate is the success of an earlier attempt.
        // Only an idempotent producer has an `identity`.
        let duplicate = result.code == DUPLICATE && producer.identity.is_some();
        if result.code != 0 && !duplicate {
            self.stats.refused(result.code);
            if producer.identity.is_some() {
                // Its later requests would be out of sequence, so it sends all of them again on a new connection.
                return Err(Disconnect::Refused);
            }
            producer.pending.pop_front();
            return Ok(());
        }
        producer.pending.pop_front();

        self.stats.duplicates += u64::from(duplicate);
        // Several requests that were due may have been sent as one. With a fixed rate, the latency of each counts from when
        // it was due.
        for request in entry.request..entry.request + entry.count {
            let since_ns = self.load.due_ns(producer.number, request).unwrap_or(entry.since_ns);
            self.stats.acknowledged(now.saturating_sub(since_ns), measured);
        }

        if self.load.keep_ledger {
            // The ledger keeps the acknowledgements for verification, with offsets relative to the start of the run. The entry
            // is a single request here, because `--verify` cannot be combined with `--accumulate`.
            let start = self.plan.targets[entry.target as usize].start_offset;
            let offset = (!duplicate && result.base_offset >= 0).then(|| result.base_offset - start);
            if !self.ledger.acknowledge(producer.number, entry.request, offset) {
                self.stats.failed("acknowledged with an invalid offset", 1);
            }
        }
        Ok(())
    }

    /// Sends requests until the producer has the maximum number of unanswered ones.
    fn fill_pipeline(&mut self, index: usize, phase: Phase) {
        let open_loop = self.interval_ns.is_some();
        // With acks=0, this loop would only end when the socket is full, so limit it in favour of other producers.
        let unanswered = self.load.acks == Acks::None && !open_loop;
        let mut budget = if unanswered { self.load.in_flight } else { u32::MAX };
        while phase == Phase::Sending && budget > 0 && self.producers[index].may_send(self.load, open_loop) {
            budget -= 1;
            if let Err(error) = self.send_next(index) {
                self.lost(index, &error.into());
            }
        }
        self.watch(index);
    }

    fn send_next(&mut self, index: usize) -> io::Result<()> {
        let now = self.now_ns();
        let producer = &mut self.producers[index];
        let since_ns = self.load.due_ns(producer.number, producer.requests).unwrap_or(now);
        let overdue = producer.due.saturating_sub(producer.requests.into());
        let count = overdue.clamp(1, self.load.accumulate.into()) as u32;
        let target = producer.targets[producer.next_target];
        let sequence = producer.sequences.get_mut(producer.next_target).map_or(-1, |sequence| {
            let taken = *sequence;
            // Sequences wrap to 0 after the largest.
            *sequence = (i64::from(taken) + i64::from(self.load.records_per_batch * count))
                .rem_euclid(1 << 31) as i32;
            taken
        });
        producer.next_target = (producer.next_target + 1) % producer.targets.len();
        let request = producer.requests;
        producer.requests += count;
        if self.load.keep_ledger {
            self.ledger.open(producer.number);
        }
        let entry = Pending { correlation: 0, request, count, target, sequence, since_ns };
        self.send(index, entry, now)
    }

    fn send(&mut self, index: usize, mut entry: Pending, now: u64) -> io::Result<()> {
        let measured = self.is_measured(now);
        let producer = &mut self.producers[index];
        producer.correlation = producer.correlation.wrapping_add(1);
        entry.correlation = producer.correlation;
        let request = Request {
            correlation: entry.correlation,
            producer: producer.number,
            request: entry.request,
            partition: self.plan.targets[entry.target as usize].index,
            timestamp: self.begun_wall_ms + (now / 1_000_000) as i64,
            identity: producer.identity.map(|identity| (identity, entry.sequence)),
        };

        if self.load.acks == Acks::None {
            // There will be no response, so count the request when it is sent.
            for _ in 0..entry.count {
                self.stats.acknowledged(0, measured);
            }
        } else {
            producer.pending.push_back(entry);
        }
        match &mut producer.wire {
            Some(wire) => wire.send(self.frames.of(entry.count).patch(&request)),
            None => Ok(()),
        }
    }

    fn is_measured(&self, now: u64) -> bool {
        let from = self.load.warmup.as_nanos() as u64;
        (from..from + self.load.duration.as_nanos() as u64).contains(&now)
    }

    /// With a fixed rate: marks requests as due, and sets the timer for the next one.
    fn release(&mut self, now: u64, timer: &OwnedFd) -> Result<()> {
        let Some(interval) = self.interval_ns else { return Ok(()) };
        let due = (now as f64 / interval) as u64 + 1;
        while self.released < due {
            let index = (self.released % u64::from(self.load.producers)) as usize;
            self.producers[index].due += 1;
            self.released += 1;
            self.fill_pipeline(index, Phase::Sending);
        }
        let next = (self.released as f64 * interval) as u64;
        let wait = next.saturating_sub(self.now_ns()).max(1);
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        let value =
            Timespec { tv_sec: (wait / 1_000_000_000) as i64, tv_nsec: (wait % 1_000_000_000) as i64 };
        timerfd_settime(
            timer,
            TimerfdTimerFlags::empty(),
            &Itimerspec { it_interval: zero, it_value: value },
        )?;
        Ok(())
    }

    /// Closes a connection. An idempotent producer keeps its unanswered requests and sends them again later.
    fn lost(&mut self, index: usize, why: &Disconnect) {
        let now = self.now_ns();
        let producer = &mut self.producers[index];
        producer.wire = None;
        producer.retry_at_ns = now + RECONNECT_EVERY.as_nanos() as u64;
        if let Disconnect::Broken(error) = why {
            self.stats.failed(&format!("connection lost ({error})"), 1);
        }
        if producer.identity.is_none() {
            self.stats.failed("unanswered", producer.pending.len() as u64);
            producer.pending.clear();
        }
    }

    /// Reconnects producers, and closes connections that do not respond. Returns whether any producer is connected.
    fn check_connections(&mut self, now: u64) -> bool {
        let overdue = RESPONSE_TIMEOUT.as_nanos() as u64;
        for index in 0..self.producers.len() {
            let producer = &self.producers[index];
            if producer.wire.is_none() {
                if now >= producer.retry_at_ns && self.connect(index, RECONNECT_TIMEOUT).is_ok() {
                    self.resend(index);
                }
            } else if self.interval_ns.is_none()
                && producer.pending.front().is_some_and(|entry| now.saturating_sub(entry.since_ns) > overdue)
            {
                let late = io::Error::new(io::ErrorKind::TimedOut, "no response within 30 s");
                self.lost(index, &late.into());
            }
        }
        self.producers.iter().any(|producer| producer.wire.is_some())
    }

    fn resend(&mut self, index: usize) {
        let pending = std::mem::take(&mut self.producers[index].pending);
        let now = self.now_ns();
        self.stats.resent += pending.len() as u64;
        for entry in pending {
            if let Err(error) = self.send(index, entry, now) {
                self.lost(index, &error.into());
            }
        }
        let running = now < (self.load.warmup + self.load.duration).as_nanos() as u64;
        self.fill_pipeline(index, if running { Phase::Sending } else { Phase::Draining });
    }

    fn connect(&mut self, index: usize, within: Duration) -> io::Result<()> {
        let producer = &mut self.producers[index];
        let wire = self.dialer.connect(&producer.address, within).inspect_err(|_| {
            producer.retry_at_ns = (self.begun.elapsed() + RECONNECT_EVERY).as_nanos() as u64;
        })?;
        let tag = epoll::EventData::new_u64(index as u64);
        let writes = self.load.acks == Acks::None;
        epoll::add(&self.poll, wire.socket(), tag, interest(writes))?;
        producer.watching_writes = writes;
        producer.wire = Some(wire);
        Ok(())
    }

    /// Waits for the socket to become writable only if there are unsent bytes, or with `acks=0`, where no response would
    /// wake the producer.
    fn watch(&mut self, index: usize) {
        let producer = &mut self.producers[index];
        let Some(wire) = &producer.wire else { return };
        let wanted = wire.is_blocked() || (self.load.acks == Acks::None && self.interval_ns.is_none());
        if wanted != producer.watching_writes {
            let tag = epoll::EventData::new_u64(index as u64);
            if epoll::modify(&self.poll, wire.socket(), tag, interest(wanted)).is_ok() {
                producer.watching_writes = wanted;
            }
        }
    }

    fn now_ns(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }
}

fn interest(writes: bool) -> epoll::EventFlags {
    if writes { epoll::EventFlags::IN | epoll::EventFlags::OUT } else { epoll::EventFlags::IN }
}
