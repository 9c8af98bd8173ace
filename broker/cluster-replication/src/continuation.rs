//! Before a comparison ends, the replica with the longest intact log copies the records after its end from a damaged replica that
//! has more. A damaged log cannot be elected, but the intact one may be short without knowing it (ADR 0024).

use std::time::Duration;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_controller::LogReport;
use chronik_logic_data::replication::RepairRequest;

use super::Replication;

const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// A damaged log that continues the log of this broker.
pub(super) struct Continuation {
    pub partition: TopicIdPartition,
    /// The epoch of the comparison.
    pub leader_epoch: LeaderEpoch,
    /// The end of this broker's log.
    pub from: Offset,
    pub source: LogReport,
}

impl Replication {
    /// Copies records up to the first one that the source cannot read. It sets aside the rest when it is resynchronized.
    pub(super) async fn copy_continuation(&self, continuation: &Continuation) {
        let Continuation { partition: id, leader_epoch, from, source } = continuation;
        let Some(partition) = self.logs.get(*id) else { return };

        let mut end = *from;
        while end < source.end {
            let request = RepairRequest {
                partition: *id,
                offsets: end..source.end,
                is_whole_copy: false,
                is_search: true,
            };
            let answer =
                self.peers.call_within(ANSWER_LIMIT, source.broker_id, PeerRequest::Repair(request)).await;
            let Ok(PeerResponse::Repair(answer)) = answer else { break };

            let batches = answer.batches.0.slice(..source.matching_bytes(&answer.batches.0, end));
            if batches.is_empty() {
                break;
            }
            let Some(new_end) = partition.comparison().append_continuation(*leader_epoch, batches).await
            else {
                break;
            };
            end = new_end;
        }

        if end > *from {
            tracing::info!(
                partition = partition.name(),
                "copied the offsets {from} to {} from the damaged replica on broker {} before the election",
                end - 1,
                source.broker_id
            );
        }
    }
}
