use super::super::*;
use super::fixture::*;

fn inquire(fixture: &mut Fixture, producer: Producer) -> Option<NotAborted> {
    let partition = named(&[("t", 0)]).remove(0);
    match fixture.call(Call::Inquire {
        producers: vec![(producer.id, producer.epoch)],
        partition,
        is_reliable: true,
    }) {
        Answer::Inquire(answers) => answers[0].1,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_coordinator_vouches_for_a_producer_from_its_last_abort_on() {
    let mut fixture = Fixture::new();
    let committed = fixture.init();
    let aborted = fixture.transact(committed, true);
    assert_eq!(inquire(&mut fixture, committed), Some(NotAborted::Committed));

    let open = fixture.transact(aborted, false);
    fixture.add(open, &[("t", 0)]).unwrap();
    fixture.restart();
    assert_eq!(inquire(&mut fixture, open), Some(NotAborted::Open));

    fixture.advance(70_000);
    let answers = [committed, aborted, open].map(|producer| inquire(&mut fixture, producer));
    assert_eq!(answers, [None; 3], "the last one has timed out");
}

#[test]
fn with_the_old_protocol_a_commit_says_nothing_about_the_earlier_transactions_of_its_epoch() {
    let mut fixture = Fixture::new();
    let producer = fixture.init();
    for (commit, expected) in [(true, Some(NotAborted::Committed)), (false, None), (true, None)] {
        fixture.add_as(ID, producer, &[("t", 0)], V0).unwrap();
        fixture.end_as(ID, producer, commit, V0).unwrap();
        fixture.write_markers();
        assert_eq!(inquire(&mut fixture, producer), expected);
    }
}

#[test]
fn an_open_transaction_that_a_partition_will_hide_cannot_be_committed() {
    for (has_aborted, is_reliable) in [(true, true), (false, false)] {
        let mut fixture = Fixture::new();
        let producer = fixture.init();
        fixture.add_as(ID, producer, &[("other", 0)], V0).unwrap();
        fixture.end_as(ID, producer, !has_aborted, V0).unwrap();
        fixture.write_markers();
        fixture.add_as(ID, producer, &[("t", 0), ("other", 0)], V0).unwrap();

        let (producers, partition) = (vec![(producer.id, producer.epoch)], named(&[("t", 0)]).remove(0));
        let answer = fixture.call(Call::Inquire { producers, partition, is_reliable });
        assert!(matches!(&answer, Answer::Inquire(answers) if answers[0].1.is_none()), "{answer:?}");
        assert_eq!(fixture.state(), "PrepareAbort");
        fixture.write_markers();
        assert!(fixture.end_as(ID, producer, true, V0).is_err());
    }
}
