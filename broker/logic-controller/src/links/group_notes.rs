//! Says where the settings of a group stay different from those on the source of a link.

use chronik_logic_data::group_type::GroupType;
use chronik_logic_data::link::SourceGroup;
use chronik_logic_data::metadata::config::describe_group;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage};

/// Why a setting stays different.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Note<'a> {
    ChangedHere { name: &'a str },
    Refused { name: &'a str, why: String },
    Inherited { name: &'a str, there: &'a str, here: String },
}

impl Note<'_> {
    pub fn text(&self, groups: &str) -> String {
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

/// The settings that the group inherits on both sides, with different values, as far as they apply to its type.
pub fn differing_defaults<'a>(image: &MetadataImage, id: &str, found: &'a SourceGroup) -> Vec<Note<'a>> {
    let Some(prefix) = found.group_type.and_then(GroupType::settings_prefix) else { return Vec::new() };
    let set_here = image.config(&ConfigResource::Group(id.to_owned()));
    let described = describe_group(image, id);

    let mut notes = Vec::new();
    for setting in &found.settings {
        let is_set = setting.is_own || set_here.is_some_and(|settings| settings.contains_key(&setting.name));
        if is_set || !setting.name.starts_with(prefix) {
            continue;
        }

        let entry = described.iter().find(|entry| entry.name == setting.name);
        if let Some(here) = entry.and_then(|entry| entry.value.clone())
            && here != setting.value
        {
            notes.push(Note::Inherited { name: &setting.name, there: &setting.value, here });
        }
    }
    notes
}
