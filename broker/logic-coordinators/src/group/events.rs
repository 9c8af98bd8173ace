//! Why groups rebalance. Only the coordinator knows which member was the cause, and a member that has died logs nothing.

use std::fmt;

use kafka_protocol::protocol::StrBytes;

use crate::coordinator::for_log;

/// A change of a group's members or assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub group: StrBytes,
    /// The epoch or generation to which the group rebalances. `None` if the change joins a rebalance that is under way.
    pub next_epoch: Option<i32>,
    pub cause: Cause,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, cause) = (for_log(&self.group), &self.cause.text);
        match self.next_epoch {
            Some(epoch) => write!(f, "group {group} rebalances to epoch {epoch}: {cause}"),
            None => write!(f, "group {group} continues to rebalance: {cause}"),
        }
    }
}

/// What has happened, in words that are safe to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    pub text: String,
    /// How many members were removed because they were late.
    pub expired_members: usize,
}

/// A member as its operator knows it.
#[derive(Clone, Copy)]
pub(super) struct MemberName<'a> {
    pub id: &'a str,
    pub instance_id: Option<&'a StrBytes>,
    pub client_id: &'a str,
    pub client_host: &'a str,
}

/// What a member has not done in time.
#[derive(Clone, Copy)]
pub(super) enum Timeout {
    Session,
    Join,
    Sync,
    Revocation,
}

pub(super) const JOINED: &str = "has joined";
pub(super) const LEFT: &str = "has left";
pub(super) const RESUBSCRIBED: &str = "has changed its subscription";
pub(super) const TOPICS_CHANGED: &str = "its topics or their partitions have changed";

impl Cause {
    pub(super) fn of_group(text: impl Into<String>) -> Cause {
        Cause { text: text.into(), expired_members: 0 }
    }

    pub(super) fn of_member(member: MemberName<'_>, action: &str) -> Cause {
        let instance = member.instance_id.map(|id| format!("instance {}, ", for_log(id))).unwrap_or_default();
        Cause::of_group(format!(
            "member {} ({instance}client {} at {}) {action}",
            for_log(member.id),
            for_log(member.client_id),
            member.client_host.trim_start_matches('/')
        ))
    }

    pub(super) fn timed_out(member: MemberName<'_>, timeout: Timeout) -> Cause {
        let action = match timeout {
            Timeout::Session => "has sent no heartbeat within its session timeout",
            Timeout::Join => "has not rejoined within the rebalance timeout (max.poll.interval.ms)",
            Timeout::Sync => "has not asked for its assignment within the rebalance timeout",
            Timeout::Revocation => {
                "has not revoked its partitions within its rebalance timeout (max.poll.interval.ms)"
            }
        };
        Cause { expired_members: 1, ..Cause::of_member(member, action) }
    }

    /// Adds the reason that the client has sent (KIP-800).
    pub(super) fn with_reason(mut self, reason: Option<&StrBytes>) -> Cause {
        if let Some(reason) = reason.filter(|reason| !reason.is_empty()) {
            self.text = format!("{}; it says: {}", self.text, for_log(reason));
        }
        self
    }

    /// The first cause, with the number of the others. `None` if there is none.
    pub(super) fn of_all(causes: impl IntoIterator<Item = Cause>) -> Option<Cause> {
        let mut causes = causes.into_iter();
        let mut first = causes.next()?;
        let mut others = 0;
        for cause in causes {
            others += 1;
            first.expired_members += cause.expired_members;
        }
        if others > 0 {
            first.text = format!("{}, and so have {others} more", first.text);
        }
        Some(first)
    }
}
