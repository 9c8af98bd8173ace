//! Checks which members can commit and fetch offsets.

use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use kafka_protocol::protocol::StrBytes;

use super::Roster;

/// Members with epochs can commit from this version on.
const WITH_MEMBER_EPOCH: i16 = 9;

/// The sender of a commit.
#[derive(Clone, Copy)]
pub(in super::super) struct Committer<'a> {
    pub member_id: &'a StrBytes,
    pub instance_id: Option<&'a StrBytes>,
    pub epoch: i32,
    /// That of an OffsetCommit; `None` for a TxnOffsetCommit.
    pub version: Option<i16>,
}

/// If any partition cannot be committed, the whole request is rejected.
pub(in super::super) fn check_commit<G: Roster>(
    group: &G,
    image: &MetadataImage,
    Committer { member_id, instance_id, epoch, version }: Committer<'_>,
    topics: &[OffsetCommitRequestTopic],
) -> Result<(), ResponseError> {
    // Clients that assign partitions themselves commit without being members.
    let is_anonymous = epoch == -1 && member_id.is_empty() && instance_id.is_none();
    if epoch < 0 && group.members().is_empty() || version.is_none() && is_anonymous {
        return Ok(());
    }

    let member = group.members().get(member_id).ok_or(ResponseError::UnknownMemberId)?;
    simulated_bug!(StaleEpochAccepted => return Ok(()));
    if !G::is_classic(&member.metadata) && version.is_some_and(|version| version < WITH_MEMBER_EPOCH) {
        return Err(ResponseError::UnsupportedVersion);
    }

    // A member in an earlier epoch may still commit for the partitions that it has had since then (KIP-1251).
    let has_had_all = |topic: &OffsetCommitRequestTopic| {
        let key = group.key_for_commit(image, &topic.name);
        topic.partitions.iter().all(|partition| {
            let since =
                key.as_ref().and_then(|key| member.current.held_since(key, partition.partition_index));
            since.is_some_and(|since| since <= epoch)
        })
    };
    let known = member.current.epoch;
    if epoch == known || epoch < known && topics.iter().all(has_had_all) {
        return Ok(());
    }
    Err(stale::<G>(&member.metadata))
}

/// Checks an OffsetFetch. Administrators do not name a member.
pub(in super::super) fn check_fetch<G: Roster>(
    group: &G,
    member_id: Option<&StrBytes>,
    epoch: i32,
) -> Result<(), ResponseError> {
    if member_id.is_none() && epoch < 0 {
        return Ok(());
    }
    let member = member_id.and_then(|id| group.members().get(id)).ok_or(ResponseError::UnknownMemberId)?;
    if epoch == member.current.epoch { Ok(()) } else { Err(stale::<G>(&member.metadata)) }
}

fn stale<G: Roster>(member: &G::Metadata) -> ResponseError {
    if G::is_classic(member) { ResponseError::IllegalGeneration } else { ResponseError::StaleMemberEpoch }
}
