//! What a restore would undo: the deletions that are pending in its backup, and the changes from there to the newest backup.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::Result;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};
use chronik_logic_data::tier::Backup;
use chronik_store_tier::Store;
use chronik_task_tier::backup_at;

use crate::cli::note;

pub async fn print_undone(store: &Store, backup: &Backup, out: &mut impl Write) -> Result<()> {
    let restored = backup.image()?;
    let read_newest = async { anyhow::Ok(backup_at(store, restored.cluster_id(), None).await?.0.image()?) };
    let newest = read_newest.await.unwrap_or_else(|e| {
        note(format_args!("later changes are not shown, since the newest backup cannot be read: {e}"));
        restored.clone()
    });

    let changes = [undone_in_topics(&restored, &newest), undone_in_access(&restored, &newest)];
    if changes.iter().any(|lines| !lines.is_empty()) {
        writeln!(out, "\nA restore undoes:")?;
    }
    for line in changes.iter().flatten() {
        writeln!(out, "- {}", line.escape_debug())?;
    }
    Ok(())
}

fn undone_in_topics(restored: &MetadataImage, newest: &MetadataImage) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for topic in newest.topics().filter(|topic| !topic.is_internal) {
        if restored.topic_by_id(topic.id).is_none() {
            lines.insert(format!("the creation of topic {}", topic.name));
        }
    }

    for topic in restored.topics().filter(|topic| !topic.is_internal) {
        let name = &topic.name;
        if newest.topic_by_id(topic.id).is_none() {
            lines.insert(format!("the deletion of topic {name}"));
            continue;
        }
        let has_deleted_records = restored.tier().states_of(topic.id).any(|(id, state)| {
            let later = newest.tier().states.get(id).unwrap_or(state);
            state.start < later.first_offset().min(state.end())
        });
        if has_deleted_records {
            lines.insert(format!("the deletion of records in topic {name}"));
        }
        for setting in changed_settings(restored, newest, &ConfigResource::Topic(name.to_string())) {
            lines.insert(format!("the change of {setting} in topic {name}"));
        }
    }

    for setting in changed_settings(restored, newest, &ConfigResource::BrokerDefault) {
        lines.insert(format!("the change of {setting} in the cluster"));
    }
    lines
}

/// Only the names, since values may be secret.
fn changed_settings<'a>(
    restored: &'a MetadataImage,
    newest: &'a MetadataImage,
    resource: &ConfigResource,
) -> Vec<&'a String> {
    let [before, after] =
        [restored, newest].map(|image| image.config(resource).into_iter().flatten().collect::<BTreeSet<_>>());
    before.symmetric_difference(&after).map(|(name, _)| *name).collect()
}

fn undone_in_access(restored: &MetadataImage, newest: &MetadataImage) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let mut acls_before = BTreeSet::new();
    let mut acls_after = BTreeSet::new();
    for (image, acls) in [(restored, &mut acls_before), (newest, &mut acls_after)] {
        for record in image.to_records() {
            match record {
                MetadataRecord::Acl { acl, .. } => _ = acls.insert(acl),
                MetadataRecord::ScramCredential { user, mechanism, .. } => {
                    let change = match [restored, newest].map(|image| image.users().get(&user, mechanism)) {
                        [before, after] if before == after => continue,
                        [None, _] => "creation",
                        [_, None] => "deletion",
                        _ => "change",
                    };
                    lines.insert(format!("the {change} of the password of {user}"));
                }
                _ => {}
            }
        }
    }

    for acl in acls_before.symmetric_difference(&acls_after) {
        let change = if acls_after.contains(acl) { "creation" } else { "deletion" };
        lines.insert(format!("the {change} of ACLs of {}", acl.principal));
    }
    lines
}
