//! Finds the coordinators of groups and transactional ids.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FindCoordinatorRequest;
use kafka_protocol::protocol::StrBytes;

use super::admin::first;
use super::cluster::{Client, Target, address};
use super::connection::{Connection, RequestVersion};
use super::error::{ClientError, Refusal, check};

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

    fn request(self, id: &str) -> FindCoordinatorRequest {
        let key = StrBytes::from_string(id.to_owned());
        FindCoordinatorRequest::default().with_key_type(self as i8).with_coordinator_keys(vec![key])
    }

    /// Names that request in errors.
    fn what(self, id: &str) -> String {
        format!("find the coordinator of {} {id}", self.name())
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
                let target = Target::Broker(id);
                let result = retry.watch(self.call_once(target, request), target, R::KEY).await;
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
        let request = kind.request(id);
        let what = || kind.what(id);
        let found = first(self.any_connection().await?.call(&request).await?.coordinators, what)?;
        check(found.error_code, found.error_message.as_deref(), what)?;

        // Updates the addresses of the brokers.
        self.refresh(Some(&[])).await?;
        self.broker(found.node_id.0).await
    }

    /// The id and the address of the broker that coordinates a group.
    ///
    /// # Errors
    /// [`ClientError`], e.g. `COORDINATOR_NOT_AVAILABLE`. The request is not repeated.
    pub async fn group_coordinator(&mut self, group: &str) -> Result<(i32, String), ClientError> {
        let code = match self.call_any(&Kind::Group.request(group)).await?.coordinators.pop() {
            Some(found) if found.error_code == 0 => {
                return Ok((found.node_id.0, address(&found.host, found.port)));
            }
            Some(refused) => refused.error_code,
            None => ResponseError::CoordinatorNotAvailable.code(),
        };
        Err(ClientError::Refused(Refusal { what: Kind::Group.what(group), code, message: None }))
    }
}
