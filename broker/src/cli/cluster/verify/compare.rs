//! Compares two replicas of a partition that is in use. They are never read at the same moment, and each compacts and applies
//! retention by itself, so a difference counts only if timing, compaction and retention cannot explain it.

use std::time::Duration;

use anyhow::{Result, bail};
use chronik_base_clock::now_ms;

use super::keys::Keys;
use super::reader::{Bounds, Entry, Kind, Reader, Replicas, Retry, bounds};

/// By how much a broker's clock may be ahead of this machine's when it applies retention.
const CLOCK_ERROR_MS: i64 = 60_000;
/// How much of a key is shown.
const KEY_BYTES_SHOWN: usize = 64;

/// The topic's compaction and retention, by which each replica removes records independently.
#[derive(Clone, Copy, Default)]
pub struct Cleanup {
    pub is_compacted: bool,
    pub retention_ms: Option<i64>,
    pub has_size_limit: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Difference {
    pub offset: i64,
    pub what: String,
}

pub struct Pair {
    /// The leader and a follower.
    pub brokers: [i32; 2],
    /// Earlier records are not compared: the replicas would read them from the tier.
    pub from: i64,
    pub cleanup: Cleanup,
    pub wait: Duration,
    pub keys_max: usize,
}

/// The offsets that both replicas have, and that are decided in both.
struct Common {
    start: i64,
    stable: i64,
    /// A log start or last stable offset that still differs after waiting. The records can be compared nevertheless.
    difference: Option<Difference>,
}

impl Pair {
    /// Returns the first difference.
    ///
    /// # Errors
    /// If a replica cannot be read, or stays behind.
    pub async fn compare(&self, replicas: &mut impl Replicas) -> Result<Option<Difference>> {
        let mut keys = Keys::new(self.keys_max);
        let common = self.common(replicas).await?;
        let mut found: Vec<Difference> = common.difference.into_iter().collect();

        // If a compacted log has more keys than fit in memory, each pass compares a part of them.
        loop {
            let mut readers =
                self.brokers.map(|broker| Reader::new(broker, common.start, common.stable, self.wait));
            if let Some(difference) = self.records(replicas, &mut readers, &mut keys).await? {
                found.push(difference);
                break;
            }
            if keys.keep_different() {
                found.extend(self.last_values(replicas, &mut readers, &mut keys).await?);
            }
            if !keys.next_pass() {
                break;
            }
        }
        Ok(found.into_iter().min_by_key(|difference| difference.offset))
    }

    async fn bounds(&self, replicas: &mut impl Replicas) -> Result<[Bounds; 2]> {
        let [first, second] = self.brokers;
        Ok([bounds(replicas, first, self.wait).await?, bounds(replicas, second, self.wait).await?])
    }

    /// Waits until each replica has reached the offsets that the other one had at the start.
    async fn common(&self, replicas: &mut impl Replicas) -> Result<Common> {
        let [a, b] = self.bounds(replicas).await?;
        let goal =
            Bounds { start: a.start.max(b.start), stable: a.stable.max(b.stable), end: a.end.max(b.end) };
        let retry = Retry::new(self.wait);

        let mut now = [a, b];
        let (difference, behind) = loop {
            let difference = self.difference_in_bounds(replicas, now, goal).await?;
            let behind = now.iter().position(|bounds| bounds.end < goal.end);
            let has_caught_up = behind.is_none() && difference.is_none();
            if has_caught_up || !retry.pause(replicas).await {
                break (difference, behind);
            }
            now = self.bounds(replicas).await?;
        };

        if let Some(side) = behind {
            bail!("broker {} is behind: at offset {} of {}", self.brokers[side], now[side].end, goal.end);
        }
        let [a, b] = now;
        Ok(Common { start: a.start.max(b.start).max(self.from), stable: a.stable.min(b.stable), difference })
    }

    /// A last stable offset or a log start in which one of the replicas has not reached `goal`.
    async fn difference_in_bounds(
        &self,
        replicas: &mut impl Replicas,
        now: [Bounds; 2],
        goal: Bounds,
    ) -> Result<Option<Difference>> {
        const LEADER: usize = 0;
        let [first, second] = self.brokers;
        let difference = |name: &str, offsets: [i64; 2], side: usize| {
            let [a, b] = offsets;
            let what = format!("the {name} is {a} on broker {first}, and {b} on broker {second}");
            Difference { offset: offsets[side], what }
        };

        let stable = now.map(|bounds| bounds.stable);
        if let Some(side) = stable.iter().position(|offset| *offset < goal.stable) {
            return Ok(Some(difference("last stable offset", stable, side)));
        }

        let starts = now.map(|bounds| bounds.start);
        let Some(side) = starts.iter().position(|offset| *offset < goal.start) else { return Ok(None) };
        // A follower may apply retention before its leader, but must follow the leader's log start.
        if side == LEADER && self.has_expired(replicas, starts[LEADER], goal.start).await? {
            return Ok(None);
        }
        Ok(Some(difference("log start", starts, side)))
    }

    /// Whether retention may delete the leader's records between these offsets.
    async fn has_expired(&self, replicas: &mut impl Replicas, from: i64, to: i64) -> Result<bool> {
        let Cleanup { retention_ms: Some(retention_ms), has_size_limit: false, .. } = self.cleanup else {
            return Ok(self.cleanup.has_size_limit);
        };
        let limit_ms = now_ms().saturating_sub(retention_ms).saturating_add(CLOCK_ERROR_MS);
        let mut reader = Reader::new(self.brokers[0], from, to, self.wait);
        while let Some(Entry { record, .. }) = reader.peek(replicas).await? {
            if record.timestamp > limit_ms {
                return Ok(false);
            }
            let offset = record.offset;
            reader.take(offset);
        }
        Ok(true)
    }

    /// Compares the entries at each offset, and notes the last value of each key.
    async fn records(
        &self,
        replicas: &mut impl Replicas,
        readers: &mut [Reader; 2],
        keys: &mut Keys,
    ) -> Result<Option<Difference>> {
        while let Some((offset, entries)) = next(replicas, readers).await? {
            let what = match &entries {
                [Some(a), Some(b)] => self.between(a, b),
                // Compaction or retention may have removed the record from one replica only.
                _ if self.cleanup.is_compacted || readers.iter().any(|reader| offset < reader.start) => None,
                [first, _] => {
                    Some(format!("only broker {} has a record", self.brokers[usize::from(first.is_none())]))
                }
            };
            if let Some(what) = what {
                return Ok(Some(Difference { offset, what }));
            }

            if self.cleanup.is_compacted {
                for (side, entry) in entries.iter().enumerate() {
                    if let Some(entry) = entry {
                        keys.put(side, entry);
                    }
                }
            }
        }
        Ok(None)
    }

    fn between(&self, a: &Entry, b: &Entry) -> Option<String> {
        if a.kind != b.kind {
            let [first, second] = self.brokers;
            let [a, b] = [a.kind, b.kind].map(|kind| match kind {
                Kind::Visible => "a committed record",
                Kind::Aborted => "an aborted record",
                Kind::Marker => "a transaction marker",
            });
            return Some(format!("broker {first} has {a}, and broker {second} {b}"));
        }
        let a = &a.record;
        let b = &b.record;
        let fields = [
            ("keys", a.key != b.key),
            ("values", a.value != b.value),
            ("headers", a.headers != b.headers),
            ("timestamps", a.timestamp != b.timestamp),
        ];
        fields
            .iter()
            .find(|(_, differs)| *differs)
            .map(|(name, _)| format!("the records have different {name}"))
    }

    /// A replica may lack a value if the key has a newer record. The other replica then has that record, too, or it has
    /// removed both by now. So the value is a difference if the log has nothing newer, and it is still there afterwards.
    async fn last_values(
        &self,
        replicas: &mut impl Replicas,
        readers: &mut [Reader; 2],
        keys: &mut Keys,
    ) -> Result<Option<Difference>> {
        let common = self.common(replicas).await?;
        for reader in readers.iter_mut() {
            reader.end = common.stable;
        }
        while let Some((_, entries)) = next(replicas, readers).await? {
            for entry in entries.iter().flatten() {
                keys.forget(entry);
            }
        }

        for (offset, side) in keys.take().into_iter().filter(|(offset, _)| *offset >= common.start) {
            let has = self.brokers[side];
            let lacks = self.brokers[1 - side];
            if let Some(entry) = Reader::new(has, offset, offset + 1, self.wait).peek(replicas).await? {
                let key = entry.record.key.as_deref().unwrap_or_default();
                let key = key.get(..KEY_BYTES_SHOWN).unwrap_or(key).escape_ascii();
                let what = format!(
                    "this is the last value of the key \"{key}\" on broker {has}, but not on broker {lacks}"
                );
                return Ok(Some(Difference { offset, what }));
            }
        }
        Ok(None)
    }
}

/// The next offset that either replica has, and their entries there.
async fn next(
    replicas: &mut impl Replicas,
    readers: &mut [Reader; 2],
) -> Result<Option<(i64, [Option<Entry>; 2])>> {
    let mut offsets = [None; 2];
    for (offset, reader) in offsets.iter_mut().zip(readers.iter_mut()) {
        *offset = reader.peek(replicas).await?.map(|entry| entry.record.offset);
    }
    let lowest = offsets.into_iter().flatten().min();
    Ok(lowest.map(|offset| (offset, readers.each_mut().map(|reader| reader.take(offset)))))
}
