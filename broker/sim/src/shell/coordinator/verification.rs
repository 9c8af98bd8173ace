//! Verifies with the transaction coordinator before a transaction starts in a partition (KIP-890), like
//! `broker/server/src/api/produce/transaction.rs` and `txn_offset_commit.rs`.

use chronik_core::group;
use chronik_core::ids::TopicIdPartition;
use chronik_core::metadata::image::OFFSETS_TOPIC;
use chronik_core::record_batch::Verified;
use chronik_core::txn::{self, Producer, TransactionVersion};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use super::peers::PeerRequest;
use super::{Answer, Broker, Call, Requester};
use crate::env::{Env, Event, Halt, Outcome, Request};
use crate::history::BatchInfo;
use crate::network::{RequestId, TransactionalOffsets};
use crate::stats::Activity;
use crate::topics::DATA_TOPIC;

impl Broker {
    /// Starts the verification of a batch that would start a transaction in its partition. Returns false if none is
    /// needed.
    pub(in super::super) fn starts_verification(
        &mut self,
        env: &mut Env,
        request: Request,
        profile: usize,
    ) -> Result<bool, Halt> {
        let sent = &env.history.sent[request.batch];
        let (tp, Some((transaction, producer))) = (sent.tp, sent.info.transaction) else {
            return Ok(false);
        };
        let version = env.history.transactions[transaction].version;
        let is_v2 = version == TransactionVersion::V2;
        let verification = self
            .partitions
            .get(&tp)
            .and_then(|partition| partition.replica.log.verification(producer.id, producer.epoch, is_v2));
        let Some(verified) = verification else { return Ok(false) };
        let requester = Requester::Batch { request, profile, verified };
        self.verify(env, transaction, producer, (DATA_TOPIC, tp.partition), requester)?;
        Ok(true)
    }

    pub(super) fn commit_offsets(
        &mut self,
        env: &mut Env,
        from: RequestId,
        offsets: Box<TransactionalOffsets>,
    ) -> Result<(), Halt> {
        let Producer { id, epoch } = offsets.producer;
        let partition = self.partitions.get(&offsets.tp);
        match partition.and_then(|partition| partition.replica.log.verification(id, epoch, false)) {
            Some(verified) => {
                let (transaction, producer, index) =
                    (offsets.transaction, offsets.producer, offsets.tp.partition);
                let requester = Requester::Offsets { from, offsets, verified };
                self.verify(env, transaction, producer, (OFFSETS_TOPIC, index), requester)
            }
            None => self.forward_offsets(env, from, offsets, Verified::Not),
        }
    }

    /// Clients of the newer protocol add a partition by writing to it; those of the older one have added it before.
    fn verify(
        &mut self,
        env: &mut Env,
        transaction: usize,
        producer: Producer,
        (topic, index): (&'static str, i32),
        requester: Requester,
    ) -> Result<(), Halt> {
        let known = &env.history.transactions[transaction];
        let (transactional_id, version) = (known.transactional_id.clone(), known.version);
        let coordinator: TopicIdPartition = known.coordinator;
        let partitions = vec![(TopicName(StrBytes::from_static_str(topic)), index)];
        let call = match version {
            TransactionVersion::V2 => {
                txn::Call::AddPartitions { transactional_id, producer, partitions, version }
            }
            _ => txn::Call::Verify { transactional_id, producer, partitions },
        };
        self.ask_leader(env, coordinator, PeerRequest::Include(call), requester)
    }

    pub(super) fn forward_offsets(
        &mut self,
        env: &mut Env,
        from: RequestId,
        offsets: Box<TransactionalOffsets>,
        verified: Verified,
    ) -> Result<(), Halt> {
        let TransactionalOffsets { tp, request, producer, transaction, .. } = *offsets;
        let info = BatchInfo { transaction: Some((transaction, producer)), ..BatchInfo::default() };
        let verified = if self.settings.bugs.zombie_accepted { Verified::Own } else { verified };
        let call = Call::Group(group::Call::TxnOffsetCommit(request, verified, 5));
        self.call(env, tp, call, Requester::Client(from), info)
    }
}

/// The coordinator's answer for the one partition.
pub(super) fn result(answer: Answer) -> Result<(), ResponseError> {
    match answer {
        Answer::Txn(txn::Answer::AddPartitions(added)) => added,
        Answer::Txn(txn::Answer::Verify(contained)) => match contained?.first() {
            Some(true) => Ok(()),
            _ => Err(ResponseError::TransactionAbortable),
        },
        _ => Err(ResponseError::UnknownServerError),
    }
}

pub(super) fn reject_batch(env: &mut Env, request: Request, error: ResponseError) {
    if error == ResponseError::ProducerFenced {
        env.stats.activity(Activity::ZombieRejected);
    }
    let delay_us = env.rng.between(50, 500);
    env.after(delay_us, Event::Respond(request, Outcome::Rejected(error.code())));
}
