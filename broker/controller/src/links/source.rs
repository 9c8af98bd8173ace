//! Makes the topics and settings of this cluster follow the source of a link.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::feature_level::LINK_DETAILS_LEVEL;
use chronik_core::link::status::{State, some_of};
use chronik_core::link::{
    Filters, Findings, Source, SourceSetting, SourceTopic, TombstoneRetention, is_cluster_specific,
};
use chronik_core::metadata::config::{table, topic_fallbacks};
use chronik_core::metadata::link::{Copied, DIVERGED_ADVICE, Link, LinkedTopic};
use chronik_core::metadata::{ConfigResource, MetadataImage, MetadataRecord, TopicImage};
use chronik_protocol::ids::TopicId;

use super::{fail, follow_access, unprotected};
use crate::placement::MAX_PARTITIONS_PER_REQUEST;
use crate::topics::capacity::Capacity;
use crate::topics::{added_partitions, check_new_name, configs};
use crate::{ControllerError, LinkChange, NewPartitions, NewTopic, after, change_link, create_topics};

/// The most topics that one decision creates, so that it does not hold up the controller.
const NEW_TOPICS_MAX: usize = 100;
/// The settings that decide which records a topic keeps and accepts. They are also copied where they are defaults of the
/// source's brokers. Each has the value that replaces one which Chronik does not know, and which removes no record.
const ESSENTIAL: [(&str, Option<&str>); 8] = [
    ("cleanup.policy", Some("")),
    ("delete.retention.ms", Some(UNLIMITED)),
    ("max.compaction.lag.ms", Some(UNLIMITED)),
    ("max.message.bytes", None),
    ("message.timestamp.type", None),
    ("min.compaction.lag.ms", None),
    ("retention.bytes", Some("-1")),
    ("retention.ms", Some("-1")),
];
const UNLIMITED: &str = "9223372036854775807";

/// The next records that make the cluster follow the source, and what cannot be followed. To be repeated until there are none.
pub fn follow_source(
    image: &MetadataImage,
    (name, filters): (&str, &Filters),
    source: &Source,
    now_ms: i64,
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> (Vec<MetadataRecord>, Findings) {
    let Some(link) = image.link(name) else { return Default::default() };
    let mut plan = Plan {
        image,
        name,
        filters,
        records: Vec::new(),
        findings: Findings::default(),
        left_out: BTreeMap::new(),
    };
    if link.state.is_active()
        || image.topics_of_link(name).any(|(_, linked)| linked.state == State::Promoting)
    {
        (plan.records, plan.findings.notes) = follow_access(image, (name, filters), source);
        // ACLs are written before the topics that they protect.
        if !plan.records.is_empty() {
            return (plan.records, plan.findings);
        }
    }
    for (topic, linked) in image.topics_of_link(name).filter(|(_, linked)| linked.state.is_active()) {
        match source.topics.get(&*topic.name) {
            Some(found) if found.id.zip(linked.source_id).is_some_and(|(now, then)| now != then) => {
                let why = format!("It was deleted and created again on the source. {DIVERGED_ADVICE}");
                return (fail(image, (topic, linked), &why), plan.findings);
            }
            Some(found) => {
                let next = LinkedTopic {
                    source_id: linked.source_id.or(found.id),
                    source_tombstones: plan.tombstones(linked.source_tombstones, source, &topic.name, now_ms),
                    ..linked.clone()
                };
                plan.records.extend((next != *linked).then(|| next.record(topic.id)));
                plan.follow_topic(topic, found);
            }
            None => plan.problem(
                &topic.name,
                "The source does not have the topic, or does not let the link describe it. If it was deleted there, delete it here too, or promote it by force.",
            ),
        }
    }
    if link.state.is_active() {
        plan.create_topics(link, source, now_ms, fresh_id);
        plan.note_filters(link, source);
    }
    for ((setting, why), topics) in plan.left_out {
        let topics = some_of(topics.iter().map(String::as_str));
        plan.findings.notes.push(format!("The setting {setting} of {topics} is not copied: {why}."));
    }
    (plan.records, plan.findings)
}

/// The problems and notes that a link would have after it is created or changed. Nothing is written.
///
/// # Errors
/// If that change would be refused.
pub fn preview_link(
    image: &MetadataImage,
    (name, filters): (&str, &Filters),
    put: &LinkChange,
    source: &Source,
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> Result<Findings, ControllerError> {
    let mut image = after(image, &change_link(image, name, put)?)?;
    loop {
        match follow_source(&image, (name, filters), source, 0, fresh_id) {
            (records, findings) if records.is_empty() => return Ok(findings),
            (records, _) => image = after(&image, &records)?,
        }
    }
}

struct Plan<'a> {
    image: &'a MetadataImage,
    name: &'a str,
    filters: &'a Filters,
    records: Vec<MetadataRecord>,
    findings: Findings,
    /// For each setting that is not copied, and the reason: the topics concerned.
    left_out: BTreeMap<(String, &'static str), BTreeSet<String>>,
}

impl Plan<'_> {
    fn problem(&mut self, topic: &str, why: impl Into<String>) {
        self.findings.problems.insert(topic.to_owned(), why.into());
    }

    /// The values that a topic should have here; `None` for the default.
    fn settings(
        &mut self,
        topic: &str,
        found: &SourceTopic,
    ) -> Option<BTreeMap<&'static str, Option<String>>> {
        let settings = found.settings.as_ref().inspect_err(|why| self.problem(topic, *why)).ok()?;
        let mut wanted = BTreeMap::new();
        for SourceSetting { name, value, is_own } in
            settings.iter().filter(|it| self.filters.has_setting(&it.name))
        {
            let replacement =
                ESSENTIAL.iter().find(|(essential, _)| essential == name).map(|(_, value)| *value);
            let is_essential = replacement.is_some();
            // Redpanda writes -1 for an unlimited retention.
            let value = if name == "delete.retention.ms" && value == "-1" { UNLIMITED } else { value };
            let why = match table::topic_setting(name).map(|known| (known, known.check.check(name, value))) {
                _ if is_cluster_specific(name) => "it depends on the cluster",
                None => "Chronik does not have it",
                Some((known, _)) if !is_own && !is_essential => {
                    wanted.insert(known.name, None);
                    continue;
                }
                Some((known, Ok(value))) => {
                    let is_default =
                        topic_fallbacks(self.image, known).next().is_some_and(|(_, it, _)| it == value);
                    wanted.insert(known.name, (*is_own || !is_default).then_some(value));
                    continue;
                }
                Some((known, Err(_))) if replacement.flatten().is_some() => {
                    wanted.insert(known.name, replacement.flatten().map(str::to_owned));
                    "Chronik does not accept its value, and uses one that removes no records"
                }
                Some((_, Err(_))) => "Chronik does not accept its value",
            };
            if *is_own || is_essential {
                self.left_out.entry((name.clone(), why)).or_default().insert(topic.to_owned());
            }
        }
        Some(wanted)
    }

    fn tombstones(
        &self,
        known: TombstoneRetention,
        source: &Source,
        topic: &str,
        now_ms: i64,
    ) -> TombstoneRetention {
        let compaction =
            source.compaction.get(topic).filter(|_| self.image.feature_level() >= LINK_DETAILS_LEVEL);
        compaction.map_or(known, |compaction| known.observe(*compaction, now_ms))
    }

    fn follow_topic(&mut self, topic: &TopicImage, found: &SourceTopic) {
        let name = &*topic.name;
        if let (0, Err(why)) = (found.partitions, &found.settings) {
            return self.problem(name, why);
        }
        if found.partitions < topic.partitions.len() {
            let why = "The topic has fewer partitions on the source than here. If it was created again there, delete it here, so that the link copies it again.";
            return self.problem(name, why);
        }
        if found.partitions > topic.partitions.len() {
            let count = i32::try_from(found.partitions).unwrap_or(i32::MAX);
            let grown = added_partitions(
                self.image,
                &NewPartitions { name: name.to_owned(), count, assignments: None },
            );
            match grown.and_then(|records| Capacity::of(self.image).with(&records).map(|_| records)) {
                Ok(records) => self.records.extend(records),
                Err(e) => self.problem(name, format!("The topic's new partitions cannot be created: {e}")),
            }
        }
        let Some(mut wanted) = self.settings(name, found) else { return };
        let resource = ConfigResource::Topic(name.to_owned());
        let own = self.image.config(&resource);
        wanted.retain(|setting, value| own.and_then(|own| own.get(*setting)) != value.as_ref());
        if !wanted.is_empty() {
            match configs::copy_settings(self.image, &resource, &wanted) {
                Ok(records) => self.records.extend(records),
                Err(e) => {
                    // The other settings must be copied nevertheless, above all a longer retention.
                    let alone = |edit| {
                        configs::copy_settings(self.image, &resource, &BTreeMap::from([edit]))
                            .ok()
                            .filter(|it| !it.is_empty())
                    };
                    self.records.extend(wanted.into_iter().find_map(alone).unwrap_or_default());
                    let cause = e.message.split(". ").next().unwrap_or_default().trim_end_matches('.');
                    self.problem(name, format!("A setting cannot be copied: {cause}. Exclude that setting, or delete the topic here, so that the link copies it again."));
                }
            }
        }
    }

    fn create_topics(
        &mut self,
        link: &Link,
        source: &Source,
        now_ms: i64,
        fresh_id: &mut dyn FnMut() -> TopicId,
    ) {
        let (image, mut new, mut partitions) = (self.image, Vec::new(), 0);
        let unprotected = unprotected(image, self.name, source);
        for (name, found) in source.topics.iter().filter(|(name, _)| self.filters.has_topic(name)) {
            if let Some(topic) = image.topic(name) {
                if topic.link.as_ref().is_none_or(|linked| linked.link != self.name) {
                    self.problem(
                        name,
                        "A topic of this name exists here already. Delete it, or exclude it from the link.",
                    );
                }
            } else if image.links().has_copied(self.name, &Copied::Topic(name.clone())) {
                self.findings
                    .notes
                    .push(format!("Topic {name} was promoted and deleted, and is not copied again. Another link can copy it."));
            } else if found.partitions > 0 && found.starts.is_empty() {
                // The topic still existed here when the source was read. Without the source's start offsets, records
                // deleted long ago would count as lost.
                self.problem(name, "The topic was just deleted here, and will be created again.");
            } else if unprotected.contains(name.as_str()) {
                self.problem(name, "The topic is not created until the source's ACLs can be read: ACLs that were copied earlier would give access to it, and newer denials may be missing.");
            } else if !new.is_empty()
                && (new.len() == NEW_TOPICS_MAX || partitions + found.partitions > MAX_PARTITIONS_PER_REQUEST)
            {
                self.problem(name, "The topic will be created shortly: the link creates a limited number of topics at a time.");
            } else if let Err(e) = check_new_name(image, image, name) {
                self.problem(name, format!("The topic cannot be created: {e}"));
            } else if let Some(settings) =
                self.settings(name, found).filter(|_| !self.findings.problems.contains_key(name))
            {
                partitions += found.partitions;
                new.push(NewTopic {
                    name: name.clone(),
                    num_partitions: i32::try_from(found.partitions).unwrap_or(i32::MAX),
                    replication_factor: link.spec.replication_factor.unwrap_or(-1),
                    assignments: Vec::new(),
                    configs: settings
                        .into_iter()
                        .filter(|(_, value)| value.is_some())
                        .map(|(name, value)| (name.to_owned(), value))
                        .collect(),
                });
            }
        }
        if new.is_empty() {
            return;
        }
        // Settings that contradict each other must not stop the records. The next decision adds those that it can, and names the rest.
        let checked = BTreeMap::from_iter(create_topics(image, &new, true, &mut TopicId::default).1);
        for topic in new.iter_mut().filter(|it| checked.get(&it.name).is_some_and(Result::is_err)) {
            topic.configs.retain(|(name, _)| name == "cleanup.policy" || name.starts_with("retention."));
        }
        let (records, results) = create_topics(image, &new, false, fresh_id);
        self.records.extend(records);
        for (name, result) in results {
            let linked = LinkedTopic {
                link: self.name.to_owned(),
                source_id: source.topics.get(&name).and_then(|found| found.id),
                created_ms: now_ms,
                state: if link.state == State::Promoting { State::Promoting } else { State::Mirroring },
                failure: None,
                warning: None,
                own_epochs: Vec::new(),
                source_starts: source.topics.get(&name).map(|found| found.starts.clone()).unwrap_or_default(),
                source_ends: Vec::new(),
                deadline_ms: None,
                source_epochs: Vec::new(),
                source_tombstones: self.tombstones(TombstoneRetention::default(), source, &name, now_ms),
                aborts: BTreeSet::new(),
            };
            match result {
                Ok(created) => self.records.push(linked.record(created.topic_id)),
                Err(e) => self.problem(&name, format!("The topic cannot be created: {e}")),
            }
        }
    }

    /// Adds notes where the filters do not have the effect that a user would expect.
    fn note_filters(&mut self, link: &Link, source: &Source) {
        let (image, filters, notes) = (self.image, self.filters, &mut self.findings.notes);
        let own = Vec::from_iter(
            ["cleanup.policy", "retention.bytes", "retention.ms"]
                .into_iter()
                .filter(|name| !filters.has_setting(name)),
        );
        if !own.is_empty() {
            notes.push(format!(
                "The link does not copy {}. The values here may delete records that the source keeps.",
                own.join(", ")
            ));
        }
        let named = Vec::from_iter(link.spec.topics.split('|').map(|name| name.replace("\\.", ".")));
        let is_name =
            |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        let missing = named
            .iter()
            .map(String::as_str)
            .filter(is_name)
            .filter(|name| !source.topics.contains_key(*name));
        let missing = some_of(missing.filter(|name| filters.has_topic(name) && image.topic(name).is_none()));
        if !missing.is_empty() {
            notes.push(format!("The source has no topic {missing}, or does not let the link describe it."));
        }
        let dropped = image
            .topics_of_link(self.name)
            .filter(|(topic, _)| topic.active_link().is_some() && !filters.has_topic(&topic.name));
        let dropped = some_of(dropped.map(|(topic, _)| &*topic.name));
        if !dropped.is_empty() {
            notes.push(format!(
                "The filter no longer selects {dropped}. A topic is copied until you delete or promote it."
            ));
        }
        let dropped = image.links().copied_by(self.name).filter_map(|item| match item {
            Copied::Acl(acl) if !filters.has_acl(acl) && image.acls().contains(acl) => {
                Some(acl.principal.as_str())
            }
            _ => None,
        });
        let dropped = some_of(BTreeSet::from_iter(dropped));
        if !dropped.is_empty() {
            notes.push(format!("The copied ACLs of {dropped} no longer follow the source. To remove them, use `chronik acls remove`."));
        }
    }
}
