//! Leader elections that a client requests (ElectLeaders).

use std::collections::BTreeSet;

use chronik_logic_data::metadata::image::{NO_LEADER, PartitionImage};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, TopicImage};
use kafka_protocol::error::ResponseError;

use super::unclean::{best_replica, elect_uncleanly};
use crate::ControllerError;
use crate::replicas::{NewEpoch, is_active, is_in_service, partition_change, with_leader};

/// Which replica should become the leader, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ElectionType {
    /// The first replica.
    Preferred = 0,
    /// Any replica, where there is no leader, even if committed records are lost.
    Unclean = 1,
}

impl ElectionType {
    pub fn from_wire(election_type: i8) -> Option<ElectionType> {
        [ElectionType::Preferred, ElectionType::Unclean].into_iter().find(|t| *t as i8 == election_type)
    }
}

/// One result per partition, by topic, in the order of the request.
pub type Elected = Vec<(String, Vec<(i32, Result<(), ControllerError>)>)>;

/// Elects leaders for these partitions. With `None`, for all partitions; then those that need no election are omitted
/// from the result.
pub fn elect_leaders(
    image: &MetadataImage,
    election: ElectionType,
    partitions: Option<&[(String, Vec<i32>)]>,
) -> (Vec<MetadataRecord>, Elected) {
    let every = |topic: &TopicImage| {
        let numbers = 0..i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        (topic.name.to_string(), numbers.collect::<Vec<i32>>())
    };
    let requested = match partitions {
        Some(partitions) => partitions.to_vec(),
        None => image.topics().map(|topic| every(topic)).collect(),
    };

    let mut records = Vec::new();
    let mut elected = BTreeSet::new();
    let mut by_topic = Elected::new();
    for (topic, numbers) in requested {
        let mut results = Vec::new();
        for number in numbers {
            // All elections are based on one image, so a partition that is listed twice can have only one.
            let key = (topic.clone(), number);
            let result = if elected.contains(&key) {
                Err(not_needed())
            } else {
                elect(image, election, &topic, number).map(|election_records| {
                    records.extend(election_records);
                    elected.insert(key);
                })
            };

            let is_unneeded = matches!(&result, Err(e) if e.code == ResponseError::ElectionNotNeeded);
            if partitions.is_some() || !is_unneeded {
                results.push((number, result));
            }
        }
        by_topic.push((topic, results));
    }
    (records, by_topic)
}

fn not_needed() -> ControllerError {
    ControllerError::new(ResponseError::ElectionNotNeeded, "Leader election not needed for topic partition.")
}

/// The records that elect a leader for one partition: its first replica in a preferred election; in an unclean one, which is
/// only for partitions without a leader, a replica that runs. Fails if no election is needed, or no such replica can lead.
fn elect(
    image: &MetadataImage,
    election: ElectionType,
    name: &str,
    number: i32,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let unknown = |what: String| {
        ControllerError::new(ResponseError::UnknownTopicOrPartition, format!("No such {what}"))
    };
    let topic = image.topic(name).ok_or_else(|| unknown(format!("topic as {name}")))?;
    let partition = topic.partition(number);
    let partition = partition.ok_or_else(|| unknown(format!("partition as {name}-{number}")))?;

    let preferred = partition.replicas.first().copied().unwrap_or(NO_LEADER);
    let unneeded = match election {
        ElectionType::Preferred => partition.leader == preferred,
        ElectionType::Unclean => partition.leader != NO_LEADER,
    };
    if unneeded {
        return Err(not_needed());
    }

    // A broker that is being drained is not in service: it gets no leadership back, but may lead a partition that has no
    // leader. Even for an unclean election, a replica with all committed records comes first.
    let next = match election {
        ElectionType::Preferred if partition.isr.contains(&preferred) && is_in_service(image, preferred) => {
            PartitionImage { leader: preferred, ..partition.clone() }
        }
        ElectionType::Preferred => {
            let why = "The preferred leader was not available.";
            return Err(ControllerError::new(ResponseError::PreferredLeaderNotAvailable, why));
        }
        ElectionType::Unclean => with_leader(partition.clone(), |id| is_active(image, id)),
    };
    if next.leader != NO_LEADER {
        return Ok(vec![
            partition_change(topic, number, partition, next, NewEpoch::IfNeeded)?.ok_or_else(not_needed)?,
        ]);
    }

    // Only an unclean election gets here: no replica that is sure to have all committed records can lead.
    let Some(leader) = best_replica(partition, |id| is_active(image, id)) else {
        let why = "Eligible topic partition leaders are not available.";
        return Err(ControllerError::new(ResponseError::EligibleLeadersNotAvailable, why));
    };
    elect_uncleanly(image, (topic, number, partition), partition.clone(), leader)
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{BrokerId, PartitionEpoch};

    use super::*;
    use crate::testing::{apply, cluster, partition, registration, replicated, settled, topic, with_topics};
    use crate::{NewTopic, fence_broker, register_broker, unfence_broker};

    fn codes(by_topic: &Elected) -> Vec<(i32, Option<ResponseError>)> {
        let all = by_topic.iter().flat_map(|(_, partitions)| partitions);
        all.map(|(number, result)| (*number, result.as_ref().err().map(|e| e.code))).collect()
    }

    fn requested(numbers: &[i32]) -> Vec<(String, Vec<i32>)> {
        vec![("t".to_string(), numbers.to_vec())]
    }

    #[test]
    fn a_leader_that_is_the_preferred_one_stays() {
        let image = with_topics(&cluster(&[(1, None)]), &[topic("t", 2)]);
        for election in [ElectionType::Preferred, ElectionType::Unclean] {
            let (records, by_topic) = elect_leaders(&image, election, Some(&requested(&[0, 1, 2])));
            assert!(records.is_empty());
            let unneeded = Some(ResponseError::ElectionNotNeeded);
            let expected = [(0, unneeded), (1, unneeded), (2, Some(ResponseError::UnknownTopicOrPartition))];
            assert_eq!(codes(&by_topic), expected);
            // With all partitions requested, only those with an election are in the result.
            assert_eq!(
                elect_leaders(&image, election, None),
                (Vec::new(), vec![("t".to_string(), Vec::new())])
            );
        }
        let gone = [("gone".to_string(), vec![0])];
        let (_, by_topic) = elect_leaders(&image, ElectionType::Preferred, Some(&gone));
        assert_eq!(by_topic[0].1[0].1.as_ref().unwrap_err().message, "No such topic as gone");
    }

    #[test]
    fn the_preferred_replica_leads_again_once_it_is_in_sync() {
        let assignments = vec![(0, vec![BrokerId(1), BrokerId(2)])];
        let new = NewTopic { assignments, ..topic("t", -1) };
        let image = with_topics(&cluster(&[(1, None), (2, None)]), &[new]);
        let away = apply(&image, &register_broker(&image, &registration(1)).unwrap().0);
        assert_eq!(away.topic("t").unwrap().partitions[0].leader, BrokerId(2));
        let (_, by_topic) = elect_leaders(&away, ElectionType::Preferred, None);
        assert_eq!(codes(&by_topic), [(0, Some(ResponseError::PreferredLeaderNotAvailable))]);

        let p = &away.topic("t").unwrap().partitions[0];
        let caught_up = MetadataRecord::PartitionChange {
            topic_id: away.topic("t").unwrap().id,
            partition: 0,
            replicas: None,
            reassignment: None,
            isr: Some(vec![BrokerId(1), BrokerId(2)]),
            elr: None,
            early_acks: None,
            crashes: None,
            leader: None,
            leader_epoch: p.leader_epoch,
            partition_epoch: PartitionEpoch(p.partition_epoch.0 + 1),
        };
        let epoch = away.broker(BrokerId(1)).unwrap().broker_epoch;
        let back = apply(&away, &unfence_broker(&away, BrokerId(1), epoch).unwrap().0);
        let image = apply(&back, &[caught_up]);
        let twice = requested(&[0, 0]);
        let (records, by_topic) = elect_leaders(&image, ElectionType::Preferred, Some(&twice));
        assert_eq!(codes(&by_topic), [(0, None), (0, Some(ResponseError::ElectionNotNeeded))]);
        let image = apply(&image, &records);
        assert_eq!((partition(&image).leader, partition(&image).unclean_epoch), (BrokerId(1), None));
    }

    /// The disk of the only replica in sync is lost.
    #[test]
    fn an_unclean_election_takes_any_replica_if_it_has_to() {
        let image = cluster(&[(1, None), (2, None), (3, None)]);
        let image = replicated(&image, "t", &[1, 2, 3], 1);
        let fence = |image: &MetadataImage, id| {
            let epoch = image.broker(BrokerId(id)).unwrap().broker_epoch;
            apply(image, &fence_broker(image, BrokerId(id), epoch, &[]).unwrap().0)
        };
        let unfence = |image: &MetadataImage, id| {
            let epoch = image.broker(BrokerId(id)).unwrap().broker_epoch;
            apply(image, &unfence_broker(image, BrokerId(id), epoch).unwrap().0)
        };
        let image = unfence(&fence(&fence(&image, 2), 1), 2);
        let image = fence(&image, 3);
        assert_eq!(image.topic("t").unwrap().partitions[0].leader, NO_LEADER);
        let (records, by_topic) = elect_leaders(&image, ElectionType::Unclean, None);
        assert_eq!(codes(&by_topic), [(0, None)]);
        let p = partition(&settled(&apply(&image, &records))).clone();
        assert_eq!(p.unclean_epoch, Some(p.leader_epoch));
        assert_eq!((p.leader, p.isr, p.elr), (BrokerId(2), vec![BrokerId(2)], Vec::new()));
    }

    #[test]
    fn without_a_running_replica_there_is_no_leader() {
        let image = with_topics(&cluster(&[(1, None)]), &[topic("t", 1)]);
        let epoch = image.broker(BrokerId(1)).unwrap().broker_epoch;
        let fenced = apply(&image, &fence_broker(&image, BrokerId(1), epoch, &[]).unwrap().0);
        let (_, by_topic) = elect_leaders(&fenced, ElectionType::Unclean, None);
        assert_eq!(codes(&by_topic), [(0, Some(ResponseError::EligibleLeadersNotAvailable))]);
    }
}
