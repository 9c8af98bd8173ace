use super::super::*;
use super::fixture::*;

fn describe(fixture: &mut Fixture, id: &str) -> Described {
    match fixture.call(Call::Describe(text(id))) {
        Answer::Describe(described) => described,
        other => panic!("{other:?}"),
    }
}

fn list(fixture: &mut Fixture, states: &[&str], producer_ids: &[i64], duration_ms: i64) -> Vec<String> {
    let states = crate::txn::State::matching(&Vec::from_iter(states.iter().map(|state| text(state))));
    let mut producer_ids = producer_ids.to_vec();
    producer_ids.sort_unstable();
    match fixture.call(Call::List { states, producer_ids: producer_ids.into(), duration_ms }) {
        Answer::List(listed) => listed
            .iter()
            .map(|t| format!("{} {}", t.transactional_id.as_str(), t.transaction_state))
            .collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_transaction_is_described_with_its_partitions() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    let empty = describe(&mut fixture, ID);
    assert_eq!((&*empty.transaction_state, empty.transaction_start_time_ms), ("Empty", -1));
    fixture.add(producer, &[("t", 3), ("t", 1), ("a", 0)]).unwrap();
    let described = describe(&mut fixture, ID);
    assert_eq!((described.error_code, &*described.transaction_state), (0, "Ongoing"));
    assert_eq!(
        (described.transaction_start_time_ms, described.transaction_timeout_ms),
        (fixture.now_ms, 60_000)
    );
    assert_eq!((described.producer_id.0, described.producer_epoch), (producer.id.0, producer.epoch.0));
    let topics: Vec<_> =
        described.topics.iter().map(|t| (t.topic.as_str().to_string(), t.partitions.clone())).collect();
    assert_eq!(topics, [("a".to_string(), vec![0]), ("t".to_string(), vec![1, 3])]);
    assert_eq!(describe(&mut fixture, "x").error_code, Error::TransactionalIdNotFound.code());
    assert_eq!(describe(&mut fixture, "").error_code, Error::InvalidRequest.code());
}

#[test]
fn transactions_are_listed_by_state_producer_and_duration() {
    let mut fixture = Fixture::new();
    let a = fixture.try_init("a", None).unwrap();
    fixture.add_as("a", a, &[("t", 0)], V2).unwrap();
    fixture.advance(5_000);
    let b = fixture.try_init("b", None).unwrap();
    fixture.add_as("b", b, &[("t", 0)], V2).unwrap();
    fixture.try_init("c", None).unwrap();
    fixture.advance(1_000);
    assert_eq!(list(&mut fixture, &[], &[], -1), ["a Ongoing", "b Ongoing", "c Empty"]);
    assert_eq!(list(&mut fixture, &["Empty", "Nonsense"], &[], -1), ["c Empty"]);
    assert!(list(&mut fixture, &["Nonsense"], &[], -1).is_empty());
    assert_eq!(list(&mut fixture, &[], &[b.id.0], -1), ["b Ongoing"]);
    assert_eq!(list(&mut fixture, &["Ongoing"], &[], 5_000), ["a Ongoing"]);
    let counts = fixture.shard.counts();
    assert_eq!((counts.ongoing, counts.empty, counts.complete_abort), (2, 1, 0));
}

#[test]
fn kafkas_states_are_known_by_name() {
    for known in ["Empty", "PrepareAbort", "Dead", "PrepareEpochFence"] {
        assert!(State::is_name(known));
    }
    assert!(!State::is_name("empty"));
}
