//! A Produce request, parsed in place.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_protocol::wire::guard::{Limits, ProducedBatch, TopicRef, parse_produce};
use chronik_logic_data::metadata::TopicImage;
use smallvec::SmallVec;

use crate::api::access::Access;
use crate::api::by_topic::group_by_topic;
use crate::api::{Close, Request};
use crate::broker::Broker;

/// Up to this many batches, comparing each with all others costs less than hashing them.
const FEW_BATCHES: usize = 64;

type Batches<'a> = SmallVec<ProducedBatch<'a>, 1>;

pub struct ParsedRequest<'a> {
    pub broker: &'a Broker,
    pub access: Access,
    pub version: i16,
    /// The bytes that the batches refer to.
    pub body: &'a Bytes,
    pub transactional_id: Option<&'a str>,
    pub acks: i16,
    pub timeout: Duration,
    /// One for each partition. Those of a topic are next to each other.
    pub batches: Batches<'a>,
    pub now_ms: i64,
}

impl<'a> ParsedRequest<'a> {
    pub fn of(request: &'a Request) -> Result<ParsedRequest<'a>, Close> {
        let (body, access) = request.open_in_place();
        let version = request.head.version;
        let mut batches = Batches::new();
        let produce = parse_produce(version, body, &Limits::default(), &mut |batch| batches.push(batch))
            .map_err(|e| Close(format!("malformed request: {e}")))?;
        deduplicate(&mut batches);

        Ok(ParsedRequest {
            broker: &request.broker,
            access,
            version,
            body,
            transactional_id: produce.transactional_id,
            acks: produce.acks,
            timeout: Duration::from_millis(u64::try_from(produce.timeout_ms).unwrap_or(0)),
            batches,
            now_ms: now_ms(),
        })
    }

    /// Looks up a topic in the current metadata.
    pub fn topic(&self, topic: TopicRef<'_>) -> Option<Arc<TopicImage>> {
        let image = self.broker.metadata.image();
        match topic {
            TopicRef::Name(name) => image.topic(name).cloned(),
            TopicRef::Id(id) => image.topic_by_id(id).cloned(),
        }
    }
}

/// The batches of each topic. None of the slices is empty.
pub fn by_topic<'a>(
    batches: &'a [ProducedBatch<'a>],
) -> impl Iterator<Item = &'a [ProducedBatch<'a>]> + Send {
    batches.chunk_by(|first, second| first.topic == second.topic)
}

/// If a partition is listed twice, Kafka appends only the last batch. A topic that is listed twice is answered once.
fn deduplicate(batches: &mut Batches<'_>) {
    if batches.len() <= 1 || batches.len() <= FEW_BATCHES && !has_duplicates(batches) {
        return;
    }
    let topics = group_by_topic(batches.drain(..).map(|batch| (batch.topic, batch.partition, batch.records)));
    for (topic, partitions) in topics {
        batches.extend(partitions.into_iter().map(|(partition, records)| ProducedBatch {
            topic,
            partition,
            records,
        }));
    }
}

fn has_duplicates(batches: &[ProducedBatch<'_>]) -> bool {
    (1..batches.len()).any(|index| {
        let batch = &batches[index];
        let earlier = &batches[..index];
        let begins_topic = batch.topic != earlier[index - 1].topic;
        earlier
            .iter()
            .any(|other| (begins_topic || other.partition == batch.partition) && other.topic == batch.topic)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_duplicate_partitions_the_last_is_appended() {
        // Each word has a topic, a partition and the records.
        let batches = |words: &'static str| -> Batches<'static> {
            let batch = |word: &'static str| ProducedBatch {
                topic: TopicRef::Name(&word[..1]),
                partition: word[1..2].parse().unwrap(),
                records: &word.as_bytes()[2..],
            };
            words.split(' ').map(batch).collect()
        };
        for (sent, appended) in [
            ("t0a", "t0a"),
            ("t1a t0b u0c", "t1a t0b u0c"),
            ("t0a t1b t0c", "t0c t1b"),
            ("t0a u0b t0c", "t0c u0b"),
            ("t0a u0b t1c", "t0a t1c u0b"),
        ] {
            let mut sent = batches(sent);
            deduplicate(&mut sent);
            assert_eq!(sent, batches(appended));
        }
    }
}
