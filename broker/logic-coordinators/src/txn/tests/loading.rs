use super::super::*;
use super::fixture::*;

#[test]
fn a_decision_is_carried_out_after_a_restart() {
    for commit in [true, false] {
        let mut fixture = Fixture::new();
        let first = fixture.init();
        fixture.add(first, &[("t", 0), ("u", 1)]).unwrap();
        let second = fixture.end(first, commit).unwrap();
        let given = fixture.markers.clone();
        fixture.restart();
        assert_eq!(fixture.markers, given);
        assert_eq!(fixture.end(first, commit), Err(Error::ConcurrentTransactions));
        fixture.write_markers();
        assert_eq!(fixture.end(first, commit), Ok(second), "a retry gets the same answer");
        fixture.restart();
        assert!(fixture.markers.is_empty());
        assert_eq!(fixture.end(first, commit), Ok(second));
        let refusal = if commit { Error::InvalidTxnState } else { Error::ProducerFenced };
        assert_eq!(fixture.end(first, !commit), Err(refusal));
    }
}

#[test]
fn an_ongoing_transaction_continues() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    fixture.add(producer, &[("t", 0)]).unwrap();
    fixture.restart();
    assert!(fixture.markers.is_empty());
    fixture.add(producer, &[("t", 1)]).unwrap();
    fixture.end(producer, true).unwrap();
    assert_eq!(fixture.markers[0].partitions, named(&[("t", 0), ("t", 1)]));
}

#[test]
fn a_tombstone_removes_an_id_and_unknown_records_change_nothing() {
    let mut fixture = Fixture::new();
    fixture.init();
    let Record { key, value } = fixture.records[0].clone();
    let cut = &value.unwrap()[..9];
    assert_eq!(fixture.shard.replay(&key, Some(cut)), Err(RecordError::Malformed));
    let newer = RecordError::Version { what: "TransactionLogValue", version: 2 };
    assert_eq!(fixture.shard.replay(&key, Some(&[0, 2])), Err(newer));
    let newer = RecordError::Version { what: "a key", version: 1 };
    assert_eq!(fixture.shard.replay(&[0, 1, 0, 1, b't'], None), Err(newer));
    assert_eq!(fixture.state(), "Empty");
    fixture.shard.replay(&key, None).unwrap();
    assert_eq!(fixture.state(), "none");
}
