//! Turns the tier off and on for a topic, deletes the topic, and brings it back.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::kafka_text;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, TopicName};
use reqwest::Method;
use serde_json::json;
use uuid::Uuid;

use super::admin::{create_topic, delete_topic};
use super::consumer::{fetch, list_offset, visible};
use super::operator::Operator;
use super::producer::produce_one;
use super::{Route, text};
use crate::mix::Feature;
use crate::random::{number, one_in, pause};
use crate::report::{count_feature, ensure};
use crate::run::Run;

const LATEST_TIERED: i64 = -5;
/// Kafka's resource type.
const TOPIC: i8 = 2;
const UNDELETE_ATTEMPTS: usize = 5;

struct Topic {
    /// Each incarnation has its own, so that late requests do not reach a later one.
    name: String,
    id: Uuid,
    /// The records that must be there, by their offsets.
    kept: BTreeMap<i64, usize>,
}

pub async fn change(run: &Run) {
    let (mut route, mut written, mut current) = (Route::new(run), 0, None);
    route.fetch_wait_ms = 1000;
    for round in 0_usize.. {
        let mut topic = match current {
            Some(topic) => topic,
            None => Topic::open(&mut route, format!("tiered-{round}")).await,
        };
        for _ in 0..number(1..=12) {
            written += 1;
            let offset = produce_one(&mut route, topic.id, written).await;
            let other = topic.kept.insert(offset, written);
            ensure!(other.is_none(), "one record for each offset", "{} uses {offset} again", topic.name);
            pause(0..=500).await;
        }
        topic.check(&mut route).await;
        if run.is_ending.get() {
            return;
        }
        current = match one_in(2) {
            true => topic.turn_off_and_on(&mut route).await,
            false => topic.delete_and_undelete(run, &mut route, format!("undeleted-{round}")).await,
        };
        current.iter().for_each(|_| count_feature(Feature::TierChanges));
    }
}

impl Topic {
    /// Creates it, unless it exists.
    async fn open(route: &mut Route, name: String) -> Topic {
        let forever =
            CreatableTopicConfig::default().with_name(text("retention.ms")).with_value(Some(text("-1")));
        let topic = CreatableTopic::default().with_name(TopicName(text(&name))).with_configs(vec![forever]);
        let id = create_topic(route, topic.with_num_partitions(1).with_replication_factor(-1)).await;
        Topic { name, id, kept: BTreeMap::new() }
    }

    async fn check(&self, route: &mut Route) {
        let mut missing = self.kept.clone();
        while let Some((&from, _)) = missing.first_key_value() {
            let data = fetch(route, self.id, 0, from, false).await;
            let start = data.as_ref().map_or(0, |data| data.log_start_offset);
            ensure!(start <= from, "no loss", "{} starts at {start}, after {from}", self.name);
            let (records, next) = data.map_or((BTreeMap::new(), from), |data| visible(&data, from));
            for (offset, id) in missing.extract_if(..next, |_, _| true) {
                ensure!(
                    records.get(&offset) == Some(&id),
                    "no loss",
                    "{} lacks record {id} at {offset}",
                    self.name
                );
            }
            if next == from {
                route.move_on().await;
            }
        }
    }

    /// `None` if the request to turn it off may still arrive.
    async fn turn_off_and_on(mut self, route: &mut Route) -> Option<Topic> {
        let unanswered = self.set_tier(route, false).await;
        for _ in 0..number(0..=5) {
            produce_one(route, self.id, 0).await;
            pause(0..=800).await;
        }
        self.set_tier(route, true).await;
        self.kept.clear();
        (unanswered == 0).then_some(self)
    }

    /// Returns the number of attempts without an answer.
    async fn set_tier(&self, route: &mut Route, is_on: bool) -> usize {
        let settings = [("remote.storage.enable", is_on), ("remote.log.delete.on.disable", true)].map(
            |(name, value)| {
                AlterableConfig::default().with_name(text(name)).with_value(Some(text(&value.to_string())))
            },
        );
        let resource =
            AlterConfigsResource::default().with_resource_type(TOPIC).with_resource_name(text(&self.name));
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![resource.with_configs(settings.into())]);
        let code = |response: &IncrementalAlterConfigsResponse| match &response.responses[0] {
            // The controller was started without it.
            it if it.error_message.as_ref().is_some_and(|why| why.contains("needs chronik.tier.url")) => {
                ResponseError::NotController.code()
            }
            it => it.error_code,
        };
        let answer = route.retry(1, &request, code).await;
        ensure!(answer.error.is_none(), "retries succeed", "{:?}", answer.response);
        tracing::debug!("{} has remote.storage.enable={is_on}", self.name);
        answer.unanswered
    }

    /// `None` if it may not have come back.
    async fn delete_and_undelete(mut self, run: &Run, route: &mut Route, name: String) -> Option<Topic> {
        let last_tiered = list_offset(route, TopicName(text(&self.name)), 0, LATEST_TIERED).await;
        self.kept.retain(|offset, _| *offset <= last_tiered);
        delete_topic(route, self.id).await;
        let (operator, request) = (Operator::new(run), json!({ "id": kafka_text(self.id), "name": name }));
        for _ in 0..UNDELETE_ATTEMPTS {
            pause(0..=1000).await;
            if operator
                .attempt(Method::POST, "tier/undelete", &request)
                .await
                .is_some_and(|(status, _)| status.is_success())
            {
                tracing::debug!("{} is back as {name}, with the offsets up to {last_tiered}", self.name);
                return Some(Topic { kept: self.kept, ..Topic::open(route, name).await });
            }
        }
        None
    }
}
