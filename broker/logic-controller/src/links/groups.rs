//! Makes the settings of groups follow the source of a link. A value that was set or removed here wins.

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_data::link::status::some_of;
use chronik_logic_data::link::{Source, SourceGroup};
use chronik_logic_data::metadata::link::Copied;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};

use super::group_notes::{Note, differing_defaults};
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
    let mut copied = copied_values(image, link);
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

/// What the link has last copied, by group.
fn copied_values<'a>(image: &'a MetadataImage, link: &'a str) -> BTreeMap<&'a str, Values<'a>> {
    let mut copied: BTreeMap<&str, Values<'_>> = BTreeMap::new();
    for item in image.links().copied_by(link) {
        if let Copied::GroupSetting { group, name, value } = item {
            copied.entry(group).or_default().insert(name, value);
        }
    }
    copied
}

/// What to do about one setting.
enum Step<'a> {
    Nothing,
    /// Give it the source's value, or remove it.
    Copy(Option<&'a str>),
    /// It was changed here, and the source has removed it. Forget that the link has copied this value.
    Forget(&'a str),
    /// It was changed here, to another value than the source's.
    KeepDifferent,
}

/// Compares a setting's value here with that on the source, and with what the link has last copied.
fn step_for<'a>(here: Option<&str>, on_source: Option<&'a str>, copied: Option<&'a str>) -> Step<'a> {
    let is_changed_here = here != copied;
    if !is_changed_here {
        return if here == on_source { Step::Nothing } else { Step::Copy(on_source) };
    }

    match (on_source, copied) {
        (None, Some(copied)) => Step::Forget(copied),
        _ if here == on_source => Step::Nothing,
        _ => Step::KeepDifferent,
    }
}

/// One group while its settings are compared.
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
        self.notes.extend(differing_defaults(self.image, self.id, self.found));

        // Some settings are valid only together, such as a heartbeat interval and a session timeout.
        if !edits.is_empty() && self.apply(&edits).is_err() {
            self.apply_first_valid(edits);
        }
    }

    fn apply_first_valid(&mut self, edits: Edits<'a>) {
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
        let on_source: Values<'a> =
            own.map(|setting| (setting.name.as_str(), setting.value.as_str())).collect();
        let current = self.image.config(&self.resource());
        let names: BTreeSet<&str> = on_source.keys().chain(self.copied.keys()).copied().collect();

        let mut edits = Edits::new();
        for name in names {
            let here = current.and_then(|settings| settings.get(name)).map(String::as_str);
            match step_for(here, on_source.get(name).copied(), self.copied.get(name).copied()) {
                Step::Nothing => {}
                Step::Copy(value) => _ = edits.insert(name, value.map(str::to_owned)),
                Step::Forget(copied) => self.records.push(self.item(name, copied).tombstone(self.link)),
                Step::KeepDifferent => self.notes.push(Note::ChangedHere { name }),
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
}
