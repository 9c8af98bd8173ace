use std::collections::BTreeMap;

use chronik_logic_data::metadata::config::groups::OffsetReset;
use proptest::prelude::*;

use super::*;

fn config() -> ShareConfig {
    ShareConfig {
        lock_ms: 1_000,
        deliveries_max: 5,
        window: 20,
        reads_committed: false,
        may_renew: true,
        reset: OffsetReset::Earliest,
        dead_letter_topic: Some("dlq.t".into()),
        copies_dead_letters: false,
    }
}

fn data(offsets: Range<Offset>) -> Batch {
    Batch { offsets, is_deliverable: true }
}

/// Fetches like a broker: from the window's next offset.
fn fetch(
    window: &mut Window,
    log: &[Batch],
    member: &str,
    records: i64,
    is_strict: bool,
    now_ms: i64,
) -> Vec<(i64, i64, i16)> {
    let Some(from) = window.next_offset(&config()) else { return Vec::new() };
    let read = &log[log.partition_point(|batch| batch.offsets.end <= from)..];
    let mut demand = Demand { member: member.into(), records, is_strict, range_size: 500 };
    let acquired = window.acquire(from, read, &mut demand, &config(), now_ms);
    acquired.iter().map(|it| (it.offsets.start, it.offsets.end - 1, it.deliveries)).collect()
}

fn ack(
    window: &mut Window,
    member: &str,
    first: i64,
    last: i64,
    verdict: Verdict,
) -> Result<(), ResponseError> {
    window.acknowledge(member, &[Acknowledgement { first, last, verdict }], &config(), 0).map_err(|(e, _)| e)
}

#[test]
fn whole_batches_are_acquired_unless_the_limit_is_strict() {
    let (mut window, log) = (Window::new(&Snapshot::at(2)), [data(0..6), data(6..30), data(30..31)]);
    assert_eq!(fetch(&mut window, &log, "a", 1, true, 0), [(2, 2, 1)]);
    assert_eq!(fetch(&mut window, &log, "b", 4, false, 0), [(3, 29, 1)]);
    assert_eq!(fetch(&mut window, &log, "a", 9, false, 0), [], "the window is full");
    assert_eq!(ack(&mut window, "a", 2, 3, Verdict::Accept), Err(ResponseError::InvalidRecordState));
    assert_eq!(ack(&mut window, "b", 3, 30, Verdict::Accept), Err(ResponseError::InvalidRequest));
    ack(&mut window, "b", 3, 29, Verdict::Accept).unwrap();
    assert_eq!((window.snapshot().start, window.snapshot().done()), (2, 27));
    ack(&mut window, "a", 2, 2, Verdict::Accept).unwrap();
    assert_eq!(window.snapshot(), Snapshot::at(30));
    assert_eq!(ack(&mut window, "a", 2, 2, Verdict::Release), Ok(()), "below the window");
}

#[test]
fn deleted_records_keep_waiting_for_their_letters() {
    let (mut window, log) = (Window::new(&Snapshot::at(0)), [data(0..6)]);
    fetch(&mut window, &log, "a", 9, false, 0);
    ack(&mut window, "a", 2, 3, Verdict::Reject).unwrap();
    window.advance(100);
    ack(&mut window, "a", 4, 4, Verdict::Reject).unwrap();
    assert_eq!(Vec::from_iter(window.archiving()), [Delivery { offsets: 2..5, deliveries: 1 }]);
    window.archived(&(2..5));
    window.release(&config(), |_, _| true);
    window.advance(100);
    assert_eq!(window.snapshot(), Snapshot::at(100));
}

#[test]
fn deliveries_shrink_until_a_poison_record_is_alone() {
    let (mut window, log) = (Window::new(&Snapshot::at(0)), [data(0..16)]);
    let mut sizes = Vec::new();
    while let [(first, last, _)] = fetch(&mut window, &log, "a", 500, false, 0)[..] {
        let is_poisoned = (first..=last).contains(&1);
        sizes.extend(is_poisoned.then_some(last - first + 1));
        ack(&mut window, "a", first, last, if is_poisoned { Verdict::Release } else { Verdict::Accept })
            .unwrap();
    }
    assert_eq!(sizes, [16, 16, 16, 8, 1]);
    assert_eq!(Vec::from_iter(window.archiving()), [Delivery { offsets: 1..2, deliveries: 5 }]);
    window.archived(&(1..2));
    assert_eq!(window.snapshot(), Snapshot::at(16));
}

/// The sizes of the deliveries if all are released.
fn failing_sizes(log: &[Batch], deliveries_max: i16) -> Vec<i64> {
    let config = ShareConfig { deliveries_max, window: 2_000, ..config() };
    let (mut window, mut sizes) = (Window::new(&Snapshot::at(0)), Vec::new());
    while let Some(from) = window.next_offset(&config) {
        let read = &log[log.partition_point(|batch| batch.offsets.end <= from)..];
        let mut demand = Demand { member: "a".into(), records: 500, is_strict: false, range_size: 500 };
        let acquired = window.acquire(from, read, &mut demand, &config, 0);
        if acquired.is_empty() {
            break;
        }
        sizes.push(acquired.iter().map(|it| it.offsets.end - it.offsets.start).sum::<i64>());
        window.release(&config, |_, _| true);
    }
    sizes
}

#[test]
fn deliveries_are_halved_whatever_the_batches() {
    let expected = [6, 6, 6, 3, 1, 1, 1, 3, 1, 1, 1];
    assert_eq!(failing_sizes(&[data(0..6)], 5), expected);
    assert_eq!(failing_sizes(&[data(0..2), data(2..4), data(4..6)], 5), expected);
    let sizes = failing_sizes(&[data(0..512)], 10);
    assert_eq!(sizes[4..10], [512, 256, 128, 64, 32, 1]);
    assert_eq!(sizes.len(), 547, "as many as in Kafka");
}

#[derive(Clone, Debug)]
enum Step {
    Fetch(usize, i64, bool),
    Acknowledge(usize, i64, i64, Verdict),
    Disconnect(usize),
    Wait(i64),
    Delete(i64),
    Compact(usize),
    Reload,
}

fn step() -> impl Strategy<Value = Step> {
    use Verdict::*;
    let verdict = proptest::sample::select(vec![Accept, Accept, Release, Reject, Renew, Gap]);
    prop_oneof![
        6 => (0..2usize, 1..12i64, any::<bool>()).prop_map(|(m, n, strict)| Step::Fetch(m, n, strict)),
        12 => (0..2usize, 0..12i64, 0..3i64, verdict).prop_map(|(m, at, n, v)| Step::Acknowledge(m, at, n, v)),
        1 => (0..2usize).prop_map(Step::Disconnect),
        1 => (0..900i64).prop_map(Step::Wait),
        1 => (0..3i64).prop_map(Step::Delete),
        1 => (0..40usize).prop_map(Step::Compact),
        1 => Just(Step::Reload),
    ]
}

/// The model has one entry for each offset that is not done: its deliveries, and its lock.
type Model = BTreeMap<Offset, (i16, Option<(usize, i64)>)>;

fn release(model: &mut Model, matches: impl Fn(Offset, usize, i64) -> bool) {
    model.retain(|offset, (deliveries, lock)| {
        lock.take_if(|(member, until_ms)| matches(*offset, *member, *until_ms)).is_none() || *deliveries < 5
    });
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(35), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_record_is_skipped_or_delivered_after_it_is_done(
        sizes in proptest::collection::vec((0..2i64, 1..9i64, 0..6u8), 1..40),
        steps in proptest::collection::vec(step(), 0..150),
    ) {
        const MEMBERS: [&str; 2] = ["a", "b"];
        let mut log: Vec<Batch> = Vec::new();
        for (gap, size, kind) in sizes {
            let first = log.last().map_or(0, |batch| batch.offsets.end) + gap;
            log.push(Batch { offsets: first..first + size, is_deliverable: kind > 0 });
        }
        let records = log.iter().filter(|batch| batch.is_deliverable).flat_map(|batch| batch.offsets.clone());
        let mut model: Model = records.map(|offset| (offset, (0, None))).collect();
        let (mut window, mut now_ms) = (Window::new(&Snapshot::at(0)), 0);
        for step in steps {
            let (before, version) = (window.snapshot(), window.version());
            match step {
                Step::Fetch(member, records, is_strict) => {
                    let acquired = fetch(&mut window, &log, MEMBERS[member], records, is_strict, now_ms);
                    prop_assert!(!is_strict || acquired.iter().map(|it| it.1 - it.0 + 1).sum::<i64>() <= records);
                    for (first, last, deliveries) in acquired {
                        for offset in first..=last {
                            prop_assert_eq!(model.insert(offset, (deliveries, Some((member, now_ms + 1_000)))), Some((deliveries - 1, None)));
                        }
                    }
                }
                Step::Acknowledge(member, at, more, verdict) => {
                    let (first, last) = (window.start + at, window.start + at + more);
                    let holds = (first..=last).all(|at| model.get(&at).and_then(|it| it.1).is_some_and(|it| it.0 == member));
                    let all = [Acknowledgement { first, last, verdict }];
                    prop_assert_eq!(window.acknowledge(MEMBERS[member], &all, &config(), now_ms).is_ok(), holds);
                    match verdict {
                        _ if !holds => {}
                        Verdict::Release => release(&mut model, |at, _, _| (first..=last).contains(&at)),
                        Verdict::Renew => model.range_mut(first..=last).for_each(|(_, it)| it.1 = Some((member, now_ms + 1_000))),
                        _ => model.retain(|at, _| !(first..=last).contains(at)),
                    }
                }
                Step::Disconnect(member) => {
                    window.release(&config(), |owner, _| owner == MEMBERS[member]);
                    release(&mut model, |_, owner, _| owner == member);
                }
                Step::Wait(ms) => {
                    now_ms += ms;
                    window.release(&config(), |_, until_ms| until_ms <= now_ms);
                    release(&mut model, |_, _, until_ms| until_ms <= now_ms);
                    Vec::from_iter(window.archiving()).iter().for_each(|it| window.archived(&it.offsets));
                }
                Step::Delete(count) => {
                    let start = window.start + count;
                    window.advance(start);
                    model.retain(|at, (_, lock)| *at >= start || lock.is_some());
                }
                Step::Compact(index) if index + 1 < log.len() && model.range(log[index].offsets.clone()).all(|(_, it)| it.1.is_none()) => {
                    let removed = log.remove(index).offsets;
                    model.retain(|at, _| !removed.contains(at));
                }
                Step::Compact(_) => {}
                Step::Reload => {
                    window = Window::new(&before);
                    model.values_mut().for_each(|(deliveries, lock)| *deliveries -= i16::from(lock.take().is_some()));
                    continue;
                }
            }
            let is_same = Window::new(&before).spans == Window::new(&window.snapshot()).spans && before.start == window.start;
            prop_assert!(is_same || window.version() > version, "a change would not be stored");
            prop_assert!(model.first_key_value().is_none_or(|(at, _)| *at >= window.start));
        }
        window.release(&config(), |_, _| true);
        release(&mut model, |_, _, _| true);
        for _ in 0..1_000 {
            Vec::from_iter(window.archiving()).iter().for_each(|it| window.archived(&it.offsets));
            for (first, last, _) in fetch(&mut window, &log, "a", 7, false, now_ms) {
                prop_assert!((first..=last).all(|at| model.remove(&at).is_some()));
                ack(&mut window, "a", first, last, Verdict::Accept).unwrap();
            }
        }
        prop_assert_eq!(model, Model::new());
    }
}
