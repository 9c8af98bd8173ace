//! The prospective state of a group: with one new or changed member, and without those that leave.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use kafka_protocol::protocol::StrBytes;

use super::super::config::AssignorKind;
use super::super::context::Context;
use super::super::hash::Fnv;
use super::super::record::ConsumerMemberValue;
use super::{ConsumerGroup, Regexes};

pub(super) struct UpdatedGroup<'a> {
    pub group: &'a ConsumerGroup,
    /// Members that leave or are replaced.
    pub without: &'a [StrBytes],
    /// The new or changed member.
    pub member: Option<(&'a StrBytes, &'a ConsumerMemberValue)>,
    pub regexes: Cow<'a, Regexes>,
}

impl<'a> UpdatedGroup<'a> {
    pub fn members(&self) -> impl Iterator<Item = (&'a StrBytes, &'a ConsumerMemberValue)> {
        let without = self.without;
        let changed = self.member;
        let stay = self.group.members.iter().filter(move |(id, _)| {
            !without.contains(id) && changed.is_none_or(|(changed, _)| changed != *id)
        });
        stay.map(|(id, member)| (id, &member.metadata)).chain(changed)
    }

    /// The names of all topics that any member is subscribed to. It visits the topics of only those members that change.
    fn subscribed_topics(&self) -> BTreeSet<&StrBytes> {
        let changing: BTreeSet<&StrBytes> =
            self.without.iter().chain(self.member.map(|(id, _)| id)).collect();
        let mut leaving: BTreeMap<&StrBytes, usize> = BTreeMap::new();
        for member in changing.into_iter().filter_map(|id| self.group.members.get(id)) {
            for topic in &member.metadata.subscribed_topics {
                *leaving.entry(topic).or_default() += 1;
            }
        }

        let subscribers = self.group.topic_subscribers.iter();
        let staying =
            subscribers.filter(|(topic, count)| leaving.get(topic) != Some(count)).map(|(topic, _)| topic);
        let joining = self.member.into_iter().flat_map(|(_, member)| &member.subscribed_topics);
        let regexes: BTreeSet<&StrBytes> =
            self.members().map(|(_, member)| &member.subscribed_regex).collect();
        let matching =
            regexes.into_iter().filter_map(|regex| self.regexes.get(regex)).flat_map(|regex| &regex.topics);
        staying.chain(joining).chain(matching).collect()
    }

    /// The partitions of all subscribed topics.
    pub fn subscribed_partitions(&self, image: &MetadataImage) -> impl Iterator<Item = (TopicId, i32)> {
        let topics = self.subscribed_topics().into_iter().filter_map(|name| image.topic(name));
        topics.flat_map(|topic| (0..topic.partitions.len() as i32).map(|partition| (topic.id, partition)))
    }

    /// A hash of the assignor and of the metadata of all subscribed topics. When it changes, a new assignment is needed. The
    /// algorithm differs from Kafka's, except that 0 also means no topics.
    pub fn metadata_hash(&self, ctx: &Context<'_>) -> i64 {
        let mut hash = Fnv::default();
        let topics = self.subscribed_topics().into_iter().filter_map(|name| ctx.image.topic(name));
        let mut any = false;
        for topic in topics {
            any = true;
            hash_topic(&mut hash, topic, ctx.image);
        }

        // Older versions have stored hashes without the assignor. Most groups keep theirs, and so need not rebalance.
        let assignor = self.preferred_assignor(&ctx.config.consumer_assignors);
        if assignor != AssignorKind::Uniform {
            hash.add(assignor.name().as_bytes());
        }
        if any { hash.finish() } else { 0 }
    }

    /// The assignor that most members prefer. Ties are resolved by name.
    pub fn preferred_assignor(&self, assignors: &[AssignorKind]) -> AssignorKind {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, member) in self.members() {
            if let Some(name) = &member.server_assignor {
                *votes.entry(name.as_str()).or_default() += 1;
            }
        }
        let best = votes.into_iter().rev().max_by_key(|(_, count)| *count);
        let known = best.and_then(|(name, _)| assignors.iter().find(|assignor| assignor.name() == name));
        known.or(assignors.first()).copied().unwrap_or(AssignorKind::Uniform)
    }
}

/// Whether the member is subscribed to a topic, by name or by regular expression. An unresolved expression matches nothing.
pub(super) fn is_subscribed(member: &ConsumerMemberValue, regexes: &Regexes, topic: &str) -> bool {
    member.subscribed_topics.contains(topic.as_bytes())
        || regexes.get(&member.subscribed_regex).is_some_and(|regex| regex.topics.contains(topic.as_bytes()))
}

/// The ids of the member's topics that exist.
pub(super) fn topic_ids_of(
    member: &ConsumerMemberValue,
    regexes: &Regexes,
    image: &MetadataImage,
) -> BTreeSet<TopicId> {
    let matching = regexes.get(&member.subscribed_regex).into_iter().flat_map(|regex| &regex.topics);
    let names = member.subscribed_topics.iter().chain(matching);
    names.filter_map(|name| image.topic(name)).map(|topic| topic.id).collect()
}

fn hash_topic(hash: &mut Fnv, topic: &TopicImage, image: &MetadataImage) {
    hash.add(topic.id.0.as_bytes());
    hash.add(topic.name.as_bytes());
    hash.add(&topic.partitions.len().to_be_bytes());
    for partition in &topic.partitions {
        for broker in &partition.replicas {
            if let Some(rack) = image.broker(*broker).and_then(|broker| broker.rack.as_ref()) {
                hash.add(rack.as_bytes());
            }
        }
        hash.add(&[]);
    }
}
