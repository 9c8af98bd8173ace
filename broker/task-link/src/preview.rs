//! What a link would copy, and what it would leave out.

use std::collections::BTreeSet;

use anyhow::Result;
use chronik_base_protocol::ids::{TopicId, Uuid};
use chronik_client::Sizes;
use chronik_logic_controller::{LinkChange, preview_link};
use chronik_logic_data::link::status::{Preview, TopicPreview, some_of};
use chronik_logic_data::link::{Filters, LinkSpec, Source, SourceTopic};
use chronik_logic_data::security::acl::Policy;

use super::LinkService;
use super::group_notes::{unread_settings, with_copied_settings};
use super::schemas::{self, VoidSchemas};
use super::source::{Groups, Offsets, Position, SourceClient, SourceOffsets, Topology};

/// Why a source is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A round of an existing link.
    Round,
    Preview,
}

/// How much the source has in each partition.
struct Volumes {
    starts: Offsets,
    ends: Offsets,
    /// The bytes on the brokers' own disks, and the offsets at which those begin.
    sizes: Sizes,
    local_starts: Offsets,
}

impl Volumes {
    async fn read(client: &mut SourceClient, topology: &Topology, topics: &[&str]) -> Result<Volumes> {
        Ok(Volumes {
            starts: client.offsets(topology, topics, Position::Start).await?,
            ends: client.offsets(topology, topics, Position::End).await?,
            sizes: client.sizes().await?,
            local_starts: client.local_starts(topology, topics).await?,
        })
    }

    fn records(&self, topic: &str, partition: i32) -> Option<u64> {
        self.records_from(&self.starts, topic, partition)
    }

    fn records_from(&self, starts: &Offsets, topic: &str, partition: i32) -> Option<u64> {
        let key = (topic.to_owned(), partition);
        let start = starts.get(&key)?.as_ref().ok()?;
        let end = self.ends.get(&key)?.as_ref().ok()?;
        Some(end.abs_diff(*start))
    }

    /// The records in the source's tier are assumed to be as large as those on its disks.
    fn bytes(&self, topic: &str, partition: i32) -> Option<u64> {
        let on_disk = self.sizes.largest(topic, partition)?;
        match self.records(topic, partition).zip(self.records_from(&self.local_starts, topic, partition)) {
            Some((all, local)) if local < all => Some(on_disk.checked_div(local)?.saturating_mul(all)),
            _ => Some(on_disk),
        }
    }
}

fn topic_preview(
    name: &str,
    topic: &SourceTopic,
    volumes: &Volumes,
    problem: Option<String>,
) -> TopicPreview {
    let partitions = || (0..).take(topic.partitions);
    let old_format = has_old_format(topic).then(|| {
        "Its message.format.version is older than 0.11, and Chronik stores only format v2.".to_owned()
    });
    TopicPreview {
        name: name.to_owned(),
        partitions: topic.partitions,
        records: partitions().map(|partition| volumes.records(name, partition)).sum(),
        bytes: partitions().map(|partition| volumes.bytes(name, partition)).sum(),
        problem: problem.or(old_format),
    }
}

fn vendor_topics_note(topology: &Topology, filters: &Filters) -> Option<String> {
    let names =
        some_of(topology.topics.keys().map(String::as_str).filter(|name| filters.skips_vendor_topic(name)));
    (!names.is_empty())
        .then(|| format!("The vendor's own topics are copied only if --topics names them: {names}."))
}

fn tier_note(source: &Source) -> Option<String> {
    const TIERED: [&str; 3] = ["remote.storage.enable", "confluent.tier.enable", "redpanda.remote.write"];
    let is_tiered = |topic: &SourceTopic| {
        topic
            .settings
            .iter()
            .flatten()
            .any(|setting| TIERED.contains(&&*setting.name) && setting.value == "true")
    };
    let names =
        some_of(source.topics.iter().filter(|(_, topic)| is_tiered(topic)).map(|(name, _)| name.as_str()));
    (!names.is_empty()).then(|| {
        format!(
            "The source has a tier for {names}. The sizes in its tier are estimated or missing above. \
             Those records need disk space here unless you tier these topics, too."
        )
    })
}

/// The clusters may differ in `allow.everyone.if.no.acl.found`, which Kafka does not show.
fn without_acls_note(source: &Source, policy: &Policy) -> Option<String> {
    let mut names: BTreeSet<&str> = source.topics.keys().map(String::as_str).collect();
    for acl in source.acls.as_ref()? {
        let covered: Vec<&str> = acl.topics_in(&names).collect();
        for name in covered {
            names.remove(name);
        }
    }

    let who = if policy.open_without_rules { "everybody" } else { "only super users" };
    (!names.is_empty()).then(|| {
        format!(
            "The source has no ACL for {}. Here, {who} may use such a topic \
             (allow.everyone.if.no.acl.found); on Amazon MSK everybody may by default, and roles may give \
             rights, too.",
            some_of(names)
        )
    })
}

fn has_old_format(topic: &SourceTopic) -> bool {
    let mut settings = topic.settings.iter().flatten();
    settings.any(|setting| {
        setting.name == "message.format.version"
            && ["0.8", "0.9", "0.10"].iter().any(|old| setting.value.starts_with(old))
    })
}

/// `free_bytes` is what the budgets for groups have left on all brokers.
fn budget_note(offsets: &SourceOffsets, free_bytes: usize) -> Option<String> {
    const GROUP_BYTES: usize = 2_700;
    const OFFSET_BYTES: usize = 300;
    let bytes: usize =
        offsets.committed.values().map(|of_group| GROUP_BYTES + of_group.len() * OFFSET_BYTES).sum();

    (bytes > free_bytes).then(|| {
        format!(
            "The groups need about {} KiB, but chronik.group.memory.bytes leaves {} KiB on all brokers here. A promotion would wait \
             for that. Raise it, or select fewer groups.",
            bytes >> 10,
            free_bytes >> 10
        )
    })
}

impl LinkService {
    /// Reads a source to show what a link would copy, without changing anything.
    ///
    /// # Errors
    /// If it cannot be read, or the link would be refused.
    pub async fn preview(&self, name: &str, spec: &LinkSpec) -> Result<Preview> {
        let filters = spec.check().map_err(anyhow::Error::msg)?;
        // The source's cluster id is not known yet, so the client accepts any.
        let mut client = SourceClient::new(spec, None);
        let source_cluster_id = client.cluster_id().await?;
        let topology = client.topology(None).await?;
        let mut source = client.survey(&topology, |topic| filters.has_topic(topic)).await?;
        client.read_starts(&topology, &mut source, Position::Start, |_| true).await?;
        let groups = client.groups(&topology, &filters).await?;
        let group_note =
            self.read_group_settings(&mut client, (name, &filters), &groups, &mut source).await?;

        // The controller's rules find the problems, as if the link were created now.
        let put =
            LinkChange::Put { spec: Box::new(spec.clone()), source_cluster_id: source_cluster_id.clone() };
        let mut findings =
            preview_link(&self.metadata.image(), (name, &filters), &put, &source, &mut || {
                TopicId(Uuid::new_v4())
            })?;

        let names: Vec<&str> = source.topics.keys().map(String::as_str).collect();
        let volumes = Volumes::read(&mut client, &topology, &names).await?;
        findings.problems.extend(client.unreadable(&topology, &volumes.ends).await?);
        let mut topics = Vec::new();
        for (name, topic) in &source.topics {
            topics.push(topic_preview(name, topic, &volumes, findings.problems.remove(name)));
        }

        findings.notes.extend(tier_note(&source));
        findings.notes.extend(vendor_topics_note(&topology, &filters));
        findings.notes.extend(self.access_notes(&mut client, &source, Purpose::Preview).await);
        findings.notes.extend(source.problems.iter().cloned());
        findings.notes.extend(groups.may_be_incomplete.then(|| Groups::HIDDEN.to_owned()));
        findings.notes.extend(group_note);
        // The groups of an existing link count as used already.
        if self.metadata.image().link(name).is_none() {
            let memory = self.groups.memory();
            let free_bytes =
                memory.limit().saturating_sub(memory.used()) * self.metadata.image().brokers().len();
            // The preview is useful without this estimate, as while a coordinator of the source is loading.
            let offsets = client.group_offsets(&groups, false).await;
            findings.notes.extend(offsets.ok().and_then(|offsets| budget_note(&offsets, free_bytes)));
        }
        if source.topics.contains_key(schemas::TOPIC) {
            let mut void_schemas = VoidSchemas::default();
            void_schemas.catch_up(&mut client, &topology).await?;
            findings.notes.extend(void_schemas.notes());
        }

        Ok(Preview {
            source_cluster_id,
            topics,
            groups: groups.of_consumers.values().map(Vec::len).sum::<usize>() + groups.share_groups.len(),
            acls: source.acls.iter().flatten().filter(|acl| filters.has_acl(acl)).count(),
            quotas: source
                .quotas
                .iter()
                .flatten()
                .filter(|((entity, _), _)| filters.has_quotas_of(entity))
                .count(),
            notes: findings.notes,
        })
    }

    /// Adds the settings of groups to `source`. Returns a note if some cannot be copied.
    async fn read_group_settings(
        &self,
        client: &mut SourceClient,
        (name, filters): (&str, &Filters),
        groups: &Groups,
        source: &mut Source,
    ) -> Result<Option<String>> {
        let image = self.metadata.image();
        let settings = client.group_settings(groups, filters, with_copied_settings(&image, name)).await?;
        source.groups = settings.found;
        Ok(unread_settings(settings.unread.iter()))
    }

    /// Notes on what is left out of the source's ACLs, quotas and users. Only a preview asks the source for ACLs or quotas
    /// that the link does not select: the link's user may lack the right to list them, and the source may log a denied
    /// request in every round.
    pub(super) async fn access_notes(
        &self,
        client: &mut SourceClient,
        source: &Source,
        purpose: Purpose,
    ) -> Vec<String> {
        let is_preview = purpose == Purpose::Preview;
        let mut notes = Vec::new();
        if let Some(policy) = &self.authorizer {
            notes.extend(without_acls_note(source, policy));
        }

        // If wanted ACLs or quotas are missing although no request has failed, the source does not support them.
        let wants_acls = !client.spec.acls.is_empty();
        if wants_acls && source.acls.is_none() && source.problems.is_empty() {
            notes.push("The source has no authorizer, and so no ACLs.".to_owned());
        } else if wants_acls && self.authorizer.is_none() {
            notes.push("The copied ACLs have no effect until this cluster has an authorizer.".to_owned());
        } else if !wants_acls
            && is_preview
            && client.acls().await.is_ok_and(|acls| acls.is_some_and(|acls| !acls.is_empty()))
        {
            notes.push("The source has ACLs, which are not copied. Select them with --acls.".to_owned());
        }

        let wants_quotas = !client.spec.quotas.is_empty();
        if wants_quotas && source.quotas.is_none() && source.problems.is_empty() {
            notes.push("The source does not list its quotas; Kafka does so from 2.6 on.".to_owned());
        } else if !wants_quotas
            && is_preview
            && client.quotas().await.is_ok_and(|quotas| quotas.is_some_and(|quotas| !quotas.is_empty()))
        {
            notes.push("The source has quotas, which are not copied. Select them with --quotas.".to_owned());
        }

        if wants_acls || is_preview {
            notes.extend(self.missing_users_note(client).await);
        }
        notes
    }

    async fn missing_users_note(&self, client: &mut SourceClient) -> Option<String> {
        let users = client.users().await.unwrap_or_default();
        let image = self.metadata.image();
        let known: BTreeSet<&str> = image.users().iter().map(|(user, ..)| user).collect();

        let missing: Vec<&str> =
            users.iter().map(String::as_str).filter(|user| !known.contains(user)).collect();
        let missing = missing.join(", ");
        (!missing.is_empty())
            .then(|| format!("Passwords cannot be copied. Run `chronik users set` for {missing}."))
    }
}

#[cfg(test)]
mod tests {
    use chronik_cluster_peer::message::link::GroupOffset;

    use super::*;

    #[test]
    fn the_budget_is_named_if_the_groups_and_their_offsets_exceed_it() {
        let is_named = |groups: usize, offsets| {
            let offset =
                GroupOffset { topic: "t".to_owned(), partition: 0, offset: 0, metadata: String::new() };
            let committed =
                (0..groups).map(|group| (group.to_string(), vec![offset.clone(); offsets])).collect();
            budget_note(&SourceOffsets { committed, ..SourceOffsets::default() }, 1 << 20).is_some()
        };
        assert_eq!([is_named(100, 100), is_named(300, 1)], [true, false]);
    }
}
