//! Finds the coordinators of groups and transactional ids.

use kafka_protocol::messages::FindCoordinatorRequest;
use kafka_protocol::protocol::StrBytes;

use super::admin::first;
use super::cluster::{Client, Target};
use super::connection::{Connection, RequestVersion};
use super::error::{ClientError, check};

/// The type of a coordinator, with its number in FindCoordinator.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Group = 0,
    Transaction = 1,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::Transaction => "transactional id",
        }
    }
}

impl Client {
    /// Sends a request to every broker, for requests that cover all groups or transactional ids that a broker
    /// coordinates.
    pub(super) async fn call_every_coordinator<R: RequestVersion>(
        &mut self,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<Vec<(i32, R::Response)>, ClientError> {
        let mut retry = self.coordinator_retry();
        'all: loop {
            let brokers: Vec<i32> = self.cluster(Some(&[])).await?.brokers.into_keys().collect();
            let mut responses = Vec::with_capacity(brokers.len());
            for id in brokers {
                let result = self.call_once(Target::Broker(id), request).await;
                let outcome = result.as_ref().map(&code);
                if retry.after_outcome(outcome).await {
                    // Its work may have moved to a broker that has answered already.
                    continue 'all;
                }
                responses.push((id, result?));
            }
            return Ok(responses);
        }
    }

    /// The connection to the coordinator of `id`.
    pub(super) async fn coordinator(&mut self, kind: Kind, id: &str) -> Result<&mut Connection, ClientError> {
        let key = StrBytes::from_string(id.to_owned());
        let request =
            FindCoordinatorRequest::default().with_key_type(kind as i8).with_coordinator_keys(vec![key]);
        let what = || format!("find the coordinator of {} {id}", kind.name());
        let found = first(self.any_connection().await?.call(&request).await?.coordinators, what)?;
        check(found.error_code, found.error_message.as_deref(), what)?;
        // Updates the addresses of the brokers.
        self.refresh(Some(&[])).await?;
        self.broker(found.node_id.0).await
    }
}
