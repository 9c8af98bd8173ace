use chronik_logic_data::clock::testing::{DAY, Machine, YEAR};

use super::super::transaction::LAST_EPOCH;
use super::super::*;
use super::fixture::*;

#[test]
fn a_transaction_that_times_out_is_aborted_at_the_next_check() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    fixture.advance(3_000);
    fixture.add(producer, &[("t", 0)]).unwrap();
    fixture.advance(50_000);
    fixture.add(producer, &[("t", 1)]).unwrap();
    // The timeout of 60 seconds starts with the first partition, and is checked every ten seconds.
    fixture.advance(16_999);
    assert_eq!(fixture.state(), "Ongoing");
    fixture.advance(1);
    assert_eq!(fixture.state(), "PrepareAbort");
    let next = Producer { epoch: ProducerEpoch(1), ..producer };
    assert_eq!((fixture.markers[0].producer, fixture.markers[0].commit), (next, false));
    assert_eq!(fixture.end(producer, true), Err(Error::ConcurrentTransactions));
    fixture.write_markers();
    assert_eq!(fixture.end(producer, true), Err(Error::ProducerFenced));
}

/// A producer with this epoch, whose transaction has timed out. The coordinator has changed since.
fn timed_out(epoch: i16) -> (Fixture, Producer) {
    let mut fixture = Fixture::new();
    let producer = fixture.with_epoch(ID, epoch);
    fixture.add(producer, &[("t", 0)]).unwrap();
    fixture.advance(70_000);
    fixture.write_markers();
    fixture.restart();
    (fixture, producer)
}

#[test]
fn a_producer_continues_after_a_timeout_by_aborting_or_by_asking_for_an_epoch() {
    for (epoch, aborts) in [(0, true), (0, false), (LAST_EPOCH, true), (LAST_EPOCH, false)] {
        let (mut fixture, producer) = timed_out(epoch);
        assert_eq!(fixture.end(producer, true), Err(Error::ProducerFenced), "a late commit");
        let mut resume = || match aborts {
            true => fixture.end(producer, false).unwrap(),
            false => fixture.try_init(ID, Some(producer)).unwrap(),
        };
        let next = resume();
        assert!(next > producer && next.epoch.0 <= LAST_EPOCH, "{next:?}");
        assert_eq!(resume(), next, "the answer was lost");
        fixture.transact(next, true);
    }
}

#[test]
fn a_successor_fences_a_producer_whose_transaction_has_timed_out() {
    for epoch in [0, LAST_EPOCH] {
        let (mut fixture, producer) = timed_out(epoch);
        let successor = fixture.init();
        assert!(fixture.end(producer, false).is_err());
        assert_eq!(fixture.try_init(ID, Some(producer)), Err(Error::ProducerFenced));
        fixture.transact(successor, true);
    }
}

#[test]
fn timeouts_continue_over_a_restart() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    fixture.add(producer, &[("t", 0)]).unwrap();
    fixture.advance(59_000);
    fixture.restart();
    assert_eq!(fixture.state(), "Ongoing");
    fixture.advance(10_000);
    assert_eq!(fixture.state(), "PrepareAbort");
}

#[test]
fn what_was_ended_in_time_is_not_aborted() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    let producer = fixture.transact(producer, true);
    fixture.advance(40_000);
    fixture.add(producer, &[("t", 0)]).unwrap();
    fixture.advance(40_000);
    assert_eq!(fixture.state(), "Ongoing", "it is another one");
    fixture.end(producer, true).unwrap();
    fixture.advance(1_000_000);
    assert_eq!(fixture.state(), "PrepareCommit");
}

#[test]
fn an_unused_transactional_id_expires() {
    let day = 24 * 3_600_000;
    let mut fixture = Fixture::new();
    let mut producer = fixture.init();
    fixture.advance(6 * day);
    producer = fixture.transact(producer, true);
    fixture.advance(6 * day);
    assert_eq!(fixture.state(), "CompleteCommit");
    fixture.advance(day);
    assert_eq!((fixture.state(), fixture.shard.next_tick_ms()), ("none", None));
    assert_eq!(fixture.records.last().unwrap().value, None);
    fixture.restart();
    assert_eq!(fixture.state(), "none");
    assert_eq!(fixture.add(producer, &[("t", 0)]), Err(Error::InvalidProducerIdMapping));
    assert_ne!(fixture.init().id, producer.id);
}

#[test]
fn an_unfinished_transaction_does_not_expire() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    fixture.add(producer, &[("t", 0)]).unwrap();
    fixture.end(producer, true).unwrap();
    fixture.advance(30 * 24 * 3_600_000);
    assert_eq!(fixture.state(), "PrepareCommit");
}

#[test]
fn a_clock_that_steps_neither_prolongs_nor_shortens_a_transaction() {
    for step in [7_000, -7_000, 3 * DAY, -3 * DAY, YEAR, -YEAR] {
        for restarts in [false, true] {
            let mut machine = Machine::new();
            let mut fixture = Fixture::new();
            fixture.now_ms = machine.clock_ms;
            let producer = fixture.init();
            fixture.add(producer, &[("t", 0)]).unwrap();
            fixture.shard = fixture.replayed();
            fixture.shard.loaded(machine.now());
            machine.run(20_000).step(step);
            if restarts {
                fixture.shard = fixture.replayed();
                fixture.shard.loaded(machine.restart(-2 * step).now());
            }
            // The timeout of 60 seconds is checked every ten seconds.
            assert!(fixture.shard.tick(machine.run(39_999).now()).markers.is_empty(), "{step} {restarts}");
            let step = fixture.shard.tick(machine.run(10_002).now());
            assert_eq!(step.markers.len(), 1, "{step:?} {restarts}");
            assert_eq!(
                step.expired[0].to_string(),
                "transactions aborted that exceeded their timeout: 1 (tx)"
            );
        }
    }
}

/// Found by the simulator.
#[test]
fn a_start_that_the_clock_shows_twice_puts_no_abort_off() {
    let mut machine = Machine::new();
    let mut fixture = Fixture::new();
    fixture.now_ms = machine.run(DAY).clock_ms;
    let producer = fixture.init();
    fixture.shard = fixture.replayed();
    fixture.shard.loaded(machine.now());
    let mut add = |machine: &mut Machine, partition| {
        let partitions = named(&[("t", partition)]);
        let call = Call::AddPartitions { transactional_id: text(ID), producer, partitions, version: V2 };
        fixture.shard.handle(machine.now(), Ticket(1), call);
        fixture.shard.next_tick_ms().unwrap()
    };
    let first = add(&mut machine, 0);
    machine.run(10_000).step(-15_000).now();
    machine.run(20_000);
    assert_eq!(add(&mut machine, 1), first);
}

#[test]
fn a_transaction_of_a_coordinator_with_a_wrong_clock_gets_its_timeout() {
    for error_ms in [30_000, YEAR, -120_000, -YEAR] {
        let mut machine = Machine::new();
        let mut fixture = Fixture::new();
        fixture.now_ms = machine.run(DAY).clock_ms + error_ms;
        let producer = fixture.init();
        fixture.add(producer, &[("t", 0)]).unwrap();
        let mut shard = Shard::new(TxnConfig::default());
        for record in &fixture.records {
            shard.replay_at(Some(machine.clock_ms), &record.key, record.value.as_deref()).unwrap();
        }
        shard.loaded(machine.now());
        let aborted = [59_999, 10_002].map(|ms| shard.tick(machine.run(ms).now()).markers.len());
        assert_eq!(aborted, [0, 1], "{error_ms}");
    }
}
