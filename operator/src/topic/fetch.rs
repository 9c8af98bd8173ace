//! Reads the observed state of a topic. Changes nothing.

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::CustomResourceExt;
use kube::{Api, Resource, ResourceExt};
use tracing::debug;

use super::decide::owned_id;
use super::facts::{
    ClusterFacts, ClusterView, Facts, ParentDeletion, TopicFacts, conflicting_object, has_finalizer,
    is_being_deleted, topic_name, wants_finalizer,
};
use super::{Scope, TopicError};
use crate::broker::kafka::{Kafka, KafkaError};
use crate::crd::{ChronikCluster, ChronikTopic};

/// The observed state, and the connection to the brokers.
pub struct Observation {
    pub facts: Facts,
    kafka: Option<Kafka>,
}

/// Reads the object from the API server, because the cache may lag behind the operator's own writes. `None`: it was
/// deleted, or another object has taken its name.
pub async fn object(scope: &Scope, cached: &ChronikTopic) -> Result<Option<ChronikTopic>, TopicError> {
    let found = not_found_is_none(scope.api(cached).get_opt(&cached.name_any()).await)?;
    Ok(found.filter(|object| object.uid() == cached.uid()))
}

/// Reads everything that a decision needs.
pub async fn observe(scope: &Scope, object: &ChronikTopic) -> Result<Observation, TopicError> {
    let deletes_topic = is_being_deleted(object) && has_finalizer(object) && wants_finalizer(object);
    let conflicting_object = match deletes_topic {
        // The cache may be outdated, which is not acceptable before a topic is deleted.
        true => conflicting_object(object, &scope.api(object).list(&Default::default()).await?.items),
        false => conflicting_object(object, scope.store.state().iter().map(|other| &**other)),
    };
    let mut observation = Observation {
        facts: Facts {
            cluster: ClusterFacts::Missing,
            conflicting_object,
            parent_deletion: if deletes_topic { parent_deletion(scope, object).await } else { None },
            topic: TopicFacts::Unknown,
        },
        kafka: None,
    };
    let clusters: Api<ChronikCluster> =
        Api::namespaced(scope.ctx.client.clone(), &object.namespace().unwrap_or_default());
    let cluster = not_found_is_none(clusters.get_opt(&object.spec.cluster_ref.name).await)?;
    if let Some(cluster) = cluster {
        observation.facts.cluster = ClusterView::of(&cluster);
        if needs_brokers(object, &observation.facts) {
            observation.connect(scope, object, &cluster).await;
        }
    }
    Ok(observation)
}

/// Converts a 404 response to `None`. kube's `get_opt` only does so if the response is a Status object, which it is not
/// if the CRD itself does not exist any more.
fn not_found_is_none<K>(found: Result<Option<K>, kube::Error>) -> Result<Option<K>, kube::Error> {
    match found {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        other => other,
    }
}

/// Whether the decision depends on what the brokers report.
fn needs_brokers(object: &ChronikTopic, facts: &Facts) -> bool {
    let ClusterFacts::Found(cluster) = &facts.cluster else { return false };
    if facts.conflicting_object.is_some() || facts.parent_deletion == Some(ParentDeletion::Namespace) {
        return false;
    }
    match is_being_deleted(object) {
        // Try even if the cluster is not ready, because this object cannot be deleted before its topic.
        true => has_finalizer(object) && wants_finalizer(object) && owned_id(object).is_some(),
        false => cluster.ready.is_ok(),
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

/// Whether the namespace or the CRD of the object is being deleted. If that cannot be read, assume that they are not:
/// the object then waits, and its conditions report it.
async fn parent_deletion(scope: &Scope, object: &ChronikTopic) -> Option<ParentDeletion> {
    let client = &scope.ctx.client;
    let namespaces: Api<Namespace> = Api::all(client.clone());
    let namespace = object.namespace().unwrap_or_default();
    if is_deleted(namespaces.get_opt(&namespace).await, "namespace") {
        return Some(ParentDeletion::Namespace);
    }
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    let crd = crds.get_opt(ChronikTopic::crd_name()).await;
    is_deleted(crd, "CRD").then_some(ParentDeletion::Crd)
}

/// Whether an object was deleted, or is being deleted.
fn is_deleted<K: Resource>(found: Result<Option<K>, kube::Error>, what: &str) -> bool {
    match found {
        Ok(Some(object)) => object.meta().deletion_timestamp.is_some(),
        Ok(None) => true,
        Err(error) => {
            debug!(%error, "cannot read the {what} of a topic that is being deleted");
            false
        }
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
