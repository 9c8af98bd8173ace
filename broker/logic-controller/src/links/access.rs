//! Makes ACLs and quotas follow the source of a link. The rights on a promoted topic are this cluster's own.

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_data::link::status::{State, some_of};
use chronik_logic_data::link::{Filters, Source};
use chronik_logic_data::metadata::link::Copied;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_logic_data::security::acl::{Acl, Operation, PatternType, Permission, WILDCARD};
use chronik_logic_data::security::quota::{Entity, Kind, Rate};

use crate::security::acls::create_acls;

/// About the size of one decision's records, so that any number of rules can be copied.
const PAGE_BYTES: usize = 2 << 20;
/// The estimated size of a metadata record, without the names in it.
const RECORD_BYTES: usize = 200;

/// The next page of changes, and notes on what is left out.
pub fn follow_access(
    image: &MetadataImage,
    (link, filters): (&str, &Filters),
    source: &Source,
) -> (Vec<MetadataRecord>, Vec<String>) {
    let (acls, notes) = source.acls.as_ref().map(|acls| without_overruled(acls, filters)).unzip();
    let mut page =
        Page { image, link, filters, records: Vec::new(), bytes: 0, notes: Vec::from_iter(notes.flatten()) };

    // A full page is no error: the caller writes it, and asks for the next one.
    if let Some(acls) = &acls {
        page.follow_acls(acls, source).ok();
    }
    if let Some(quotas) = &source.quotas {
        page.follow_quotas(quotas).ok();
    }
    (page.records, page.notes)
}

/// Leaves out the rights that the source denies to a role or a group, and returns a note about them. The members of a role
/// are unknown here, so a copy of such a right could give access to a user whom the source refuses.
fn without_overruled(acls: &BTreeSet<Acl>, filters: &Filters) -> (BTreeSet<Acl>, Option<String>) {
    let is_for_role = |acl: &Acl| !acl.principal.starts_with("User:");
    let denials: Vec<&Acl> =
        acls.iter().filter(|acl| acl.permission == Permission::Deny && is_for_role(acl)).collect();
    let (overruled, others): (BTreeSet<Acl>, BTreeSet<Acl>) = acls.iter().cloned().partition(|acl| {
        acl.permission == Permission::Allow
            && !is_for_role(acl)
            && denials.iter().any(|denial| denial.overlaps(acl))
    });

    let note = principals(overruled.iter().filter(|acl| filters.has_acl(acl))).map(|who| {
        format!(
            "Some rights of {who} are not copied, because the source denies them to a role or a group. Give them to \
            the users who are no members with `chronik acls add`."
        )
    });
    (others, note)
}

/// Whether this is the rule by which the source's producers are stopped for a promotion.
fn is_fence(acl: &Acl) -> bool {
    (acl.permission, acl.operation, &*acl.principal, &*acl.host)
        == (Permission::Deny, Operation::Write, "User:*", WILDCARD)
}

/// Removes the copied fences of topics that are promoted. Also returns the warnings, by topic.
pub(super) fn remove_fences<'a>(
    image: &MetadataImage,
    link: &str,
    topics: &BTreeSet<&'a str>,
) -> (Vec<MetadataRecord>, BTreeMap<&'a str, &'static str>) {
    const REMOVED: &str = "The source denies Write to User:*. That rule was removed here at the promotion; \
        add it again if the topic is to stay read-only.";
    const KEPT: &str = "Nobody can write to the topic, because an ACL of this cluster denies Write to \
        User:*. Remove that ACL with `chronik acls remove`.";

    let mut records = Vec::new();
    let mut warnings = BTreeMap::new();
    for acl in image.acls().iter().filter(|acl| is_fence(acl) && acl.topics_in(topics).next().is_some()) {
        let item = Copied::Acl(acl.clone());
        if image.links().has_copied(link, &item) {
            records.push(MetadataRecord::Acl { acl: acl.clone(), exists: false });
            records.push(item.tombstone(link));
            // If another fence stays, its warning is the one that matters.
            for topic in acl.topics_in(topics) {
                warnings.entry(topic).or_insert(REMOVED);
            }
        } else {
            warnings.extend(acl.topics_in(topics).map(|topic| (topic, KEPT)));
        }
    }
    (records, warnings)
}

/// The same rule for each of these topics that it is about.
fn by_topic(acl: &Acl, topics: &BTreeSet<&str>) -> impl Iterator<Item = Acl> {
    acl.topics_in(topics).map(|name| Acl {
        name: name.to_owned(),
        pattern_type: PatternType::Literal,
        ..acl.clone()
    })
}

/// The principals of these rules, for a note; `None` if there are none.
pub(super) fn principals<'a>(acls: impl Iterator<Item = &'a Acl>) -> Option<String> {
    let names: BTreeSet<&str> = acls.map(|acl| acl.principal.as_str()).collect();
    Some(some_of(names)).filter(|text| !text.is_empty())
}

/// The topics, by whether the source or this cluster decides on their ACLs.
#[derive(Default)]
struct Owners<'a> {
    /// Linked topics that are still read-only, and topics that the link is about to create.
    copies: BTreeSet<&'a str>,
    /// The promoted topics of any link, since a migration may use several links in turn.
    promoted: BTreeSet<&'a str>,
    own: BTreeSet<&'a str>,
}

impl<'a> Owners<'a> {
    fn of(image: &'a MetadataImage, link: &'a str, source: &'a Source) -> Owners<'a> {
        let mut owners = Owners::default();
        for topic in image.topics().filter(|topic| !topic.is_internal) {
            match topic.link.as_ref().map(|linked| linked.state) {
                None => owners.own.insert(&topic.name),
                Some(State::Promoted) => owners.promoted.insert(&topic.name),
                Some(_) => owners.copies.insert(&topic.name),
            };
        }

        // A topic that was promoted and then deleted still counts as promoted.
        owners.promoted.extend(image.links().copied_by(link).filter_map(|item| match item {
            Copied::Topic(name) if !owners.copies.contains(name.as_str()) => Some(name.as_str()),
            _ => None,
        }));

        owners.copies.extend(
            source
                .topics
                .keys()
                .map(String::as_str)
                .filter(|name| image.topic(name).is_none() && !owners.promoted.contains(name)),
        );
        owners
    }

    /// Whether a rule of the source is to be copied only for the copies that it covers. One that names a topic of this
    /// cluster may come from a link in the other direction.
    fn holds_back(&self, acl: &Acl) -> bool {
        let covers = |topics: &BTreeSet<&str>| acl.topics_in(topics).next().is_some();
        let is_by_name = acl.pattern_type == PatternType::Literal && acl.name != WILDCARD;
        covers(&self.promoted)
            || is_by_name && covers(&self.own)
            || is_fence(acl) && (covers(&self.copies) || covers(&self.own))
    }
}

/// The new topics that copied rules would open without their denials, because the source's ACLs cannot be read.
pub fn unprotected<'a>(image: &MetadataImage, link: &str, source: &'a Source) -> BTreeSet<&'a str> {
    let is_unread = source.acls.is_none() && !source.problems.is_empty();
    let names = source.topics.keys().map(String::as_str);
    let new: BTreeSet<&str> = names.filter(|name| is_unread && image.topic(name).is_none()).collect();
    let rights = image.links().copied_by(link).filter_map(|item| match item {
        Copied::Acl(acl) if acl.permission == Permission::Allow => Some(acl),
        _ => None,
    });
    rights.flat_map(|acl| acl.topics_in(&new)).collect()
}

/// How the source's ACLs differ from those here, within the filters of the link.
struct AclDifference<'a> {
    /// Rules that only the source has, and that can be copied as they are.
    missing: Vec<&'a Acl>,
    /// Rules that only the source has, and that are [held back](Owners::holds_back).
    held_back: Vec<&'a Acl>,
    /// What is copied in place of `held_back`: one rule for each read-only topic, unless it exists here.
    narrowed: Vec<Acl>,
    /// Rules that the link has copied, and that the source no longer has.
    gone: Vec<&'a Acl>,
}

impl AclDifference<'_> {
    /// The rules that this cluster lacks.
    fn wanted(&self) -> impl Iterator<Item = &Acl> {
        self.missing.iter().copied().chain(&self.narrowed)
    }
}

/// What happens to one ACL in this cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AclChange {
    /// It exists, and follows the source.
    Copy,
    /// It exists as a rule of this cluster, whatever the source does.
    Adopt,
    Remove,
}

/// The remaining changes have to wait for the next page.
struct PageFull;

/// The changes of one decision.
struct Page<'a> {
    image: &'a MetadataImage,
    link: &'a str,
    filters: &'a Filters,
    records: Vec<MetadataRecord>,
    bytes: usize,
    notes: Vec<String>,
}

impl<'a> Page<'a> {
    /// Adds records whose names have this size.
    fn add(&mut self, records: &[MetadataRecord], name_bytes: usize) -> Result<(), PageFull> {
        if self.bytes >= PAGE_BYTES {
            return Err(PageFull);
        }
        self.bytes += records.len() * (RECORD_BYTES + self.link.len() + name_bytes);
        self.records.extend_from_slice(records);
        Ok(())
    }

    fn change_acl(&mut self, acl: &Acl, change: AclChange) -> Result<(), PageFull> {
        let item = Copied::Acl(acl.clone());
        let records = [
            MetadataRecord::Acl { acl: acl.clone(), exists: change != AclChange::Remove },
            if change == AclChange::Copy { item.record(self.link) } else { item.tombstone(self.link) },
        ];
        self.add(&records, acl.name.len() + acl.principal.len() + acl.host.len())
    }

    fn set_quota(&mut self, entity: &Entity, kind: Kind, rate: Option<Rate>) -> Result<(), PageFull> {
        let item = Copied::Quota(entity.clone(), kind);
        let copied = if rate.is_some() { item.record(self.link) } else { item.tombstone(self.link) };
        self.add(
            &[MetadataRecord::Quota { entity: entity.clone(), kind, rate }, copied],
            entity.to_string().len(),
        )
    }

    /// Lets the link copy again what was removed here, once the source has removed it as well.
    fn forget_removals(&mut self, is_over: impl Fn(&Copied) -> bool) -> Result<(), PageFull> {
        for item in self.image.links().copied_by(self.link) {
            if let Copied::Removed(removed) = item
                && is_over(removed)
            {
                self.add(&[item.clone().tombstone(self.link)], RECORD_BYTES)?;
            }
        }
        Ok(())
    }

    fn was_copied(&self, acl: &Acl) -> bool {
        self.image.links().has_copied(self.link, &Copied::Acl(acl.clone()))
    }

    /// Whether an administrator has removed the copy of this rule. The link must not undo that.
    fn was_removed_here(&self, acl: &Acl) -> bool {
        self.image.links().has_copied(self.link, &Copied::Acl(acl.clone()).removed())
    }

    /// Whether CreateAcls would accept this rule.
    fn is_valid(&self, acl: &Acl) -> bool {
        create_acls(self.image, std::slice::from_ref(acl)).is_ok_and(|(records, _)| !records.is_empty())
    }

    /// Makes the ACLs here follow the source's `acls`, except for the rights on topics that are writable here.
    fn follow_acls(&mut self, acls: &'a BTreeSet<Acl>, source: &'a Source) -> Result<(), PageFull> {
        let owners = Owners::of(self.image, self.link, source);
        let difference = self.compare_acls(acls, &owners);

        // Changes that take rights away come first, so that no page allows more than the source did or does.
        self.copy_acls(&difference, Permission::Deny)?;
        self.remove_acls(&difference, Permission::Allow, &owners)?;
        self.copy_acls(&difference, Permission::Allow)?;
        self.remove_acls(&difference, Permission::Deny, &owners)?;

        // The removal of an Allow rule is not forgotten: it is a revoked right, which a link in the other direction may
        // be copying just now.
        let filters = self.filters;
        self.forget_removals(|item| {
            let Copied::Acl(acl) = item else { return false };
            let is_lifted_denial = acl.permission == Permission::Deny && !acls.contains(acl);
            !filters.has_acl(acl) || is_lifted_denial
        })?;

        let notes = self.acl_notes(acls, &difference);
        self.notes.extend(notes);
        Ok(())
    }

    fn compare_acls(&self, acls: &'a BTreeSet<Acl>, owners: &Owners<'_>) -> AclDifference<'a> {
        let here = self.image.acls();
        let only_on_source = acls.iter().filter(|acl| !here.contains(acl) && self.filters.has_acl(acl));
        let (held_back, missing): (Vec<&Acl>, Vec<&Acl>) =
            only_on_source.partition(|acl| owners.holds_back(acl));

        let mut narrowed = BTreeSet::new();
        for acl in held_back.iter().filter(|acl| !self.was_removed_here(acl)) {
            narrowed.extend(by_topic(acl, &owners.copies));
        }

        let mut gone = Vec::new();
        for item in self.image.links().copied_by(self.link) {
            let Copied::Acl(acl) = item else { continue };
            let is_still_wanted = acls.contains(acl) || narrowed.contains(acl);
            if !is_still_wanted && self.filters.has_acl(acl) {
                gone.push(acl);
            }
        }

        let narrowed = narrowed.into_iter().filter(|acl| !here.contains(acl)).collect();
        AclDifference { missing, held_back, narrowed, gone }
    }

    /// Copies the rules with this permission that this cluster lacks.
    fn copy_acls(&mut self, difference: &AclDifference<'_>, permission: Permission) -> Result<(), PageFull> {
        for acl in difference.wanted().filter(|acl| acl.permission == permission) {
            if !self.was_removed_here(acl) && self.is_valid(acl) {
                self.change_acl(acl, AclChange::Copy)?;
            }
        }
        Ok(())
    }

    /// Removes the copied rules with this permission that the source no longer has.
    fn remove_acls(
        &mut self,
        difference: &AclDifference<'_>,
        permission: Permission,
        owners: &Owners<'_>,
    ) -> Result<(), PageFull> {
        let here = self.image.acls();
        for acl in difference.gone.iter().filter(|acl| acl.permission == permission) {
            // The source no longer decides on promoted topics, so each of them keeps the rule under its own name.
            let kept: Vec<Acl> =
                if here.contains(acl) { by_topic(acl, &owners.promoted).collect() } else { Vec::new() };
            for for_one_topic in &kept {
                if !here.contains(for_one_topic) {
                    self.change_acl(for_one_topic, AclChange::Adopt)?;
                }
            }

            let change = if kept.contains(acl) { AclChange::Adopt } else { AclChange::Remove };
            self.change_acl(acl, change)?;
        }
        Ok(())
    }

    /// Tells the administrator where the rights here stay different from those on the source.
    fn acl_notes(&self, acls: &BTreeSet<Acl>, difference: &AclDifference<'_>) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(who) = principals(difference.wanted().filter(|acl| !self.is_valid(acl))) {
            notes.push(format!("ACLs of {who} are invalid, and are not copied."));
        }
        if let Some(who) = principals(difference.wanted().filter(|acl| self.was_removed_here(acl))) {
            notes.push(format!(
                "ACLs of {who} were removed here, and are not copied back. To restore them, \
                use `chronik acls add`."
            ));
        }
        if let Some(who) = principals(difference.held_back.iter().copied().filter(|acl| !is_fence(acl))) {
            notes.push(format!(
                "The source has ACLs of {who} for topics that are writable here. They are \
                copied only for read-only topics."
            ));
        }
        if let Some(who) = principals(acls.iter().filter(|acl| !acl.principal.starts_with("User:"))) {
            notes.push(format!(
                "The ACLs of {who} have no effect here: Chronik has no \
                roles or groups of users."
            ));
        }

        // When failing back from a standby, rights that exist only here may have been revoked there.
        let only_here = self.image.acls().iter().filter(|acl| {
            acl.permission == Permission::Allow
                && !acls.contains(acl)
                && self.filters.has_acl(acl)
                && !self.was_copied(acl)
        });
        if let Some(who) = principals(only_here) {
            notes.push(format!(
                "This cluster gives {who} rights that the source does not. If they were \
                revoked there, remove them here with `chronik acls remove`."
            ));
        }
        notes
    }

    /// Makes the quotas here follow the source's, except for those that an administrator has set or removed here.
    fn follow_quotas(&mut self, quotas: &BTreeMap<(Entity, Kind), Rate>) -> Result<(), PageFull> {
        let Page { image, link, filters, .. } = *self;
        for ((entity, kind), rate) in quotas.iter().filter(|((entity, _), _)| filters.has_quotas_of(entity)) {
            let own = image.quotas().get(entity, *kind);
            if own == Some(*rate) {
                continue;
            }

            let item = Copied::Quota(entity.clone(), *kind);
            if own.is_some() && !image.links().has_copied(link, &item) {
                self.notes
                    .push(format!("The quota {} of {entity} is set here, and is not replaced.", kind.key()));
            } else if image.links().has_copied(link, &item.removed()) {
                self.notes.push(format!(
                    "The quota {} of {entity} was removed here, and is not copied back.",
                    kind.key()
                ));
            } else {
                self.set_quota(entity, *kind, Some(*rate))?;
            }
        }

        let is_gone = |entity: &Entity, kind: Kind| !quotas.contains_key(&(entity.clone(), kind));
        for item in image.links().copied_by(link) {
            if let Copied::Quota(entity, kind) = item
                && filters.has_quotas_of(entity)
                && is_gone(entity, *kind)
            {
                self.set_quota(entity, *kind, None)?;
            }
        }

        self.forget_removals(|item| matches!(item, Copied::Quota(entity, kind) if is_gone(entity, *kind)))
    }
}
