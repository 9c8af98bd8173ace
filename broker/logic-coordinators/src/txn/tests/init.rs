use super::super::*;
use super::fixture::*;
use crate::coordinator::Limits;

#[test]
fn each_incarnation_gets_a_higher_epoch_of_one_id() {
    let mut fixture = Fixture::new();
    let first = fixture.init();
    assert_eq!(first.epoch.0, 0);
    let second = fixture.init();
    assert_eq!(second, Producer { epoch: ProducerEpoch(1), ..first });
    let other = fixture.try_init("other", None).unwrap();
    assert!(other.id != first.id && other.epoch.0 == 0);
    fixture.restart();
    assert_eq!(fixture.init(), Producer { epoch: ProducerEpoch(2), ..first });
}

#[test]
fn invalid_requests_are_rejected() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.try_init("", None), Err(Error::InvalidRequest));
    assert_eq!(fixture.try_init(&"x".repeat(40_000), None), Err(Error::InvalidRequest));
    for timeout_ms in [0, -1, 900_001] {
        let call = |fresh| Call::InitProducerId {
            transactional_id: text(ID),
            timeout_ms,
            expected: None,
            first_reliable_id: ProducerId(0),
            fresh,
        };
        let refused = Answer::InitProducerId(Err(Error::InvalidTransactionTimeout));
        assert_eq!(fixture.call_with_id(call), refused);
    }
    assert!(fixture.records.is_empty());
}

#[test]
fn a_producer_can_raise_its_own_epoch() {
    let mut fixture = Fixture::new();
    let first = fixture.init();
    let second = fixture.try_init(ID, Some(first)).unwrap();
    assert_eq!(second.epoch.0, 1);
    assert_eq!(fixture.try_init(ID, Some(first)), Ok(second), "the answer was lost");
    let newer = fixture.init();
    assert_eq!(newer.epoch.0, 2);
    for fenced in [first, second] {
        assert_eq!(fixture.try_init(ID, Some(fenced)), Err(Error::ProducerFenced));
    }
    let stranger = Producer { id: ProducerId(1), ..newer };
    assert_eq!(fixture.try_init(ID, Some(stranger)), Err(Error::ProducerFenced));
    let unknown = fixture.try_init("new", Some(Producer::new(99, 4))).unwrap();
    assert_eq!(unknown.epoch.0, 0, "an unknown transactional id starts at epoch 0");
}

#[test]
fn a_new_producer_aborts_the_transaction_of_the_old_one() {
    let mut fixture = Fixture::new();
    let old = fixture.init();
    fixture.add(old, &[("t", 0), ("u", 3)]).unwrap();
    assert_eq!(fixture.try_init(ID, None), Err(Error::ConcurrentTransactions));
    assert_eq!(fixture.state(), "PrepareAbort");
    let fenced = Producer { epoch: ProducerEpoch(2), ..old };
    let markers = Markers {
        transactional_id: text(ID),
        producer: fenced,
        commit: false,
        has_own_epoch: true,
        partitions: named(&[("t", 0), ("u", 3)]),
    };
    assert_eq!(fixture.markers, [markers]);
    assert_eq!(fixture.try_init(ID, None), Err(Error::ConcurrentTransactions), "markers are being written");
    assert_eq!(fixture.markers.len(), 1);
    fixture.write_markers();
    assert_eq!(fixture.state(), "CompleteAbort");
    assert_eq!(fixture.add(old, &[("t", 0)]), Err(Error::ProducerFenced));
    assert_eq!(fixture.end(old, true), Err(Error::ProducerFenced));
    assert_eq!(fixture.init(), Producer { epoch: ProducerEpoch(3), ..old });
}

#[test]
fn a_fenced_producer_cannot_abort_a_transaction() {
    let mut fixture = Fixture::new();
    let old = fixture.init();
    let new = fixture.init();
    fixture.add(new, &[("t", 0)]).unwrap();
    let stranger = Producer { id: ProducerId(1), ..old };
    for fenced in [stranger, old] {
        assert_eq!(fixture.try_init(ID, Some(fenced)), Err(Error::ProducerFenced));
    }
    assert_eq!(fixture.state(), "Ongoing");
}

#[test]
fn a_producer_that_asks_for_an_epoch_during_its_transaction_does_not_fence_itself() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    fixture.add(producer, &[("t", 0)]).unwrap();
    assert_eq!(fixture.try_init(ID, Some(producer)), Err(Error::ConcurrentTransactions));
    fixture.write_markers();
    assert_eq!(fixture.try_init(ID, Some(producer)), Ok(Producer { epoch: ProducerEpoch(1), ..producer }));
}

#[test]
fn without_memory_only_new_transactional_ids_are_refused() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    let one_id = fixture.shard.memory_bytes();
    fixture.shard.set_limits(Limits { batch_bytes_max: 1 << 20, has_room: false });
    assert_eq!(fixture.try_init("other", None), Err(Error::PolicyViolation));
    fixture.transact(producer, true);
    fixture.init();

    fixture.restart();
    assert_eq!(fixture.shard.memory_bytes(), one_id);
    assert!(
        (400..550).contains(&one_id),
        "the manual, an alert and the refusal name about 500 bytes, not {one_id}"
    );
    fixture.advance(8 * 24 * 3_600_000);
    assert_eq!(fixture.shard.memory_bytes(), 0);
}

#[test]
fn when_all_epochs_are_used_up_there_is_a_new_id() {
    let mut fixture = Fixture::new();
    let last = fixture.with_last_epoch();
    let next = fixture.try_init(ID, Some(last)).unwrap();
    assert!(next.id != last.id && next.epoch.0 == 0);
    assert_eq!(fixture.try_init(ID, Some(last)), Ok(next), "the answer was lost");
    assert_eq!(fixture.try_init(ID, Some(Producer::new(last.id.0, 5))), Err(Error::ProducerFenced));

    let mut fixture = Fixture::new();
    let last = fixture.with_last_epoch();
    assert_eq!(fixture.try_init(ID, Some(Producer::new(last.id.0, 5))), Err(Error::ProducerFenced));
    assert_ne!(fixture.init().id, last.id);
}

#[test]
fn a_transaction_of_the_last_epoch_can_be_fenced() {
    let mut fixture = Fixture::new();
    let last = fixture.with_last_epoch();
    fixture.add(last, &[("t", 0)]).unwrap();
    assert_eq!(fixture.try_init(ID, None), Err(Error::ConcurrentTransactions));
    assert_eq!(fixture.markers[0].producer, Producer::new(last.id.0, i16::MAX));
    fixture.write_markers();
    let next = fixture.init();
    assert!(next.id != last.id && next.epoch.0 == 0);
}

#[test]
fn an_id_from_before_a_recovery_is_replaced_once_by_the_next_incarnation() {
    let mut fixture = Fixture::new();
    let old = fixture.init();
    fixture.first_reliable_id = ProducerId(old.id.0 + 1);
    let running = fixture.try_init(ID, Some(old)).unwrap();
    assert_eq!(running.id, old.id);
    let new = fixture.init();
    assert!(new.id != old.id && new.epoch.0 == 0);
    assert_eq!(fixture.try_init(ID, Some(running)), Err(Error::ProducerFenced));
    assert_eq!(fixture.init(), Producer { epoch: ProducerEpoch(1), ..new });
}
