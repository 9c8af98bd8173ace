//! The API server's audit log, which lists the operator's requests one by one.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;

use super::Kubernetes;

/// A line of the log.
#[derive(Deserialize)]
struct Event {
    #[serde(rename = "requestURI")]
    uri: String,
}

/// The part of the audit log that is written after it was opened.
pub struct AuditLog {
    file: PathBuf,
    /// Where its first line begins.
    start: u64,
}

impl Kubernetes {
    /// Writes the audit policy, and returns its file.
    pub(super) fn write_audit_policy(&self) -> Result<PathBuf> {
        let rules = json!([
            // The Lease and the watches are renewed by the clock, whatever else the operator does.
            {"level": "None", "resources": [{"group": "coordination.k8s.io"}]},
            {"level": "None", "verbs": ["watch"]},
            // The status quotes the scheduler, whose message changes at any time while nodes are added.
            {"level": "None", "resources": [{"group": "chronik.io", "resources": ["chronikclusters/status"]}]},
            // Only the operator uses a ServiceAccount.
            {"level": "Metadata", "userGroups": ["system:serviceaccounts"]},
        ]);
        // A request is logged only when it arrives, so that it comes before all that are sent after its response.
        let later_stages = ["ResponseStarted", "ResponseComplete", "Panic"];
        let policy = json!({
            "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": later_stages, "rules": rules,
        });

        let file = self.run.join("audit-policy.json");
        std::fs::write(&file, policy.to_string())?;
        Ok(file)
    }

    pub(super) fn audit_file(&self) -> PathBuf {
        self.logs().join("audit.log")
    }

    /// Opens the audit log at its end.
    pub fn audit_log(&self) -> Result<AuditLog> {
        let file = self.audit_file();
        let start = whole_lines(&file, 0)?.len() as u64;
        Ok(AuditLog { file, start })
    }
}

impl AuditLog {
    /// The URIs of the requests so far, in the order of their arrival.
    pub fn requests(&self) -> Result<Vec<String>> {
        let text = whole_lines(&self.file, self.start)?;
        text.lines().map(|line| Ok(serde_json::from_str::<Event>(line)?.uri)).collect()
    }
}

/// Reads from the byte `start` on. Leaves out a line that the API server is still writing.
fn whole_lines(path: &Path, start: u64) -> Result<String> {
    let mut file = File::open(path).with_context(|| path.display().to_string())?;
    ensure!(file.metadata()?.len() >= start, "the audit log was rotated");
    file.seek(SeekFrom::Start(start))?;

    let mut text = String::new();
    file.read_to_string(&mut text)?;
    text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
    Ok(text)
}
