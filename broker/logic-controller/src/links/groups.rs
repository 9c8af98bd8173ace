//! Makes the settings of groups follow the source of a link. A value that was set or removed here wins.

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_data::group_type::GroupType;
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::link::{Source, SourceGroup};
use chronik_logic_data::metadata::config::describe_group;
use chronik_logic_data::metadata::link::Copied;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};

use crate::topics::configs::copy_settings;

/// About the most records of one decision, so that it does not hold up the controller.
const RECORDS_MAX: usize = 1000;

/// Values by the name of their setting.
type Values<'a> = BTreeMap<&'a str, &'a str>;
/// New values by the name of their setting; `None` removes one.
type Edits<'a> = BTreeMap<&'a str, Option<String>>;

/// The next changes. Adds to `notes` where the groups here stay different.
pub fn follow_groups(
    image: &MetadataImage,
    link: &str,
    source: &Source,
    notes: &mut Vec<String>,
) -> Vec<MetadataRecord> {
    let mut copied: BTreeMap<&str, Values<'_>> = BTreeMap::new();
    for item in image.links().copied_by(link) {
        if let Copied::GroupSetting { group, name, value } = item {
            copied.entry(group).or_default().insert(name, value);
        }
    }

    let mut records = Vec::new();
    let mut groups_by_note: BTreeMap<Note<'_>, BTreeSet<&str>> = BTreeMap::new();
    for (id, found) in &source.groups {
        let copied = copied.remove(id.as_str()).unwrap_or_default();
        let mut group = Group { image, link, id, found, copied, records: &mut records, notes: Vec::new() };
        group.follow();
        for note in group.notes {
            groups_by_note.entry(note).or_default().insert(id);
        }
        if records.len() >= RECORDS_MAX {
            break;
        }
    }

    notes.extend(groups_by_note.into_iter().map(|(note, groups)| note.text(&some_of(groups))));
    records
}

/// Why a setting stays different.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Note<'a> {
    ChangedHere { name: &'a str },
    Refused { name: &'a str, why: String },
    Inherited { name: &'a str, there: &'a str, here: String },
}

impl Note<'_> {
    fn text(&self, groups: &str) -> String {
        match self {
            Note::ChangedHere { name } => {
                format!("The setting {name} of {groups} was changed here, and is not replaced.")
            }
            Note::Refused { name, why } => {
                format!("The setting {name} of {groups} is not copied: {}.", why.trim_end_matches('.'))
            }
            Note::Inherited { name, there, here } => format!(
                "The setting {name} of {groups} is {there} by the source's default, but {here} by the default here. \
                 To keep it, set it on the group."
            ),
        }
    }
}

struct Group<'a, 'r> {
    image: &'a MetadataImage,
    link: &'a str,
    id: &'a str,
    found: &'a SourceGroup,
    /// What the link has last copied.
    copied: Values<'a>,
    records: &'r mut Vec<MetadataRecord>,
    notes: Vec<Note<'a>>,
}

impl<'a> Group<'a, '_> {
    fn resource(&self) -> ConfigResource {
        ConfigResource::Group(self.id.to_owned())
    }

    fn item(&self, name: &str, value: &str) -> Copied {
        Copied::GroupSetting { group: self.id.to_owned(), name: name.to_owned(), value: value.to_owned() }
    }

    fn follow(&mut self) {
        let edits = self.edits();
        self.note_inherited();

        // Some settings are valid only together, such as a heartbeat interval and a session timeout.
        if edits.is_empty() || self.apply(&edits).is_ok() {
            return;
        }
        for (name, value) in edits {
            match self.apply(&Edits::from([(name, value)])) {
                // The next one is checked against the result, in the next decision.
                Ok(true) => return,
                Ok(false) => {}
                Err(why) => self.notes.push(Note::Refused { name, why }),
            }
        }
    }

    /// What differs from the source, except for the settings that were changed here.
    fn edits(&mut self) -> Edits<'a> {
        let found = self.found;
        let own = found.settings.iter().filter(|setting| setting.is_own);
        let wanted: Values<'a> = own.map(|setting| (setting.name.as_str(), setting.value.as_str())).collect();
        let current = self.image.config(&self.resource());

        let mut edits = Edits::new();
        for name in wanted.keys().chain(self.copied.keys()).copied().collect::<BTreeSet<&str>>() {
            let here = current.and_then(|settings| settings.get(name)).map(String::as_str);
            let (there, copied) = (wanted.get(name).copied(), self.copied.get(name).copied());
            match (there, copied) {
                _ if here == copied && here == there => {}
                _ if here == copied => _ = edits.insert(name, there.map(str::to_owned)),
                (None, Some(copied)) => self.records.push(self.item(name, copied).tombstone(self.link)),
                _ if here == there => {}
                _ => self.notes.push(Note::ChangedHere { name }),
            }
        }
        edits
    }

    /// Returns whether there are records for these edits. A value may differ only in how it is written.
    fn apply(&mut self, edits: &Edits<'_>) -> Result<bool, String> {
        let changes = copy_settings(self.image, &self.resource(), edits).map_err(|e| e.message)?;
        for change in &changes {
            let MetadataRecord::Config { name, value, .. } = change else { continue };
            let forgotten =
                self.copied.get(name.as_str()).map(|old| self.item(name, old).tombstone(self.link));
            let copied = value.as_ref().map(|value| self.item(name, value).record(self.link));
            self.records.extend(forgotten.into_iter().chain(copied));
        }

        let has_changes = !changes.is_empty();
        self.records.extend(changes);
        Ok(has_changes)
    }

    /// Notes the defaults that differ, as far as they apply to this type of group.
    fn note_inherited(&mut self) {
        let (found, current) = (self.found, self.image.config(&self.resource()));
        let Some(prefix) = found.group_type.and_then(GroupType::settings_prefix) else { return };
        let inherited = found.settings.iter().filter(|setting| {
            !setting.is_own
                && setting.name.starts_with(prefix)
                && current.is_none_or(|own| !own.contains_key(&setting.name))
        });

        let defaults = describe_group(self.image, self.id);
        for setting in inherited {
            let here = defaults
                .iter()
                .find(|entry| entry.name == setting.name)
                .and_then(|entry| entry.value.clone());
            if let Some(here) = here.filter(|here| *here != setting.value) {
                self.notes.push(Note::Inherited { name: &setting.name, there: &setting.value, here });
            }
        }
    }
}
