//! Makes ACLs and quotas follow the source of a link. The rights on a promoted topic are this cluster's own.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::controller::acls::create_acls;
use chronik_core::link::status::{State, some_of};
use chronik_core::link::{Filters, Source};
use chronik_core::metadata::link::Copied;
use chronik_core::metadata::{MetadataImage, MetadataRecord};
use chronik_core::security::acl::{Acl, Operation, PatternType, Permission, WILDCARD};
use chronik_core::security::quota::{Entity, Kind, Rate};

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
    let mut page = Page { image, link, filters, records: Vec::new(), bytes: 0, notes: Vec::new() };
    // `None`: the page is full.
    let _ = source.acls.as_ref().and_then(|acls| page.follow_acls(acls, source));
    let _ = source.quotas.as_ref().and_then(|quotas| page.follow_quotas(quotas));
    (page.records, page.notes)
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
    const REMOVED: &str = "The source denies Write to User:*. That rule was removed here at the promotion; add it again if the topic is to stay read-only.";
    const KEPT: &str = "Nobody can write to the topic, because an ACL of this cluster denies Write to User:*. Remove that ACL with `chronik acls remove`.";
    let (mut records, mut warnings) = (Vec::new(), BTreeMap::new());
    for acl in image.acls().iter().filter(|acl| is_fence(acl) && acl.topics_in(topics).next().is_some()) {
        let item = Copied::Acl(acl.clone());
        if image.links().has_copied(link, &item) {
            records
                .extend([MetadataRecord::Acl { acl: acl.clone(), exists: false }, item.record(link, false)]);
            acl.topics_in(topics).for_each(|topic| _ = warnings.entry(topic).or_insert(REMOVED));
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

    /// Whether a rule of the source is to be copied only for the copies that it covers. One that names a topic of this cluster may come from
    /// a link in the other direction.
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
    let new = BTreeSet::from_iter(
        source.topics.keys().map(String::as_str).filter(|name| is_unread && image.topic(name).is_none()),
    );
    let rights = image.links().copied_by(link).filter_map(|item| match item {
        Copied::Acl(acl) if acl.permission == Permission::Allow => Some(acl),
        _ => None,
    });
    rights.flat_map(|acl| acl.topics_in(&new)).collect()
}

struct Page<'a> {
    image: &'a MetadataImage,
    link: &'a str,
    filters: &'a Filters,
    records: Vec<MetadataRecord>,
    bytes: usize,
    notes: Vec<String>,
}

impl Page<'_> {
    /// Adds records whose names have this size. `None` if the page is full.
    fn add(&mut self, records: &[MetadataRecord], name_bytes: usize) -> Option<()> {
        (self.bytes < PAGE_BYTES).then_some(())?;
        self.bytes += records.len() * (RECORD_BYTES + self.link.len() + name_bytes);
        self.records.extend_from_slice(records);
        Some(())
    }

    fn set_acl(&mut self, acl: &Acl, exists: bool, is_copied: bool) -> Option<()> {
        let records = [
            MetadataRecord::Acl { acl: acl.clone(), exists },
            Copied::Acl(acl.clone()).record(self.link, is_copied),
        ];
        self.add(&records, acl.name.len() + acl.principal.len() + acl.host.len())
    }

    fn set_quota(&mut self, entity: &Entity, kind: Kind, rate: Option<Rate>) -> Option<()> {
        let copied = Copied::Quota(entity.clone(), kind).record(self.link, rate.is_some());
        self.add(
            &[MetadataRecord::Quota { entity: entity.clone(), kind, rate }, copied],
            entity.to_string().len(),
        )
    }

    /// Lets the link copy again what was removed here, once the source has removed it as well.
    fn forget_removals(&mut self, is_over: impl Fn(&Copied) -> bool) -> Option<()> {
        let (image, link) = (self.image, self.link);
        let mut over =
            image.links().copied_by(link).filter(|item| matches!(item, Copied::Removed(it) if is_over(it)));
        over.try_for_each(|item| self.add(&[item.clone().record(link, false)], RECORD_BYTES))
    }

    fn note<'a>(&mut self, acls: impl Iterator<Item = &'a Acl>, text: impl Fn(&str) -> String) {
        let principals = some_of(BTreeSet::from_iter(acls.map(|acl| acl.principal.as_str())));
        self.notes.extend((!principals.is_empty()).then(|| text(&principals)));
    }

    fn follow_acls(&mut self, acls: &BTreeSet<Acl>, source: &Source) -> Option<()> {
        let (image, link, filters, here) = (self.image, self.link, self.filters, self.image.acls());
        let owners = Owners::of(image, link, source);
        let Owners { promoted, copies, .. } = &owners;
        let is_marked = |item: Copied| image.links().has_copied(link, &item);
        let is_removed = |acl: &&Acl| is_marked(Copied::Acl(Acl::clone(acl)).removed());

        let missing = acls.iter().filter(|acl| !here.contains(acl) && filters.has_acl(acl));
        let (held_back, mut new): (Vec<&Acl>, Vec<&Acl>) = missing.partition(|acl| owners.holds_back(acl));
        let narrowed = BTreeSet::from_iter(
            held_back.iter().filter(|acl| !is_removed(acl)).flat_map(|acl| by_topic(acl, copies)),
        );
        new.extend(narrowed.iter().filter(|acl| !here.contains(acl)));
        let gone = Vec::from_iter(image.links().copied_by(link).filter_map(|item| match item {
            Copied::Acl(acl) if !acls.contains(acl) && !narrowed.contains(acl) && filters.has_acl(acl) => {
                Some(acl)
            }
            _ => None,
        }));
        let is_valid = |acl: &&Acl| {
            create_acls(image, std::slice::from_ref(acl)).is_ok_and(|(records, _)| !records.is_empty())
        };
        // Changes that take rights away come first, so that no page allows more than the source did or does.
        for (added, removed) in [(Permission::Deny, Permission::Allow), (Permission::Allow, Permission::Deny)]
        {
            for acl in new.iter().filter(|acl| acl.permission == added && !is_removed(acl) && is_valid(acl)) {
                self.set_acl(acl, true, true)?;
            }
            for acl in gone.iter().filter(|acl| acl.permission == removed) {
                let kept = Vec::from_iter(by_topic(acl, promoted).filter(|_| here.contains(acl)));
                kept.iter()
                    .filter(|it| !here.contains(it))
                    .try_for_each(|it| self.set_acl(it, true, false))?;
                self.set_acl(acl, kept.contains(acl), false)?;
            }
        }
        // The removal of an Allow rule is not forgotten: it is a revoked right, which a link in the other direction may
        // be copying just now.
        self.forget_removals(|item| matches!(item, Copied::Acl(acl) if !filters.has_acl(acl) || acl.permission == Permission::Deny && !acls.contains(acl)))?;

        self.note(new.iter().copied().filter(|acl| !is_valid(acl)), |who| {
            format!("ACLs of {who} are invalid, and are not copied.")
        });
        self.note(new.iter().copied().filter(is_removed), |who| {
            format!("ACLs of {who} were removed here, and are not copied back. To restore them, use `chronik acls add`.")
        });
        self.note(held_back.into_iter().filter(|acl| !is_fence(acl)), |who| {
            format!("The source has ACLs of {who} for topics that are writable here. They are copied only for read-only topics.")
        });
        self.note(acls.iter().filter(|acl| !acl.principal.starts_with("User:")), |who| {
            format!("The ACLs of {who} have no effect here, also those that deny: Chronik has no roles or groups of users.")
        });
        // When failing back from a standby, rights that exist only here may have been revoked there.
        let only_here = here.iter().filter(|acl| {
            acl.permission == Permission::Allow
                && !acls.contains(acl)
                && filters.has_acl(acl)
                && !is_marked(Copied::Acl(Acl::clone(acl)))
        });
        self.note(only_here, |who| {
            format!("This cluster gives {who} rights that the source does not. If they were revoked there, remove them here with `chronik acls remove`.")
        });
        Some(())
    }

    fn follow_quotas(&mut self, quotas: &BTreeMap<(Entity, Kind), Rate>) -> Option<()> {
        let (image, link, filters) = (self.image, self.link, self.filters);
        for ((entity, kind), rate) in quotas.iter().filter(|((entity, _), _)| filters.has_quotas_of(entity)) {
            let (own, item) = (image.quotas().get(entity, *kind), Copied::Quota(entity.clone(), *kind));
            if own == Some(*rate) {
                continue;
            }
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
