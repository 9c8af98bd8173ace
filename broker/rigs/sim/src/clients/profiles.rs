//! Profiles with early acknowledgements, whose `ack` changes while they are in use. On limited disks, so do the weights.

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};

use super::{Route, text};
use crate::mix::Feature;
use crate::oracle::Topic;
use crate::random::{one_in, pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::Run;

/// The names of the profiles, and the `ack` that they mostly have.
const QUORUM: &str = "quorum";
const REPLICATED: &str = "replicated";
/// Kafka's resource type.
const BROKER: i8 = 4;

pub fn of(run: &Run, topic: Topic) -> Option<&'static str> {
    match topic {
        Topic::Replicated => Some(REPLICATED),
        Topic::Plain | Topic::Mixed if run.mix.has(Feature::QuorumAcks) => Some(QUORUM),
        _ => pick(["low", "medium", "high"]),
    }
}

pub async fn define(run: &Run, route: &mut Route) {
    for (feature, name) in [(Feature::QuorumAcks, QUORUM), (Feature::ReplicatedAcks, REPLICATED)] {
        if run.mix.has(feature) {
            set_ack(route, name, name).await;
        }
    }
}

async fn set_ack(route: &mut Route, profile: &str, ack: &str) {
    set(route, profile, "ack", ack).await;
}

async fn set(route: &mut Route, profile: &str, field: &str, value: &str) {
    set_for_brokers(route, &format!("chronik.wal.profile.{profile}.{field}"), value).await;
}

pub async fn set_for_brokers(route: &mut Route, name: &str, value: &str) {
    let config = AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
    let resource = AlterConfigsResource::default().with_resource_type(BROKER).with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = route.retry(1, &request, |response| response.responses[0].error_code).await;
    ensure!(answer.error.is_none(), "retries succeed", "{:?}", answer.response);
    tracing::debug!("the brokers have {name}={value}");
}

pub async fn change_weights(run: &Run) {
    let mut route = Route::new(run);
    while !run.is_ending.get() {
        if let Some((profile, weight)) = of(run, Topic::Plain).zip(pick(["1", "10", "1000"])) {
            set(&mut route, profile, "weight", weight).await;
        }
        pause(2000..=8000).await;
    }
}

pub async fn change_quorum(run: &Run) {
    change(run, Feature::QuorumAcks, QUORUM, &["durable"]).await;
}

pub async fn change_replicated(run: &Run) {
    change(run, Feature::ReplicatedAcks, REPLICATED, &["durable", QUORUM]).await;
}

async fn change(run: &Run, feature: Feature, profile: &str, stronger: &[&str]) {
    let mut route = Route::new(run);
    while !run.is_ending.get() {
        count_feature(feature);
        pause(500..=3000).await;
        if let Some(ack) = pick(stronger).filter(|_| one_in(3)) {
            set_ack(&mut route, profile, ack).await;
            pause(0..=1500).await;
            set_ack(&mut route, profile, profile).await;
        }
    }
}
