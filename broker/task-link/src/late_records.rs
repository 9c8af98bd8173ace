//! After a promotion, looks for records that only the source has: from a producer that was not stopped, or left behind by a
//! forced promotion.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_base_protocol::record_batch::{Batches, Crc, EndMarker};
use chronik_cluster_peer::message::link::{LinkRequest, LinkResponse};
use chronik_logic_controller::{Watched, is_watched};
use chronik_logic_data::link::status::{State, some_of};
use chronik_logic_data::metadata::link::LinkedTopic;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, TopicImage};
use chronik_store_disk::handle::PartitionHandle;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;

use super::LinkService;
use super::source::{Offsets, Position, SourceClient, Topology};

const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// The maximum number of topics in one change of the metadata.
const TOPICS_MAX: usize = 100;

/// Moves `offset` past batches that give consumers no records, such as the abort marker of a transaction that was aborted here as
/// well. Returns whether records or a commit marker follow.
fn find_late(data: &PartitionData, offset: &mut Offset) -> bool {
    let records = data.records.clone().unwrap_or_default();
    for (header, range) in Batches::new(&records, Crc::Skip).flatten() {
        let commits = EndMarker::of(&header, &records[range]).is_some_and(|marker| marker.commit);
        if header.next_offset() > *offset && (commits || !header.is_control() && header.record_count > 0) {
            *offset = header.base_offset.max(*offset);
            return true;
        }
        *offset = header.next_offset().max(*offset);
    }

    // Offsets that cannot be read may hold records.
    match ResponseError::try_from_code(data.error_code) {
        None => records.is_empty(),
        Some(error) => {
            matches!(error, ResponseError::OffsetOutOfRange | ResponseError::TopicAuthorizationFailed)
        }
    }
}

fn uncopied_topics_note(image: &MetadataImage, name: &str, topology: &Topology) -> Option<String> {
    let filters = image.link(name).filter(|link| link.state == State::Promoted)?.spec.check().ok()?;
    let copied: BTreeMap<_, _> =
        image.topics_of_link(name).map(|(topic, linked)| (&*topic.name, linked.source_id)).collect();

    let missing = topology.topics.iter().filter(|(topic, found)| {
        let Ok(found) = found else { return false };
        let is_copied = copied.get(topic.as_str()).is_some_and(|id| id.is_none() || *id == found.id);
        !found.is_internal && !is_copied
    });
    let names = some_of(missing.map(|(topic, _)| topic.as_str()).filter(|topic| filters.has_topic(topic)));
    (!names.is_empty()).then(|| {
        format!("The source has topics of which there is no copy here, or which were created again: {names}.")
    })
}

/// Looks for a late record in what the source has added to a promoted topic since the last check. `ends` are the source's.
/// `None` if the source does not have the topic.
async fn check_topic(
    source: &mut SourceClient,
    topology: &Topology,
    ends: &Offsets,
    topic: &TopicImage,
    linked: &LinkedTopic,
) -> Result<Option<Watched>> {
    let Some(Ok(found)) = topology.topics.get(&*topic.name) else { return Ok(None) };

    // Partitions that the source has added are checked from their beginning.
    let mut checked = linked.source_ends.clone();
    checked.resize(found.partitions.len().max(checked.len()), 0);

    let mut late = None;
    for (partition, offset) in (0..).zip(&mut checked) {
        // With another id, it may be the copy of a link in the other direction.
        let Ok(leader) = topology.leader(&topic.name, linked.source_id, partition) else { continue };
        let Some(Ok(end)) = ends.get(&(topic.name.to_string(), partition)) else { continue };

        if late.is_none() && *end > *offset {
            let fetched = source.peek(leader.id, &[(&topic.name, partition, *offset)], ANSWER_LIMIT).await?;
            if fetched.values().any(|data| find_late(data, offset)) {
                late = Some((partition, *offset));
            }
        }
        // One late record is enough for the warning, so the rest counts as checked.
        if late.is_some() {
            *offset = *end;
        }
    }
    Ok(Some(Watched { topic_id: topic.id, ends: checked, late }))
}

impl LinkService {
    /// On the active controller: compares the promoted topics with the source. Returns a note on the topics that cannot
    /// be compared.
    pub(super) async fn watch_promoted(
        &self,
        name: &str,
        source: &mut SourceClient,
    ) -> Result<Option<String>> {
        self.store_watched(name, &self.find_copied_ends(name).await).await?;
        let image = self.metadata.image();
        if image.topics_of_link(name).all(|(_, linked)| linked.source_ends.is_empty()) {
            return Ok(None);
        }

        let topics: Vec<_> = image
            .topics_of_link(name)
            .filter(|(_, linked)| is_watched(linked) && !linked.source_ends.is_empty())
            .collect();
        let names: Vec<&str> = topics.iter().map(|(topic, _)| &*topic.name).collect();
        let topology = source.topology(None).await?;
        let ends = source.offsets(&topology, &names, Position::End).await?;

        let mut all = Vec::new();
        for (topic, linked) in topics {
            let Some(watched) = check_topic(source, &topology, &ends, topic, linked).await? else { continue };
            if watched.late.is_some() {
                tracing::warn!(
                    link = name,
                    topic = &*topic.name,
                    "the source has records that were not copied: see `chronik link status`"
                );
            }
            all.push(watched);
        }

        self.store_watched(name, &all).await?;
        Ok(uncopied_topics_note(&image, name, &topology))
    }

    async fn store_watched(&self, name: &str, all: &[Watched]) -> Result<()> {
        for some in all.chunks(TOPICS_MAX) {
            let decide = |image: &MetadataImage| -> Vec<MetadataRecord> {
                some.iter().filter_map(|watched| watched.record(image, name)).collect()
            };
            if !decide(&self.metadata.image()).is_empty() {
                self.metadata.change(|image| Ok((decide(image), ()))).await?;
            }
        }
        Ok(())
    }

    /// Asks the leaders of the topics that were promoted by force where their copied records end.
    async fn find_copied_ends(&self, name: &str) -> Vec<Watched> {
        let image = self.metadata.image();
        let forced: Vec<_> = image
            .topics_of_link(name)
            .filter(|(_, linked)| is_watched(linked) && linked.source_ends.is_empty())
            .collect();
        if forced.is_empty() {
            return Vec::new();
        }

        let mut ends: BTreeMap<TopicIdPartition, Offset> = BTreeMap::new();
        for (_, answer) in self.ask_all(LinkRequest::CopiedEnds(name.to_owned()), ANSWER_LIMIT).await {
            if let Some(LinkResponse::CopiedEnds(more)) = answer {
                ends.extend(more);
            }
        }

        // A topic waits for a later round unless the ends of all its partitions are known.
        let complete = forced.into_iter().filter_map(|(topic, linked)| {
            let end = |partition: i32| ends.get(&TopicIdPartition { topic_id: topic.id, partition }).copied();
            Some(Watched {
                topic_id: topic.id,
                ends: (0..).take(linked.own_epochs.len()).map(end).collect::<Option<_>>()?,
                late: None,
            })
        });
        complete.collect()
    }

    /// Where the copied records end in the promoted partitions that this broker leads.
    pub(super) fn copied_ends(&self, name: &str) -> Vec<(TopicIdPartition, Offset)> {
        let image = self.metadata.image();
        let mut ends = Vec::new();
        for (topic, linked) in image.topics_of_link(name) {
            for ((partition, p), own) in (0..).zip(&topic.partitions).zip(&linked.own_epochs) {
                let id = TopicIdPartition { topic_id: topic.id, partition };
                let Some(log) = self.logs.get(id).filter(|log| log.leader().bounds(p.leader_epoch).is_some())
                else {
                    continue;
                };
                let Some((_, end)) = log.end_offset_for_epoch(LeaderEpoch(own.0 - 1)) else { continue };

                // The next leader may lack what is not committed.
                if end <= log.high_watermark() {
                    ends.push((id, end));
                }
            }
        }
        ends
    }
}
