//! ListOffsets (2): returns the first and last offset of a partition, or the offset of a timestamp.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::LeaderEpoch;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_disk::partition::waiting::Confirmation;
use chronik_store_disk::partition::{FoundOffset, ReadError};
use futures::{StreamExt, stream};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse, TopicName};
use tokio::time::timeout_at;

use crate::api::access::{Access, Operation, Resource};
use crate::api::by_topic::group_by_topic;
use crate::api::{Api, ApiKey, Close, ISOLATION_LEVELS, READ_COMMITTED, Reply, Request};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::ListOffsets, min: 1, max: 11, serve: crate::api::Serve::Call(serve) };

/// Timestamps with a special meaning, and the first version that supports each.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
const SINCE: [(i64, i16); 6] = [
    (LATEST, 1),
    (EARLIEST, 1),
    (MAX_TIMESTAMP, 7),
    (EARLIEST_LOCAL, 8),
    (LATEST_TIERED, 9),
    (EARLIEST_PENDING_UPLOAD, 11),
];

/// From this version on, clients know OFFSET_NOT_AVAILABLE.
const NOT_AVAILABLE_FROM: i16 = 5;

/// How long a request waits for records that were acknowledged early. After that, the client has to ask again.
const COMMIT_WAIT: Duration = Duration::from_secs(1);

/// How long a request waits for the tier. Clients give up after 30 s by default.
const TIER_WAIT: Duration = Duration::from_secs(20);

/// The partitions that are searched at the same time, since a search in the tier takes several round trips.
const LOOKUPS_MAX: usize = 8;

/// The result if there is no such offset.
const NOT_FOUND: FoundOffset = FoundOffset { timestamp: -1, offset: -1, leader_epoch: LeaderEpoch(-1) };

/// The end of the log for this client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VisibleEnd {
    /// For consumers with `read_uncommitted`.
    HighWatermark,
    /// For consumers with `read_committed`.
    LastStable,
    /// For replicas, and for tools that send a replica id.
    LogEnd,
}

impl VisibleEnd {
    fn of(body: &ListOffsetsRequest) -> VisibleEnd {
        match (body.replica_id.0, body.isolation_level) {
            (-1, READ_COMMITTED) => VisibleEnd::LastStable,
            (-1, _) => VisibleEnd::HighWatermark,
            _ => VisibleEnd::LogEnd,
        }
    }
}

/// A requested partition: its topic, its index, and what is asked.
type Entry = (TopicName, i32, ListOffsetsPartition);

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ListOffsetsRequest>()?;
    let version = request.head.version;
    let broker = request.broker.clone();
    request.later(async move {
        let topics = list(&broker, &access, body, version).await;
        ListOffsetsResponse::default().with_topics(topics)
    })
}

/// Looks up the offsets of all requested partitions, several at a time. As in Kafka, one that is listed twice is invalid.
async fn list(
    broker: &Broker,
    access: &Access,
    body: ListOffsetsRequest,
    version: i16,
) -> Vec<ListOffsetsTopicResponse> {
    let image = broker.metadata.image();
    let visible_end = VisibleEnd::of(&body);
    let is_unknown_level = !ISOLATION_LEVELS.contains(&body.isolation_level);
    let entries = entries(body);
    let listed_twice = listed_twice(&entries);

    // With an early acknowledgement, a producer gets its response before the records are committed.
    // A partition with acknowledged records that the client cannot see yet waits for their commit before its lookup. The
    // waits for all partitions begin now, so that the same flushes end them.
    let commit_deadline = Instant::now() + COMMIT_WAIT;
    let mut commits = awaited_commits(broker, &image, &entries, visible_end);

    let by_topic = group_by_topic(entries);
    let tier_deadline = Instant::now() + TIER_WAIT;
    let search = &Search { broker, image: &image, version, visible_end, commit_deadline, tier_deadline };
    let mut lookups = Vec::new();
    for (topic, partitions) in &by_topic {
        let admitted = access.check(Operation::Describe, Resource::Topic(topic));
        for (index, requested) in partitions {
            let key = (topic.clone(), *index);
            let is_invalid = is_unknown_level || listed_twice.contains(&key);
            let commit = commits.remove(&key);
            lookups.push(async move {
                admitted?;
                if is_invalid {
                    return Err(ResponseError::InvalidRequest);
                }
                search.wait_and_look_up(topic, requested, commit).await
            });
        }
    }
    let answers: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_MAX).collect().await;

    // `buffered` keeps the order, so the answers line up with the partitions in `by_topic`.
    let mut answers = answers.into_iter();
    let topics = by_topic.iter().map(|(topic, partitions)| {
        let partitions = partitions.iter().zip(&mut answers).map(|((index, _), answer)| {
            broker.metrics.error(API.key as i16, answer.err().map_or(0, |e| e.code()));
            response(*index, answer, version)
        });
        ListOffsetsTopicResponse::default().with_name(topic.clone()).with_partitions(partitions.collect())
    });
    topics.collect()
}

fn entries(body: ListOffsetsRequest) -> Vec<Entry> {
    let mut entries = Vec::new();
    for topic in body.topics {
        entries.extend(topic.partitions.into_iter().map(|p| (topic.name.clone(), p.partition_index, p)));
    }
    entries
}

fn listed_twice(entries: &[Entry]) -> HashSet<(TopicName, i32)> {
    let mut seen = HashSet::new();
    let partitions = entries.iter().map(|(topic, index, _)| (topic.clone(), *index));
    partitions.filter(|partition| !seen.insert(partition.clone())).collect()
}

/// The commits that partitions have to wait for, because they have acknowledged records that the client cannot see yet.
fn awaited_commits(
    broker: &Broker,
    image: &MetadataImage,
    entries: &[Entry],
    visible_end: VisibleEnd,
) -> HashMap<(TopicName, i32), Confirmation> {
    let mut commits = HashMap::new();
    if visible_end == VisibleEnd::LogEnd {
        return commits;
    }
    for (topic, index, requested) in entries {
        if let Some(commit) = until_visible(broker, image, topic, requested) {
            commits.insert((topic.clone(), *index), commit);
        }
    }
    commits
}

fn response(
    index: i32,
    answer: Result<FoundOffset, ResponseError>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let found = answer.unwrap_or(NOT_FOUND);
    ListOffsetsPartitionResponse::default()
        .with_partition_index(index)
        .with_error_code(answer.err().map_or(0, |e| e.code()))
        .with_timestamp(found.timestamp)
        .with_offset(found.offset)
        .with_leader_epoch(if version >= 4 { found.leader_epoch.0 } else { -1 })
}

/// Resolves when this request would find all records that were acknowledged before it. `None` if it would now.
fn until_visible(
    broker: &Broker,
    image: &MetadataImage,
    topic: &str,
    requested: &ListOffsetsPartition,
) -> Option<Confirmation> {
    let led = broker.led_partition(image.topic(topic)?, requested.partition_index).ok()?;
    // With too few replicas in sync, the wait would not end.
    let log = led.log().ok().filter(|_| led.can_commit())?;
    let offsets = log.offsets();
    let is_needed = match requested.timestamp {
        LATEST => offsets.acknowledged > offsets.high_watermark,
        timestamp => timestamp >= 0 || timestamp == MAX_TIMESTAMP,
    };
    is_needed.then(|| log.until_committed(offsets.acknowledged))?
}

/// What the lookups of one request share.
struct Search<'a> {
    broker: &'a Broker,
    image: &'a MetadataImage,
    version: i16,
    visible_end: VisibleEnd,
    commit_deadline: Instant,
    tier_deadline: Instant,
}

impl Search<'_> {
    /// Finds the offset after `commit` has ended. Only a topic with records in the tier has a time limit for that.
    async fn wait_and_look_up(
        &self,
        topic: &str,
        requested: &ListOffsetsPartition,
        commit: Option<Confirmation>,
    ) -> Result<FoundOffset, ResponseError> {
        let lacks_records = match commit {
            Some(mut commit) => commit.until(self.commit_deadline).await.is_err(),
            None => false,
        };

        let lookup = self.look_up(topic, requested, lacks_records);
        let tier = self.image.tier();
        let is_tiered =
            self.image.topic(topic).is_some_and(|topic| tier.states_of(topic.id).next().is_some());
        if is_tiered {
            timeout_at(self.tier_deadline.into(), lookup).await.unwrap_or(Err(ResponseError::RequestTimedOut))
        } else {
            lookup.await
        }
    }

    /// With `lacks_records`, some acknowledged records are not committed yet.
    async fn look_up(
        &self,
        topic: &str,
        requested: &ListOffsetsPartition,
        lacks_records: bool,
    ) -> Result<FoundOffset, ResponseError> {
        let Search { broker, image, version, visible_end, .. } = *self;
        let timestamp = requested.timestamp;
        if timestamp < 0 && !SINCE.iter().any(|(known, since)| *known == timestamp && version >= *since) {
            return Err(ResponseError::UnsupportedVersion);
        }

        let topic = image.topic(topic).ok_or(ResponseError::UnknownTopicOrPartition)?;
        let led = broker.led_partition(topic, requested.partition_index)?;
        led.check_leader_epoch(requested.current_leader_epoch)?;
        let log = led.log()?;
        // Tools take an answer to mean that the partition is served. Until then, a new transaction in it would be aborted.
        if log.awaits_coordinators() {
            return Err(ResponseError::NotLeaderOrFollower);
        }

        let is_behind = lacks_records || (visible_end != VisibleEnd::LogEnd && is_behind(&*log));
        let found = find(log, timestamp, visible_end).await.map_err(|e| e.respond(led.id, None))?;

        // If the right answer may be among the records that are not visible yet, the client has to ask again.
        let is_search = timestamp >= 0 || timestamp == MAX_TIMESTAMP;
        let may_be_later = timestamp == LATEST || (is_search && found == NOT_FOUND);
        if is_behind && may_be_later {
            return Err(if version >= NOT_AVAILABLE_FROM {
                ResponseError::OffsetNotAvailable
            } else {
                ResponseError::LeaderNotAvailable
            });
        }
        Ok(found)
    }
}

/// Whether a new leader has not committed anything yet. Its high watermark may be behind its predecessor's, so a
/// consumer could see the latest offset decrease (KIP-207).
fn is_behind(log: &dyn PartitionHandle) -> bool {
    let offsets = log.offsets();
    if offsets.leader_epoch.0 < 0 {
        // The metadata names a new leader a moment before its log leads, and longer if that is being truncated.
        return offsets.log_end > offsets.high_watermark;
    }

    let before = LeaderEpoch(offsets.leader_epoch.0 - 1);
    let began = if before.0 >= 0 { log.end_offset_for_epoch(before) } else { None };
    began.is_some_and(|(_, offset)| offset > offsets.high_watermark)
}

async fn find(
    partition: Arc<dyn PartitionHandle>,
    timestamp: i64,
    visible_end: VisibleEnd,
) -> Result<FoundOffset, ReadError> {
    let offsets = partition.offsets();
    let end = match visible_end {
        VisibleEnd::HighWatermark => offsets.high_watermark,
        VisibleEnd::LastStable => offsets.last_stable,
        VisibleEnd::LogEnd => offsets.log_end,
    };

    let at = |offset, leader_epoch| FoundOffset { timestamp: -1, offset, leader_epoch };
    let with_epoch = |offset| at(offset, partition.epoch_at(offset).unwrap_or(LeaderEpoch(-1)));
    match timestamp {
        LATEST => Ok(at(end, offsets.leader_epoch)),
        EARLIEST => Ok(with_epoch(offsets.log_start)),
        EARLIEST_LOCAL => Ok(with_epoch(offsets.local_start)),
        LATEST_TIERED => Ok(offsets
            .tier_end
            .filter(|end| *end > offsets.log_start)
            .map_or(NOT_FOUND, |end| with_epoch(end - 1))),
        EARLIEST_PENDING_UPLOAD => {
            Ok(offsets.tier_end.map_or(NOT_FOUND, |end| with_epoch(end.max(offsets.log_start))))
        }
        MAX_TIMESTAMP => Ok(partition.max_timestamp(end).await?.unwrap_or(NOT_FOUND)),
        _ => Ok(partition.offset_for_timestamp(timestamp, end).await?.unwrap_or(NOT_FOUND)),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::list_offsets_request::ListOffsetsTopic;
    use kafka_protocol::messages::{BrokerId, TopicName};

    use super::*;
    use crate::api::testing::Fixture;
    use crate::api::text;

    fn ask(topic: &str, partition: i32, timestamp: i64) -> ListOffsetsRequest {
        let p = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default().with_name(TopicName(text(topic))).with_partitions(vec![p]);
        ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic])
    }

    async fn answer(fixture: &Fixture, version: i16, request: &ListOffsetsRequest) -> (i16, i64, i64, i32) {
        let response: ListOffsetsResponse = fixture.call(version, request).await;
        let p = &response.topics[0].partitions[0];
        (p.error_code, p.timestamp, p.offset, p.leader_epoch)
    }

    /// Records 0-9 at times 1000-1009 and 10-19 at 2000-2009, committed to 15, from offset 0.
    async fn filled() -> Fixture {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let log = fixture.log("a", 0);
        log.append(10, 1000);
        log.append(10, 2000);
        log.commit(20);
        fixture
    }

    #[tokio::test]
    async fn a_leader_that_waits_for_the_coordinators_gives_no_offsets() {
        let fixture = filled().await;
        fixture.log("a", 0).await_coordinators();
        let (error, ..) = answer(&fixture, 7, &ask("a", 0, EARLIEST)).await;
        assert_eq!(error, ResponseError::NotLeaderOrFollower.code());
    }

    #[tokio::test]
    async fn ends_in_every_version() {
        let fixture = filled().await;
        for version in 1..=11 {
            let epoch = if version >= 4 { 0 } else { -1 };
            assert_eq!(answer(&fixture, version, &ask("a", 0, LATEST)).await, (0, -1, 20, epoch));
            assert_eq!(answer(&fixture, version, &ask("a", 0, EARLIEST)).await, (0, -1, 0, epoch));
        }
    }

    #[tokio::test]
    async fn times() {
        let fixture = filled().await;
        for (timestamp, found) in [
            (0, (0, 1000, 0, 0)),
            (1500, (0, 2000, 10, 0)),
            (2000, (0, 2000, 10, 0)),
            (9000, (0, -1, -1, -1)),
        ] {
            assert_eq!(answer(&fixture, 7, &ask("a", 0, timestamp)).await, found, "{timestamp}");
        }
        let (code, timestamp, offset, _) = answer(&fixture, 7, &ask("a", 0, MAX_TIMESTAMP)).await;
        assert_eq!((code, timestamp, offset), (0, 2009, 19));
        assert_eq!(answer(&fixture, 8, &ask("a", 0, EARLIEST_LOCAL)).await, (0, -1, 0, 0));
        assert_eq!(answer(&fixture, 9, &ask("a", 0, LATEST_TIERED)).await, (0, -1, -1, -1));
        assert_eq!(answer(&fixture, 11, &ask("a", 0, EARLIEST_PENDING_UPLOAD)).await, (0, -1, -1, -1));
    }

    #[tokio::test]
    async fn special_timestamps_need_their_version() {
        let fixture = filled().await;
        for (timestamp, version) in [
            (MAX_TIMESTAMP, 6),
            (EARLIEST_LOCAL, 7),
            (LATEST_TIERED, 8),
            (EARLIEST_PENDING_UPLOAD, 10),
            (-77, 10),
        ] {
            let (code, ..) = answer(&fixture, version, &ask("a", 0, timestamp)).await;
            assert_eq!(code, ResponseError::UnsupportedVersion.code(), "{timestamp}");
        }
    }

    #[tokio::test]
    async fn consumers_see_committed_records_and_replicas_all() {
        let fixture = filled().await;
        fixture.log("a", 0).append(5, 3000);
        let (_, _, consumer, _) = answer(&fixture, 7, &ask("a", 0, LATEST)).await;
        let (_, _, committed, _) = answer(&fixture, 7, &ask("a", 0, LATEST).with_isolation_level(1)).await;
        let (_, _, replica, _) =
            answer(&fixture, 7, &ask("a", 0, LATEST).with_replica_id(BrokerId(-2))).await;
        assert_eq!((consumer, committed, replica), (20, 20, 25));
        assert_eq!(answer(&fixture, 7, &ask("a", 0, 3000)).await, (0, -1, -1, -1));
    }

    /// A transaction is open from offset 10 on.
    #[tokio::test]
    async fn read_committed_ends_at_an_open_transaction() {
        let fixture = filled().await;
        fixture.log("a", 0).set_undecided(Some(10));
        for version in 2..=11 {
            let committed = |timestamp| ask("a", 0, timestamp).with_isolation_level(1);
            assert_eq!(answer(&fixture, version, &committed(LATEST)).await.2, 10);
            assert_eq!(answer(&fixture, version, &committed(1009)).await.2, 9);
            assert_eq!(
                answer(&fixture, version, &committed(2000)).await.2,
                -1,
                "no committed record is as late"
            );
            assert_eq!(answer(&fixture, version, &ask("a", 0, 2000)).await.2, 10);
        }
    }

    /// Offsets would go back, since its high watermark may be behind what consumers have already seen.
    #[tokio::test]
    async fn a_new_leader_knows_no_end_before_its_first_commit() {
        let fixture = filled().await;
        fixture.log("a", 0).append(5, 3000);
        fixture.bump_leader_epoch("a").await;
        fixture.log("a", 0).append(5, 4000);
        for (version, code) in [(1, 5), (4, 5), (5, 78), (11, 78)] {
            assert_eq!(answer(&fixture, version, &ask("a", 0, LATEST)).await.0, code);
            assert_eq!(answer(&fixture, version, &ask("a", 0, 2500)).await.0, code);
            assert_eq!(answer(&fixture, version, &ask("a", 0, 1500)).await.0, 0);
            assert_eq!(answer(&fixture, version, &ask("a", 0, EARLIEST)).await.0, 0);
        }
        fixture.log("a", 0).commit(25);
        assert_eq!(answer(&fixture, 7, &ask("a", 0, LATEST)).await, (0, -1, 25, 1));
    }

    #[tokio::test]
    async fn an_elected_leader_knows_no_end_before_its_log_leads() {
        let fixture = filled().await;
        fixture.log("a", 0).append(5, 3000);
        fixture.log("a", 0).stop_leading();
        assert_eq!(
            answer(&fixture, 7, &ask("a", 0, LATEST)).await.0,
            ResponseError::OffsetNotAvailable.code()
        );
        assert_eq!(answer(&fixture, 7, &ask("a", 0, EARLIEST)).await.0, 0);
    }

    #[tokio::test]
    async fn errors_have_kafkas_codes() {
        let fixture = filled().await;
        fixture.bump_leader_epoch("a").await;
        assert_eq!(answer(&fixture, 7, &ask("gone", 0, LATEST)).await.0, 3);
        assert_eq!(answer(&fixture, 7, &ask("a", 1, LATEST)).await.0, 3);
        assert_eq!(answer(&fixture, 7, &ask("a", -1, LATEST)).await.0, 3);
        for (epoch, code) in [(0, 74), (1, 0), (2, 75), (-1, 0), (-2, 74)] {
            let mut request = ask("a", 0, LATEST);
            request.topics[0].partitions[0].current_leader_epoch = epoch;
            assert_eq!(answer(&fixture, 7, &request).await.0, code, "epoch {epoch}");
        }
        let mut twice = ask("a", 0, LATEST);
        let again = twice.topics[0].partitions[0].clone();
        twice.topics[0].partitions.push(again);
        let response: ListOffsetsResponse = fixture.call(7, &twice).await;
        let codes: Vec<i16> = response.topics[0].partitions.iter().map(|p| p.error_code).collect();
        assert_eq!(codes, [42], "once");
        assert_eq!(answer(&fixture, 7, &ask("a", 0, LATEST).with_isolation_level(2)).await.0, 42);
    }
}
