//! Timers of groups and members.

use kafka_protocol::protocol::StrBytes;

/// There is at most one timer of each kind per group or member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Timer {
    /// Ends the join phase of a rebalance.
    Join(StrBytes),
    /// Removes members that have not sent a SyncGroup.
    Sync(StrBytes),
    /// The session of a member, or of a pending member id, expires.
    Session(StrBytes, StrBytes),
    /// The time for a member of the consumer protocol to revoke partitions, or of a streams group to revoke tasks, is over.
    Revocation(StrBytes, StrBytes),
    /// The time for a member of the classic protocol in a group of the consumer protocol to rejoin is over.
    MemberJoin(StrBytes, StrBytes),
    /// The time for such a member to request its assignment after joining is over.
    MemberSync(StrBytes, StrBytes),
    /// Expired offsets are removed.
    OffsetExpiry,
}

pub(super) type Timers = crate::coordinator::Timers<Timer>;
