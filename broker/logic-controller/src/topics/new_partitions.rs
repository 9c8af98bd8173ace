//! Adds partitions to topics that exist (CreatePartitions).

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, TopicImage};
use kafka_protocol::error::ResponseError;

use super::capacity::Capacity;
use super::creation::{NewPartition, assigned_by_hand, assigned_partition};
use super::{Admit, TopicResults, duplicate, reject, repeated};
use crate::placement::{MAX_PARTITIONS_PER_REQUEST, place};
use crate::{ControllerError, Intent};

/// A request to add partitions to a topic (CreatePartitions).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewPartitions {
    pub name: String,
    /// The new total.
    pub count: i32,
    /// The replicas of each added partition, the preferred leader first.
    pub assignments: Option<Vec<Vec<BrokerId>>>,
}

/// Adds partitions to topics; for each topic either all of them or none.
pub fn create_partitions(
    image: &MetadataImage,
    topics: &[NewPartitions],
    intent: Intent,
) -> (Vec<MetadataRecord>, TopicResults<()>) {
    create_partitions_within(image, topics, intent, &|_| Ok(()))
}

/// Like [`create_partitions`], within a quota.
pub fn create_partitions_within(
    image: &MetadataImage,
    topics: &[NewPartitions],
    intent: Intent,
    admit: Admit<'_>,
) -> (Vec<MetadataRecord>, TopicResults<()>) {
    let repeated = repeated(topics.iter().map(|t| t.name.as_str()));
    let mut capacity = Capacity::of(image);
    let mut records = Vec::new();
    let mut answers = Vec::new();

    for topic in topics {
        let result = if repeated.contains(topic.name.as_str()) {
            duplicate()
        } else if let Some(linked) = image.topic(&topic.name).and_then(|topic| topic.active_link()) {
            reject(ResponseError::PolicyViolation, linked.refusal())
        } else {
            added_partitions(image, topic).and_then(|new| {
                if records.len() + new.len() > MAX_PARTITIONS_PER_REQUEST {
                    let message = "Excessively large number of partitions per request.";
                    return reject(ResponseError::PolicyViolation, message);
                }

                // The quota comes last, so that only valid changes count against it.
                let rest = capacity.with(&new)?;
                admit(new.len())?;
                capacity = rest;
                records.extend(new);
                Ok(())
            })
        };
        answers.push((topic.name.clone(), result));
    }
    (if intent == Intent::ValidateOnly { Vec::new() } else { records }, answers)
}

/// The records for the new partitions of one topic.
pub(crate) fn added_partitions(
    image: &MetadataImage,
    request: &NewPartitions,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let Some(topic) = image.topic(&request.name) else {
        // The error code is sufficient; Kafka sends no message either.
        return reject(ResponseError::UnknownTopicOrPartition, "");
    };
    // `now` is the number of partitions that the topic has, and so the number of the first new one.
    let now = topic.partitions.len();
    let added = count_added(topic, request)?;

    // The new partitions get as many replicas as the first one.
    let factor = topic.partitions.first().map_or(1, |p| p.target().len());
    let partitions: Vec<NewPartition> = match &request.assignments {
        Some(given) if given.len() != added => {
            let message = format!(
                "Attempted to add {added} additional partition(s), but only {} assignment(s) were specified.",
                given.len()
            );
            return reject(ResponseError::InvalidReplicaAssignment, message);
        }
        Some(given) => {
            let mut assigned = Vec::new();
            for (at, replicas) in given.iter().enumerate() {
                let number = i32::try_from(now + at).unwrap_or(i32::MAX);
                // Since a factor is passed, an assignment with another number of replicas is refused.
                assigned.push(assigned_partition(image, number, replicas, &mut Some(factor))?);
            }
            assigned
        }
        None => {
            let factor = i16::try_from(factor).unwrap_or(i16::MAX);
            // The topic's id serves as the random number that makes topics start at different brokers.
            let placed =
                place(image, now..now + added, factor, &topic.config.leader_racks, topic.id.0.as_u128())?;
            placed.into_iter().filter_map(|replicas| NewPartition::new(image, replicas)).collect()
        }
    };

    let numbers = i32::try_from(now).unwrap_or(i32::MAX)..request.count;
    let mut records: Vec<_> =
        numbers.clone().zip(partitions).map(|(number, p)| p.record(topic.id, number)).collect();
    // Partitions whose replicas the client has chosen are marked, so that balancing leaves them alone.
    if request.assignments.is_some() {
        records.extend(assigned_by_hand(topic.id, numbers));
    }
    Ok(records)
}

/// How many partitions the request adds, if the topic may get that many.
fn count_added(topic: &TopicImage, request: &NewPartitions) -> Result<usize, ControllerError> {
    let now = topic.partitions.len();
    let count = usize::try_from(request.count).unwrap_or(0);
    if count == now {
        return reject(ResponseError::InvalidPartitions, format!("Topic already has {now} partition(s)."));
    }
    if count < now {
        let message = format!(
            "The topic {} currently has {now} partition(s); {} would not be an increase.",
            topic.name, request.count
        );
        return reject(ResponseError::InvalidPartitions, message);
    }

    if let Some(contents) = super::internal::contents_of(&topic.name) {
        let message =
            format!("Partitions cannot be added to this topic: the brokers would no longer find {contents}.");
        return reject(ResponseError::PolicyViolation, message);
    }

    let added = count - now;
    if added > MAX_PARTITIONS_PER_REQUEST {
        return reject(ResponseError::PolicyViolation, "Excessively large number of partitions per request.");
    }
    Ok(added)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{apply, cluster, topic, with_topics};

    #[test]
    fn topics_grow_but_never_shrink() {
        let image = with_topics(&cluster(&[(1, None)]), &[topic("t", 2)]);
        let grow = |name: &str, count, given: Option<&[&[i32]]>| {
            let each = |r: &&[i32]| r.iter().copied().map(BrokerId).collect();
            let assignments = given.map(|g| g.iter().map(each).collect());
            let request = [NewPartitions { name: name.to_string(), count, assignments }];
            let (records, mut answers) = create_partitions(&image, &request, Intent::Apply);
            answers.remove(0).1.map(|()| records).map_err(|e| (e.code, e.message))
        };
        use ResponseError::*;
        let cases = [
            (grow("t", 2, None), InvalidPartitions, "Topic already has 2 partition(s)."),
            (grow("t", -1, None), InvalidPartitions, "has 2 partition(s); -1 would not be an increase."),
            (grow("u", 3, None), UnknownTopicOrPartition, ""),
            (grow("t", 4, Some(&[&[1]])), InvalidReplicaAssignment, "only 1 assignment(s)"),
            (grow("t", 3, Some(&[&[9]])), InvalidReplicaAssignment, "broker 9"),
            (grow("t", 20_000, None), PolicyViolation, "Excessively large"),
        ];
        for (result, code, words) in cases {
            let (found, why) = result.unwrap_err();
            assert!(found == code && why.contains(words), "{found:?} {why}");
        }
        let grown = apply(&image, &grow("t", 5, None).unwrap());
        assert_eq!(grown.topic("t").unwrap().partitions.len(), 5);
    }
}
