//! What the admin server says about links, for the tools, the status page and the operator.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::LinkSpec;

/// The state of a link, or of one of its topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// Only of topics: the copy has stopped, because it would differ from the source.
    Failed,
    Paused,
    Promoting,
    Mirroring,
    Promoted,
}

impl State {
    pub const ALL: [State; 5] =
        [State::Failed, State::Paused, State::Promoting, State::Mirroring, State::Promoted];

    pub fn name(self) -> &'static str {
        match self {
            State::Failed => "failed",
            State::Paused => "paused",
            State::Promoting => "promoting",
            State::Mirroring => "mirroring",
            State::Promoted => "promoted",
        }
    }

    /// Whether the source is followed.
    pub fn is_active(self) -> bool {
        matches!(self, State::Mirroring | State::Promoting)
    }
}

/// How far a copy is behind its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Lag {
    /// The offsets that were missing when the source last answered.
    pub records: u64,
    /// Their size, estimated from the records before them.
    pub bytes: u64,
    /// The copy has everything that the source had this long ago.
    pub ms: u64,
    /// The number of partitions whose end on the source is unknown. They are missing in `records` and `bytes`.
    pub unknown_partitions: usize,
}

impl std::iter::Sum for Lag {
    fn sum<I: Iterator<Item = Lag>>(lags: I) -> Lag {
        lags.fold(Lag::default(), |sum, lag| Lag {
            records: sum.records.saturating_add(lag.records),
            bytes: sum.bytes.saturating_add(lag.bytes),
            ms: sum.ms.max(lag.ms),
            unknown_partitions: sum.unknown_partitions + lag.unknown_partitions,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkStatus {
    pub name: String,
    pub spec: LinkSpec,
    pub source_cluster_id: String,
    pub state: State,
    pub lag: Lag,
    pub topics: Vec<TopicStatus>,
    /// Whether the active controller has looked at the source since the link was last changed.
    pub is_current: bool,
    /// What needs attention, besides the problems of `topics`.
    pub problems: Vec<String>,
    /// What is left out.
    pub notes: Vec<String>,
    /// What a promotion waits for.
    pub waiting_for: Vec<String>,
}

impl LinkStatus {
    /// The problems of the link and its topics. A problem that several topics share is listed once.
    pub fn all_problems(&self) -> impl Iterator<Item = String> {
        let of_topics =
            self.by_text(|topic| topic.problem.as_ref().filter(|why| !self.problems.contains(why)));
        self.problems.iter().cloned().chain(of_topics)
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.by_text(|topic| topic.warning.as_ref())
    }

    fn by_text<'a>(
        &'a self,
        text: impl Fn(&'a TopicStatus) -> Option<&'a String>,
    ) -> impl Iterator<Item = String> {
        let mut topics: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        for topic in &self.topics {
            if let Some(text) = text(topic) {
                topics.entry(text).or_default().push(&topic.name);
            }
        }
        topics.into_iter().map(|(text, names)| format!("Topic {}: {text}", some_of(names)))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicStatus {
    pub name: String,
    pub state: State,
    pub partitions: usize,
    pub lag: Lag,
    /// The copied transactions that have not ended, counted in each partition.
    pub open_transactions: usize,
    /// Why it is not copied at the moment.
    pub problem: Option<String>,
    /// How it may differ from the source.
    pub warning: Option<String>,
}

/// What a link would copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Preview {
    pub source_cluster_id: String,
    pub topics: Vec<TopicPreview>,
    /// The numbers of the selected groups, ACLs and quotas.
    pub groups: usize,
    pub acls: usize,
    pub quotas: usize,
    /// What is left out.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicPreview {
    pub name: String,
    pub partitions: usize,
    /// The offsets from start to end, and the size of one replica. Null if the source does not tell.
    pub records: Option<u64>,
    pub bytes: Option<u64>,
    /// Why it would not be copied.
    pub problem: Option<String>,
}

/// The body of a request to pause, resume or promote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Selection {
    /// A regular expression for some of the link's topics. Null for the whole link.
    pub topics: Option<String>,
    /// Only for a promotion: does not wait for the source, and aborts open transactions.
    pub force: bool,
}

/// At most three names, for a message.
pub fn some_of<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let first = names.by_ref().take(3).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
