//! Creates the repartition topics and changelogs of a streams group, with the rights and the quota of one of its members.

use std::sync::Arc;

use chronik_base_protocol::wire::streams::TopicInfo;
use chronik_logic_controller::{
    BrokerAnswer, BrokerRequest, ControllerError, MAX_PARTITIONS_PER_REQUEST, NewTopic,
};
use chronik_logic_coordinators::group::Call;
use chronik_node_audit::Actor;
use kafka_protocol::error::ResponseError;

use crate::api::access::Access;
use crate::api::quota::Mutations;
use crate::api::{ApiKey, Request, audit, text};
use crate::broker::Broker;

pub(super) struct Creation {
    broker: Arc<Broker>,
    access: Access,
    quota: Mutations,
    actor: Actor,
    group: String,
}

impl Creation {
    pub fn of(request: &Request, access: Access, group: String) -> Creation {
        Creation {
            broker: request.broker.clone(),
            access,
            quota: Mutations::of(request, 0),
            actor: audit::actor(&request.conn, request.head.client_id.as_deref()),
            group,
        }
    }

    /// Tells the group of a failure, so that its members learn the cause. Their heartbeats repeat the attempt.
    pub async fn run(self, topics: Vec<TopicInfo>) {
        let failure = match self.admit(topics) {
            Ok(topics) => self.create(topics).await.err(),
            Err(why) => Some(why),
        };
        let call = Call::StreamsTopicsCreated(text(&*self.group), failure);
        // Another coordinator begins its own attempts.
        let _ = self.broker.groups.call(&self.group, call).await;
    }

    /// The first topics, as many as one request and the quota allow.
    fn admit(&self, topics: Vec<TopicInfo>) -> Result<Vec<NewTopic>, String> {
        for topic in &topics {
            self.access.require_creation(&topic.name).map_err(|e| failure_of(&topic.name, &e))?;
        }

        let mut admitted = Vec::new();
        let mut partitions = 0;
        for topic in topics {
            let count = topic.partitions.unsigned_abs() as usize;
            partitions += count;
            if partitions > MAX_PARTITIONS_PER_REQUEST && !admitted.is_empty() {
                break;
            }
            match self.quota.admit(count) {
                Ok(()) => admitted.push(new_topic(&topic)),
                Err(e) if admitted.is_empty() => return Err(failure_of(&topic.name, &e)),
                Err(_) => break,
            }
        }
        Ok(admitted)
    }

    async fn create(&self, topics: Vec<NewTopic>) -> Result<(), String> {
        let _slot = self
            .broker
            .change_slots
            .try_acquire()
            .map_err(|_| "too many changes wait for the controller.")?;
        let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        let answer = self.broker.metadata.request(BrokerRequest::CreateStreamsTopics(topics)).await;
        audit::created_automatically(
            &self.broker.audit,
            (&self.actor, ApiKey::StreamsGroupHeartbeat),
            &names,
            &answer,
        );

        let BrokerAnswer::NotCreated(failed) = answer.map_err(|e| e.message)? else { return Ok(()) };
        let failure = failed.iter().find(|(_, e)| e.code != ResponseError::TopicAlreadyExists);
        failure.map_or(Ok(()), |(name, e)| Err(failure_of(name, e)))
    }
}

fn failure_of(topic: &str, e: &ControllerError) -> String {
    // The message may repeat a value that the client has sent.
    format!("{topic} ({:.1000})", e.message)
}

fn new_topic(topic: &TopicInfo) -> NewTopic {
    let configs =
        topic.topic_configs.iter().map(|config| (config.key.to_string(), Some(config.value.to_string())));
    NewTopic {
        name: topic.name.to_string(),
        num_partitions: topic.partitions,
        replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}
