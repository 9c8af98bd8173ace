//! The settings `chronik.restore.*`.

use chronik_logic_data::metadata::tier::Restore;

use crate::time::show;

/// Which backup a new cluster is founded from.
#[derive(Clone, Debug, Default)]
pub struct RestoreSettings {
    pub from: Option<String>,
    pub at_ms: Option<i64>,
    pub name: Option<String>,
    pub choice: Option<Choice>,
}

impl RestoreSettings {
    /// Says which setting asks for something else than the cluster's `origin`.
    pub fn ignored(&self, origin: Option<&Restore>) -> Option<String> {
        let has_source = |from: &String| match self.choice {
            Some(Choice::Exact) => origin.is_some_and(|origin| origin.cluster_id == *from),
            _ => origin.is_some_and(|origin| origin.ancestors().any(|id| id == from)),
        };
        let setting = if !self.from.as_ref().is_none_or(has_source) {
            "chronik.restore.from"
        } else if self.at_ms.is_some() && self.at_ms != origin.and_then(|origin| origin.at_ms) {
            "chronik.restore.at"
        } else {
            return None;
        };

        let content = match origin {
            Some(Restore { cluster_id, at_ms: Some(at_ms), .. }) => {
                format!(", from cluster {cluster_id} as of {}", show(*at_ms))
            }
            Some(Restore { cluster_id, .. }) => format!(", from cluster {cluster_id}"),
            None => String::new(),
        };
        Some(format!(
            "{setting} has no effect: only a new cluster can be restored, and this cluster already has \
             data{content}"
        ))
    }
}

/// What to restore if the source has already been restored under the same name. `Newest` needs no source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Newest,
    Exact,
}
