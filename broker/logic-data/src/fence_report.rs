//! What a broker tells an administrator about a partition that it has fenced: what is missing, and what can be done.

use std::fmt;
use std::ops::Range;

use chronik_base_protocol::ids::{BrokerId, Offset, TopicIdPartition};
use serde::{Deserialize, Serialize};

use crate::link::status::some_of;

/// The tagged field by which DescribeCluster asks for the broker's [`FenceReport`]s, and in which the response has them.
pub const FENCES_TAG: i32 = 10_001;

/// A broker reports so many, in the order of [`FenceReport::rank`].
pub const REPORTS_MAX: usize = 10_000;

/// A fenced replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceReport {
    pub broker: BrokerId,
    pub topic: String,
    pub id: TopicIdPartition,
    pub state: FenceState,
}

/// What keeps a replica fenced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceState {
    /// No other replica has all committed records, and these were not found.
    Lacks(Missing),
    /// The broker does not know what is missing, or keeps records that its leader lacks. This is why it was fenced.
    Other(String),
    /// The last attempt to rebuild the log has failed for this reason, and is repeated.
    Blocked(String),
    /// The broker is looking for the records, or is rebuilding the log.
    Rebuilding,
    /// These brokers are in sync or eligible. The replica is resynchronized as soon as one of them leads.
    Awaits(Vec<BrokerId>),
}

/// The records that a replica has lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missing {
    pub offsets: Vec<Range<Offset>>,
    pub log_end: Offset,
    /// There may have been further records from `log_end` on.
    pub is_end_unknown: bool,
    /// The replicas that may have some of the records, the best first.
    pub holders: Vec<Holder>,
}

/// A replica that may have lost records, although they could not be copied from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub broker: BrokerId,
    /// `None` if it has not answered.
    pub log_end: Option<Offset>,
    /// It may lack records before that end, too.
    pub is_damaged: bool,
}

impl FenceReport {
    pub fn encode_all(reports: &[FenceReport]) -> Vec<u8> {
        serde_json::to_vec(reports).unwrap_or_default()
    }

    /// Empty if the field has another format.
    pub fn decode_all(bytes: &[u8]) -> Vec<FenceReport> {
        serde_json::from_slice(bytes).unwrap_or_default()
    }

    /// Whether it stays fenced although all brokers run.
    pub fn needs_administrator(&self) -> bool {
        matches!(self.state, FenceState::Lacks(_) | FenceState::Other(_) | FenceState::Blocked(_))
    }

    /// Those whose records may be saved come first, so that nobody accepts their loss together with that of others.
    pub fn rank(&self) -> (bool, bool, &str, i32) {
        let has_holders = matches!(&self.state, FenceState::Lacks(missing) if !missing.holders.is_empty());
        (!has_holders, !self.needs_administrator(), &self.topic, self.id.partition)
    }

    /// The steps that may save the records come first, and the acceptance of the loss last.
    fn advice(&self, missing: &Missing) -> String {
        let FenceReport { broker, topic, id, .. } = self;
        let partition = id.partition;
        let accept = format!("accept the loss with `chronik wal fenced DIR --accept-loss {id}`");
        let silent: Vec<BrokerId> = missing
            .holders
            .iter()
            .filter(|holder| holder.log_end.is_none())
            .map(|holder| holder.broker)
            .collect();
        let best = missing.holders.iter().find_map(|holder| Some((holder, holder.log_end?)));

        let mut steps = Vec::new();
        if !silent.is_empty() {
            steps.push(format!(
                "They may be on {}, from which there is no answer: check that first",
                brokers(&silent)
            ));
        }
        if let Some((Holder { broker: other, is_damaged, .. }, end)) = best {
            let damage = if *is_damaged { ", but is damaged, too" } else { "" };
            let cost = if end < missing.log_end {
                format!(", without offsets {end} to {}", missing.log_end - 1)
            } else {
                String::new()
            };
            steps.push(format!(
                "They may be on broker {other}, whose log ends at offset {end}{damage}. To let it lead{cost}: \
                 `chronik cluster recopy --topic {topic} --partition {partition} --broker {broker} --from {other}`"
            ));
        }
        steps.push(if steps.is_empty() {
            format!(
                "No other replica has an intact copy. Restore the segment if you have a backup, or {accept}"
            )
        } else {
            format!("Only otherwise, {accept}")
        });
        steps.join(". ")
    }
}

fn brokers(ids: &[BrokerId]) -> String {
    let names: Vec<String> = ids.iter().map(|id| format!("broker {id}")).collect();
    names.join(" or ")
}

impl fmt::Display for FenceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{} on broker {} ", self.topic, self.id.partition, self.broker)?;
        match &self.state {
            FenceState::Lacks(missing) => write!(f, "{missing}. {}", self.advice(missing)),
            FenceState::Other(why) => write!(f, "is fenced: {why}"),
            FenceState::Blocked(why) => write!(f, "cannot be rebuilt yet: {why}"),
            FenceState::Rebuilding => f.write_str("is being rebuilt"),
            FenceState::Awaits(others) => {
                write!(f, "is copied again from {}, as soon as that serves the partition", brokers(others))
            }
        }
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Missing { offsets, log_end, is_end_unknown, .. } = self;
        let ranges = ranges(offsets);
        match (offsets.is_empty(), is_end_unknown) {
            (true, _) => write!(f, "may lack records from offset {log_end} on"),
            (false, true) => {
                write!(f, "lacks the records at offsets {ranges}, and may lack more from {log_end} on")
            }
            (false, false) => write!(f, "lacks the records at offsets {ranges}"),
        }
    }
}

/// The first of these offsets, as in `3 to 5, 9 to 9`.
fn ranges(offsets: &[Range<Offset>]) -> String {
    let ranges: Vec<String> =
        offsets.iter().map(|range| format!("{} to {}", range.start, range.end - 1)).collect();
    some_of(ranges.iter().map(String::as_str))
}
