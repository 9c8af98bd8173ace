//! Serves the peer requests that need the whole [`Broker`].

use std::sync::Arc;

use chronik_peer::{PeerRequest, PeerResponse, Service, ServiceError};
use chronik_protocol::ids::BrokerId;
use chronik_storage::BoxFuture;

use super::relay;
use crate::broker::Broker;
use crate::monitoring::{lag, progress, report};

impl Service for Broker {
    fn serve(
        self: Arc<Self>,
        caller: BrokerId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, ServiceError>> {
        Box::pin(async move {
            match request {
                PeerRequest::Transactions(batch) => self
                    .txn
                    .serve(caller, batch)
                    .await
                    .map(PeerResponse::Transactions)
                    .map_err(ServiceError::refused),
                PeerRequest::Sizes(partitions) => {
                    Ok(PeerResponse::Sizes(progress::local_sizes(&self, &partitions)))
                }
                PeerRequest::Unread(requests) => {
                    Ok(PeerResponse::Unread(lag::answer(&self, &requests).await))
                }
                PeerRequest::Report => Ok(PeerResponse::Report(Box::new(report::own(&self).await))),
                PeerRequest::UploadLag { offset, by_topic, flush } => {
                    Ok(PeerResponse::UploadLag(match &self.tier {
                        Some(tier) => tier.upload_lag(offset, by_topic, flush).await,
                        None => None,
                    }))
                }
                PeerRequest::Link(request) => match &self.links {
                    Some(links) => Ok(PeerResponse::Link(links.answer(request).await)),
                    None => Err(ServiceError::Starting),
                },
                PeerRequest::Share(request) => Ok(PeerResponse::Share(self.shares.answer(request).await)),
                PeerRequest::Balance(request) => {
                    Ok(PeerResponse::Balance(self.balance.clone().answer(request).await))
                }
                PeerRequest::Relay(request) => {
                    relay::answer(self, caller, *request).await.map_err(ServiceError::refused)
                }
                _ => Err(ServiceError::Misrouted),
            }
        })
    }
}
