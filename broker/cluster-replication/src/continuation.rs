//! Before a comparison ends, the replica with the longest intact log copies the records after its end from a damaged replica that
//! has more. A damaged log cannot be elected, but the intact one may be short without knowing it (ADR 0024).

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse};
use chronik_logic_controller::LogReport;
use chronik_logic_data::replication::RepairRequest;
use futures::future::join_all;

use super::Replication;

const ANSWER_LIMIT: Duration = Duration::from_secs(20);
/// So many partitions are copied at a time, and share flushes. Each has about a megabyte in memory.
const COPIES_MAX: usize = 32;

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
    pub(super) async fn copy_continuations(&self, mut continuations: Vec<Continuation>) {
        while !continuations.is_empty() {
            let some: Vec<Continuation> =
                continuations.drain(continuations.len().saturating_sub(COPIES_MAX)..).collect();
            let results =
                join_all(some.iter().map(|continuation| self.copy_continuation(continuation))).await;

            // A broker that hangs would delay the elections by the timeout for each of its partitions.
            let timed_out = some
                .iter()
                .zip(results)
                .filter(|(_, result)| matches!(result, Err(PeerError::TimedOut { .. })));
            let silent: BTreeSet<BrokerId> =
                timed_out.map(|(continuation, _)| continuation.source.broker_id).collect();
            for broker in silent {
                continuations.retain(|continuation| continuation.source.broker_id != broker);
                tracing::warn!(
                    "broker {broker} does not send the records that only its damaged replicas have. Their partitions \
                     continue without those records, and broker {broker} sets them aside"
                );
            }
        }
    }

    /// Copies records up to the first one that the source cannot read. It sets aside the rest when it is resynchronized.
    async fn copy_continuation(&self, continuation: &Continuation) -> Result<(), PeerError> {
        let Continuation { partition: id, leader_epoch, from, source } = continuation;
        let Some(partition) = self.logs.get(*id) else { return Ok(()) };

        let mut end = *from;
        while end < source.end {
            let request = RepairRequest {
                partition: *id,
                offsets: end..source.end,
                is_whole_copy: false,
                is_search: true,
            };
            let answer =
                self.peers.call_within(ANSWER_LIMIT, source.broker_id, PeerRequest::Repair(request)).await?;
            let PeerResponse::Repair(answer) = answer else { return Err(PeerError::UnexpectedAnswer) };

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
        Ok(())
    }
}
