//! The first message of each side of a connection. Both are JSON objects whose unknown members are ignored, so that later
//! versions can add some, such as credentials.

use std::time::Duration;
use std::{fmt, io};

use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, DiskUuid, Uuid};
use chronik_logic_controller::DiskClaim;
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::frame::{Message, Messages, encode, send};
use super::stream::Writer;
use super::{PeerError, Peers};

/// The versions of the requests that this program speaks, the oldest and the newest. Brokers of two neighbouring releases
/// can be in one cluster.
const VERSIONS: (u16, u16) = (1, 1);
/// How long a handshake may take.
const LIMIT: Duration = Duration::from_secs(5);
/// How many callers a broker without a cluster remembers. One that answers is enough to join.
const CALLERS_MAX: usize = 64;
/// Clocks that differ by a minute are reported. Less may be due to the network.
const MINUTE_MS: i64 = 60_000;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// Heartbeats, votes and log entries of the metadata quorum.
    Quorum,
    /// Heartbeats of brokers to the active controller.
    Heartbeat,
    /// Records for followers.
    Replication,
    /// Records for followers that are behind.
    CatchUp,
    /// Work that other brokers do for requests of clients.
    Clients,
    /// A single request to an address, where only the handshake tells which broker answers.
    Single,
    /// Everything else.
    Control,
}

/// Tells the connections of one broker to another apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Channel {
    pub purpose: Purpose,
    /// The index of the replica fetcher; 0 for other purposes.
    #[serde(default)]
    pub fetcher: u8,
}

impl From<Purpose> for Channel {
    fn from(purpose: Purpose) -> Channel {
        Channel { purpose, fetcher: 0 }
    }
}

impl Purpose {
    pub(super) const ALL: [Purpose; 7] = [
        Purpose::Quorum,
        Purpose::Heartbeat,
        Purpose::Replication,
        Purpose::CatchUp,
        Purpose::Single,
        Purpose::Control,
        Purpose::Clients,
    ];

    /// The label in metrics.
    pub(super) fn name(self) -> &'static str {
        match self {
            Purpose::Quorum => "quorum",
            Purpose::Heartbeat => "heartbeat",
            Purpose::Replication => "replication",
            Purpose::CatchUp => "catch-up",
            Purpose::Single => "single",
            Purpose::Control => "control",
            Purpose::Clients => "clients",
        }
    }

    /// Whether its traffic grows with the load of the clients.
    pub(crate) fn is_bulk(self) -> bool {
        matches!(self, Purpose::Replication | Purpose::CatchUp | Purpose::Clients)
    }
}

/// Who a broker is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// `None`: it does not belong to a cluster yet.
    pub cluster_id: Option<String>,
    /// The only cluster that it may found or join (`chronik.cluster.id`).
    #[serde(default)]
    pub configured_cluster_id: Option<String>,
    pub broker_id: BrokerId,
    /// Random for each start.
    #[serde(default)]
    pub process: Uuid,
    pub disk_uuid: DiskUuid,
    /// `None`: it is about to become a new member of the quorum.
    #[serde(default)]
    pub disk: Option<DiskClaim>,
    /// `None`: it has not registered yet.
    pub broker_epoch: Option<BrokerEpoch>,
    /// Where other brokers reach it, as `HOST:PORT`.
    pub address: String,
    /// The newest feature level that it supports. Versions up to 0.3.0 do not send it.
    #[serde(default)]
    pub feature_level: Option<u16>,
}

impl Introduction {
    /// A broker that has just started, and has no cluster.
    pub fn new(broker_id: BrokerId, disk_uuid: DiskUuid, address: String) -> Introduction {
        Introduction {
            cluster_id: None,
            configured_cluster_id: None,
            broker_id,
            process: Uuid::new_v4(),
            disk_uuid,
            disk: None,
            broker_epoch: None,
            address,
            feature_level: Some(FEATURE_LEVEL),
        }
    }

    fn cluster(&self) -> Option<&String> {
        self.cluster_id.as_ref().or(self.configured_cluster_id.as_ref())
    }
}

impl fmt::Display for Introduction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {} at {}", self.broker_id, self.address)
    }
}

/// A member of a cluster that has called a broker without one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub cluster_id: String,
    /// Its peer address.
    pub address: String,
    /// The broker that it wanted to reach; `None` if it only knows the address.
    pub expected: Option<BrokerId>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Hello {
    versions: (u16, u16),
    #[serde(flatten)]
    channel: Channel,
    /// The broker that is expected at this address.
    to: Option<BrokerId>,
    from: Introduction,
}

impl Hello {
    /// The lower one of both sides' newest versions. The other side may no longer support it.
    fn newest_common_version(&self) -> u16 {
        self.versions.1.min(VERSIONS.1)
    }

    /// The sender, if `me` has no cluster yet and is not configured for another one than the sender's.
    fn caller_of(&self, me: &Introduction) -> Option<Caller> {
        let cluster_id = self.from.cluster_id.clone()?;
        let may_join = me.cluster_id.is_none() && me.cluster().is_none_or(|own| *own == cluster_id);
        may_join.then(|| Caller { cluster_id, address: self.from.address.clone(), expected: self.to })
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum Reply {
    Welcome {
        version: u16,
        from: Introduction,
        /// The sender's clock, in milliseconds since 1970.
        #[serde(default)]
        clock_ms: Option<i64>,
    },
    Refused {
        why: String,
        #[serde(default)]
        reason: Reason,
    },
    /// The other side has connected to itself.
    Itself,
}

/// What a refusal means for the broker that was refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    #[default]
    Other,
    /// The brokers belong to different clusters.
    OtherCluster,
    /// The cluster will never take this disk, or this process, again.
    Excluded,
    /// Its disk is an old copy, and has to become a new member. Only for a broker that has sent [`Introduction::disk`].
    Restored,
}

impl Message for Hello {}
impl Message for Reply {}

/// Why two brokers cannot talk to each other, in the same words for both; `None` if they can.
pub fn reason_to_refuse(me: &Introduction, other: &Introduction) -> Option<(String, Reason)> {
    if let (Some(mine), Some(theirs)) = (me.cluster(), other.cluster())
        && mine != theirs
    {
        let why = format!("{me} belongs to cluster {mine}, but {other} to cluster {theirs}");
        return Some((why, Reason::OtherCluster));
    }
    (me.broker_id == other.broker_id).then(|| {
        let why = format!(
            "two brokers have the id {}: one at {}, one at {}. Give one of them another broker.id, and an empty data directory",
            me.broker_id, me.address, other.address
        );
        (why, Reason::Other)
    })
}

/// A warning if the clocks of two brokers differ. `theirs_ms` was read just before `mine_ms`.
fn clock_error(other: &Introduction, theirs_ms: i64, mine_ms: i64) -> Option<String> {
    let error_ms = theirs_ms.saturating_sub(mine_ms);
    let minutes = error_ms.saturating_abs().saturating_add(MINUTE_MS / 2) / MINUTE_MS;
    let side = if error_ms < 0 { "behind" } else { "ahead of" };
    (minutes > 0).then(|| {
        format!(
            "the clock of {other} is {} h {} min {side} this broker's. Set both clocks by NTP: \
             retention follows the clocks of most brokers",
            minutes / 60,
            minutes % 60
        )
    })
}

/// Introduces this broker to the one at `address`. Returns who that is.
/// `to` is the broker that is expected there; `None` accepts any.
///
/// # Errors
/// [`PeerError::Refused`] if either side does not accept the other, [`PeerError::Itself`] if `address` leads to this broker,
/// and [`PeerError::Unreachable`] if no valid reply arrives in time.
pub async fn connect(
    peers: &Peers,
    address: &str,
    to: Option<BrokerId>,
    channel: Channel,
    messages: &mut Messages,
    write: &mut Writer,
) -> Result<Introduction, PeerError> {
    let refused = |why: String, reason| PeerError::Refused { address: address.to_string(), why, reason };
    let failed = |e: io::Error| PeerError::Unreachable {
        address: address.to_string(),
        why: match e.kind() {
            io::ErrorKind::InvalidData => format!("it is not the peer listener of a broker: {e}"),
            _ => e.to_string(),
        },
    };

    let me = peers.me();
    let hello = Hello { versions: VERSIONS, channel, to, from: Introduction::clone(&me) };
    let exchange = async {
        send(write, encode(&hello)?).await?;
        messages.next::<Reply>().await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    };
    let reply = timeout(LIMIT, exchange).await.map_err(|_| failed(io::ErrorKind::TimedOut.into()))?;

    match reply.map_err(failed)? {
        Reply::Refused { why, reason } => {
            // Two reasons are published for `Peers::excluded`, since they make this broker stop, or join again as a new
            // member. The refused claim is kept with `Restored`, which counts only while this broker makes that claim.
            if reason == Reason::Excluded {
                peers.excluded.send_replace(Some(why.clone()));
            }
            if reason == Reason::Restored
                && let Some(claim) = me.disk
            {
                peers.restored.send_replace(Some((claim, why.clone())));
            }
            Err(refused(why, reason))
        }
        Reply::Itself => Err(PeerError::Itself { address: address.to_string() }),
        Reply::Welcome { version, .. } if !(VERSIONS.0..=VERSIONS.1).contains(&version) => {
            let why = format!(
                "it uses version {version} of the peer protocol, but this broker supports the versions {VERSIONS:?}"
            );
            Err(refused(why, Reason::Other))
        }
        Reply::Welcome { from, clock_ms, .. } => {
            if let Some((why, reason)) = reason_to_refuse_welcome(peers, &me, to, &from) {
                return Err(refused(why, reason));
            }
            warn_if_clocks_differ(&from, clock_ms, channel.purpose);
            if let Some(clock_ms) = clock_ms.filter(|_| from.cluster_id.is_some()) {
                peers.record_clock(from.broker_id, clock_ms);
            }
            Ok(from)
        }
    }
}

/// Why this broker does not accept `other`, which has welcomed it. `expected` is the broker that it meant to reach.
fn reason_to_refuse_welcome(
    peers: &Peers,
    me: &Introduction,
    expected: Option<BrokerId>,
    other: &Introduction,
) -> Option<(String, Reason)> {
    if let Some(expected) = expected
        && expected != other.broker_id
    {
        return Some((format!("broker {expected} was expected there, but it is {other}"), Reason::Other));
    }
    if let Some(refusal) = reason_to_refuse(me, other) {
        return Some(refusal);
    }

    // Such a reason excludes the other broker, so it must not be taken as one against this broker.
    let (why, _) = peers.services.reason_to_refuse(other)?;
    Some((why, Reason::Other))
}

fn warn_if_clocks_differ(other: &Introduction, theirs_ms: Option<i64>, purpose: Purpose) {
    // One line for each pair of brokers is enough.
    if matches!(purpose, Purpose::Quorum | Purpose::Heartbeat)
        && let Some(theirs_ms) = theirs_ms
        && let Some(error) = clock_error(other, theirs_ms, now_ms())
    {
        tracing::warn!("{error}");
    }
}

/// Answers the introduction of another broker. Returns who it is, and its channel; `None` if it has closed the connection
/// without sending anything, because it only checked whether this broker runs.
///
/// # Errors
/// The reason why it was refused, which it has been told.
pub async fn accept(
    peers: &Peers,
    messages: &mut Messages,
    write: &mut Writer,
) -> io::Result<Option<(Introduction, Channel)>> {
    let greet = async {
        let Some(hello) = messages.next::<Hello>().await? else { return Ok(None) };
        let me = peers.me();
        if hello.from.disk_uuid == me.disk_uuid {
            send(write, encode(&Reply::Itself)?).await?;
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "it is this broker itself"));
        }

        if let Some(caller) = hello.caller_of(&me) {
            let mut callers = super::lock(&peers.callers);
            if callers.len() < CALLERS_MAX {
                callers.insert(caller.address.clone(), caller);
            }
        }
        if let Some((why, reason)) = reason_to_refuse_hello(peers, &me, &hello) {
            send(write, encode(&Reply::Refused { why: why.clone(), reason })?).await?;
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }

        let welcome = Reply::Welcome {
            version: hello.newest_common_version(),
            from: Introduction::clone(&me),
            clock_ms: Some(now_ms()),
        };
        send(write, encode(&welcome)?).await?;
        Ok(Some((hello.from, hello.channel)))
    };
    timeout(LIMIT, greet).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Why this broker does not accept the one that has sent `hello`.
fn reason_to_refuse_hello(peers: &Peers, me: &Introduction, hello: &Hello) -> Option<(String, Reason)> {
    let Hello { versions, to, from, .. } = hello;
    let oldest_common_version = versions.0.max(VERSIONS.0);
    if hello.newest_common_version() < oldest_common_version {
        let why = format!(
            "{from} supports the versions {versions:?} of the peer protocol, but {me} supports {VERSIONS:?}"
        );
        return Some((why, Reason::Other));
    }
    if to.is_some_and(|to| to != me.broker_id) {
        let why = format!("another broker was expected at this address, but this is {me}");
        return Some((why, Reason::Other));
    }

    reason_to_refuse(me, from).or_else(|| peers.services.reason_to_refuse(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_that_differ_by_minutes_are_reported() {
        let other = Introduction::new(BrokerId(2), DiskUuid::default(), "b:1".to_string());
        let error = |minutes: i64| clock_error(&other, minutes * MINUTE_MS, 1_000);
        assert_eq!(error(0), None);
        let ahead = error(185).unwrap();
        assert!(ahead.contains("clock of broker 2 at b:1 is 3 h 5 min ahead of this broker's"), "{ahead}");
        assert!(error(-1).unwrap().contains("0 h 1 min behind this broker's"));
    }
}
