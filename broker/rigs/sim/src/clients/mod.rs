//! The clients. They speak the Kafka protocol, retry as real ones do, and tell the [oracle](crate::oracle) what they see.

mod admin;
pub mod alerts;
pub mod balance;
mod consumer;
pub mod damaged;
mod link;
pub mod load;
mod markers;
mod member;
mod offsets;
mod operator;
mod producer;
mod profiles;
mod recreator;
mod route;
mod set_aside;
mod share;
mod tier;
mod transactor;
pub mod upgrade;
pub mod voters;

use std::ops::Range;
use std::rc::Rc;

pub use admin::keep_preferred_leaders;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{TopicId, TopicIdPartition};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::messages::{FindCoordinatorRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use member::Protocol;
pub use operator::{Operator, admin_client, metrics_of, undo_all_decommissions};
use reqwest::Method;
pub use route::Route;
use serde_json::json;
pub use transactor::commit_again;

use crate::mix::Feature;
use crate::oracle::{Partition, Topic};
use crate::random::{one_in, pause};
use crate::report::{count_feature, ensure};
use crate::run::Run;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_string())
}

fn name_of(topic: Topic) -> TopicName {
    TopicName(text(topic.name()))
}

fn topics(run: &Run) -> impl Iterator<Item = Topic> {
    [Topic::Plain, Topic::Mixed]
        .into_iter()
        .chain(run.mix.has(Feature::UncleanElections).then_some(Topic::Unclean))
        .chain(run.mix.has(Feature::ReplicatedAcks).then_some(Topic::Replicated))
}

/// Creates the topics, and starts the clients of the mix.
pub async fn start(run: &Rc<Run>) {
    let mut route = Route::new(run);
    profiles::define(run, &mut route).await;
    for topic in topics(run) {
        let id = admin::create_topic(&mut route, admin::definition(run, topic)).await;
        run.records.borrow_mut().topic_ids.insert(topic, id);
    }
    create_coordinators_topics(&mut route).await;
    if run.mix.has(Feature::ShareGroup) {
        share::create_group(run, &mut route).await;
    }
    run.cluster.wait_until_well().await;
    member::create_groups(run, &mut route).await;

    for partition in topics(run).flat_map(Topic::partitions) {
        run.start_client(format!("producer of {partition}"), async move |run| {
            producer::produce(run, partition).await
        });
    }
    run.start_client("consumer".to_string(), consumer::consume);
    for feature in &run.mix.features {
        let name = |number: usize| format!("{feature:?} {number}");
        match feature {
            Feature::DeleteRecords => run.start_client(name(0), admin::delete_records),
            Feature::Moves => run.start_client(name(0), admin::move_replicas),
            Feature::Decommissions => run.start_client(name(0), operator::decommission_brokers),
            Feature::QuorumAcks => run.start_client(name(0), profiles::change_quorum),
            Feature::ReplicatedAcks => run.start_client(name(0), profiles::change_replicated),
            Feature::Offsets => run.start_client(name(0), offsets::commit_to_new_groups),
            Feature::RecreatedTopics => run.start_client(name(0), recreator::recreate),
            Feature::TierChanges => run.start_client(name(0), tier::change),
            Feature::Links => run.start_client(name(0), link::copy_and_promote),
            Feature::LimitedDisks => {
                run.start_client(name(0), async |run| watch(run, Feature::LimitedDisks, BRAKED).await);
                run.start_client(name(1), profiles::change_weights);
            }
            Feature::Bypass => {
                run.start_client(name(0), async |run| watch(run, Feature::Bypass, BYPASSED).await)
            }
            Feature::ShareGroup => {
                // Each stays with one broker, and so also uses leaders that have been replaced.
                for (number, broker) in run.cluster.brokers().chain([1]).enumerate() {
                    run.start_client(name(number), async move |run| share::take_part(run, broker).await);
                }
            }
            Feature::Drains => {
                (0..2).for_each(|number| run.start_client(name(number), operator::restart_brokers))
            }
            Feature::Transactions => {
                (0..2).for_each(|number| {
                    run.start_client(name(number), async move |run| transactor::transact(run, number).await)
                });
            }
            Feature::ClassicGroup | Feature::ConsumerGroup | Feature::StreamsGroup => {
                let is_static = one_in(2);
                for number in 0..3 {
                    // Two of them compete for one instance id.
                    let instance = is_static.then(|| format!("instance-{}", number % 2));
                    let protocol = match feature {
                        Feature::ClassicGroup => Protocol::Classic,
                        Feature::ConsumerGroup => Protocol::Consumer,
                        _ => Protocol::Streams { process: number / 2 },
                    };
                    run.start_client(name(number), async move |run| {
                        member::take_part(run, protocol, instance).await
                    });
                }
            }
            _ => {}
        }
    }
}

async fn create_coordinators_topics(route: &mut Route) {
    for kind in [0, 1] {
        let request = FindCoordinatorRequest::default().with_key_type(kind).with_key(text("any"));
        route.retry(3, &request, |response| response.error_code).await;
    }
}

/// Checks all replicas and committed offsets, after the faults and the other clients have ended.
pub async fn check_all(run: &Run) {
    for topic in topics(run) {
        for partition in topic.partitions() {
            consumer::check_replicas(run, partition).await;
        }
        // The plain topic is the first.
        run.records.borrow_mut().abort_unseen();
    }
    offsets::check_committed(run).await;
    if run.mix.has(Feature::ShareGroup) {
        share::check_none_skipped(run).await;
    }
}

/// The beginnings of the series that show that a brake has held anybody back, and that runs have bypassed the log.
const BRAKED: &str = "chronik_disk_wait_seconds_total{cause=\"segments\"}";
const BYPASSED: &str = "chronik_wal_bypassed_bytes_total{";

/// Counts a feature as met once such a series is above zero. A broker forgets that when it restarts, so this keeps asking.
async fn watch(run: &Run, feature: Feature, series: &str) {
    let is_positive = |line: &str| line.rsplit(' ').next().and_then(|value| value.parse().ok()) > Some(0.0);
    let has_met = |page: &String| page.lines().any(|line| line.starts_with(series) && is_positive(line));

    let operator = Operator::new(run);
    while !run.is_ending.get() {
        if operator.metrics().await.iter().any(has_met) {
            return count_feature(feature);
        }
        pause(2000..=2000).await;
    }
}

fn backed_up_offsets(run: &Run, backup: &MetadataImage, partition: Partition) -> Range<i64> {
    let topic_id = TopicId(run.records.borrow().topic_ids[&partition.0]);
    let state = backup.tier().states.get(&TopicIdPartition { topic_id, partition: partition.1 });
    state.map_or(0..0, |state| state.start..state.end())
}

/// Checks that retention spares the restored records for as long as the status says so, and then asks it to resume.
pub async fn check_spared(run: &Run, backup: &MetadataImage) {
    const EARLIEST: i64 = -2;
    let (operator, mut route) = (Operator::new(run), Route::new(run));
    for partition in Topic::Mixed.partitions() {
        let restored = backed_up_offsets(run, backup, partition);
        let start = consumer::list_offset(&mut route, name_of(partition.0), partition.1, EARLIEST).await;
        let until_ms = operator.tier_status().await.cleanup_paused_until_ms;
        if until_ms > Some(now_ms()) {
            ensure!(
                start == restored.start,
                "no loss",
                "{partition} starts at {start}, and had {restored:?}"
            );
        }
    }
    operator.attempt(Method::POST, "tier/resume-cleanup", &json!({})).await;
}

/// Checks all partitions of a restored cluster, and writes to them.
pub async fn check_restored(run: &Run, backup: &MetadataImage, recovery_point_ms: Option<i64>) {
    let has_groups = backup.topic(chronik_logic_data::internal_topics::OFFSETS_TOPIC).is_some();
    let recovery_point_ms = recovery_point_ms.max(if has_groups {
        offsets::check_restored(run, recovery_point_ms).await
    } else {
        None
    });
    // A backup with a deletion has all records from before it.
    let deletion_ms = |partition| {
        run.records.borrow().deletion_ms(partition, backed_up_offsets(run, backup, partition).start)
    };
    let recovery_point_ms = recovery_point_ms.max(Topic::Mixed.partitions().filter_map(deletion_ms).max());

    for partition in topics(run).flat_map(Topic::partitions) {
        let end = backed_up_offsets(run, backup, partition).end;
        let point_ms = recovery_point_ms.filter(|_| !partition.0.may_lose_records());
        run.records.borrow_mut().restored(partition, end, point_ms);
        consumer::check_restored(run, partition, end).await;
        if partition.0 == Topic::Plain {
            markers::check(run, partition).await;
        }
    }
}
