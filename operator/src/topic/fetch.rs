//! Reads the observed state of a topic. Changes nothing.

use super::Scope;
use super::decide::owned_id;
use super::facts::{Facts, TopicFacts, topic_name, wants_finalizer};
use crate::broker::kafka::{Kafka, KafkaError};
use crate::crd::{ChronikCluster, ChronikTopic};
use crate::dependent::{
    ClusterFacts, ClusterView, ParentDeletion, ReconcileError, has_finalizer, is_being_deleted,
};

/// The observed state, and the connection to the brokers.
pub struct Observation {
    pub facts: Facts,
    kafka: Option<Kafka>,
}

/// Reads everything that a decision needs.
pub async fn observe(scope: &Scope, object: &ChronikTopic) -> Result<Observation, ReconcileError> {
    let deletes_topic = is_being_deleted(object) && has_finalizer(object) && wants_finalizer(object);
    let mut observation = Observation {
        facts: Facts {
            cluster: ClusterFacts::Missing,
            conflicting_object: scope.conflict(object, deletes_topic).await?,
            parent_deletion: if deletes_topic { scope.parent_deletion(object).await } else { None },
            topic: TopicFacts::Unknown,
        },
        kafka: None,
    };
    if let Some(cluster) = scope.cluster(object).await? {
        observation.facts.cluster = ClusterView::of(&cluster);
        if needs_brokers(object, &observation.facts) {
            observation.connect(scope, object, &cluster).await;
        }
    }
    Ok(observation)
}

/// Whether the decision depends on what the brokers report.
fn needs_brokers(object: &ChronikTopic, facts: &Facts) -> bool {
    let ClusterFacts::Found(cluster) = &facts.cluster else { return false };
    if facts.conflicting_object.is_some() || facts.parent_deletion == Some(ParentDeletion::Namespace) {
        return false;
    }
    if is_being_deleted(object) {
        // Try even if the cluster is not ready, because this object cannot be deleted before its topic.
        has_finalizer(object) && wants_finalizer(object) && owned_id(object).is_some()
    } else {
        cluster.ready.is_ok()
    }
}

impl Observation {
    async fn connect(&mut self, scope: &Scope, object: &ChronikTopic, cluster: &ChronikCluster) {
        match Kafka::of(&scope.ctx, cluster).await {
            Ok(kafka) => {
                self.kafka = Some(kafka);
                self.refresh(object).await;
            }
            Err(error) => self.facts.topic = topic_facts(Err(error)),
        }
    }

    /// Queries the topic again.
    pub async fn refresh(&mut self, object: &ChronikTopic) {
        if let Some(kafka) = &mut self.kafka {
            self.facts.topic = topic_facts(kafka.find(&topic_name(object)).await.map(|found| match found {
                Some(topic) => TopicFacts::Found(topic),
                None => TopicFacts::Missing,
            }));
        }
    }

    /// The connection to the brokers.
    pub fn kafka(&mut self) -> Result<&mut Kafka, KafkaError> {
        let none = || KafkaError::Unreachable("there is no connection to the brokers".to_string());
        self.kafka.as_mut().ok_or_else(none)
    }
}

fn topic_facts(answer: Result<TopicFacts, KafkaError>) -> TopicFacts {
    match answer {
        Ok(facts) => facts,
        Err(KafkaError::Unreachable(why)) => TopicFacts::Unreachable(why),
        Err(KafkaError::Refused(refusal)) => TopicFacts::Refused(refusal.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crd::topic::TopicDeletionPolicy::Delete;
    use crate::topic::tests::{being_deleted, facts, managing, object, view};

    #[test]
    fn brokers_are_only_queried_if_needed() {
        let ready = facts(TopicFacts::Unknown);
        let down = ClusterFacts::Found(ClusterView { ready: Err("starting".to_string()), ..view() });
        let down = Facts { cluster: down, ..ready.clone() };
        let plain = object(|_| ());
        assert!(needs_brokers(&plain, &ready));
        assert!(!needs_brokers(&plain, &down), "topics of a cluster that is down must not run into timeouts");
        assert!(!needs_brokers(
            &plain,
            &Facts { conflicting_object: Some("older".to_string()), ..ready.clone() }
        ));
        assert!(!needs_brokers(&plain, &Facts { cluster: ClusterFacts::BeingDeleted, ..ready.clone() }));

        let deleted = being_deleted(managing(object(|spec| spec.deletion_policy = Delete), "t-1"));
        assert!(needs_brokers(&deleted, &ready) && needs_brokers(&deleted, &down));
        assert!(!needs_brokers(&being_deleted(plain), &ready), "its topic is kept");
        let namespace = Facts { parent_deletion: Some(ParentDeletion::Namespace), ..ready };
        assert!(!needs_brokers(&deleted, &namespace), "the topic is kept");
    }
}
