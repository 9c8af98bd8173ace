//! TxnOffsetCommit (28): commits a group's offsets as part of a producer's transaction (KIP-98, KIP-447).
//!
//! Verifies first with the transaction coordinator that the transaction is ongoing and includes the group's
//! partition. From version 5 on, the partition is added to it (KIP-890). Like OffsetCommit, it keeps its
//! permit until the response is ready.

use std::collections::HashMap;
use std::time::Duration;

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::Verified;
use chronik_cluster_coordinators::coordinator;
use chronik_cluster_coordinators::txn::backoff::{RETRY_TIMEOUT, until_complete};
use chronik_cluster_coordinators::txn::verifier::{IfMissing, TransactionPartition};
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TopicName, TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use uuid::Uuid;

use crate::api::access::{Access, Operation, Resource};
use crate::api::groups::offset_commit::{add_rejected, readable};
use crate::api::{Api, ApiKey, Close, Reply, Request, name_of, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::TxnOffsetCommit, min: 0, max: 6, serve: crate::api::Serve::Call(serve) };

/// From this version on, clients can handle COORDINATOR_LOAD_IN_PROGRESS.
const KNOWS_LOADING: i16 = 2;
/// From this version on, clients know TRANSACTION_ABORTABLE.
const KNOWS_ABORTABLE: i16 = 4;
/// From this version on, the group's partition is added to the transaction.
const ADDS_FROM: i16 = 5;
/// From this version on, topics have ids instead of names (KIP-1319).
const TOPIC_IDS: i16 = 6;

/// Commits the offsets, except those of partitions that do not exist or that the client may not read. The response has the
/// results of both kinds.
fn serve(mut request: Request) -> Result<Reply, Close> {
    let (mut body, access) = request.open::<TxnOffsetCommitRequest>()?;
    let image = request.broker.metadata.image();
    let version = request.head.version;
    // The commit works with names, and `ids` turns them back into ids for the response.
    let ids = if version >= TOPIC_IDS { name_topics(&image, &mut body.topics) } else { HashMap::new() };

    let admitted = access
        .check(Operation::Write, Resource::TransactionalId(&body.transactional_id))
        .and_then(|()| access.check(Operation::Read, Resource::Group(&body.group_id)));
    if let Err(e) = admitted {
        request.broker.metrics.error(API.key as i16, e.code());
        let topics = body.topics.iter().map(|topic| result(topic, e.code())).collect();
        return request.reply(&with_ids(TxnOffsetCommitResponse::default().with_topics(topics), &ids));
    }

    let unknown = take_unknown(&access, &image, &mut body.topics, version >= TOPIC_IDS);
    let broker = request.broker.clone();

    request.later(async move {
        // The remaining partitions, with the error code 0. `all_failed` sets their error if the commit fails as a whole.
        let requested: Vec<_> = body.topics.iter().map(|topic| result(topic, 0)).collect();
        // The coordinator is not asked if all topics were rejected here. A request that had no topics still goes to it, and
        // is checked like any other commit.
        let nothing_left = requested.is_empty() && !unknown.is_empty();
        let answered = if nothing_left {
            Ok(TxnOffsetCommitResponse::default())
        } else {
            commit(&broker, body, version).await
        };
        let mut response = answered.unwrap_or_else(|e| all_failed(requested, e));

        add_rejected(&mut response.topics, unknown, |t| t.name.clone(), |t| &mut t.partitions);
        for partition in response.topics.iter_mut().flat_map(|t| &mut t.partitions) {
            if version < KNOWS_LOADING
                && partition.error_code == ResponseError::CoordinatorLoadInProgress.code()
            {
                partition.error_code = ResponseError::CoordinatorNotAvailable.code();
            }
            broker.metrics.error(API.key as i16, partition.error_code);
        }
        with_ids(response, &ids)
    })
}

/// Fills in the names of the topics from their ids, and returns the id of each name. An unknown id gets a name that no
/// topic can have.
fn name_topics(
    image: &MetadataImage,
    topics: &mut [TxnOffsetCommitRequestTopic],
) -> HashMap<TopicName, Uuid> {
    let named = topics.iter_mut().map(|topic| {
        let id = topic.topic_id;
        let known = Some(name_of(image, id)).filter(|name| !name.is_empty());
        topic.name = known.unwrap_or_else(|| TopicName(text(format!("<{id}>"))));
        (topic.name.clone(), id)
    });
    named.collect()
}

fn with_ids(
    mut response: TxnOffsetCommitResponse,
    ids: &HashMap<TopicName, Uuid>,
) -> TxnOffsetCommitResponse {
    for topic in &mut response.topics {
        topic.topic_id = ids.get(&topic.name).copied().unwrap_or_default();
    }
    response
}

async fn commit(
    broker: &Broker,
    body: TxnOffsetCommitRequest,
    version: i16,
) -> Result<TxnOffsetCommitResponse, ResponseError> {
    if body.group_id.is_empty() {
        return Err(ResponseError::InvalidGroupId);
    }
    if body.producer_id.0 < 0 || body.producer_epoch < 0 {
        return Err(ResponseError::InvalidProducerIdMapping);
    }

    let partition = TransactionPartition {
        transactional_id: body.transactional_id.clone(),
        producer_id: ProducerId(body.producer_id.0),
        producer_epoch: ProducerEpoch(body.producer_epoch),
        topic: TopicName(text(OFFSETS_TOPIC)),
        partition: broker.groups.partition_of(&body.group_id).ok_or(ResponseError::NotCoordinator)?,
    };
    let if_missing = match version {
        ADDS_FROM.. => IfMissing::Add,
        KNOWS_ABORTABLE.. => IfMissing::Abortable,
        _ => IfMissing::Invalid,
    };
    let retry_timeout = if version >= ADDS_FROM { RETRY_TIMEOUT } else { Duration::ZERO };
    let verified =
        until_complete(retry_timeout, || verify(broker, &body.group_id, &partition, if_missing)).await?;

    let group_id = body.group_id.clone();
    let pending = broker.groups.call(&group_id, Call::TxnOffsetCommit(body, verified, version));
    let answered = coordinator::answer(pending, |answer| match answer {
        Answer::TxnOffsetCommit(response) => Some(response),
        _ => None,
    });
    answered.await
}

/// Asks the transaction coordinator whether the group's partition is part of the transaction, unless the group coordinator
/// needs no verification.
async fn verify(
    broker: &Broker,
    group_id: &str,
    partition: &TransactionPartition,
    if_missing: IfMissing,
) -> Result<Verified, ResponseError> {
    let needed = || broker.groups.verification(group_id, partition.producer_id, partition.producer_epoch);
    let Some(verification) = needed() else { return Ok(Verified::Not) };
    broker.verifier.verify_partition(partition.clone(), if_missing).await?;

    // It has changed if a marker was written meanwhile, usually that of the previous transaction.
    if needed().is_some_and(|now| now != verification) {
        return Err(match if_missing {
            IfMissing::Add => ResponseError::ConcurrentTransactions,
            // Older clients retry only after this error.
            IfMissing::Abortable | IfMissing::Invalid => ResponseError::CoordinatorLoadInProgress,
        });
    }
    Ok(verification)
}

fn all_failed(
    mut topics: Vec<TxnOffsetCommitResponseTopic>,
    error: ResponseError,
) -> TxnOffsetCommitResponse {
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = error.code();
    }
    TxnOffsetCommitResponse::default().with_topics(topics)
}

/// Removes partitions that do not exist, or that the client may not read, from the request, and returns their results.
fn take_unknown(
    access: &Access,
    image: &MetadataImage,
    topics: &mut Vec<TxnOffsetCommitRequestTopic>,
    by_id: bool,
) -> Vec<TxnOffsetCommitResponseTopic> {
    let mut unknown = Vec::new();
    for topic in topics.iter_mut() {
        let (known, error) = match image.topic(&topic.name) {
            None if by_id => (None, ResponseError::UnknownTopicId),
            _ => readable(access, image, &topic.name),
        };
        let mut gone = topic.clone();
        gone.partitions.retain(|p| known.is_none_or(|t| t.partition(p.partition_index).is_none()));
        topic.partitions.retain(|p| known.is_some_and(|t| t.partition(p.partition_index).is_some()));
        if !gone.partitions.is_empty() || known.is_none() {
            unknown.push(result(&gone, error.code()));
        }
    }
    topics.retain(|topic| !topic.partitions.is_empty());
    unknown
}

/// A topic's part of the response, with the same error code for all its partitions.
fn result(topic: &TxnOffsetCommitRequestTopic, code: i16) -> TxnOffsetCommitResponseTopic {
    let partition = |index: i32| {
        TxnOffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(code)
    };
    TxnOffsetCommitResponseTopic::default()
        .with_name(topic.name.clone())
        .with_partitions(topic.partitions.iter().map(|p| partition(p.partition_index)).collect())
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::{Arc, Mutex, OnceLock};

    use chronik_cluster_coordinators::group::Coordinator;
    use chronik_cluster_coordinators::txn::verifier::TransactionVerifier;
    use chronik_logic_data::log::EndMarker;
    use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestPartition;
    use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
    use kafka_protocol::messages::{
        FindCoordinatorRequest, GroupId, OffsetFetchRequest, TransactionalId, WriteTxnMarkersRequest,
        offset_fetch_request,
    };

    use super::*;
    use crate::api::testing::Fixture;

    const PRODUCER: ProducerId = ProducerId(7);

    /// Accepts every partition, unless `rejection` is set.
    #[derive(Default)]
    struct FakeVerifier {
        calls: Mutex<Vec<(TransactionPartition, IfMissing)>>,
        rejection: Mutex<Option<ResponseError>>,
        /// A marker that is written between the verification and the commit.
        between: Mutex<Option<EndMarker>>,
        groups: OnceLock<Arc<Coordinator>>,
    }

    impl TransactionVerifier for FakeVerifier {
        fn verify_partition(
            &self,
            partition: TransactionPartition,
            if_missing: IfMissing,
        ) -> Pin<Box<dyn Future<Output = Result<(), ResponseError>> + Send + '_>> {
            let number = partition.partition;
            self.calls.lock().unwrap().push((partition, if_missing));
            let result = self.rejection.lock().unwrap().map_or(Ok(()), Err);
            let between = self.between.lock().unwrap().take();
            let ended = between.map(|marker| self.groups.get().unwrap().write_marker(number, marker));
            Box::pin(async move {
                if let Some(ended) = ended {
                    ended.await.unwrap();
                }
                result
            })
        }
    }

    async fn fixture() -> (Fixture, Arc<FakeVerifier>) {
        fixture_with("5000").await
    }

    async fn fixture_with(commit_timeout_ms: &str) -> (Fixture, Arc<FakeVerifier>) {
        let verifier = Arc::new(FakeVerifier::default());
        let settings =
            [("offsets.topic.num.partitions", "1"), ("offsets.commit.timeout.ms", commit_timeout_ms)];
        let fixture = Fixture::with_verifier(&settings, verifier.clone()).await;
        verifier.groups.set(fixture.broker.groups.clone()).ok().unwrap();
        fixture.create_topic("t", 2).await;
        fixture.call(0, &FindCoordinatorRequest::default().with_key(text("g"))).await;
        while fetched(&fixture, "g").await.0 == ResponseError::CoordinatorLoadInProgress.code() {
            tokio::task::yield_now().await;
        }
        (fixture, verifier)
    }

    fn group(id: &str) -> GroupId {
        GroupId(text(id))
    }

    /// Offsets for partition 0 of "t", for a partition that does not exist, and for a topic that does not
    /// exist.
    fn request(id: &str, epoch: i16, offset: i64) -> TxnOffsetCommitRequest {
        let topic = |name: &str, partitions: &[i32]| {
            let partition = |n: &i32| {
                TxnOffsetCommitRequestPartition::default()
                    .with_partition_index(*n)
                    .with_committed_offset(offset)
            };
            TxnOffsetCommitRequestTopic::default()
                .with_name(TopicName(text(name)))
                .with_partitions(partitions.iter().map(partition).collect())
        };
        TxnOffsetCommitRequest::default()
            .with_transactional_id(TransactionalId(text("tx")))
            .with_group_id(group(id))
            .with_producer_id(PRODUCER.0.into())
            .with_producer_epoch(epoch)
            .with_topics(vec![topic("t", &[0, 9]), topic("none", &[0])])
    }

    /// Returns the error code of partition 0, and checks those of the partitions that do not exist.
    async fn commit(fixture: &Fixture, version: i16, request: &TxnOffsetCommitRequest) -> i16 {
        let answered = fixture.call(version, request).await;
        let each = answered.topics.iter().flat_map(|t| {
            t.partitions.iter().map(|p| ((t.name.to_string(), p.partition_index), p.error_code))
        });
        let mut codes: Vec<_> = each.collect();
        codes.sort();
        let [none, t_0, t_9] = &codes[..] else { panic!("{codes:?}") };
        let gone = ResponseError::UnknownTopicOrPartition.code();
        assert_eq!((none, t_9), (&(("none".to_string(), 0), gone), &(("t".to_string(), 9), gone)));
        assert_eq!(t_0.0, ("t".to_string(), 0));
        t_0.1
    }

    /// The top-level error, and the error and offset of partition 0, for a consumer that requires stable
    /// offsets.
    async fn fetched(fixture: &Fixture, id: &str) -> (i16, i16, i64) {
        let topic = offset_fetch_request::OffsetFetchRequestTopic::default()
            .with_name(TopicName(text("t")))
            .with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(group(id))
            .with_require_stable(true)
            .with_topics(Some(vec![topic]));
        let answered = fixture.call(7, &request).await;
        let found = answered.topics.first().map(|topic| &topic.partitions[0]);
        found.map_or((answered.error_code, 0, 0), |p| (answered.error_code, p.error_code, p.committed_offset))
    }

    fn marker(epoch: i16, commit: bool) -> EndMarker {
        EndMarker {
            producer_id: PRODUCER,
            producer_epoch: ProducerEpoch(epoch),
            coordinator_epoch: 1,
            commit,
        }
    }

    /// Ends the transaction as a coordinator on another broker does.
    async fn end(fixture: &Fixture, marker: EndMarker) -> i16 {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(TopicName(text(OFFSETS_TOPIC)))
            .with_partition_indexes(vec![0]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(marker.producer_id.0.into())
            .with_producer_epoch(marker.producer_epoch.0)
            .with_coordinator_epoch(marker.coordinator_epoch)
            .with_transaction_result(marker.commit)
            .with_topics(vec![topic]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        let answered = fixture.call(1, &request).await;
        answered.markers[0].topics[0].partitions[0].error_code
    }

    #[tokio::test]
    async fn a_transaction_commits_offsets_in_every_version() {
        let (fixture, verifier) = fixture().await;
        for version in 0..=5 {
            let offset = 10 + i64::from(version);
            let id = format!("g-{version}");
            assert_eq!(commit(&fixture, version, &request(&id, version, offset)).await, 0);
            assert_eq!(commit(&fixture, version, &request(&id, version, offset + 1)).await, 0);
            let calls = std::mem::take(&mut *verifier.calls.lock().unwrap());
            let if_missing = [IfMissing::Invalid, IfMissing::Abortable, IfMissing::Add];
            let if_missing = if_missing[usize::from(version >= 4) + usize::from(version >= 5)];
            let expected = TransactionPartition {
                transactional_id: TransactionalId(text("tx")),
                producer_id: PRODUCER,
                producer_epoch: ProducerEpoch(version),
                topic: TopicName(text(OFFSETS_TOPIC)),
                partition: 0,
            };
            assert_eq!(calls, [(expected, if_missing)], "verified once per transaction");
            let unstable = ResponseError::UnstableOffsetCommit.code();
            assert_eq!(fetched(&fixture, &id).await, (0, unstable, -1));
            let committed = version % 2 == 0;
            assert_eq!(end(&fixture, marker(version, committed)).await, 0);
            let expected = if committed { offset + 1 } else { -1 };
            assert_eq!(fetched(&fixture, &id).await, (0, 0, expected), "version {version}");
        }
    }

    #[tokio::test]
    async fn without_a_transaction_nothing_is_committed() {
        let (fixture, verifier) = fixture().await;
        for (version, error) in
            [(0, ResponseError::InvalidTxnState), (5, ResponseError::ConcurrentTransactions)]
        {
            *verifier.rejection.lock().unwrap() = Some(error);
            assert_eq!(commit(&fixture, version, &request("g", 0, 5)).await, error.code());
        }
        verifier.calls.lock().unwrap().clear();
        let nameless = request("", 0, 5);
        assert_eq!(commit(&fixture, 5, &nameless).await, ResponseError::InvalidGroupId.code());
        let no_producer = request("g", -1, 5);
        assert_eq!(commit(&fixture, 5, &no_producer).await, ResponseError::InvalidProducerIdMapping.code());
        let mut none_there = request("g", 0, 5);
        none_there.topics.remove(0);
        let answered = fixture.call(5, &none_there).await;
        assert_eq!(answered.topics[0].partitions[0].error_code, 3);
        assert!(verifier.calls.lock().unwrap().is_empty(), "invalid requests are not verified");
        assert_eq!(fixture.log(OFFSETS_TOPIC, 0).end(), 0);
        assert_eq!(fetched(&fixture, "g").await, (0, 0, -1));

        let alone = fixture_without_transactions().await;
        let rejected = ResponseError::NotCoordinator.code();
        assert_eq!(commit(&alone, 5, &request("g", 0, 5)).await, rejected);
    }

    async fn fixture_without_transactions() -> Fixture {
        let fixture = Fixture::with(&[("offsets.topic.num.partitions", "1")]).await;
        fixture.create_topic("t", 2).await;
        fixture.broker.groups.ensure_topic().await.unwrap();
        fixture
    }

    #[tokio::test]
    async fn an_older_producer_commits_nothing_and_the_group_stays_as_it_is() {
        let (fixture, _) = fixture().await;
        assert_eq!(commit(&fixture, 5, &request("g", 3, 5)).await, 0);
        fixture.broker.groups.write_marker(0, marker(4, true)).await.unwrap();
        let end = fixture.log(OFFSETS_TOPIC, 0).end();
        let fenced = ResponseError::InvalidProducerEpoch;
        assert_eq!(commit(&fixture, 5, &request("g", 3, 6)).await, fenced.code());
        let rejected = fixture.broker.groups.write_marker(0, marker(3, false)).await;
        assert_eq!(rejected, Err(fenced));
        let older = EndMarker { coordinator_epoch: 0, ..marker(4, false) };
        let rejected = fixture.broker.groups.write_marker(0, older).await;
        assert_eq!(rejected, Err(ResponseError::TransactionCoordinatorFenced));
        assert_eq!(fixture.log(OFFSETS_TOPIC, 0).end(), end);
        // The groups did not have to be loaded again.
        assert_eq!(fetched(&fixture, "g").await, (0, 0, 5));
    }

    #[tokio::test]
    async fn a_verification_before_a_marker_does_not_count() {
        let (fixture, verifier) = fixture().await;
        *verifier.between.lock().unwrap() = Some(marker(3, false));
        let again = ResponseError::CoordinatorLoadInProgress.code();
        assert_eq!(commit(&fixture, 4, &request("g", 3, 5)).await, again);
        assert_eq!(fetched(&fixture, "g").await, (0, 0, -1));
        *verifier.between.lock().unwrap() = Some(marker(3, false));
        verifier.calls.lock().unwrap().clear();
        assert_eq!(commit(&fixture, 5, &request("g", 3, 5)).await, 0);
        assert_eq!(verifier.calls.lock().unwrap().len(), 2, "it was verified again");
    }

    #[tokio::test]
    async fn older_clients_get_another_error_while_loading() {
        let (fixture, _) = fixture_with("1").await;
        fixture.log(OFFSETS_TOPIC, 0).hold_flushes(true);
        let odd =
            chronik_base_protocol::record_batch::BatchBuilder::new().record(1, Some(b"k"), None).build();
        fixture.log(OFFSETS_TOPIC, 0).append_own(odd.into());
        let again = fixture.restarted();
        for version in 0..=5 {
            let code = commit(&again, version, &request("g", 0, 5)).await;
            let expected = match version {
                0 | 1 => ResponseError::CoordinatorNotAvailable,
                _ => ResponseError::CoordinatorLoadInProgress,
            };
            assert_eq!(code, expected.code(), "version {version}");
        }
        let rejected = again.broker.groups.write_marker(0, marker(0, true)).await;
        assert_eq!(rejected, Err(ResponseError::NotLeaderOrFollower), "as WriteTxnMarkers returns it");
    }
}
