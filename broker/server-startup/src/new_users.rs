//! Users that are stored in a data directory until the broker's next start. This is how the first user gets into a
//! cluster to which nobody can connect yet.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_controller::BrokerRequest;
use chronik_logic_controller::security::users::Change;

/// One line of JSON for each change.
const FILE: &str = "new-users";

/// Appends changes of users to the file.
///
/// # Errors
/// If a change is invalid, or cannot be written.
pub fn add(data_dir: &Path, changes: &[Change]) -> Result<()> {
    let mut lines = String::new();
    for change in changes {
        change.check()?;
        lines += &(serde_json::to_string(change)? + "\n");
    }

    let write = || {
        chronik_store_disk::directory::durable::create_dir(data_dir)?;
        let mut file = File::options().append(true).create(true).mode(0o600).open(data_dir.join(FILE))?;
        file.write_all(lines.as_bytes())?;
        file.sync_all()?;
        chronik_store_disk::directory::durable::sync_dir(data_dir)
    };
    write().with_context(|| format!("cannot write to {}", data_dir.display()))
}

/// Applies the changes in the file to the metadata, and removes the file.
///
/// # Errors
/// If the file cannot be read, or the controller refuses the changes.
pub async fn apply(data_dir: &Path, metadata: &MetadataStore, seeds: &[String]) -> Result<()> {
    apply_file(data_dir, metadata, seeds).await.with_context(|| {
        format!(
            "cannot set the passwords of the users in {} (remove the file to start without them)",
            data_dir.join(FILE).display()
        )
    })
}

async fn apply_file(data_dir: &Path, metadata: &MetadataStore, seeds: &[String]) -> Result<()> {
    let path = data_dir.join(FILE);
    let text = match fs::read_to_string(&path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        text => text?,
    };
    let changes: Vec<Change> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;

    let mut users: Vec<String> = changes.iter().map(|change| change.user.clone()).collect();
    users.dedup();
    metadata.request_with_retries(&BrokerRequest::SetUsers(changes), seeds).await?;

    // If the file came back after a crash, it would undo later changes of these passwords.
    fs::remove_file(&path)?;
    File::open(data_dir)?.sync_all()?;
    tracing::info!("set the passwords of {users:?}");
    Ok(())
}
