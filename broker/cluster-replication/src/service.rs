//! The requests of other brokers that replication answers.

use std::sync::Arc;

use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::BoxFuture;
use chronik_cluster_peer::{PeerRequest, PeerResponse, Service, ServiceError};

use super::Replication;

impl Service for Replication {
    fn serve(
        self: Arc<Self>,
        caller: BrokerId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, ServiceError>> {
        Box::pin(async move {
            match request {
                PeerRequest::Replicate(request) => self
                    .answer(caller, request)
                    .await
                    .map(PeerResponse::Replicated)
                    .map_err(ServiceError::refused),
                // The others are boxed, so that the future of that frequent request stays small.
                PeerRequest::CatchUp(request) => {
                    Ok(PeerResponse::Replicated(Box::pin(self.answer_catch_up(caller, request)).await))
                }
                PeerRequest::Repair(request) => Box::pin(self.answer_repair(request))
                    .await
                    .map(PeerResponse::Repair)
                    .map_err(ServiceError::refused),
                PeerRequest::LogReports(asked) => Ok(PeerResponse::LogReports(self.log_reports(&asked))),
                _ => Err(ServiceError::Misrouted),
            }
        })
    }
}
