//! Changes the members of a cluster, and its feature level. Each call succeeds if there is nothing to change.

use chronik_client::Resource;
use chronik_client::ResponseError;
use chronik_logic_controller::FEATURE_NAME;
use chronik_logic_data::metadata::config::UNCLEAN_ELECTION;

use super::{CHANGE_TIMEOUT, Kafka, KafkaError, READ_TIMEOUT, call};

impl Kafka {
    /// Removes a broker that has stopped from the cluster.
    pub async fn unregister(&mut self, id: i32) -> Result<(), KafkaError> {
        match call(&self.metrics, "unregister", CHANGE_TIMEOUT, self.client.unregister_broker(id)).await {
            Err(error) if error.is(ResponseError::BrokerIdNotRegistered) => Ok(()),
            other => other,
        }
    }

    /// Adds a broker to the voters of the metadata quorum, or removes it.
    pub async fn set_voter(&mut self, id: i32, votes: bool) -> Result<(), KafkaError> {
        let quorum = call(&self.metrics, "quorum", READ_TIMEOUT, self.client.quorum()).await?;
        match quorum.replicas.iter().find(|member| member.id == id) {
            Some(member) if member.votes != votes => {
                call(&self.metrics, "set_voter", CHANGE_TIMEOUT, self.client.set_voter(member, votes)).await
            }
            None if votes => {
                Err(KafkaError::Unreachable(format!("broker {id} has not joined the cluster yet")))
            }
            _ => Ok(()),
        }
    }

    /// The topics on which `unclean.leader.election.enable` is true, by their own setting or by that of the brokers.
    pub async fn topics_with_unclean_elections(&mut self) -> Result<Vec<String>, KafkaError> {
        let mut found = Vec::new();
        for topic in call(&self.metrics, "metadata", READ_TIMEOUT, self.client.cluster(None)).await?.topics {
            let (resource, names) = (Resource::Topic(topic.name.clone()), [UNCLEAN_ELECTION.to_string()]);
            let settings = self.client.config_details(&resource, &names);
            let settings = call(&self.metrics, "describe_configs", READ_TIMEOUT, settings).await?;
            let mut values = settings.iter().filter_map(|setting| setting.entry.value.as_deref());
            if values.any(|value| value.eq_ignore_ascii_case("true")) {
                found.push(topic.name);
            }
        }
        Ok(found)
    }

    /// Raises the feature level. Versions that do not support it cannot run the cluster afterwards.
    pub async fn raise_feature_level(&mut self, level: u16) -> Result<(), KafkaError> {
        let work = self.client.upgrade_feature(FEATURE_NAME, level.cast_signed(), false);
        call(&self.metrics, "update_features", CHANGE_TIMEOUT, work).await
    }
}
