//! A member of a classic group.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::super::context::Context;
use super::super::record::MemberValue;
use super::super::{Answer, Ticket};
use super::answers::{PendingJoin, sync_error};
use crate::group::record::group::Protocol;

#[derive(Clone, Debug)]
pub(in super::super) struct Member {
    pub instance_id: Option<StrBytes>,
    pub client_id: StrBytes,
    pub client_host: StrBytes,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    /// Ordered by preference, without duplicate names.
    pub protocols: Vec<Protocol>,
    pub assignment: Bytes,
    /// It has not received a generation yet. It may not know its member id either, and sends no heartbeats.
    pub is_new: bool,
    pub awaiting_join: Option<PendingJoin>,
    pub awaiting_sync: Option<Ticket>,
}

impl Member {
    pub fn load(value: MemberValue, protocol: StrBytes) -> (StrBytes, Member) {
        let member = Member {
            instance_id: value.instance_id,
            client_id: value.client_id,
            client_host: value.client_host,
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            session_timeout_ms: value.session_timeout_ms,
            protocols: vec![Protocol { name: protocol, metadata: value.subscription }],
            assignment: value.assignment,
            is_new: false,
            awaiting_join: None,
            awaiting_sync: None,
        };
        (value.member_id, member)
    }

    pub fn is_static(&self) -> bool {
        self.instance_id.is_some()
    }

    pub fn has_joined(&self) -> bool {
        self.awaiting_join.is_some()
    }

    /// A member that waits for a response cannot send heartbeats. New members are excluded, since their clients may
    /// be gone unnoticed.
    pub fn is_awaiting_response(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }

    /// The member's metadata for a protocol. Empty if it does not support the protocol, which never happens for the
    /// selected one.
    pub fn metadata(&self, protocol: &StrBytes) -> Bytes {
        self.protocols.iter().find(|p| p.name == *protocol).map(|p| p.metadata.clone()).unwrap_or_default()
    }

    /// Rejects the member's pending requests.
    pub fn reject_pending(&mut self, ctx: &mut Context<'_>, member_id: StrBytes, error: ResponseError) {
        if let Some(waiting) = self.awaiting_join.take() {
            waiting.reject(ctx, member_id, error);
        }
        if let Some(ticket) = self.awaiting_sync.take() {
            ctx.answer(ticket, Answer::SyncGroup(sync_error(error)));
        }
    }
}
