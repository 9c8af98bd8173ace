//! Finds the void records in Redpanda's `_schemas`.
//!
//! When two of its brokers register schemas at once, both write a record with the same id. Redpanda counts only the record whose
//! `seq` is its offset. Karapace takes the last one for an id, and so would serve another schema than the records were written with.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use chronik_base_protocol::ids::Offset;
use chronik_client::{Record, batches};
use kafka_protocol::error::ResponseError;
use serde_json::Value;

use super::source::{Position, SourceClient, Topology};

pub(super) const TOPIC: &str = "_schemas";
const FETCH_BYTES: i32 = 1 << 20;
/// Far more than registries have.
const READ_BYTES_MAX: usize = 64 << 20;
const NAMED_MAX: usize = 100;

/// Reads each record once.
#[derive(Default)]
pub(super) struct VoidSchemas {
    next_offset: Offset,
    read_bytes: usize,
    /// The schema ids whose last record is void.
    ids: BTreeSet<i64>,
}

impl VoidSchemas {
    /// Reads the records that are new. A refusal is left to the copy of the topic to report.
    pub async fn catch_up(&mut self, source: &mut SourceClient, topology: &Topology) -> Result<()> {
        let Ok(leader) = topology.leader(TOPIC, None, 0) else { return Ok(()) };
        while self.read_bytes < READ_BYTES_MAX {
            let before = self.next_offset;
            let mut fetched =
                source.fetch(leader.id, &[(TOPIC, 0, before)], FETCH_BYTES, Duration::ZERO).await?;
            let Some(data) = fetched.remove(TOPIC) else { break };
            if data.error_code == ResponseError::OffsetOutOfRange.code() {
                let starts = source.offsets(topology, &[TOPIC], Position::Start).await?;
                self.next_offset = starts.into_values().next().and_then(Result::ok).unwrap_or(before);
            }

            for batch in batches(data.records.unwrap_or_default()).map_while(Result::ok) {
                for record in
                    batch.records().unwrap_or_default().iter().filter(|record| record.offset >= before)
                {
                    self.add(record);
                }
                self.next_offset = self.next_offset.max(batch.next_offset);
            }
            if self.next_offset <= before {
                break;
            }
        }
        Ok(())
    }

    fn add(&mut self, record: &Record) {
        let [key, value] = [&record.key, &record.value].map(|part| part.as_deref().unwrap_or_default());
        self.read_bytes += size_of::<Record>() + key.len() + value.len();

        let number =
            |json: &[u8], name: &str| serde_json::from_slice::<Value>(json).ok()?.get(name)?.as_i64();
        let Some(id) = number(value, "id") else { return };
        if number(key, "seq").is_some_and(|seq| seq != record.offset) {
            self.ids.insert(id);
        } else {
            self.ids.remove(&id);
        }
    }

    pub fn notes(&self) -> impl Iterator<Item = String> {
        let mut ids: Vec<String> = self.ids.iter().take(NAMED_MAX).map(i64::to_string).collect();
        ids.extend((self.ids.len() > NAMED_MAX).then(|| format!("and {} more", self.ids.len() - NAMED_MAX)));
        let void = (!ids.is_empty()).then(|| {
            format!(
                "{TOPIC} has records that Redpanda ignores, but Karapace applies, for the schema ids {}. After the promotion, and \
                 before Karapace starts, write the last valid record of each of these ids again.",
                ids.join(", ")
            )
        });
        let unread = (self.read_bytes >= READ_BYTES_MAX).then(|| {
            format!(
                "{TOPIC} was checked for records that Redpanda ignores only up to offset {}.",
                self.next_offset
            )
        });
        void.into_iter().chain(unread)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_named_while_its_last_record_is_void() {
        let mut schemas = VoidSchemas::default();
        let mut add = |offset, seq: &str, value: Option<&str>| {
            let key = Some(format!(r#"{{"keytype":"SCHEMA"{seq}}}"#).into());
            let value = value.map(|value| value.to_owned().into());
            schemas.add(&Record { offset, timestamp: 0, key, value, headers: Vec::new() });
            schemas.notes().collect::<String>()
        };
        assert_eq!(add(0, r#","seq":0"#, Some(r#"{"id":1}"#)), "");
        assert_eq!(add(1, r#","seq":0"#, None), "", "a tombstone");
        assert_eq!(add(2, r#","seq":0"#, Some("no JSON")), "");
        assert!(add(3, r#","seq":0"#, Some(r#"{"id":1}"#)).contains("schema ids 1."));
        assert_eq!(add(4, "", Some(r#"{"id":1}"#)), "", "as other registries write it");
    }
}
