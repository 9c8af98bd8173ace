//! What the workers have printed, as `e2e/clients/README.md` describes it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::WORKERS;

/// A partition and an offset.
type Place = (i64, i64);

#[derive(Default)]
pub struct History {
    /// When each worker has begun its last polls, oldest first. Clients fetch ahead, but not further than this.
    polls: [[i64; 3]; WORKERS.len()],
    /// A time before the last delivery of each record.
    delivered: BTreeMap<Place, i64>,
    deliveries: usize,
    /// A time after the first confirmation of its acceptance.
    confirmed: BTreeMap<Place, i64>,
    pub confirmed_by: [usize; WORKERS.len()],
}

impl History {
    pub fn hear(&mut self, worker: usize, lines: &[String]) -> Result<()> {
        for (word, rest) in lines.iter().filter_map(|line| line.split_once(' ')) {
            let numbers: Vec<i64> = rest.split(' ').map_while(|number| number.parse().ok()).collect();
            let [oldest, older, last] = self.polls[worker];
            match (word, &numbers[..]) {
                ("poll", &[at_ms]) => self.polls[worker] = [older, last, at_ms],
                ("got", &[partition, offset]) => {
                    self.delivered
                        .entry((partition, offset))
                        .and_modify(|ms| *ms = oldest.max(*ms))
                        .or_insert(oldest);
                    self.deliveries += 1;
                }
                ("confirmed", &[partition, offset, at_ms]) => {
                    self.confirmed
                        .entry((partition, offset))
                        .and_modify(|ms| *ms = at_ms.min(*ms))
                        .or_insert(at_ms);
                    self.confirmed_by[worker] += 1;
                }
                _ => ensure!(word != "error", "{} reports: {rest}", WORKERS[worker]),
            }
        }
        Ok(())
    }

    /// Gets the topic and its dead letters as JSON lines, after the queue has become empty.
    pub fn check(&self, records: &str, letters: &str) -> Result<String> {
        let parse = |text: &str| text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>();
        let dead = parse(letters)?
            .iter()
            .map(source_of)
            .collect::<Option<BTreeSet<Place>>>()
            .context("a letter lacks headers")?;
        let records = parse(records)?;
        for record in &records {
            let place =
                record["partition"].as_i64().zip(record["offset"].as_i64()).context("not a record")?;
            let is_accepted = self.delivered.contains_key(&place) && ![10, 20].contains(&(place.1 % 100));
            ensure!(is_accepted || dead.contains(&place), "{place:?} was neither accepted nor dead-lettered");
        }
        for (place, confirmed_ms) in &self.confirmed {
            ensure!(
                self.delivered[place] <= *confirmed_ms,
                "{place:?} was delivered after its acceptance was confirmed"
            );
        }
        ensure!(self.deliveries > records.len() && !dead.is_empty(), "too little has happened");
        let (count, confirmed) = (records.len(), self.confirmed.len());
        Ok(format!(
            "{count} records, {} deliveries, {confirmed} confirmed as accepted, {} dead letters",
            self.deliveries,
            dead.len()
        ))
    }
}

fn source_of(letter: &Value) -> Option<Place> {
    let header = |name: &str| {
        letter["headers"].as_array()?.iter().find(|header| header[0] == name)?[1].as_str()?.parse().ok()
    };
    header("__dlq.errors.partition").zip(header("__dlq.errors.offset"))
}
