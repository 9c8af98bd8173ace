//! Renders the charts as Helm does on OpenShift.

use std::path::Path;

use anyhow::Result;
use chronik_rig::process::Run;

/// Returns what OpenShift would reject in a chart.
pub fn check(root: &Path, helm: &Path, name: &str) -> Result<Option<&'static str>> {
    let template = Run::new(helm).args(["template", "chronik"]).args([root.join("charts").join(name)]);
    let rendered = template.args(["--api-versions", "security.openshift.io/v1"]).output()?.text();
    Ok(rendered
        .contains("runAsUser: 10001")
        .then_some("a pod names its user on OpenShift, which rejects that"))
}
