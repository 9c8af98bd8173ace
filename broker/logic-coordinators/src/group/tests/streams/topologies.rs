use chronik_base_protocol::wire::streams::{CopartitionGroup, status};

use super::*;

fn join_with(fixture: &mut Fixture, subtopologies: Vec<Subtopology>) -> StreamsAnswer {
    let topology = Some(Topology::default().with_epoch(0).with_subtopologies(subtopologies));
    fixture.streams(Thread::new("a", "A").request().with_topology(topology))
}

fn to_create(topics: &[(&str, i32)], subtopologies: Vec<Subtopology>) -> Vec<String> {
    let answer = join_with(&mut Fixture::with_topics(topics), subtopologies);
    assert!(codes(&answer.response).contains(&status::MISSING_INTERNAL_TOPICS), "{answer:?}");
    answer.topics_to_create.iter().map(|topic| format!("{}={}", topic.name.0, topic.partitions)).collect()
}

fn joined(mut subtopology: Subtopology, sources: &[i16], repartitioned: &[i16]) -> Subtopology {
    subtopology.copartition_groups.push(
        CopartitionGroup::default()
            .with_source_topics(sources.to_vec())
            .with_source_topic_regex(Vec::new())
            .with_repartition_source_topics(repartitioned.to_vec()),
    );
    subtopology
}

fn with_partitions(mut subtopology: Subtopology, partitions: i32) -> Subtopology {
    subtopology.repartition_source_topics[0].partitions = partitions;
    subtopology
}

#[test]
fn internal_topics_get_their_sizes_from_writers_statements_and_joins() {
    let topics = [("in", 3), ("table", 5)];
    assert_eq!(to_create(&topics, word_count()), ["log=3", "re=3"]);

    let [first, second] = word_count().try_into().unwrap();
    assert_eq!(
        to_create(&topics, vec![first.clone(), with_partitions(second.clone(), 7)]),
        ["log=7", "re=7"]
    );
    let join = joined(second.with_source_topics(names(&["table"])), &[0], &[0]);
    assert_eq!(to_create(&topics, vec![first, join]), ["log=5", "re=5"]);

    let backwards = vec![
        subtopology(0, &[], &["b"], &[]),
        subtopology(1, &[], &["a"], &["b"]),
        subtopology(2, &["in"], &[], &["a"]),
    ];
    assert_eq!(to_create(&topics, backwards), ["a=3", "b=3"]);

    let by_foreign_key = vec![
        joined(subtopology(0, &["in"], &["reply"], &["ask"]), &[0], &[0]),
        joined(subtopology(1, &["table"], &["ask"], &["reply"]), &[0], &[0]),
    ];
    assert_eq!(to_create(&topics, by_foreign_key), ["ask=5", "reply=3"]);
}

#[test]
fn a_group_has_tasks_only_while_its_topics_fit() {
    let mut fixture = Fixture::new();
    let mut thread = Thread::new("a", "A");
    let mut with_topics = |topics: &[(&str, i32)]| {
        fixture.set_topics(topics);
        thread.beat(&mut fixture);
        fixture.advance(3_000);
        thread.beat(&mut fixture);
        let statuses = codes(&thread.beat(&mut fixture));
        let state = fixture.describe_streams().group_state;
        fixture.restart();
        assert_eq!(fixture.describe_streams().group_state, state);
        (statuses, state.to_string(), tasks(&thread.active).len())
    };
    let not_ready = |code| (vec![code], "NotReady".to_owned(), 0);

    assert_eq!(with_topics(&[]), not_ready(status::MISSING_SOURCE_TOPICS));
    assert_eq!(with_topics(&TOPICS[..2]), not_ready(status::MISSING_INTERNAL_TOPICS));
    assert_eq!(with_topics(&TOPICS), (vec![], "Stable".to_owned(), 4));
    assert_eq!(with_topics(&[("in", 3), ("re", 2), ("log", 2)]), (vec![], "Stable".to_owned(), 5));
    assert_eq!(
        with_topics(&[("in", 3), ("re", 3), ("log", 2)]),
        not_ready(status::INCORRECTLY_PARTITIONED_TOPICS)
    );
    assert_eq!(with_topics(&[("in", 3), ("re", 3), ("log", 3)]), (vec![], "Stable".to_owned(), 6));
}

#[test]
fn existing_repartition_topics_must_fit_only_joins_statements_and_changelogs() {
    let is_refused = |topics: &[(&str, i32)], subtopologies| {
        let answer = join_with(&mut Fixture::with_topics(topics), subtopologies);
        codes(&answer.response).contains(&status::INCORRECTLY_PARTITIONED_TOPICS)
    };
    let [first, second] = word_count().try_into().unwrap();
    let topics = [("in", 6), ("table", 3), ("re", 2), ("log", 2)];
    assert!(!is_refused(&topics, word_count()));
    assert!(is_refused(&topics, vec![first.clone(), with_partitions(second.clone(), 6)]));

    let join = joined(subtopology(1, &["table"], &["re"], &[]), &[0], &[0]);
    assert!(is_refused(&topics, vec![first, join]));

    assert_eq!(to_create(&topics[..3], word_count()), ["log=2"]);
    assert_eq!(to_create(&[("in", 6), ("log", 2)], word_count()), ["re=2"]);
    let both_repartitioned = vec![
        subtopology(0, &["in"], &[], &["re", "other"]),
        joined(subtopology(1, &[], &["re", "other"], &[]), &[], &[0, 1]),
    ];
    assert_eq!(to_create(&topics, both_repartitioned), ["other=2"]);
}

#[test]
fn joined_sources_must_have_the_same_size() {
    let mut fixture = Fixture::with_topics(&[("a", 2), ("b", 3)]);
    let response =
        join_with(&mut fixture, vec![joined(subtopology(0, &["a", "b"], &[], &[]), &[0, 1], &[])]).response;
    let last = response.status.unwrap().pop().unwrap();
    assert!(
        last.status_code == status::INCORRECTLY_PARTITIONED_TOPICS && last.status_detail.contains("a=2, b=3")
    );
}

#[test]
fn one_member_at_a_time_creates_topics_and_all_learn_of_a_failure() {
    let mut fixture = Fixture::with_topics(&TOPICS[..1]);
    let asked = ["a", "b"].map(|id| fixture.streams(Thread::new(id, id).request()).topics_to_create.len());
    assert_eq!(asked, [2, 0]);

    fixture.call(Call::StreamsTopicsCreated(text(GROUP), Some("too few brokers".to_owned())));
    fixture.advance(2_000);
    let answer = fixture.streams(Thread::new("b", "b").request());
    assert_eq!(answer.topics_to_create.len(), 2);
    assert!(
        answer
            .response
            .status
            .unwrap()
            .pop()
            .unwrap()
            .status_detail
            .ends_with("Creation failed: too few brokers")
    );
}

#[test]
fn a_bad_topology_is_refused_by_its_cause_and_changes_nothing() {
    let [first, second] = word_count().try_into().unwrap();
    let mut sized_changelog = second.clone();
    sized_changelog.state_changelog_topics[0].partitions = 2;
    let wide = (1..4).map(|id| with_partitions(subtopology(id, &[], &[&format!("r{id}")], &[]), 20_000));
    let cases = [
        (vec![first.clone(), first.clone()], "occurs twice"),
        (vec![subtopology(0, &["in", "in"], &[], &[])], "reads the topic in twice"),
        (vec![first.clone(), subtopology(1, &["in"], &[], &[])], "reads the topic in twice"),
        (vec![first.clone().with_subtopology_id("0".repeat(65).into())], "may have 64 bytes"),
        (vec![subtopology(0, &[], &[], &[])], "No source topics"),
        (vec![second.clone()], "No subtopology writes to the repartition topic re"),
        (vec![subtopology(0, &[], &["a"], &["b"]), subtopology(1, &[], &["b"], &["a"])], "cycle"),
        (vec![first.clone(), sized_changelog], "undefined partition count"),
        (vec![first.clone(), with_partitions(second.clone(), -1)], "-1 partitions"),
        (vec![first.clone(), with_partitions(second, i32::MAX)], "may have 1 to 50000"),
        (vec![joined(first.clone(), &[1], &[])], "copartition group"),
        (vec![joined(first.clone(), &[], &[-1])], "copartition group"),
        (wide.collect(), "has 60000 tasks"),
        ((0..70_000).map(|id| subtopology(id, &["in"], &[], &[])).collect(), "max.message.bytes"),
    ];
    for (subtopologies, cause) in cases {
        let mut fixture = Fixture::with_topics(&TOPICS);
        let response = join_with(&mut fixture, subtopologies).response;
        assert_eq!(response.error_code, ResponseError::StreamsInvalidTopology.code(), "{cause}");
        assert!(response.error_message.as_ref().unwrap().contains(cause), "{cause}: {response:?}");
        assert!(fixture.records.is_empty() && fixture.shard.memory_bytes() == 0, "{cause}");
    }
}

#[test]
fn the_topology_of_a_group_cannot_change() {
    let mut fixture = Fixture::with_topics(&TOPICS);
    let reordered = word_count().into_iter().rev().collect();
    let others = [word_count(), reordered, vec![subtopology(0, &["in"], &[], &[])]];
    let errors = others.map(|subtopologies| join_with(&mut fixture, subtopologies).response.error_code);
    assert_eq!(errors, [0, 0, ResponseError::InvalidRequest.code()]);
}

#[test]
fn a_negative_epoch_does_not_let_another_topology_in() {
    let mut fixture = Fixture::with_topics(&TOPICS);
    join_with(&mut fixture, word_count());

    let topology = Some(Topology::default().with_epoch(-1).with_subtopologies(Vec::new()));
    let answer = fixture.streams(Thread::new("b", "B").request().with_topology(topology));
    assert_eq!(answer.response.error_code, ResponseError::StreamsInvalidTopology.code());
}

#[test]
fn a_long_chain_in_the_worst_order_is_resolved() {
    const LENGTH: usize = 10_000;
    let link = |id: usize| subtopology(id, &[], &[&format!("r{}", id + 1)], &[&format!("r{id}")]);
    let mut chain: Vec<Subtopology> = (0..LENGTH).map(link).collect();
    chain.push(subtopology(LENGTH, &["in"], &[], &[&format!("r{LENGTH}")]));
    assert_eq!(to_create(&TOPICS, chain).len(), LENGTH);
}
