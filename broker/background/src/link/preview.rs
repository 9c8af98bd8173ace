//! What a link would copy, and what it would leave out.

use std::collections::BTreeSet;

use anyhow::Result;
use chronik_controller::{LinkChange, preview_link};
use chronik_core::link::status::{Preview, TopicPreview, some_of};
use chronik_core::link::{LinkSpec, Source, SourceTopic};
use chronik_core::security::acl::Policy;
use chronik_protocol::ids::{TopicId, Uuid};

use super::LinkService;
use super::source::{Groups, Offsets, Position, SourceClient};

pub(super) fn share_groups_note(groups: &[String]) -> Option<String> {
    let groups = some_of(groups.iter().map(String::as_str));
    (!groups.is_empty()).then(|| format!("The progress of share groups is not copied: {groups}."))
}

fn tier_note(source: &Source) -> Option<String> {
    const TIERED: [&str; 3] = ["remote.storage.enable", "confluent.tier.enable", "redpanda.remote.write"];
    let is_tiered = |topic: &SourceTopic| {
        topic.settings.iter().flatten().any(|it| TIERED.contains(&&*it.name) && it.value == "true")
    };
    let names =
        some_of(source.topics.iter().filter(|(_, topic)| is_tiered(topic)).map(|(name, _)| name.as_str()));
    (!names.is_empty()).then(|| format!("The source has a tier for {names}. The sizes in its tier are estimated or missing above. Those records need disk space here unless you tier these topics, too."))
}

/// The clusters may differ in `allow.everyone.if.no.acl.found`, which Kafka does not show.
fn without_acls_note(source: &Source, policy: &Policy) -> Option<String> {
    let mut names = BTreeSet::from_iter(source.topics.keys().map(String::as_str));
    for acl in source.acls.as_ref()? {
        Vec::from_iter(acl.topics_in(&names)).iter().for_each(|name| _ = names.remove(name));
    }
    let who = if policy.open_without_rules { "everybody" } else { "only super users" };
    (!names.is_empty()).then(|| {
        format!(
            "The source has no ACL for {}. Here, {who} may use such a topic (allow.everyone.if.no.acl.found); on Amazon MSK everybody may by default, and roles may give rights, too.",
            some_of(names)
        )
    })
}

fn has_old_format(topic: &SourceTopic) -> bool {
    let mut settings = topic.settings.iter().flatten();
    settings.any(|it| {
        it.name == "message.format.version"
            && ["0.8", "0.9", "0.10"].iter().any(|old| it.value.starts_with(old))
    })
}

impl LinkService {
    /// Reads a source to show what a link would copy, without changing anything.
    ///
    /// # Errors
    /// If it cannot be read, or the link would be refused.
    pub async fn preview(&self, name: &str, spec: &LinkSpec) -> Result<Preview> {
        let filters = spec.check().map_err(anyhow::Error::msg)?;
        let mut client = SourceClient::new(spec, None);
        let (source_cluster_id, topology) = (client.cluster_id().await?, client.topology(None).await?);
        let mut source = client.survey(&topology, |topic| filters.has_topic(topic)).await?;
        client.read_starts(&topology, &mut source, false, |_| true).await?;
        let put =
            LinkChange::Put { spec: Box::new(spec.clone()), source_cluster_id: source_cluster_id.clone() };
        let mut findings =
            preview_link(&self.metadata.image(), (name, &filters), &put, &source, &mut || {
                TopicId(Uuid::new_v4())
            })?;

        let names: Vec<&str> = source.topics.keys().map(String::as_str).collect();
        let starts = client.offsets(&topology, &names, Position::Start).await?;
        let ends = client.offsets(&topology, &names, Position::End).await?;
        let (sizes, local_starts) = (client.sizes().await?, client.local_starts(&topology, &names).await?);
        findings.problems.extend(client.unreadable(&topology, &ends).await?);
        findings.notes.extend(tier_note(&source));
        let of_vendors = some_of(
            topology.topics.keys().map(String::as_str).filter(|name| filters.skips_vendor_topic(name)),
        );
        findings.notes.extend((!of_vendors.is_empty()).then(|| {
            format!("The vendor's own topics are copied only if --topics names them: {of_vendors}.")
        }));
        let topics = source.topics.iter().map(|(name, topic)| {
            let partitions = || (0..).take(topic.partitions);
            let records_from = |starts: &Offsets, partition: i32| {
                let [start, end] =
                    [starts, &ends].map(|all| all.get(&(name.clone(), partition))?.clone().ok());
                Some(end?.abs_diff(start?))
            };
            let records = |partition: i32| records_from(&starts, partition);
            let bytes = |partition: i32| {
                let on_disk = sizes.largest(name, partition)?;
                match records(partition).zip(records_from(&local_starts, partition)) {
                    Some((all, local)) if local < all => {
                        Some(on_disk.checked_div(local)?.saturating_mul(all))
                    }
                    _ => Some(on_disk),
                }
            };
            let old_format = || {
                "Its message.format.version is older than 0.11, and Chronik stores only format v2.".to_owned()
            };
            TopicPreview {
                name: name.clone(),
                partitions: topic.partitions,
                records: partitions().map(records).sum(),
                bytes: partitions().map(bytes).sum(),
                problem: findings.problems.remove(name).or(has_old_format(topic).then(old_format)),
            }
        });
        let topics = topics.collect();
        let groups = client.groups(&topology, &filters).await?;
        findings.notes.extend(self.access_notes(&mut client, &source, true).await);
        findings.notes.extend(source.problems.iter().cloned());
        findings.notes.extend(groups.may_be_incomplete.then(|| Groups::HIDDEN.to_owned()));
        findings.notes.extend(share_groups_note(&groups.share_groups));
        Ok(Preview {
            source_cluster_id,
            topics,
            groups: groups.of_consumers.values().map(Vec::len).sum(),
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

    /// Notes on what is left out of the source's ACLs, quotas and users. Only a preview asks for what the link does not select: the source
    /// may log each refusal.
    pub(super) async fn access_notes(
        &self,
        client: &mut SourceClient,
        source: &Source,
        is_preview: bool,
    ) -> Vec<String> {
        let (wants_acls, wants_quotas) = (!client.spec.acls.is_empty(), !client.spec.quotas.is_empty());
        let mut notes =
            Vec::from_iter(self.authorizer.as_ref().and_then(|policy| without_acls_note(source, policy)));
        if wants_acls && source.acls.is_none() && source.problems.is_empty() {
            notes.push("The source has no authorizer, and so no ACLs.".to_owned());
        } else if wants_acls && self.authorizer.is_none() {
            notes.push("The copied ACLs have no effect until this cluster has an authorizer.".to_owned());
        } else if !wants_acls
            && is_preview
            && client.acls().await.is_ok_and(|acls| acls.is_some_and(|it| !it.is_empty()))
        {
            notes.push("The source has ACLs, which are not copied. Select them with --acls.".to_owned());
        }
        if wants_quotas && source.quotas.is_none() && source.problems.is_empty() {
            notes.push("The source does not list its quotas; Kafka does so from 2.6 on.".to_owned());
        } else if !wants_quotas
            && is_preview
            && client.quotas().await.is_ok_and(|quotas| quotas.is_some_and(|it| !it.is_empty()))
        {
            notes.push("The source has quotas, which are not copied. Select them with --quotas.".to_owned());
        }
        if wants_acls || is_preview {
            let (users, image) = (client.users().await.unwrap_or_default(), self.metadata.image());
            let known: BTreeSet<&str> = image.users().iter().map(|(user, ..)| user).collect();
            let missing =
                Vec::from_iter(users.iter().map(String::as_str).filter(|user| !known.contains(user)))
                    .join(", ");
            notes.extend(
                (!missing.is_empty())
                    .then(|| format!("Passwords cannot be copied. Run `chronik users set` for {missing}.")),
            );
        }
        notes
    }
}
