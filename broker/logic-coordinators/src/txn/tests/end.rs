use super::super::*;
use super::fixture::*;

fn raised(producer: Producer) -> Producer {
    Producer { epoch: ProducerEpoch(producer.epoch.0 + 1), ..producer }
}

#[test]
fn an_old_client_commits_and_keeps_its_epoch() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    for (commit, state) in [(true, "CompleteCommit"), (false, "CompleteAbort")] {
        fixture.add_as(ID, producer, &[("t", 0)], V0).unwrap();
        assert_eq!(fixture.end_as(ID, producer, commit, V0), Ok(producer));
        assert_eq!((fixture.markers[0].producer, fixture.markers[0].commit), (producer, commit));
        assert_eq!(fixture.end_as(ID, producer, commit, V0), Err(Error::ConcurrentTransactions));
        assert_eq!(fixture.add_as(ID, producer, &[("t", 0)], V0), Err(Error::ConcurrentTransactions));
        fixture.write_markers();
        assert_eq!(fixture.state(), state);
        assert_eq!(fixture.end_as(ID, producer, commit, V0), Ok(producer), "the answer was lost");
        assert_eq!(fixture.end_as(ID, producer, !commit, V0), Err(Error::InvalidTxnState));
    }
}

#[test]
fn an_old_client_cannot_end_what_it_has_not_begun() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    for commit in [true, false] {
        assert_eq!(fixture.end_as(ID, producer, commit, V0), Err(Error::InvalidTxnState));
    }
    for version in [V0, V2] {
        let unknown = fixture.end_as("unknown", producer, true, version);
        assert_eq!(unknown, Err(Error::InvalidProducerIdMapping));
        let stranger = Producer { id: ProducerId(1), ..producer };
        assert_eq!(fixture.end_as(ID, stranger, false, version), Err(Error::InvalidProducerIdMapping));
        assert_eq!(fixture.end_as(ID, raised(producer), false, version), Err(Error::ProducerFenced));
        assert_eq!(fixture.end_as("", producer, true, version), Err(Error::InvalidRequest));
    }
}

#[test]
fn with_version_2_each_transaction_has_an_epoch_of_its_own() {
    let mut fixture = Fixture::new();
    let first = fixture.init();
    fixture.add(first, &[("t", 0)]).unwrap();
    let second = fixture.end(first, true).unwrap();
    assert_eq!(second, raised(first));
    assert_eq!(fixture.markers[0].producer, second, "a late record of the first one is fenced by its marker");
    for producer in [first, second] {
        assert_eq!(fixture.end(producer, true), Err(Error::ConcurrentTransactions));
        assert_eq!(fixture.add(producer, &[("t", 0)]), Err(Error::ConcurrentTransactions));
    }
    fixture.write_markers();
    assert_eq!(fixture.add(first, &[("t", 0)]), Err(Error::ProducerFenced));
    fixture.add(second, &[("t", 0)]).unwrap();
}

/// Follows the table in Kafka's `TransactionCoordinator`. A retry carries the previous epoch.
#[test]
fn version_2_without_a_transaction_follows_kafkas_table() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Expected {
        Fenced,
        State,
        Same,
        Raised,
    }
    use Expected::{Fenced, Raised, Same, State};
    // Retried abort, abort, retried commit, commit.
    for (last, expected) in [
        (None, [Fenced, Raised, Fenced, State]),
        (Some(false), [Same, Raised, Fenced, State]),
        (Some(true), [State, Raised, Same, State]),
    ] {
        let asked = [(true, false), (false, false), (true, true), (false, true)];
        for ((retry, commit), expected) in asked.into_iter().zip(expected) {
            let mut fixture = Fixture::new();
            let before = fixture.init();
            let now = match last {
                Some(last) => fixture.transact(before, last),
                None => fixture.init(),
            };
            let result = fixture.end(if retry { before } else { now }, commit);
            let expected = match expected {
                Fenced => Err(Error::ProducerFenced),
                State => Err(Error::InvalidTxnState),
                Same => Ok(now),
                Raised => Ok(raised(now)),
            };
            assert_eq!(result, expected, "{last:?}, retry: {retry}, commit: {commit}");
            assert!(fixture.markers.is_empty(), "there are no partitions");
        }
    }
}

#[test]
fn an_abort_of_nothing_is_complete_at_once() {
    let mut fixture = Fixture::new();
    let first = fixture.init();
    let records = fixture.records.len();
    let second = fixture.end(first, false).unwrap();
    assert_eq!((fixture.state(), fixture.records.len()), ("CompleteAbort", records + 1));
    assert_eq!(fixture.end(first, false), Ok(second), "the answer was lost");
    fixture.restart();
    assert_eq!(fixture.end(first, false), Ok(second), "even over a restart");
    fixture.transact(second, true);
}

#[test]
fn epochs_that_are_used_up_by_transactions_lead_to_a_new_id() {
    let mut fixture = Fixture::new();
    let last = fixture.with_last_epoch();
    fixture.add(last, &[("t", 0)]).unwrap();
    let next = fixture.end(last, true).unwrap();
    assert!(next.id != last.id && next.epoch.0 == 0);
    assert_eq!(fixture.markers[0].producer, Producer::new(last.id.0, i16::MAX));
    assert_eq!(fixture.add(next, &[("t", 0)]), Err(Error::ConcurrentTransactions), "it may be tried again");
    fixture.restart();
    assert_eq!(fixture.markers[0].producer, Producer::new(last.id.0, i16::MAX));
    fixture.write_markers();
    assert_eq!(fixture.end(last, true), Ok(next), "the answer was lost");
    fixture.restart();
    assert_eq!(fixture.end(last, true), Ok(next));
    assert_eq!(fixture.end(last, false), Err(Error::InvalidTxnState));
    fixture.transact(next, true);
    assert_eq!(fixture.end(last, true), Err(Error::InvalidProducerIdMapping));
}

/// Kafka would return the fencing epoch to the producer as its own, and let it continue.
#[test]
fn a_producer_whose_last_epoch_was_fenced_stays_so() {
    let mut fixture = Fixture::new();
    let last = fixture.with_last_epoch();
    fixture.add(last, &[("t", 0)]).unwrap();
    assert_eq!(fixture.try_init(ID, None), Err(Error::ConcurrentTransactions));
    fixture.write_markers();
    assert_eq!(fixture.state(), "CompleteAbort");
    assert_eq!(fixture.end(last, false), Err(Error::ProducerFenced));
}

#[test]
fn markers_of_an_earlier_decision_end_nothing() {
    let mut fixture = Fixture::new();
    let first = fixture.init();
    fixture.add(first, &[("t", 0)]).unwrap();
    let second = fixture.end(first, true).unwrap();
    let late = fixture.markers.clone();
    fixture.write_markers();
    fixture.add(second, &[("t", 0)]).unwrap();
    fixture.markers.clone_from(&late);
    fixture.write_markers();
    assert_eq!(fixture.state(), "Ongoing");
    fixture.end(second, false).unwrap();
    let markers = std::mem::replace(&mut fixture.markers, late);
    fixture.write_markers();
    assert_eq!(fixture.state(), "PrepareAbort");
    fixture.markers = markers;
    fixture.write_markers();
    assert_eq!(fixture.state(), "CompleteAbort");
}
