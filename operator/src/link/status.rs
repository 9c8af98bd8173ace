//! Computes the status of a ChronikLink.

use chronik_logic_data::link::status::{Lag, LinkStatus, State, TopicStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::context::truncate;
use crate::crd::link::{ChronikLinkStatus, LinkLag, LinkTopicStatus};
use crate::crd::{ChronikLink, conditions};
use crate::dependent::{Reason, Verdict, plural};

/// These limits keep the object far below the size that Kubernetes can store.
const TOPICS_MAX: usize = 500;
const NOTES_MAX: usize = 50;
const TEXT_BYTES_MAX: usize = 800;

/// Reason and message of the condition Ready, for a link that matches its spec.
pub fn verdict(link: &LinkStatus) -> Verdict {
    let count = |state: State| link.topics.iter().filter(|topic| topic.state == state).count();
    let topics = |count: usize| plural(count.try_into().unwrap_or(i32::MAX), "topic");
    let problems = link.all_problems().take(3).collect::<Vec<_>>().join(" ");
    let warnings = link.warnings().take(3).collect::<Vec<_>>().join(" ");

    let (reason, message) = match link.state {
        State::Promoted => {
            (Reason::Promoted, format!("{} can be written to. {warnings}", topics(count(State::Promoted))))
        }
        State::Paused => (Reason::Paused, "spec.paused is set".to_string()),
        _ if !problems.is_empty() => (Reason::LinkFailing, problems),
        state if state == State::Promoting || count(State::Promoting) > 0 => {
            let causes: Vec<&str> = link.waiting_for.iter().take(3).map(String::as_str).collect();
            (Reason::Promoting, format!("the promotion is waiting. {}", causes.join(" ")))
        }
        _ if !link.is_current => (Reason::Applying, "the brokers are reading the source".to_string()),
        _ => (Reason::Mirroring, format!("copying {}. {warnings}", topics(count(State::Mirroring)))),
    };
    Verdict::new(reason, message.trim_end())
}

/// If the brokers were not queried, the last known state is kept, but not the lag.
pub fn status(
    object: &ChronikLink,
    link: Option<&LinkStatus>,
    verdict: &Verdict,
    now: &Time,
) -> ChronikLinkStatus {
    let generation = object.metadata.generation;
    let mut status = ChronikLinkStatus {
        observed_generation: generation,
        lag: None,
        ..object.status.clone().unwrap_or_default()
    };

    if let Some(link) = link {
        // Topics with problems and warnings come first, so that they are listed even if others are cut off.
        let mut topics: Vec<&TopicStatus> = link.topics.iter().collect();
        topics.sort_by_key(|topic| {
            (topic.problem.is_none(), topic.warning.is_none(), topic.state, &topic.name)
        });
        status.state = Some(format!("{:?}", link.state));
        status.source_cluster_id = Some(link.source_cluster_id.clone());
        status.lag = Some(lag(link.lag));
        status.topic_count = topics.len().try_into().ok();
        status.topics = topics.into_iter().take(TOPICS_MAX).map(topic).collect();
        status.notes = link.notes.iter().take(NOTES_MAX).map(|note| short(note)).collect();
    }

    conditions::set(
        &mut status.conditions,
        now,
        generation,
        "Ready",
        verdict.is_ready(),
        verdict.reason.name(),
        &verdict.message,
    );
    status
}

fn topic(topic: &TopicStatus) -> LinkTopicStatus {
    LinkTopicStatus {
        name: topic.name.clone(),
        state: format!("{:?}", topic.state),
        lag: lag(topic.lag),
        problem: topic.problem.as_deref().map(short),
        warning: topic.warning.as_deref().map(short),
    }
}

fn lag(lag: Lag) -> LinkLag {
    let known = |number: u64| number.try_into().ok().filter(|_| lag.unknown_partitions == 0);
    LinkLag { records: known(lag.records), bytes: known(lag.bytes), seconds: (lag.ms / 1000).cast_signed() }
}

fn short(text: &str) -> String {
    truncate(text.to_string(), TEXT_BYTES_MAX)
}
