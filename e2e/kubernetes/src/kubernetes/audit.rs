//! The API server's audit log, which lists the operator's reads one by one.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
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
    start: usize,
}

impl Kubernetes {
    /// Writes the audit policy, and returns its file.
    pub(super) fn write_audit_policy(&self) -> Result<PathBuf> {
        let rules = json!([
            // The Lease is renewed by the clock, whatever else the operator does.
            {"level": "None", "resources": [{"group": "coordination.k8s.io"}]},
            // Only the operator uses a ServiceAccount.
            {"level": "Metadata", "userGroups": ["system:serviceaccounts"], "verbs": ["get", "list"]},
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
        let start = whole_lines(&file)?.len();
        Ok(AuditLog { file, start })
    }
}

impl AuditLog {
    /// The URIs of the reads so far, in the order of their arrival.
    pub fn reads(&self) -> Result<Vec<String>> {
        let text = whole_lines(&self.file)?;
        let new = text.get(self.start..).context("the audit log was rotated")?;
        new.lines().map(|line| Ok(serde_json::from_str::<Event>(line)?.uri)).collect()
    }
}

/// Leaves out a line that the API server is still writing.
fn whole_lines(file: &Path) -> Result<String> {
    let mut text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
    Ok(text)
}
