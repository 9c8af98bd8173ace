//! AddRaftVoter (80) and RemoveRaftVoter (81): an administrator chooses who votes in the metadata quorum (KIP-853).
//!
//! Every broker follows the metadata log and has registered its address, so the listeners in a request are not needed.

use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, DiskUuid};
use chronik_logic_controller::{ControllerError, VoterChange};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, Serve};
use crate::broker::Broker;

/// Version 1 is for Kafka's controllers, which add themselves.
pub const ADD: Api = Api { key: ApiKey::AddRaftVoter, min: 0, max: 0, serve: Serve::Controller(add) };
pub const REMOVE: Api =
    Api { key: ApiKey::RemoveRaftVoter, min: 0, max: 0, serve: Serve::Controller(remove) };

/// The timeout of a change. It is shorter than the time for which a broker waits after it has relayed the request.
const LIMIT: Duration = Duration::from_secs(15);

fn add(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<AddRaftVoterRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let limit = Duration::from_millis(u64::try_from(body.timeout_ms).unwrap_or(0)).min(LIMIT);
        let voter = VoterChange {
            broker_id: BrokerId(body.voter_id),
            disk_uuid: DiskUuid(body.voter_directory_id),
            votes: true,
        };
        let changed = change(&broker, &access, body.cluster_id, voter, limit);
        let (code, message) = broker.error_fields(ADD.key, changed.await);
        AddRaftVoterResponse::default().with_error_code(code).with_error_message(message)
    })
}

fn remove(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<RemoveRaftVoterRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let voter = VoterChange {
            broker_id: BrokerId(body.voter_id),
            disk_uuid: DiskUuid(body.voter_directory_id),
            votes: false,
        };
        let changed = change(&broker, &access, body.cluster_id, voter, LIMIT);
        let (code, message) = broker.error_fields(REMOVE.key, changed.await);
        RemoveRaftVoterResponse::default().with_error_code(code).with_error_message(message)
    })
}

async fn change(
    broker: &Broker,
    access: &Access,
    cluster_id: Option<StrBytes>,
    voter: VoterChange,
    limit: Duration,
) -> Result<(), ControllerError> {
    access.require(Operation::Alter, Resource::Cluster)?;
    let image = broker.metadata.image();
    if let Some(other) = cluster_id.filter(|id| id.as_str() != image.cluster_id()) {
        let why = format!(
            "The id of this cluster is {}, but the request is for cluster {other}.",
            image.cluster_id()
        );
        return Err(ControllerError::new(ResponseError::InconsistentClusterId, why));
    }

    broker.metadata.change_voter(voter, limit).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::testing::Fixture;
    use crate::api::text;

    #[tokio::test]
    async fn the_only_voter_stays_the_only_one() {
        use ResponseError::*;
        let fixture = Fixture::new().await;
        for (cluster, id, adding, removing) in [
            (None, 1, DuplicateVoter, InvalidRequest),
            (None, 2, InvalidRequest, VoterNotFound),
            (Some(text("other")), 1, InconsistentClusterId, InconsistentClusterId),
        ] {
            let add = AddRaftVoterRequest::default().with_cluster_id(cluster.clone()).with_voter_id(id);
            let added: AddRaftVoterResponse = fixture.call(0, &add).await;
            let remove = RemoveRaftVoterRequest::default().with_cluster_id(cluster).with_voter_id(id);
            let removed: RemoveRaftVoterResponse = fixture.call(0, &remove).await;
            assert_eq!((added.error_code, removed.error_code), (adding.code(), removing.code()));
        }
    }
}
