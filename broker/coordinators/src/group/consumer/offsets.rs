//! Checks which members can commit and fetch offsets of a group of the consumer protocol.

use chronik_core::metadata::MetadataImage;
use chronik_core::simulated_bug;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::super::record::PartitionEpochs;
use super::ConsumerGroup;

/// Members of the consumer protocol can commit from this version on.
const WITH_MEMBER_EPOCH: i16 = 9;

/// Which partitions the member can commit.
pub(in super::super) enum CommitCheck<'a> {
    All,
    /// The member uses an older epoch. It cannot commit partitions that it got or lost since (KIP-1251).
    AssignedBy {
        epoch: i32,
        assigned: &'a PartitionEpochs,
        pending: &'a PartitionEpochs,
        error: ResponseError,
    },
}

impl CommitCheck<'_> {
    pub fn check(
        &self,
        image: &MetadataImage,
        topic: &StrBytes,
        partition: i32,
    ) -> Result<(), ResponseError> {
        let CommitCheck::AssignedBy { epoch, assigned, pending, error } = self else { return Ok(()) };
        let assigned_in = image.topic(topic).and_then(|topic| {
            let of = |partitions: &PartitionEpochs| partitions.get(&topic.id)?.get(&partition).copied();
            of(assigned).or_else(|| of(pending))
        });
        if assigned_in.is_some_and(|assigned_in| assigned_in <= *epoch) { Ok(()) } else { Err(*error) }
    }
}

impl ConsumerGroup {
    /// Checks an OffsetCommit, or a TxnOffsetCommit if `version` is `None`.
    pub fn offset_commit(
        &self,
        member_id: &StrBytes,
        instance_id: Option<&StrBytes>,
        epoch: i32,
        version: Option<i16>,
    ) -> Result<CommitCheck<'_>, ResponseError> {
        // Clients that assign partitions themselves commit without being members.
        if epoch < 0 && self.members.is_empty() {
            return Ok(CommitCheck::All);
        }
        let is_anonymous = epoch == -1 && member_id.is_empty() && instance_id.is_none();
        if version.is_none() && is_anonymous {
            return Ok(CommitCheck::All);
        }

        let member = self.members.get(member_id).ok_or(ResponseError::UnknownMemberId)?;
        simulated_bug!(StaleEpochAccepted => return Ok(CommitCheck::All));
        let classic = member.metadata.classic.is_some();
        if !classic && version.is_some_and(|version| version < WITH_MEMBER_EPOCH) {
            return Err(ResponseError::UnsupportedVersion);
        }

        // A member in an earlier epoch may still commit for the partitions that it has had since then.
        let error = if classic { ResponseError::IllegalGeneration } else { ResponseError::StaleMemberEpoch };
        let current = &member.current;
        if epoch == current.epoch {
            Ok(CommitCheck::All)
        } else if epoch > current.epoch {
            Err(error)
        } else {
            let assigned = &current.assigned;
            let pending = &current.pending_revocation;
            Ok(CommitCheck::AssignedBy { epoch, assigned, pending, error })
        }
    }

    /// Checks an OffsetFetch. Administrators do not name a member.
    pub fn offset_fetch(&self, member_id: Option<&StrBytes>, epoch: i32) -> Result<(), ResponseError> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let member = member_id.and_then(|id| self.members.get(id)).ok_or(ResponseError::UnknownMemberId)?;
        if epoch == member.current.epoch {
            Ok(())
        } else if member.metadata.classic.is_some() {
            Err(ResponseError::IllegalGeneration)
        } else {
            Err(ResponseError::StaleMemberEpoch)
        }
    }
}
