//! OffsetCommit, and TxnOffsetCommit for commits within a producer's transaction.

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId, TopicId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, TopicName, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::super::classic::ClassicGroup;
use super::super::context::{Context, own};
use super::super::epochs::{self, Committer};
use super::super::record::{self, OffsetValue};
use super::super::{Group, GroupRecord, Groups};
use super::{Offsets, is_missing};

type Result<T> = std::result::Result<T, ResponseError>;

/// The offsets to commit.
struct Commit<'a> {
    group: &'a StrBytes,
    /// The producer, if they belong to a transaction.
    producer: Option<ProducerId>,
    expire_timestamp_ms: Option<i64>,
    topics: &'a [OffsetCommitRequestTopic],
}

/// Handles an OffsetCommit.
pub(in super::super) fn commit(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    offsets: &mut Offsets,
    request: &OffsetCommitRequest,
    version: i16,
) -> OffsetCommitResponse {
    let checked = check_commit(ctx, groups, request, version);
    // Only versions 2 to 4 can set a retention time; -1 means none.
    let retention_ms = Some(request.retention_time_ms).filter(|retention_ms| *retention_ms != -1);
    let commit = Commit {
        group: &request.group_id,
        producer: None,
        expire_timestamp_ms: retention_ms.map(|retention_ms| ctx.now_ms.saturating_add(retention_ms)),
        topics: &request.topics,
    };
    let stored = checked.and_then(|()| commit.store(ctx, groups, offsets));
    OffsetCommitResponse::default().with_topics(commit.answer(ctx, stored.err()))
}

/// A missing group is accepted if the request has no generation: simple consumers and administrators commit that way.
fn check_commit(
    ctx: &mut Context<'_>,
    groups: &Groups,
    request: &OffsetCommitRequest,
    version: i16,
) -> Result<()> {
    let generation = request.generation_id_or_member_epoch;
    let instance_id = request.group_instance_id.as_ref();
    let committer =
        Committer { member_id: &request.member_id, instance_id, epoch: generation, version: Some(version) };
    match groups.get(&request.group_id.0) {
        Some(Group::Classic(group)) => group.offset_commit(ctx, &request.member_id, instance_id, generation),
        Some(Group::Consumer(group)) => epochs::check_commit(group, ctx.image, committer, &request.topics),
        Some(Group::Streams(group)) => epochs::check_commit(&**group, ctx.image, committer, &request.topics),
        Some(Group::Share(_)) => Err(ResponseError::GroupIdNotFound),
        None if !record::writable(&request.group_id) => Err(ResponseError::InvalidGroupId),
        None if generation < 0 => Ok(()),
        None if version >= 9 => Err(ResponseError::GroupIdNotFound),
        None => Err(ResponseError::IllegalGeneration),
    }
}

/// Handles a TxnOffsetCommit. The offsets are pending until the transaction ends. The caller has checked that the
/// producer has an ongoing transaction with this partition.
pub(in super::super) fn commit_in_transaction(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    offsets: &mut Offsets,
    request: &TxnOffsetCommitRequest,
    version: i16,
) -> TxnOffsetCommitResponse {
    let producer = ProducerId(request.producer_id.0);
    let topics: Vec<_> = request.topics.iter().map(plain).collect();
    let commit = Commit {
        group: &request.group_id,
        producer: Some(producer),
        expire_timestamp_ms: None,
        topics: &topics,
    };

    // Older producers know neither error (KIP-1319): they would give up instead of aborting their transaction.
    let checked = check_transactional_commit(ctx, groups, request, &topics).map_err(|e| match e {
        ResponseError::GroupIdNotFound | ResponseError::StaleMemberEpoch if version < 6 => {
            ResponseError::IllegalGeneration
        }
        e => e,
    });
    let stored = checked.and_then(|()| commit.store(ctx, groups, offsets));

    // The records are written as a batch of the producer's transaction.
    if !ctx.step.records.is_empty() {
        ctx.step.producer = Some((producer, ProducerEpoch(request.producer_epoch)));
    }

    let answer = commit.answer(ctx, stored.err()).into_iter().map(transactional);
    TxnOffsetCommitResponse::default().with_topics(answer.collect())
}

fn check_transactional_commit(
    ctx: &Context<'_>,
    groups: &Groups,
    request: &TxnOffsetCommitRequest,
    topics: &[OffsetCommitRequestTopic],
) -> Result<()> {
    if request.group_id.is_empty() || !record::writable(&request.group_id) {
        return Err(ResponseError::InvalidGroupId);
    }
    let generation = request.generation_id_or_member_epoch;
    let instance_id = request.group_instance_id.as_ref();
    let committer =
        Committer { member_id: &request.member_id, instance_id, epoch: generation, version: None };
    match groups.get(&request.group_id.0) {
        Some(Group::Classic(group)) => group.txn_offset_commit(&request.member_id, instance_id, generation),
        Some(Group::Consumer(group)) => epochs::check_commit(group, ctx.image, committer, topics),
        Some(Group::Streams(group)) => epochs::check_commit(&**group, ctx.image, committer, topics),
        None if generation < 0 => Ok(()),
        Some(Group::Share(_)) | None => Err(ResponseError::GroupIdNotFound),
    }
}

/// The same topic as part of an OffsetCommit request.
fn plain(topic: &TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(partition.partition_index)
            .with_committed_offset(partition.committed_offset)
            .with_committed_leader_epoch(partition.committed_leader_epoch)
            .with_committed_metadata(partition.committed_metadata.clone())
    });
    OffsetCommitRequestTopic::default().with_name(topic.name.clone()).with_partitions(partitions.collect())
}

fn transactional(topic: OffsetCommitResponseTopic) -> TxnOffsetCommitResponseTopic {
    let partitions = topic.partitions.into_iter().map(|partition| {
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(partition.error_code)
    });
    TxnOffsetCommitResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
}

impl Commit<'_> {
    fn each(&self) -> impl Iterator<Item = (&OffsetCommitRequestTopic, &OffsetCommitRequestPartition)> {
        self.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)))
    }

    /// Commits all valid offsets as one batch. A missing group is created.
    fn store(&self, ctx: &mut Context<'_>, groups: &mut Groups, offsets: &mut Offsets) -> Result<()> {
        let mut values = Vec::new();
        let mut records = Vec::new();
        for (topic, partition) in self.each() {
            if error_of(ctx, topic, partition).is_none() {
                let value = self.value(ctx, &topic.name, partition);
                let key = record::offset_key(self.group, &topic.name, partition.partition_index);
                records.push(GroupRecord { key, value: Some(value.encode()) });
                values.push((&topic.name, partition.partition_index, value));
            }
        }
        if !ctx.fits(&records) {
            return Err(ctx.too_large(self.group).error);
        }

        if !values.is_empty() && !groups.contains_key(self.group) {
            ctx.admit_new(self.group).map_err(|refusal| refusal.error)?;
            let id = own(self.group);
            groups.insert(id.clone(), Group::Classic(ClassicGroup::new(id, ctx.now_ms)));
        }
        ctx.step.records.append(&mut records);
        for (topic, partition, value) in values {
            offsets.put(self.producer, self.group, topic, partition, value);
        }
        Ok(())
    }

    fn value(
        &self,
        ctx: &Context<'_>,
        topic: &TopicName,
        partition: &OffsetCommitRequestPartition,
    ) -> OffsetValue {
        let expires = self.expire_timestamp_ms.is_some();
        OffsetValue {
            offset: partition.committed_offset,
            // Records with an expire timestamp have no leader epoch, so it is not kept in memory either.
            leader_epoch: if expires { -1 } else { partition.committed_leader_epoch },
            metadata: partition.committed_metadata.as_ref().map(own).unwrap_or_default(),
            commit_timestamp_ms: ctx.now_ms,
            expire_timestamp_ms: self.expire_timestamp_ms,
            topic_id: ctx.image.topic(topic).map(|topic| topic.id),
        }
    }

    /// `rejected` is set if nothing was committed.
    fn answer(&self, ctx: &Context<'_>, rejected: Option<ResponseError>) -> Vec<OffsetCommitResponseTopic> {
        let topics = self.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                let error = rejected.or_else(|| error_of(ctx, topic, partition));
                OffsetCommitResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(error.map_or(0, |error| error.code()))
            });
            OffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions.collect())
        });
        topics.collect()
    }
}

/// Why the offset of a partition cannot be committed.
fn error_of(
    ctx: &Context<'_>,
    topic: &OffsetCommitRequestTopic,
    partition: &OffsetCommitRequestPartition,
) -> Option<ResponseError> {
    let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
    // Kafka counts UTF-16 code units, of which there are never more than bytes.
    let max = ctx.config.offset_metadata_max_bytes;
    if metadata.len() > max && metadata.encode_utf16().count() > max || !record::writable(metadata) {
        Some(ResponseError::OffsetMetadataTooLarge)
    } else if !record::writable(&topic.name) {
        Some(ResponseError::InvalidTopicException)
    } else if !topic.topic_id.is_nil() && ctx.image.topic_by_id(TopicId(topic.topic_id)).is_none() {
        // It was deleted while the request waited.
        Some(ResponseError::UnknownTopicId)
    } else if is_missing(ctx.image, &topic.name) {
        Some(ResponseError::UnknownTopicOrPartition)
    } else {
        None
    }
}
