//! Changes the members of a cluster, and its feature level. Each call succeeds if there is nothing to change.

use chronik_client::ResponseError;
use chronik_logic_controller::FEATURE_NAME;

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

    /// Raises the feature level. Versions that do not support it cannot run the cluster afterwards.
    pub async fn raise_feature_level(&mut self, level: u16) -> Result<(), KafkaError> {
        let work = self.client.upgrade_feature(FEATURE_NAME, level.cast_signed(), false);
        call(&self.metrics, "update_features", CHANGE_TIMEOUT, work).await
    }
}
