//! Group commit: which entries are waiting, when they are written, which groups are in flight, and what is durable.
//!
//! The device paces the log: a group is written as soon as the device has a free slot and a policy says that an entry
//! is due; entries that arrive while the device is busy form the next group. Groups may complete out of order, but
//! are reported durable in the order of their positions only.
//!
//! Each group's header records the position that was durable when the group was formed. A *seal* is a group without
//! entries, which an idle log writes only to record that its last entries are durable.
//!
//! ```text
//! durable <= next position;  in flight: durable..next, without gaps;  recorded <= durable
//! ```

use std::collections::VecDeque;

use chronik_base_protocol::ids::WalPosition;

use super::format::{
    BLOCK, Entry, EntryKind, FILE_HEADER_LEN, FileHeader, GROUP_HEADER_LEN, GroupBuffer, ITEM_LEN, Item,
    Layout, round_up,
};
use super::queue::{Queue, Waiting};
use crate::flow::SMALL_GROUP_BYTES;
use crate::flow::adaptive::{Adaptive, Delay, Flushed, Queued};
use crate::flow::policy::{GroupPolicy, Pending, policy_of};
use crate::flow::profile::{PolicyKind, WalProfile};

/// The largest entry body: the format has 32 bits for the length of a group. A file is made as large as it needs.
pub const ENTRY_BYTES_MAX: u64 = u32::MAX as u64 / 2;

/// The largest entry body that fits into an empty file of this length.
pub fn max_entry_bytes(file_bytes: u64) -> u64 {
    let overhead = (2 * (GROUP_HEADER_LEN + ITEM_LEN) + BLOCK) as u64;
    FileHeader::capacity(file_bytes).saturating_sub(overhead).min(ENTRY_BYTES_MAX)
}

/// The file that groups are written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveFile {
    pub slot: u32,
    pub generation: u64,
    pub base: WalPosition,
    /// The length of the file, including its header.
    pub file_bytes: u64,
}

impl ActiveFile {
    fn end(&self) -> u64 {
        self.base.0 + FileHeader::capacity(self.file_bytes)
    }

    fn file_offset(&self, position: WalPosition) -> u64 {
        FILE_HEADER_LEN + (position.0 - self.base.0)
    }
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Call [`GroupCommit::take`] and write what it returns.
    Write,
    /// The next entry does not fit: create a file of the next generation at this position, make its header
    /// durable, and call [`GroupCommit::rolled`]. The file needs at least this length.
    Roll { base: WalPosition, min_file_bytes: u64 },
    /// Wait until this time (microseconds), or until an entry arrives or a write completes.
    Wait { until_us: Option<u64> },
}

/// A group ready for the device.
#[derive(Debug)]
pub struct Submission<B> {
    pub sequence: u64,
    pub slot: u32,
    pub file_offset: u64,
    pub len: usize,
    /// Whether the last groups have each had one small entry, for which no other one has waited.
    pub has_lone_producer: bool,
    pub buf: B,
}

/// A durable run, with the client that waits for it.
#[derive(Debug)]
pub struct DoneRun<C> {
    pub item: Item,
    /// The position of the run's bytes in the log.
    pub position: WalPosition,
    pub client: C,
}

/// A group that has become durable, as has everything before it.
#[derive(Debug)]
pub struct Done<C, B> {
    pub position: WalPosition,
    pub end: WalPosition,
    pub runs: Vec<DoneRun<C>>,
    pub buf: B,
    /// Records and body bytes per profile index.
    pub tallies: Vec<Tally>,
    pub padding: usize,
    /// From the arrival of the group's oldest entry to its submission, in microseconds.
    pub queued_us: u64,
    /// From submission to completion, in microseconds.
    pub flush_us: u64,
    /// The time of the completion, in microseconds.
    pub written_us: u64,
    /// Why the adaptive policy has kept it open.
    pub delay: Option<Delay>,
    pub is_seal: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub profile: usize,
    pub entries: u64,
    pub records: u64,
    pub bytes: u64,
    /// The part of `records` and `bytes` that [is from leaders](Entry::is_from_leader) on other brokers.
    pub records_from_leaders: u64,
    pub bytes_from_leaders: u64,
}

impl Tally {
    fn add<C>(&mut self, entry: &Entry<C>) {
        let records = u64::from(entry.records);
        let bytes = entry.body.len() as u64;
        self.entries += 1;
        self.records += records;
        self.bytes += bytes;
        if entry.is_from_leader {
            self.records_from_leaders += records;
            self.bytes_from_leaders += bytes;
        }
    }
}

/// The totals of the entries that were taken for a group.
struct Dequeued {
    tallies: Vec<Tally>,
    bytes: u64,
    /// When the oldest one arrived.
    oldest_us: u64,
}

struct InFlight<C, B> {
    sequence: u64,
    position: WalPosition,
    end: WalPosition,
    runs: Vec<DoneRun<C>>,
    tallies: Vec<Tally>,
    padding: usize,
    queued_us: u64,
    submitted_us: u64,
    delay: Option<Delay>,
    is_seal: bool,
    done: Option<(B, u64)>,
}

struct Lane {
    limits: WalProfile,
    policy: Box<dyn GroupPolicy>,
    pending: Pending,
    oldest_us: Option<u64>,
}

/// See the module documentation. `C` identifies the client that waits for an entry, `B` is a group's buffer.
pub struct GroupCommit<C, B> {
    queue: Queue<C>,
    lanes: Vec<Lane>,
    /// The entries of the group that is being formed, and their layout. Both are kept for their memory.
    forming: Vec<Entry<C>>,
    layout: Layout,
    in_flight: VecDeque<InFlight<C, B>>,
    max_in_flight: usize,
    /// Whether the adaptive policy may use fewer groups in flight than `max_in_flight`.
    saves_operations: bool,
    /// See [`Sizes::group_bytes`](crate::flow::sizes::Sizes::group_bytes).
    group_bytes_max: u64,
    /// See [`Sizes::in_flight_bytes`](crate::flow::sizes::Sizes::in_flight_bytes).
    in_flight_bytes_max: u64,
    /// The entries at the front of the queue that only `group_bytes_max` has kept out of a group. They stay due.
    left_over: usize,
    /// The waiting entries for runs that are in their segments already. They are due at once: gathering saves no bytes.
    segment_appends: usize,
    file: ActiveFile,
    next: WalPosition,
    durable: WalPosition,
    /// The newest durable position recorded in a group or file header that has been submitted.
    recorded: WalPosition,
    /// The end of the last group with entries.
    data_end: WalPosition,
    sequence: u64,
    adaptive: Adaptive,
    workers_are_busy: bool,
    delay: Option<Delay>,
    /// The first [`GroupCommit::delay`] of the next group.
    first_delay: Option<Delay>,
    /// The groups since the last one that was large, or shared the log with other entries.
    lone_groups: u32,
    idle_since_us: u64,
    failed: bool,
}

/// An idle log records its durable position after this time.
pub const SEAL_AFTER_US: u64 = 10_000;

/// A producer is alone after this many groups of up to [`LONE_BYTES_MAX`]. Among several producers, some groups have
/// one entry, too.
const LONE_GROUPS_MIN: u32 = 16;
const LONE_BYTES_MAX: u64 = 32 << 10;

impl<C: Clone, B> GroupCommit<C, B> {
    /// An empty log that continues at the base of `file`, whose header must be durable.
    pub fn new(file: ActiveFile, profiles: &[WalProfile], max_in_flight: usize, now_us: u64) -> Self {
        let mut this = GroupCommit {
            queue: Queue::new(),
            lanes: Vec::new(),
            forming: Vec::new(),
            layout: Layout::default(),
            in_flight: VecDeque::new(),
            max_in_flight: max_in_flight.max(1),
            saves_operations: false,
            group_bytes_max: u64::MAX,
            in_flight_bytes_max: u64::MAX,
            left_over: 0,
            segment_appends: 0,
            file,
            next: file.base,
            durable: file.base,
            recorded: file.base,
            data_end: file.base,
            sequence: 0,
            adaptive: Adaptive::default(),
            workers_are_busy: false,
            delay: None,
            first_delay: None,
            lone_groups: LONE_GROUPS_MIN,
            idle_since_us: now_us,
            failed: false,
        };
        this.set_profiles(profiles);
        this
    }

    /// Replaces the profiles. Indexes keep their meaning, and the new profiles apply to entries that are already
    /// waiting.
    pub fn set_profiles(&mut self, profiles: &[WalProfile]) {
        for (n, profile) in profiles.iter().enumerate() {
            match self.lanes.get_mut(n) {
                Some(lane) => {
                    lane.policy = policy_of(profile);
                    lane.limits = profile.clone();
                }
                None => self.lanes.push(Lane {
                    limits: profile.clone(),
                    policy: policy_of(profile),
                    pending: Pending::default(),
                    oldest_us: None,
                }),
            }
        }
    }

    /// Changes how many groups may be in flight. Those that are already in flight are not affected.
    pub fn set_max_in_flight(&mut self, max_in_flight: usize) {
        self.max_in_flight = max_in_flight.max(1);
    }

    /// Lets the adaptive policy leave slots unused: see [`Delay::Operations`].
    pub fn save_operations(&mut self) {
        self.saves_operations = true;
    }

    /// Limits the bytes of all profiles in a group; a larger entry forms a group of its own. The entries of busy topics wait while
    /// the groups in flight have `in_flight_bytes`.
    pub fn set_limits(&mut self, group_bytes: u64, in_flight_bytes: u64) {
        self.group_bytes_max = group_bytes;
        self.in_flight_bytes_max = in_flight_bytes;
    }

    /// Whether the next group may have entries of busy topics. If not, the free slots are for quiet ones.
    fn takes_busy(&self) -> bool {
        self.next.0 - self.durable.0 < self.in_flight_bytes_max
    }

    /// Whether none of the threads that submit entries is idle.
    pub fn set_workers_busy(&mut self, are_busy: bool) {
        self.workers_are_busy = are_busy;
    }

    pub fn durable(&self) -> WalPosition {
        self.durable
    }

    pub fn next_position(&self) -> WalPosition {
        self.next
    }

    pub fn file(&self) -> ActiveFile {
        self.file
    }

    /// The number of groups being written.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub fn has_free_slot(&self) -> bool {
        self.in_flight.len() < self.max_in_flight
    }

    /// The number of entries waiting for a group.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Whether entries wait for each other's flushes.
    pub fn is_contended(&self) -> bool {
        !self.in_flight.is_empty() || !self.queue.is_empty() || self.adaptive.is_contended()
    }

    /// Adds an entry. Its body must not exceed [`ENTRY_BYTES_MAX`].
    pub fn push(&mut self, mut entry: Entry<C>, now_us: u64) {
        if entry.profile >= self.lanes.len() {
            entry.profile = 0;
        }
        let lane = &mut self.lanes[entry.profile];
        lane.pending.waiting_records += u64::from(entry.records);
        lane.pending.waiting_bytes += entry.body.len() as u64;
        lane.oldest_us.get_or_insert(now_us);
        self.adaptive.arrived(now_us);
        self.segment_appends += usize::from(entry.kind == EntryKind::SegmentAppend);
        self.queue.push(Waiting { entry, arrived_us: now_us });
    }

    /// What to do now. With `stopping`, waiting entries and the durable position are written at once.
    pub fn poll(&mut self, now_us: u64, stopping: bool) -> Step {
        self.delay = None;
        if self.failed || !self.has_free_slot() {
            return Step::Wait { until_us: None };
        }
        let Some(first) = self.queue.front(self.takes_busy()) else {
            return self.poll_seal(now_us, stopping);
        };

        // The adaptive policy may keep the group open for entries that it expects soon.
        let queued = Queued {
            entries: self.queue.len() as u64,
            bytes: self.waiting_bytes(),
            oldest_us: first.arrived_us,
            may_save_operation: self.may_save_operation(),
        };
        let open =
            self.adaptive_profile().and_then(|_| self.adaptive.delay(queued, self.workers_are_busy, now_us));
        let open_until_us = open.map_or(0, |(until_us, _)| until_us);

        // The group is due as soon as the policy of any profile with waiting entries says so.
        let due_us = self
            .lanes
            .iter()
            .filter_map(|lane| {
                let pending = Pending { open_until_us, ..lane.pending };
                Some(lane.policy.due_us(lane.oldest_us?, &pending))
            })
            .min()
            .unwrap_or(now_us);
        if due_us > now_us && self.left_over == 0 && self.segment_appends == 0 && !stopping {
            self.delay = open.map(|(_, delay)| delay);
            self.first_delay = self.first_delay.or(self.delay);
            return Step::Wait { until_us: Some(due_us) };
        }

        self.write_if_it_fits(group_bound(1, first.entry.body.len() as u64))
    }

    /// Nobody waits for a seal, and a profile that has filled a group gains nothing by waiting.
    fn may_save_operation(&self) -> bool {
        let has_room = |Lane { pending, limits, .. }: &Lane| {
            pending.waiting_records < limits.max_group_records
                && pending.waiting_bytes < limits.max_group_bytes
        };
        self.saves_operations
            && self.in_flight.iter().any(|group| !group.is_seal)
            && self.lanes.iter().all(has_room)
    }

    /// Why the adaptive policy keeps the next group open, as of the last [`GroupCommit::poll`].
    pub fn delay(&self) -> Option<Delay> {
        self.delay
    }

    /// The index of an adaptive profile that has waiting entries.
    pub fn adaptive_profile(&self) -> Option<usize> {
        self.lanes
            .iter()
            .position(|lane| lane.oldest_us.is_some() && lane.limits.policy == PolicyKind::Adaptive)
    }

    /// The size of the entries that wait for a group.
    pub fn waiting_bytes(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.pending.waiting_bytes).sum()
    }

    fn poll_seal(&self, now_us: u64, stopping: bool) -> Step {
        let all_durable = self.in_flight.is_empty() && self.data_end <= self.durable;
        if !all_durable || self.data_end <= self.recorded {
            return Step::Wait { until_us: None };
        }
        let due_us = self.idle_since_us + SEAL_AFTER_US;
        if due_us > now_us && !stopping {
            return Step::Wait { until_us: Some(due_us) };
        }
        self.write_if_it_fits(BLOCK as u64)
    }

    fn write_if_it_fits(&self, group_bytes: u64) -> Step {
        if self.next.0 + group_bytes > self.file.end() {
            return Step::Roll { base: self.next, min_file_bytes: FILE_HEADER_LEN + group_bytes };
        }
        Step::Write
    }

    /// The header of the new file is durable. It contains `recorded` as the durable position.
    pub fn rolled(&mut self, file: ActiveFile, recorded: WalPosition) {
        assert_eq!(file.base, self.next, "the next WAL file must begin where the log ends");
        assert!(recorded <= self.durable, "a WAL file must not record a position that is not durable");
        self.file = file;
        self.recorded = self.recorded.max(recorded);
    }

    /// Forms the next group from the front of the queue, up to the profiles' limits and the space
    /// left in the file; or a seal when nothing is waiting. Call it only when [`GroupCommit::poll`] returned
    /// [`Step::Write`]. `alloc` returns an empty buffer of a capacity.
    pub fn take<A: GroupBuffer>(&mut self, now_us: u64, alloc: impl FnOnce(usize) -> A) -> Submission<A> {
        let mut entries = std::mem::take(&mut self.forming);
        let Dequeued { tallies, bytes, oldest_us } = self.dequeue(&mut entries, now_us);
        let is_seal = entries.is_empty();
        // A series of small groups for which no other entry waits indicates a single producer (`has_lone_producer`).
        let is_lone = entries.len() <= 1 && bytes <= LONE_BYTES_MAX && !self.is_contended();
        self.lone_groups = if is_lone { self.lone_groups.saturating_add(1) } else { 0 };

        let layout = &mut self.layout;
        layout.plan(&entries);
        let mut buf = alloc(layout.group_len);
        layout.encode(&entries, self.file.generation, self.next, self.durable, &mut buf);
        let position = self.next;
        let len = layout.group_len;
        let end = WalPosition(position.0 + len as u64);
        assert!(end.0 <= self.file.end(), "a commit group must fit into its WAL file");
        assert!(self.durable <= position && position < end, "the positions of the WAL must only grow");
        let padding = layout.padding();
        let runs = runs_of(layout, &entries, position);

        // The bodies are in `buf` now. Only the list's memory is kept, for the next group.
        entries.clear();
        self.forming = entries;

        self.sequence += 1;
        self.in_flight.push_back(InFlight {
            sequence: self.sequence,
            position,
            end,
            runs,
            tallies,
            padding,
            queued_us: now_us.saturating_sub(oldest_us),
            submitted_us: now_us,
            delay: self.first_delay.take(),
            is_seal,
            done: None,
        });

        self.next = end;
        // The group's header has the durable position, so the entries before that position need no seal any more. A seal
        // is a group without entries, which is written only to record that position.
        self.recorded = self.durable;
        if !is_seal {
            self.data_end = end;
            self.adaptive.taken(now_us);
        }

        Submission {
            sequence: self.sequence,
            slot: self.file.slot,
            file_offset: self.file.file_offset(position),
            len,
            has_lone_producer: self.lone_groups >= LONE_GROUPS_MIN,
            buf,
        }
    }

    /// Moves as many entries from the front of the queue to `entries` as one group may have.
    fn dequeue(&mut self, entries: &mut Vec<Entry<C>>, now_us: u64) -> Dequeued {
        let space_left = self.file.end() - self.next.0;
        let mut tallies: Vec<Tally> = Vec::with_capacity(1);
        let mut bytes = 0;
        let mut oldest_us = now_us;
        let takes_busy = self.takes_busy();
        while let Some(waiting) = self.queue.front(takes_busy) {
            let len = waiting.entry.body.len() as u64;
            let records = u64::from(waiting.entry.records);
            let profile = waiting.entry.profile;
            let tally = tally_of(&mut tallies, profile);

            // Each profile limits its own entries. An entry larger than a limit forms a group of its own.
            let limits = &self.lanes[profile].limits;
            let exceeds_limit = tally.records + records > limits.max_group_records
                || tally.bytes + len > limits.max_group_bytes;
            let exceeds_file = group_bound(entries.len() as u64 + 1, bytes + len) > space_left;
            if (exceeds_limit && tally.entries > 0) || exceeds_file {
                break;
            }
            if bytes + len > self.group_bytes_max && !entries.is_empty() {
                self.left_over = self.queue.len();
                break;
            }

            tally.add(&waiting.entry);
            bytes += len;
            self.left_over = self.left_over.saturating_sub(1);
            let Some(waiting) = self.queue.pop() else { break };
            self.segment_appends -= usize::from(waiting.entry.kind == EntryKind::SegmentAppend);
            oldest_us = oldest_us.min(waiting.arrived_us);
            entries.push(waiting.entry);
        }

        // The entry that did not fit may have been the first of its profile.
        tallies.retain(|tally| tally.entries > 0);
        self.forget_waiting(&tallies);
        Dequeued { tallies, bytes, oldest_us }
    }

    /// The runs of the group that was formed last, and that is not durable yet.
    pub fn newest_runs(&self) -> &[DoneRun<C>] {
        self.in_flight.back().map_or(&[], |group| &group.runs)
    }

    fn forget_waiting(&mut self, taken: &[Tally]) {
        for tally in taken {
            let lane = &mut self.lanes[tally.profile];
            lane.pending.waiting_records = lane.pending.waiting_records.saturating_sub(tally.records);
            lane.pending.waiting_bytes = lane.pending.waiting_bytes.saturating_sub(tally.bytes);
            lane.oldest_us = None;
        }
        if !self.queue.is_empty() {
            for lane in &mut self.lanes {
                lane.oldest_us = None;
            }
            for Waiting { entry, arrived_us } in self.queue.iter() {
                let oldest_us = self.lanes[entry.profile].oldest_us.get_or_insert(*arrived_us);
                *oldest_us = (*oldest_us).min(*arrived_us);
            }
        }
    }

    /// A group has been written and flushed. Returns the groups that are durable now, in log order.
    pub fn written(&mut self, sequence: u64, buf: B, now_us: u64) -> Vec<Done<C, B>> {
        if let Some(group) = self.in_flight.iter_mut().find(|g| g.sequence == sequence) {
            group.done = Some((buf, now_us));
        }
        let mut durable = Vec::new();
        if self.failed {
            return durable; // Nothing is acknowledged after a failed write or flush (ARCHITECTURE.md, invariant 12).
        }

        // A group that has overtaken an earlier one waits for it: recovery would stop at the hole.
        while let Some(group) = self.in_flight.pop_front_if(|g| g.done.is_some()) {
            let Some((buf, done_us)) = group.done else { break };
            let flush_us = done_us.saturating_sub(group.submitted_us);
            if !group.is_seal {
                let entries = group.tallies.iter().map(|tally| tally.entries).sum();
                let is_small = group.end.0 - group.position.0 < SMALL_GROUP_BYTES;
                let is_saving = self.saves_operations && self.adaptive.has_few_operations();
                let is_serial =
                    self.max_in_flight == 1 || (is_saving && is_small && self.in_flight.is_empty());
                self.adaptive
                    .flushed(Flushed { entries, flush_us, at_us: now_us, is_serial }, !self.queue.is_empty());
            }

            assert_eq!(
                group.position, self.durable,
                "commit groups must become durable in order, without gaps"
            );
            assert!(group.end <= self.next, "only what was submitted can become durable");
            self.durable = group.end;
            durable.push(Done {
                position: group.position,
                end: group.end,
                runs: group.runs,
                buf,
                tallies: group.tallies,
                padding: group.padding,
                queued_us: group.queued_us,
                flush_us,
                written_us: done_us,
                delay: group.delay,
                is_seal: group.is_seal,
            });
        }

        // The log is idle from now on. A seal is due if it stays so for `SEAL_AFTER_US`.
        if self.in_flight.is_empty() {
            self.idle_since_us = now_us;
        }
        durable
    }

    /// A write or flush has failed: nothing is written or acknowledged from now on (invariant 12). Returns all
    /// waiting clients.
    pub fn fail(&mut self) -> Vec<C> {
        self.failed = true;
        let in_flight = self.in_flight.drain(..).flat_map(|g| g.runs.into_iter().map(|r| r.client));
        in_flight.chain(self.queue.drain().map(|w| w.entry.client)).collect()
    }

    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Whether nothing is waiting or in flight, and the durable position is recorded on disk.
    pub fn is_settled(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_empty() && self.data_end <= self.recorded
    }
}

#[cfg(test)]
impl<C, B> GroupCommit<C, B> {
    /// Assigns the newest waiting entry to another profile.
    pub(super) fn queue_profile_for_test(&mut self, profile: usize) {
        if let Some(waiting) = self.queue.back_mut() {
            waiting.entry.profile = profile;
            self.lanes[profile].oldest_us = Some(waiting.arrived_us);
        }
    }
}

/// The tally of a profile, which is added if there is none yet.
#[inline]
fn tally_of(tallies: &mut Vec<Tally>, profile: usize) -> &mut Tally {
    let at = tallies.iter().position(|tally| tally.profile == profile).unwrap_or_else(|| {
        tallies.push(Tally { profile, ..Tally::default() });
        tallies.len() - 1
    });
    &mut tallies[at]
}

/// The runs of the group at `position`, each with the client of its first entry.
fn runs_of<C: Clone>(layout: &Layout, entries: &[Entry<C>], position: WalPosition) -> Vec<DoneRun<C>> {
    let runs = layout.items.iter().zip(&layout.ends).map(|(item, (first, _))| DoneRun {
        item: *item,
        position: WalPosition(position.0 + u64::from(item.body_at)),
        client: entries[*first].client.clone(),
    });
    runs.collect()
}

/// An upper bound for the length of a group with this many entries and body bytes.
fn group_bound(entries: u64, bytes: u64) -> u64 {
    round_up((bytes + entries * 2 * ITEM_LEN as u64) as usize + 2 * GROUP_HEADER_LEN) as u64
}
