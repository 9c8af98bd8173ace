//! `chronik groups list`.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::Result;
use chronik_client::{Client, CommittedOffset, Position};

use crate::cli::Table;
use crate::cli::retry::{Optional, SHORT_RETRY_LIMIT};

pub async fn run(client: &mut Client, json: bool, out: &mut impl Write) -> Result<()> {
    let known = |text: String| Some(text).filter(|text| !text.is_empty());
    let mut lags = Lags { optional: Optional::within(SHORT_RETRY_LIMIT), ends: BTreeMap::new() };

    let mut rows = Vec::new();
    for group in client.groups().await? {
        let lag = match group.protocol_type.as_str() {
            "share" => lags.of_share_group(client, &group.id).await,
            _ => lags.of_group(client, &group.id).await,
        };
        let (kind, protocol) = (known(group.kind), known(group.protocol_type));
        rows.push([group.id.into(), group.state.into(), kind.into(), protocol.into(), lag.into()]);
    }
    Table::new(["GROUP", "STATE", "TYPE", "PROTOCOL", "LAG"], rows).list(json, "No groups yet.", out)
}

/// Sums the lags of a group's partitions. There is no sum if it has no offsets, or if a lag is unknown.
struct Lags {
    optional: Optional,
    /// The ends of the partitions, each of which many groups may read.
    ends: BTreeMap<(String, i32), Option<i64>>,
}

impl Lags {
    async fn of_group(&mut self, client: &mut Client, id: &str) -> Option<i64> {
        let offsets = self.optional.get(client, async |client| client.committed(id).await).await?;
        let mut sum = None;
        for CommittedOffset { topic, partition, offset, .. } in offsets {
            let lag = self.end(client, (topic, partition)).await?.saturating_sub(offset).max(0);
            sum = Some(lag.saturating_add(sum.unwrap_or(0)));
        }
        sum
    }

    async fn of_share_group(&mut self, client: &mut Client, id: &str) -> Option<i64> {
        let offsets = self.optional.get(client, async |client| client.share_offsets(id).await).await?;
        if offsets.is_empty() { None } else { offsets.iter().map(|share| share.lag).sum() }
    }

    async fn end(&mut self, client: &mut Client, at: (String, i32)) -> Option<i64> {
        if let Some(known) = self.ends.get(&at) {
            return *known;
        }

        let request = async |client: &mut Client| client.list_offset(&at.0, at.1, Position::Latest).await;
        let end = self.optional.get(client, request).await;
        self.ends.insert(at, end);
        end
    }
}
