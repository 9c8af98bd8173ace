//! `chronik groups list`.

use std::io::Write;

use anyhow::Result;
use chronik_client::{Client, CommittedOffset, ListedGroup, Position};

use crate::cli::retry::{Optional, SHORT_RETRY_LIMIT};
use crate::cli::{Table, offsets_of};

/// What a group's lag follows from.
enum Progress {
    Committed(Vec<CommittedOffset>),
    /// A share group's coordinator computes the lags.
    Lags(Vec<Option<i64>>),
}

pub async fn run(client: &mut Client, json: bool, out: &mut impl Write) -> Result<()> {
    client.allow_outdated_offsets();
    let mut optional = Optional::within(SHORT_RETRY_LIMIT);
    let mut groups = Vec::new();
    for group in client.groups().await? {
        let progress = progress(client, &group, &mut optional).await;
        groups.push((group, progress));
    }

    let at = |offset: &CommittedOffset| (offset.topic.clone(), offset.partition);
    let committed = groups.iter().flat_map(|(_, progress)| match progress {
        Progress::Committed(offsets) => offsets.as_slice(),
        Progress::Lags(_) => &[],
    });
    let ends = offsets_of(client, committed.map(at), Position::Latest).await;
    let lag_at = |offset: &CommittedOffset| Some(ends.get(&at(offset))?.saturating_sub(offset.offset).max(0));

    let known = |text: String| Some(text).filter(|text| !text.is_empty());
    let rows = groups.into_iter().map(|(group, progress)| {
        let lag = match progress {
            Progress::Committed(offsets) => sum(offsets.iter().map(lag_at).collect()),
            Progress::Lags(lags) => sum(lags),
        };
        let (kind, protocol) = (known(group.kind), known(group.protocol_type));
        [group.id.into(), group.state.into(), kind.into(), protocol.into(), lag.into()]
    });
    Table::new(["GROUP", "STATE", "TYPE", "PROTOCOL", "LAG"], rows).list(json, "No groups yet.", out)
}

/// It has no partitions if the coordinator does not answer.
async fn progress(client: &mut Client, group: &ListedGroup, optional: &mut Optional) -> Progress {
    let id = &group.id;
    if group.protocol_type == "share" {
        let offsets = optional.get(client, async |client| client.share_offsets(id).await).await;
        Progress::Lags(offsets.into_iter().flatten().map(|share| share.lag).collect())
    } else {
        let offsets = optional.get(client, async |client| client.committed(id).await).await;
        Progress::Committed(offsets.unwrap_or_default())
    }
}

/// There is no sum without partitions, or if a lag is unknown.
fn sum(lags: Vec<Option<i64>>) -> Option<i64> {
    lags.into_iter().reduce(|sum, lag| Some(sum?.saturating_add(lag?)))?
}
