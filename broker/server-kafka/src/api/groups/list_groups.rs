//! ListGroups (16): lists the groups that this broker coordinates, optionally by state (KIP-518) and type
//! (KIP-848).

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use kafka_protocol::messages::{ListGroupsRequest, ListGroupsResponse};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};

pub const API: Api = Api { key: ApiKey::ListGroups, min: 0, max: 5, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ListGroupsRequest>()?;
    let call = Call::ListGroups { states: body.states_filter.into(), types: body.types_filter.into() };
    let pending = request.broker.groups.call_all(&call);

    let broker = request.broker.clone();
    request.later(async move {
        let listed = coordinator::gather(pending, |answer| match answer {
            Answer::ListGroups(groups) => Some(groups),
            _ => None,
        });

        match listed.await {
            Ok(mut groups) => {
                // The right on the cluster covers all groups.
                if !access.allows(Operation::Describe, Resource::Cluster) {
                    groups
                        .retain(|group| access.allows(Operation::Describe, Resource::Group(&group.group_id)));
                }
                ListGroupsResponse::default().with_groups(groups)
            }
            Err(e) => {
                broker.metrics.error(API.key as i16, e.code());
                ListGroupsResponse::default().with_error_code(e.code())
            }
        }
    })
}
