//! What the metadata records about [links](crate::link).

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, Uuid};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::image::{MetadataImage, TopicImage};
use super::record::MetadataRecord;
use crate::feature_level::LINK_DETAILS_LEVEL;
use crate::link::status::State;
use crate::link::{LinkSpec, TombstoneRetention};
use crate::log::Writers;
use crate::security::acl::Acl;
use crate::security::quota::{Entity, Kind};

/// The last sentence of a failure that no retry can fix. Stored failures are recognized by this text, so it must not change.
pub const DIVERGED_ADVICE: &str =
    "Delete the topic here to copy it anew, or promote it by force to keep what it has.";
const WARNING_BYTES_MAX: usize = 600;
const MORE_WARNINGS: &str = "The brokers' logs have more.";

/// A link. Its own state says whether new topics, ACLs and quotas are followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Link {
    pub spec: LinkSpec,
    /// The id of the source. If another cluster appears at the same address, it is not copied.
    pub source_cluster_id: String,
    pub state: State,
}

/// A topic that a link has created. This is kept after the promotion, and after the link's deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkedTopic {
    pub link: String,
    /// The topic id on the source; `None` if that is older than Kafka 2.8.
    pub source_id: Option<Uuid>,
    pub created_ms: i64,
    pub state: State,
    /// Why it has failed.
    pub failure: Option<String>,
    /// How it may differ from the source.
    pub warning: Option<String>,
    /// Once it is promoted: for each partition that it had then, the first epoch with records of this cluster's clients.
    pub own_epochs: Vec<LeaderEpoch>,
    /// By partition: the source may delete the records before this offset without waiting for the first copy.
    /// `Offset::MAX` if it is unknown, and 0 if it is missing.
    pub source_starts: Vec<Offset>,
    /// Once it is promoted, by partition: records on the source from this offset on were not copied, and cause a
    /// warning. After a forced promotion, it is empty until the leaders have reported where the copy ended.
    pub source_ends: Vec<Offset>,
    /// During a promotion: the time at which it is cancelled, in ms since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<i64>,
    /// By partition: the newest leader epoch of the source in which records may have been copied, or -1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub source_epochs: Vec<i32>,
    #[serde(default, skip_serializing_if = "TombstoneRetention::is_default")]
    pub source_tombstones: TombstoneRetention,
    /// The transactions that leaders have decided to abort, by partition and first offset. None is forgotten before the
    /// promotion, because an unclean election or a restore can undo its marker.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub aborts: BTreeSet<(i32, Offset)>,
}

/// What a link has added to this cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Copied {
    /// A topic that was promoted and then deleted. It is not copied again.
    Topic(String),
    /// The link removes only its own ACLs and quotas.
    Acl(Acl),
    Quota(Entity, Kind),
    /// An ACL or quota that was created and then removed on this cluster. The source may have it from a link in the
    /// other direction.
    Removed(Box<Copied>),
    /// With the value that was copied. If the group has another one now, that was set here.
    GroupSetting {
        group: String,
        name: String,
        value: String,
    },
}

/// The links' part of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinksImage {
    pub links: RedBlackTreeMapSync<String, Arc<Link>>,
    copied: RedBlackTreeMapSync<String, RedBlackTreeSetSync<Copied>>,
}

impl LinksImage {
    pub fn copied_by(&self, link: &str) -> impl Iterator<Item = &Copied> {
        self.copied.get(link).into_iter().flatten()
    }

    pub fn has_copied(&self, link: &str, item: &Copied) -> bool {
        self.copied.get(link).is_some_and(|items| items.contains(item))
    }

    pub(super) fn set(&mut self, name: &str, link: Option<&Link>) {
        match link {
            Some(link) => self.links.insert_mut(name.to_owned(), Arc::new(link.clone())),
            None => _ = (self.links.remove_mut(name), self.copied.remove_mut(name)),
        }
    }

    /// Adds an item to those that a link has copied. Has no effect if the link does not exist.
    pub(super) fn add_copied(&mut self, link: &str, item: Copied) {
        let items = self.copied.get(link).cloned().unwrap_or_default();
        self.set_copied(link, items.insert(item));
    }

    pub(super) fn forget_copied(&mut self, link: &str, item: &Copied) {
        let items = self.copied.get(link).cloned().unwrap_or_default();
        self.set_copied(link, items.remove(item));
    }

    fn set_copied(&mut self, link: &str, items: RedBlackTreeSetSync<Copied>) {
        if self.links.contains_key(link) && !items.is_empty() {
            self.copied.insert_mut(link.to_owned(), items);
        } else {
            self.copied.remove_mut(link);
        }
    }

    pub(super) fn to_records(&self) -> impl Iterator<Item = MetadataRecord> {
        self.links.iter().flat_map(|(name, link)| {
            let copied = self.copied_by(name).map(|item| item.clone().record(name));
            std::iter::once(Link::clone(link).record(name)).chain(copied)
        })
    }
}

impl Link {
    pub fn record(self, name: &str) -> MetadataRecord {
        MetadataRecord::Link { name: name.to_owned(), link: Some(Box::new(self)) }
    }
}

impl Copied {
    pub fn removed(self) -> Copied {
        Copied::Removed(Box::new(self))
    }

    /// The record that adds this item to those of the link.
    pub fn record(self, link: &str) -> MetadataRecord {
        MetadataRecord::Copied { link: link.to_owned(), item: self, exists: true }
    }

    /// The record that makes the link forget this item.
    pub fn tombstone(self, link: &str) -> MetadataRecord {
        MetadataRecord::Copied { link: link.to_owned(), item: self, exists: false }
    }
}

impl LinkedTopic {
    pub fn record(self, topic_id: chronik_base_protocol::ids::TopicId) -> MetadataRecord {
        MetadataRecord::LinkedTopic { topic_id, state: Box::new(self) }
    }

    /// The state after a promotion. `epochs` become its `own_epochs`, unless it is promoted already.
    pub fn promoted(&self, epochs: impl Iterator<Item = LeaderEpoch>) -> LinkedTopic {
        let own_epochs =
            if self.state == State::Promoted { self.own_epochs.clone() } else { epochs.collect() };
        LinkedTopic {
            state: State::Promoted,
            failure: None,
            deadline_ms: None,
            source_epochs: Vec::new(),
            source_tombstones: TombstoneRetention::default(),
            aborts: BTreeSet::new(),
            own_epochs,
            source_starts: Vec::new(),
            ..self.clone()
        }
    }

    /// Whether it has failed because it differs from its source. The evidence may be gone at the next attempt.
    pub fn has_diverged(&self) -> bool {
        self.failure.as_ref().is_some_and(|why| why.ends_with(DIVERGED_ADVICE))
    }

    /// Adds a warning, unless the topic already has it or has too many.
    pub fn with_warning(self, why: &str) -> LinkedTopic {
        let warning = match &self.warning {
            None => why.to_owned(),
            Some(old) if old.contains(why) || old.ends_with(MORE_WARNINGS) => return self,
            Some(old) => format!("{old} {}", if old.len() < WARNING_BYTES_MAX { why } else { MORE_WARNINGS }),
        };
        LinkedTopic { warning: Some(warning), ..self }
    }

    /// Why a client may not change the topic.
    pub fn refusal(&self) -> String {
        let link = &self.link;
        format!(
            "The topic is a read-only copy made by the link {link}. Change it on the source, or run `chronik link \
             promote {link}`."
        )
    }
}

impl TopicImage {
    /// The topic's state in its link, until it is promoted. Meanwhile, the topic is read-only.
    pub fn active_link(&self) -> Option<&LinkedTopic> {
        self.link.as_deref().filter(|linked| linked.state != State::Promoted)
    }

    pub fn writers(&self, partition: i32) -> Writers {
        let epoch =
            self.link.as_ref().and_then(|linked| linked.own_epochs.get(usize::try_from(partition).ok()?));
        match (self.active_link(), epoch) {
            (Some(_), _) => Writers::Link,
            (None, Some(epoch)) => Writers::ClientsSince(*epoch),
            (None, None) => Writers::Clients,
        }
    }
}

impl MetadataImage {
    pub fn links(&self) -> &LinksImage {
        &self.links
    }

    /// Updates the links' [`Copied::Removed`] entries after an ACL or a quota was added or removed.
    pub(super) fn track_removal(&mut self, item: impl Fn() -> Copied, exists: bool) {
        let links = self.links.links.clone();
        if self.feature_level() < LINK_DETAILS_LEVEL
            || !exists && links.keys().any(|name| self.links.has_copied(name, &item()))
        {
            return;
        }
        for (name, link) in links.iter().filter(|(_, link)| exists || link.state != State::Promoted) {
            let filter = if matches!(item(), Copied::Acl(_)) { &link.spec.acls } else { &link.spec.quotas };
            if !exists && !filter.is_empty() {
                self.links.add_copied(name, item().removed());
            } else {
                self.links.forget_copied(name, &item().removed());
            }
        }
    }

    pub fn link(&self, name: &str) -> Option<&Arc<Link>> {
        self.links.links.get(name)
    }

    /// The topics that a link has created, also the promoted ones.
    pub fn topics_of_link<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a TopicImage, &'a LinkedTopic)> {
        self.topics().filter_map(move |topic| {
            Some((&**topic, topic.link.as_deref().filter(|linked| linked.link == name)?))
        })
    }
}
