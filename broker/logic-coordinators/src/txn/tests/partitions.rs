use super::super::*;
use super::fixture::*;

fn verify(fixture: &mut Fixture, producer: Producer, partitions: &[(&str, i32)]) -> Result<Vec<bool>, Error> {
    let partitions = named(partitions);
    match fixture.call(Call::Verify { transactional_id: text(ID), producer, partitions }) {
        Answer::Verify(result) => result,
        other => panic!("{other:?}"),
    }
}

#[test]
fn partitions_are_added_once() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    fixture.add(producer, &[("t", 0), ("t", 1)]).unwrap();
    let records = fixture.records.len();
    fixture.add(producer, &[("t", 1)]).unwrap();
    assert_eq!(fixture.records.len(), records, "it was added before");
    fixture.add(producer, &[("t", 1), ("u", 0)]).unwrap();
    assert_eq!(fixture.records.len(), records + 1);
    assert_eq!(verify(&mut fixture, producer, &[("u", 0), ("u", 1), ("t", 0)]), Ok(vec![true, false, true]));
}

#[test]
fn only_the_current_producer_can_add_and_verify() {
    let mut fixture = Fixture::new();
    let old = fixture.init();
    assert_eq!(fixture.add_as("", old, &[("t", 0)], V0), Err(Error::InvalidRequest));
    assert_eq!(fixture.add_as("unknown", old, &[("t", 0)], V0), Err(Error::InvalidProducerIdMapping));
    let new = fixture.init();
    let stranger = Producer { id: ProducerId(1), ..new };
    for (who, error) in [(old, Error::ProducerFenced), (stranger, Error::InvalidProducerIdMapping)] {
        assert_eq!(fixture.add(who, &[("t", 0)]), Err(error));
        assert_eq!(verify(&mut fixture, who, &[("t", 0)]), Err(error));
    }
    assert_eq!(fixture.state(), "Empty");
    assert_eq!(verify(&mut fixture, new, &[("t", 0)]), Ok(vec![false]));
}

#[test]
fn a_transaction_that_is_over_has_no_partitions() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    fixture.add_as(ID, producer, &[("t", 0)], V0).unwrap();
    fixture.end_as(ID, producer, true, V0).unwrap();
    assert_eq!(verify(&mut fixture, producer, &[("t", 0)]), Err(Error::ConcurrentTransactions));
    fixture.write_markers();
    assert_eq!(verify(&mut fixture, producer, &[("t", 0)]), Ok(vec![false]));
    fixture.add_as(ID, producer, &[("u", 0)], V0).unwrap();
    fixture.end_as(ID, producer, true, V0).unwrap();
    assert_eq!(fixture.markers[0].partitions, named(&[("u", 0)]));
}

#[test]
fn a_transaction_has_as_many_partitions_as_its_record_holds() {
    let mut fixture = Fixture::with(TxnConfig { max_batch_bytes: 200, ..TxnConfig::default() });
    let producer = fixture.init();
    let long = "t".repeat(200);
    assert_eq!(fixture.add(producer, &[(&long, 0)]), Err(Error::UnknownServerError));
    assert_eq!(fixture.state(), "Empty");
    let mut added = 0;
    while fixture.add(producer, &[("topic", added)]).is_ok() {
        added += 1;
    }
    assert!(added > 10, "{added}");
    fixture.end(producer, true).unwrap();
    assert_eq!(fixture.markers[0].partitions.len(), added as usize);
    fixture.write_markers();
    assert!(fixture.records.iter().all(|record| record.size() <= 200));
    let name = "t".repeat(40_000);
    assert_eq!(fixture.add(producer, &[(&name, 0)]), Err(Error::ProducerFenced));
}
