//! Makes the topics and settings of this cluster follow the source of a link.
//!
//! The *source* is the cluster that the link copies from; a [`Source`] is what was last read from it. What cannot be followed is
//! reported as [`Findings`]: a *problem* belongs to a topic and needs attention, and a *note* tells of something that is skipped.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::link::status::{State, some_of};
use chronik_logic_data::link::{
    Filters, Findings, Source, SourceSetting, SourceTopic, TombstoneRetention, is_cluster_specific,
};
use chronik_logic_data::metadata::config::{table, topic_fallbacks};
use chronik_logic_data::metadata::link::{Copied, DIVERGED_ADVICE, Link, LinkedTopic};
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord, TopicImage};

use super::access::{follow_access, principals, unprotected};
use super::fail;
use super::groups::follow_groups;
use crate::placement::MAX_PARTITIONS_PER_REQUEST;
use crate::topics::capacity::Capacity;
use crate::topics::{added_partitions, check_new_name, configs};
use crate::{
    ControllerError, Intent, LinkChange, NewPartitions, NewTopic, after, change_link, create_topics,
};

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

fn is_essential(name: &str) -> bool {
    ESSENTIAL.iter().any(|(essential, _)| *essential == name)
}

/// The value to use for an [essential](ESSENTIAL) setting if Chronik does not accept the source's.
fn replacement_value(name: &str) -> Option<&'static str> {
    ESSENTIAL.iter().find(|(essential, _)| *essential == name).and_then(|(_, value)| *value)
}

/// The next records that make the cluster follow the source, and what cannot be followed. The caller applies the records
/// and calls again, until there are no records. Only that last call is sure to return all findings.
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

    // A link or a topic is active while it is mirroring or being promoted, and not when it is paused, failed or promoted. A
    // single topic can be active in a paused link. While any records are copied, a right that the source revokes must end
    // here, too.
    let has_active_topic = || image.topics_of_link(name).any(|(_, linked)| linked.state.is_active());
    if link.state.is_active() || has_active_topic() {
        (plan.records, plan.findings.notes) = follow_access(image, (name, filters), source);
        // ACLs are written before the topics that they protect.
        if !plan.records.is_empty() {
            return (plan.records, plan.findings);
        }
        plan.records = follow_groups(image, name, source, &mut plan.findings.notes);
    }

    for (topic, linked) in image.topics_of_link(name).filter(|(_, linked)| linked.state.is_active()) {
        let Some(found) = source.topics.get(&*topic.name) else {
            let why = "The source does not have the topic, or does not let the link describe it. If it was \
                deleted there, delete it here too, or promote it by force.";
            plan.problem(&topic.name, why);
            continue;
        };
        let has_other_id = found.id.zip(linked.source_id).is_some_and(|(now, then)| now != then);
        if has_other_id {
            let why = format!("It was deleted and created again on the source. {DIVERGED_ADVICE}");
            return (fail(image, (topic, linked), &why), plan.findings);
        }

        // The metadata keeps the topic's id on the source once it is known, and how long the source keeps tombstones.
        let next = LinkedTopic {
            source_id: linked.source_id.or(found.id),
            source_tombstones: Plan::tombstones(linked.source_tombstones, source, &topic.name, now_ms),
            ..linked.clone()
        };
        if next != *linked {
            plan.records.push(next.record(topic.id));
        }
        plan.follow_topic(topic, found);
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

/// The records and findings of one call of [`follow_source`].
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

    /// The values that a topic should have here, with `None` for the default. Returns nothing if the source's settings
    /// could not be read.
    fn settings(
        &mut self,
        topic: &str,
        found: &SourceTopic,
    ) -> Option<BTreeMap<&'static str, Option<String>>> {
        let settings = found.settings.as_ref().inspect_err(|why| self.problem(topic, *why)).ok()?;

        let mut wanted = BTreeMap::new();
        for setting in settings.iter().filter(|setting| self.filters.has_setting(&setting.name)) {
            // The source's other defaults are not worth a note.
            let matters = setting.is_own || is_essential(&setting.name);
            if let Err(why) = self.copy_setting(setting, &mut wanted)
                && matters
            {
                self.left_out.entry((setting.name.clone(), why)).or_default().insert(topic.to_owned());
            }
        }
        Some(wanted)
    }

    /// Adds the value that a setting should have here to `wanted`. The error says why that is not the source's value.
    fn copy_setting(
        &self,
        SourceSetting { name, value, is_own }: &SourceSetting,
        wanted: &mut BTreeMap<&'static str, Option<String>>,
    ) -> Result<(), &'static str> {
        if is_cluster_specific(name) {
            return Err("it depends on the cluster");
        }
        let known = table::topic_setting(name).ok_or("Chronik does not have it")?;
        if !is_own && !is_essential(name) {
            wanted.insert(known.name, None);
            return Ok(());
        }

        // Redpanda writes -1 for an unlimited retention.
        let value = if name == "delete.retention.ms" && value == "-1" { UNLIMITED } else { value };
        let Ok(value) = known.check.check(name, value) else {
            let replacement = replacement_value(name).ok_or("Chronik does not accept its value")?;
            wanted.insert(known.name, Some(replacement.to_owned()));
            return Err("Chronik does not accept its value, and uses one that removes no records");
        };

        // A default of the source becomes a setting of the topic only where the default here is another one.
        let is_default =
            topic_fallbacks(self.image, known).next().is_some_and(|(_, default, _)| default == value);
        wanted.insert(known.name, (*is_own || !is_default).then_some(value));
        Ok(())
    }

    fn tombstones(
        known: TombstoneRetention,
        source: &Source,
        topic: &str,
        now_ms: i64,
    ) -> TombstoneRetention {
        source.compaction.get(topic).map_or(known, |compaction| known.observe(*compaction, now_ms))
    }

    /// Gives a linked topic the partitions and settings that it has on the source.
    fn follow_topic(&mut self, topic: &TopicImage, found: &SourceTopic) {
        let name = &*topic.name;
        if let (0, Err(why)) = (found.partitions, &found.settings) {
            return self.problem(name, why);
        }
        if found.partitions < topic.partitions.len() {
            let why = "The topic has fewer partitions on the source than here. If it was created again \
                there, delete it here, so that the link copies it again.";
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

        self.follow_settings(name, found);
    }

    fn follow_settings(&mut self, name: &str, found: &SourceTopic) {
        let Some(mut wanted) = self.settings(name, found) else { return };
        let resource = ConfigResource::Topic(name.to_owned());
        let own = self.image.config(&resource);
        wanted.retain(|setting, value| own.and_then(|own| own.get(*setting)) != value.as_ref());
        if wanted.is_empty() {
            return;
        }

        let error = match configs::copy_settings(self.image, &resource, &wanted) {
            Ok(records) => return self.records.extend(records),
            Err(error) => error,
        };

        // The other settings must be copied nevertheless, above all a longer retention. Each decision takes one of them.
        for edit in wanted {
            if let Ok(records) = configs::copy_settings(self.image, &resource, &BTreeMap::from([edit]))
                && !records.is_empty()
            {
                self.records.extend(records);
                break;
            }
        }
        let cause = error.message.split(". ").next().unwrap_or_default().trim_end_matches('.');
        self.problem(
            name,
            format!(
                "A setting cannot be copied: {cause}. Exclude that setting, or delete the \
                 topic here, so that the link copies it again."
            ),
        );
    }

    /// Creates the selected topics that only the source has, as linked topics.
    fn create_topics(
        &mut self,
        link: &Link,
        source: &Source,
        now_ms: i64,
        fresh_id: &mut dyn FnMut() -> TopicId,
    ) {
        let mut new = self.new_topics(link, source);
        if new.is_empty() {
            return;
        }

        // Settings that contradict each other must not stop the records. The next decision adds those that it can, and
        // names the rest.
        let (_, trial) = create_topics(self.image, &new, Intent::ValidateOnly, &mut TopicId::default);
        let trial: BTreeMap<_, _> = trial.into_iter().collect();
        for topic in new.iter_mut().filter(|topic| trial.get(&topic.name).is_some_and(Result::is_err)) {
            topic.configs.retain(|(name, _)| name == "cleanup.policy" || name.starts_with("retention."));
        }

        let (records, results) = create_topics(self.image, &new, Intent::Apply, fresh_id);
        self.records.extend(records);
        for (name, result) in results {
            match result {
                Ok(created) => {
                    let linked = self.first_state(link, source, &name, now_ms);
                    self.records.push(linked.record(created.topic_id));
                }
                Err(e) => self.problem(&name, format!("The topic cannot be created: {e}")),
            }
        }
    }

    /// The topics to create now. Each other selected topic that the link does not have yet gets a problem or a note.
    fn new_topics(&mut self, link: &Link, source: &Source) -> Vec<NewTopic> {
        let image = self.image;
        // These are the topics that would be exposed by outdated copies of the source's ACLs.
        let unprotected = unprotected(image, self.name, source);
        let mut new = Vec::new();
        let mut partitions = 0;

        for (name, found) in source.topics.iter().filter(|(name, _)| self.filters.has_topic(name)) {
            if let Some(topic) = image.topic(name) {
                if topic.link.as_ref().is_none_or(|linked| linked.link != self.name) {
                    let why =
                        "A topic of this name exists here already. Delete it, or exclude it from the link.";
                    self.problem(name, why);
                }
                continue;
            }
            if image.links().has_copied(self.name, &Copied::Topic(name.clone())) {
                let note = format!(
                    "Topic {name} was promoted and deleted, and is not copied again. Another link can copy it."
                );
                self.findings.notes.push(note);
                continue;
            }

            // The limits do not apply to the first topic below, or a very large topic would wait for ever.
            let is_over_limit =
                new.len() == NEW_TOPICS_MAX || partitions + found.partitions > MAX_PARTITIONS_PER_REQUEST;
            if found.partitions > 0 && found.starts.is_empty() {
                // Start offsets are read only for topics that do not exist here, so this one still existed here when the
                // source was read. Without these offsets, records that the source deleted long ago would count as lost.
                self.problem(name, "The topic was just deleted here, and will be created again.");
            } else if unprotected.contains(name.as_str()) {
                self.problem(
                    name,
                    "The topic is not created until the source's ACLs can be read: ACLs that \
                    were copied earlier would give access to it, and newer denials may be missing.",
                );
            } else if is_over_limit && !new.is_empty() {
                let why = "The topic will be created shortly: the link creates a limited number of topics at a time.";
                self.problem(name, why);
            } else if let Some(topic) = self.definition(link, name, found) {
                partitions += found.partitions;
                new.push(topic);
            }
        }
        new
    }

    /// How to create the copy of a topic; `None` if it has a problem.
    fn definition(&mut self, link: &Link, name: &str, found: &SourceTopic) -> Option<NewTopic> {
        if let Err(e) = check_new_name(self.image, self.image, name) {
            self.problem(name, format!("The topic cannot be created: {e}"));
            return None;
        }
        let settings = self.settings(name, found)?;
        if self.findings.problems.contains_key(name) {
            return None;
        }

        let own_settings = settings.into_iter().filter(|(_, value)| value.is_some());
        Some(NewTopic {
            name: name.to_owned(),
            num_partitions: i32::try_from(found.partitions).unwrap_or(i32::MAX),
            replication_factor: link.spec.replication_factor.unwrap_or(-1),
            assignments: Vec::new(),
            configs: own_settings.map(|(name, value)| (name.to_owned(), value)).collect(),
        })
    }

    /// The state of a topic that the link has just created.
    fn first_state(&self, link: &Link, source: &Source, topic: &str, now_ms: i64) -> LinkedTopic {
        let found = source.topics.get(topic);
        LinkedTopic {
            link: self.name.to_owned(),
            source_id: found.and_then(|found| found.id),
            created_ms: now_ms,
            state: if link.state == State::Promoting { State::Promoting } else { State::Mirroring },
            failure: None,
            warning: None,
            own_epochs: Vec::new(),
            source_starts: found.map(|found| found.starts.clone()).unwrap_or_default(),
            source_ends: Vec::new(),
            deadline_ms: None,
            source_epochs: Vec::new(),
            source_tombstones: Self::tombstones(TombstoneRetention::default(), source, topic, now_ms),
            aborts: BTreeSet::new(),
        }
    }

    /// Adds notes where the filters do not have the effect that a user would expect.
    fn note_filters(&mut self, link: &Link, source: &Source) {
        let Plan { image, filters, .. } = *self;
        let notes = &mut self.findings.notes;

        // These settings decide which records are deleted.
        let mut not_copied = vec!["cleanup.policy", "retention.bytes", "retention.ms"];
        not_copied.retain(|name| !filters.has_setting(name));
        if !not_copied.is_empty() {
            notes.push(format!(
                "The link does not copy {}. The values here may delete records that the source keeps.",
                not_copied.join(", ")
            ));
        }

        // The filter is a regular expression. Those of its alternatives that are plain names should exist on the source.
        let named: Vec<String> = link.spec.topics.split('|').map(|name| name.replace("\\.", ".")).collect();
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

        // A narrower filter does not remove the topics and ACLs that were already copied.
        let dropped = image
            .topics_of_link(self.name)
            .filter(|(topic, _)| topic.active_link().is_some() && !filters.has_topic(&topic.name));
        let dropped = some_of(dropped.map(|(topic, _)| &*topic.name));
        if !dropped.is_empty() {
            notes.push(format!(
                "The filter no longer selects {dropped}. A topic is copied until you delete or promote it."
            ));
        }

        let dropped_acls = image.links().copied_by(self.name).filter_map(|item| match item {
            Copied::Acl(acl) if !filters.has_acl(acl) && image.acls().contains(acl) => Some(acl),
            _ => None,
        });
        if let Some(who) = principals(dropped_acls) {
            notes.push(format!(
                "The copied ACLs of {who} no longer follow the source. To remove them, use \
                `chronik acls remove`."
            ));
        }
    }
}
