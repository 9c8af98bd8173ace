//! Reads how far the share groups of a source are.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use chronik_client::{ClientError, CommittedOffset, ShareOffset};
use chronik_cluster_peer::message::link::GroupOffset;
use kafka_protocol::error::ResponseError;
use tokio::time::{Instant, timeout};

use super::{Offsets, Position, SourceClient, SourceOffsets, Topology};

/// When groups that fail have taken this much of a round, the others wait for the next one. The rest of the round must go on
/// while the source's share coordinator is down.
const FAILURES_MAX: Duration = Duration::from_secs(5);

/// The offset below which the group has finished all records. `ends` must have been read before its offsets.
fn finished_below(ShareOffset { start, lag }: ShareOffset, ends: &Offsets) -> GroupOffset {
    let CommittedOffset { topic, partition, offset } = start;
    // Kafka's start offset is one acknowledgement old, and so never reaches the end.
    let end = ends.get(&(topic.clone(), partition)).and_then(|end| end.as_ref().ok());
    let offset = end.filter(|_| lag == Some(0) && offset >= 0).map_or(offset, |end| offset.max(*end));
    GroupOffset { topic, partition, offset, metadata: String::new() }
}

impl SourceClient {
    /// Fills [`SourceOffsets::shared`] with the offsets of these groups in these topics, whose names are sorted.
    pub async fn read_share_offsets(
        &mut self,
        topology: &Topology,
        groups: &BTreeSet<&String>,
        topics: &[&str],
        offsets: &mut SourceOffsets,
    ) -> Result<()> {
        if groups.is_empty() {
            return Ok(());
        }
        let ends = self.offsets(topology, topics, Position::End).await?;
        let is_linked = |at: &ShareOffset| topics.binary_search(&at.start.topic.as_str()).is_ok();

        let mut failures = Duration::ZERO;
        for &group in groups {
            let began = Instant::now();
            let found = if failures < FAILURES_MAX {
                self.share_partitions(group).await?
            } else {
                Err(ResponseError::RequestTimedOut.code())
            };

            match found {
                Ok(found) => {
                    let starts = found.into_iter().filter(is_linked).map(|at| finished_below(at, &ends));
                    offsets.shared.insert(group.clone(), starts.collect());
                }
                Err(code) => {
                    failures += began.elapsed();
                    offsets.check(group, code);
                }
            }
        }
        Ok(())
    }

    /// A group's offsets, or the error code for that group. One that does not exist has none.
    async fn share_partitions(&mut self, group: &str) -> Result<Result<Vec<ShareOffset>, i16>> {
        let asked = timeout(FAILURES_MAX, self.client().await?.share_partitions(group)).await;
        Ok(match asked {
            Ok(Ok(found)) => Ok(found),
            Ok(Err(ClientError::Refused(refusal)))
                if refusal.code == ResponseError::GroupIdNotFound.code() =>
            {
                Ok(Vec::new())
            }
            Ok(Err(ClientError::Refused(refusal))) => Err(refusal.code),
            Ok(Err(ClientError::Unsupported { .. })) => Err(ResponseError::UnsupportedVersion.code()),
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => {
                // Its response may still arrive.
                self.client = None;
                Err(ResponseError::RequestTimedOut.code())
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_counts_only_if_nothing_is_left_to_do() {
        let ends = Offsets::from([(("t".to_owned(), 0), Ok(40))]);
        let cases =
            [(0, Some(0), 40), (50, Some(0), 50), (30, Some(1), 30), (30, None, 30), (-1, Some(0), -1)];
        for (offset, lag, expected) in cases {
            let start = CommittedOffset { topic: "t".into(), partition: 0, offset };
            assert_eq!(
                finished_below(ShareOffset { start, lag }, &ends).offset,
                expected,
                "{offset} {lag:?}"
            );
        }
    }
}
