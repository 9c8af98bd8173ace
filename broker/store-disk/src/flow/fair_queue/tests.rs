use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use chronik_base_protocol::ids::Uuid;
use chronik_logic_data::flow::estimates::{DiskEstimates, Write};
use chronik_logic_data::flow::profile::{AckMode, WalProfile, built_in};
use chronik_logic_data::flow::sizes::Sizes;

use super::*;
use crate::partition::disk::Disk;
use crate::testing::TestStorage;

const MIB: u64 = 1 << 20;

struct Rig {
    storage: TestStorage,
    disk: Arc<Disk>,
}

type Waiting<'a> = Pin<Box<dyn Future<Output = Reservation> + 'a>>;

impl Rig {
    fn new() -> Rig {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        storage.settle();
        let disk = storage.partition(id).unwrap().disk.clone();
        // The WAL resizes the queues after it has delivered a group, and would overwrite these sizes.
        disk.wal.stop();

        // Groups of 256 KiB, of which the device needs three.
        let mut estimates = DiskEstimates::default();
        estimates.wrote_group(Write { bytes: 4096, took_us: 2_000, ended_us: 2_000, is_contended: false });
        disk.flow.profiles.resize_queues(Sizes::of(&estimates, None, 1));
        Rig { storage, disk }
    }

    fn profile(&self, name: &str) -> Arc<ProfileEntry> {
        self.disk.flow.profiles.define(name, &built_in()[name].0).0
    }

    fn reserve(
        &self,
        topic: u128,
        is_quiet: bool,
        profile: &Arc<ProfileEntry>,
        records: u64,
        bytes: u64,
    ) -> Waiting<'_> {
        let topic = TopicId(Uuid::from_u128(topic));
        Box::pin(self.disk.admitting().reserve(topic, is_quiet, profile.clone(), Size { records, bytes }))
    }

    fn poll(&self, waiting: &mut Waiting<'_>) -> Option<Reservation> {
        let _in_runtime = self.storage.runtime.enter();
        match waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(reservation) => Some(reservation),
            Poll::Pending => None,
        }
    }

    /// Returns the room that a busy topic holds after some batches, and its next one, which waits.
    fn saturate(&self, profile: &Arc<ProfileEntry>) -> (Reservation, Waiting<'_>) {
        let batch = || self.reserve(1, false, profile, 1, MIB);
        drop(self.poll(&mut batch()).unwrap());
        let held = self.poll(&mut batch()).unwrap();
        let mut next = batch();
        assert!(self.poll(&mut next).is_none());
        (held, next)
    }
}

#[test]
fn a_quiet_topic_passes_a_busy_one_that_waits_for_the_device() {
    let rig = Rig::new();
    let high = rig.profile("high");
    let (held, next) = rig.saturate(&high);
    assert!(rig.disk.admitting().try_reserve(&high, Size { records: 1, bytes: 1 }).is_none(), "others wait");
    assert!(rig.poll(&mut rig.reserve(2, true, &high, 1, 300)).is_some());

    drop(held);
    drop(rig.storage.runtime.block_on(next));
    assert_eq!((high.queue.held(), rig.disk.flow.queue.held()), ((0, 0), (0, 0)));
    assert!(rig.disk.metrics.saturation.waited_for_wal.get() > 0.0);
}

#[test]
fn a_quiet_topic_passes_a_busy_one_that_waits_at_the_brake() {
    let rig = Rig::new();
    let high = rig.profile("high");
    drop(rig.saturate(&high));
    rig.disk.flow.brake.fix_at(Some(1.0));
    drop(rig.poll(&mut rig.reserve(1, false, &high, 1, MIB)).unwrap());

    let mut braked = rig.reserve(1, false, &high, 1, MIB);
    assert!(rig.poll(&mut braked).is_none());
    assert_eq!(high.queue.held(), (0, 0), "whoever waits holds no room");
    assert!(rig.poll(&mut rig.reserve(2, true, &high, 1, 300)).is_some());

    rig.disk.flow.brake.fix_at(Some(1e9));
    drop(rig.storage.runtime.block_on(braked));
    assert!(rig.disk.metrics.saturation.waited_for_segments.get() > 0.0);
}

#[test]
fn profiles_share_the_device_beyond_the_slack_of_early_acknowledgements() {
    let rig = Rig::new();
    let is_admitted =
        |profile: &ProfileEntry, bytes| rig.disk.admitting().try_reserve(profile, Size { records: 1, bytes });
    let definition = WalProfile { ack: AckMode::Buffered, ..built_in()["high"].0.clone() };
    let buffered = rig.disk.flow.profiles.define("buffered", &definition).0;

    let _held = is_admitted(&rig.profile("high"), MIB).unwrap();
    assert!(is_admitted(&rig.profile("low"), 1).is_none());
    // The device writes 512 kB in the time of the slack.
    let _slack = [(); 2].map(|()| is_admitted(&buffered, 256_000).unwrap());
    assert!(is_admitted(&buffered, 1).is_none());
}

#[test]
fn a_profile_whose_batches_wait_has_no_slack() {
    let rig = Rig::new();
    let definition = WalProfile { ack: AckMode::Buffered, ..built_in()["high"].0.clone() };
    let buffered = rig.disk.flow.profiles.define("buffered", &definition).0;
    assert_eq!(buffered.slack_bytes(), 512_000);

    let _held = rig.disk.admitting().force_reserve(&buffered, Size { records: 1, bytes: 7 * MIB });
    let mut waiting = rig.reserve(1, false, &buffered, 1, MIB);
    assert!(rig.poll(&mut waiting).is_none());
    assert_eq!(buffered.slack_bytes(), 0);
}

#[test]
fn a_batch_that_is_larger_than_its_queue_is_not_overtaken_for_ever() {
    let rig = Rig::new();
    let low = rig.profile("low");
    let [most, little] =
        [4_000, 10].map(|records| rig.poll(&mut rig.reserve(1, false, &low, records, 1)).unwrap());
    let (mut large, mut small) = (rig.reserve(1, false, &low, 10_000, 1), rig.reserve(1, false, &low, 1, 1));
    assert!(rig.poll(&mut large).is_none() && rig.poll(&mut small).is_none());

    drop(most);
    let large = rig.storage.runtime.block_on(large);
    assert_eq!(low.queue.held().0, 10_010, "the queue need not be empty");
    drop((large, little));
    rig.storage.runtime.block_on(small);
}

#[test]
fn a_cancelled_batch_keeps_no_room_and_another_one_admits_the_rest() {
    let rig = Rig::new();
    let high = rig.profile("high");
    let (held, cancelled_early) = rig.saturate(&high);
    let [mut cancelled_late, mut last] = [(); 2].map(|()| rig.reserve(1, false, &high, 1, MIB));
    assert!(rig.poll(&mut cancelled_late).is_none() && rig.poll(&mut last).is_none());

    drop((cancelled_early, held));
    assert!(rig.poll(&mut cancelled_late).is_none(), "it has only just admitted itself");
    assert_eq!(high.queue.held(), (1, MIB));
    drop(cancelled_late);
    drop(rig.storage.runtime.block_on(last));
    assert_eq!(rig.disk.flow.queue.held(), (0, 0));
}
