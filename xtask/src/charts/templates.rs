//! Renders the charts as Helm does in an upgrade with `--reuse-values`, and on OpenShift.
//!
//! That option replaces a chart's `values.yaml` with the one of the installed version. Only the values in `first/` are
//! always there. Any other must have the same effect when it is absent as when it has its default.

use std::path::{Path, PathBuf};

use anyhow::Result;
use chronik_rig::process::Run;
use serde_json::{Map, Value, json};

use super::text_of;

/// Returns all problems of a chart.
pub fn check(root: &Path, helm: &Path, name: &str) -> Result<Vec<String>> {
    let work = tempfile::tempdir()?;
    Run::new("cp").args(["-RL"]).args([root.join("charts").join(name), work.path().to_owned()]).output()?;
    let chart = Chart { helm, directory: work.path().join(name) };
    // Helm would spend half of its time on this CRD. The others go through the same template.
    let _ = std::fs::remove_file(chart.directory.join("files/crds/chronikclusters.chronik.io.yaml"));
    let read = |file: PathBuf| -> Result<Value> { Ok(serde_yaml::from_str(&text_of(&file)?)?) };
    let defaults = read(chart.directory.join("values.yaml"))?;
    let first = read(root.join(format!("xtask/src/charts/first/{name}.yaml")))?;

    let mut wrong = Vec::new();
    if let Err(error) = chart.render(&first, &[]) {
        wrong.push(format!("the values of the first version are rejected: {error:#}"));
    }
    let on_openshift = chart.render(&defaults, &["--api-versions", "security.openshift.io/v1"])?;
    if on_openshift.contains("runAsUser: 10001") {
        wrong.push("a pod names its user on OpenShift, which rejects that".to_owned());
    }
    for values in variants(&defaults) {
        let expected = chart.render(&values, &[])?;
        let mut reused =
            [true, false].map(|keep_maps| without_new(&values, &defaults, &first, keep_maps)).to_vec();
        reused.dedup();
        for reused in reused {
            let problem = match chart.render(&reused, &[]) {
                Ok(found) => difference(&expected, &found),
                Err(error) => Some(format!("{error:#}")),
            };
            let rule = "for `helm upgrade --reuse-values`, a new value needs its default in the template";
            wrong.extend(problem.map(|what| format!("{rule}: {what}")));
        }
    }
    Ok(wrong)
}

/// A copy of a chart.
struct Chart<'a> {
    helm: &'a Path,
    directory: PathBuf,
}

impl Chart<'_> {
    /// Renders it with no other values than these.
    fn render(&self, values: &Value, options: &[&str]) -> Result<String> {
        std::fs::write(self.directory.join("values.yaml"), values.to_string())?;
        let template = Run::new(self.helm).args(["template", "chronik"]).args([&self.directory]);
        Ok(template.args(options).output()?.text())
    }
}

/// Values that together reach the optional parts of the templates: the defaults, each switch on, and filled lists.
fn variants(defaults: &Value) -> Vec<Value> {
    let with = |changes: &[(&str, Value)]| {
        let mut values = defaults.clone();
        for (pointer, new) in changes {
            if let Some(value) = values.pointer_mut(pointer) {
                *value = new.clone();
            }
        }
        values
    };
    let filled = [
        ("/watchNamespaces", json!(["shop"])),
        ("/extraPools", json!({"more": {"firstBrokerId": 10, "storage": {"size": "1Gi"}}})),
        ("/restart", json!({"requestedAt": "2026-01-01T00:00:00Z"})),
        ("/topics", json!({"orders": {"partitions": 3}})),
        ("/users", json!({"shop": {"userName": "shop"}})),
        ("/test/userSecret", json!("shop")),
    ];
    let switches = switches_off(defaults, "");
    let switched = switches.iter().map(|pointer| with(&[(pointer.as_str(), json!(true))]));
    [defaults.clone(), with(&filled)].into_iter().chain(switched).collect()
}

/// The JSON pointers of all values that are `false`.
fn switches_off(values: &Value, pointer: &str) -> Vec<String> {
    match values {
        Value::Bool(false) => vec![pointer.to_owned()],
        Value::Object(map) => {
            map.iter().flat_map(|(key, inner)| switches_off(inner, &format!("{pointer}/{key}"))).collect()
        }
        _ => Vec::new(),
    }
}

/// The map `values` without what has its default and is not in `first`. With `keep_maps`, the maps that this empties stay.
fn without_new(values: &Value, defaults: &Value, first: &Value, keep_maps: bool) -> Value {
    let has_keys = |value: &Value| value.as_object().is_some_and(|map| !map.is_empty());
    let mut kept = Map::new();
    for (key, value) in values.as_object().into_iter().flatten() {
        let is_old = first.get(key).is_some();
        if has_keys(&defaults[key]) {
            let inner = without_new(value, &defaults[key], &first[key], keep_maps);
            if is_old || keep_maps || has_keys(&inner) {
                kept.insert(key.clone(), inner);
            }
        } else if is_old || *value != defaults[key] {
            kept.insert(key.clone(), value.clone());
        }
    }
    Value::Object(kept)
}

/// The first line that differs.
fn difference(expected: &str, found: &str) -> Option<String> {
    let mut pairs = expected.lines().chain(["the end"]).zip(found.lines().chain(["the end"]));
    let (expected, found) = pairs.find(|(one, other)| one != other)?;
    Some(format!("`{}` becomes `{}`", expected.trim(), found.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_lacks_the_new_values_that_nobody_has_set() {
        let first = json!({"rule": {"on": false}, "topics": {}});
        let defaults = json!({"rule": {"on": false, "lag": 600}, "monitor": {"on": false, "every": "30s"}, "topics": {}, "users": {}});
        assert_eq!(without_new(&defaults, &defaults, &first, false), first);
        let emptied = json!({"rule": {"on": false}, "monitor": {}, "topics": {}});
        assert_eq!(without_new(&defaults, &defaults, &first, true), emptied);
        let reused = Vec::from_iter(
            variants(&defaults).iter().map(|values| without_new(values, &defaults, &first, false)),
        );
        assert_eq!(reused.len(), 4);
        assert_eq!(reused[1]["users"], json!({"shop": {"userName": "shop"}}));
        assert!(reused.contains(&json!({"rule": {"on": false}, "monitor": {"on": true}, "topics": {}})));
        assert!(reused.contains(&json!({"rule": {"on": true}, "topics": {}})));
    }

    #[test]
    fn the_first_line_that_differs_is_named() {
        assert_eq!(difference("a\nb", "a\nb"), None);
        assert_eq!(difference("a\n  x > 600\nb", "a\n  x > \nc").unwrap(), "`x > 600` becomes `x >`");
        assert_eq!(difference("a\nb", "a").unwrap(), "`b` becomes `the end`");
    }
}
