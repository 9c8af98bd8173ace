//! Serves the peer requests that need the whole [`Broker`].

use std::sync::Arc;

use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::BoxFuture;
use chronik_cluster_peer::message::monitoring::Filter;
use chronik_cluster_peer::{PeerRequest, PeerResponse, Service, ServiceError};
use chronik_task_tier::Flush;

use super::relay;
use crate::broker::Broker;
use crate::monitoring::{group_details, lag, progress, report};

impl Service for Broker {
    fn serve(
        self: Arc<Self>,
        caller: BrokerId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, ServiceError>> {
        Box::pin(answer(self, caller, request))
    }
}

async fn answer(
    broker: Arc<Broker>,
    caller: BrokerId,
    request: PeerRequest,
) -> Result<PeerResponse, ServiceError> {
    let response = match request {
        PeerRequest::Transactions(batch) => {
            PeerResponse::Transactions(broker.txn.serve(caller, batch).await.map_err(ServiceError::refused)?)
        }
        PeerRequest::Inquiry(inquiry) => PeerResponse::Inquiry(broker.txn.answer_inquiry(inquiry).await),
        PeerRequest::Sizes(partitions) => PeerResponse::Sizes(progress::local_sizes(&broker, &partitions)),
        PeerRequest::Unread(requests) => PeerResponse::Unread(lag::answer(&broker, &requests).await),
        PeerRequest::Report => PeerResponse::Report(Box::new(report::own(&broker, &Filter::All).await)),
        PeerRequest::FilteredReport(filter) => {
            PeerResponse::Report(Box::new(report::own(&broker, &filter).await))
        }
        PeerRequest::Group { id, page } => PeerResponse::Group(group_details::own(&broker, id, page).await),
        PeerRequest::UploadLag { offset, flush, .. } => match &broker.tier {
            Some(tier) => {
                let flush = if flush { Flush::Now } else { Flush::WhenDue };
                PeerResponse::UploadLag(tier.upload_lag(offset, flush).await)
            }
            None => PeerResponse::UploadLag(None),
        },
        PeerRequest::Link(request) => match &broker.links {
            Some(links) => PeerResponse::Link(links.answer(request).await),
            None => return Err(ServiceError::Starting),
        },
        PeerRequest::Share(request) => PeerResponse::Share(broker.shares.answer(request).await),
        PeerRequest::Balance(request) => PeerResponse::Balance(broker.balance.clone().answer(request).await),
        PeerRequest::Relay(request) => {
            relay::answer(broker, caller, *request).await.map_err(ServiceError::refused)?
        }
        _ => return Err(ServiceError::Misrouted),
    };
    Ok(response)
}
