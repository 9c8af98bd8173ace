use super::consumer::fixture::*;

const WHO: &str = "client client at 127.0.0.1";

#[test]
fn a_classic_group_names_who_has_joined_left_and_expired() {
    let mut fixture = Fixture::new();
    let members = fixture.stable(vec![Join::old(), Join::old(), Join::old()]);
    let [first, second, third] = &members[..] else { panic!("{members:?}") };
    assert_eq!(fixture.lines, [format!("group g rebalances to epoch 1: member {first} ({WHO}) has joined")]);

    fixture.lines.clear();
    fixture.leave(&[(first, None)]);
    fixture.join(Join::old().member(second));
    fixture.advance(10_000);
    let expected = [
        format!("group g rebalances to epoch 2: member {first} ({WHO}) has left; it says: it is late"),
        format!(
            "group g continues to rebalance: member {third} ({WHO}) has sent no heartbeat within its session timeout"
        ),
    ];
    assert_eq!(fixture.lines, expected);
}

#[test]
fn a_consumer_group_names_each_cause_and_remembers_the_last() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    fixture.beat(Beat::join("a\nb").instance("pod-0"));
    fixture.set_topics(&[("t", 3)]);
    fixture.beat(Beat::of("a\nb", 2).instance("pod-0"));
    fixture.advance(47_000);

    let member = format!("member a\\nb (instance pod-0, {WHO})");
    let expired = format!("{member} has sent no heartbeat within its session timeout");
    let expected = [
        format!("group g rebalances to epoch 2: {member} has joined"),
        "group g rebalances to epoch 3: its topics or their partitions have changed".to_owned(),
        format!("group g rebalances to epoch 4: {expired}"),
    ];
    assert_eq!(fixture.lines, expected);

    let last = |fixture: &mut Fixture| {
        let ticket = fixture.call(Call::LastRebalance(group_id(GROUP)));
        fixture.answer(ticket)
    };
    assert_eq!(
        last(&mut fixture),
        Answer::LastRebalance(Some(LastRebalance { age_ms: 2_000, cause: expired }))
    );
    assert_eq!(fixture.delete(), 0);
    assert_eq!(last(&mut fixture), Answer::LastRebalance(None));
}
