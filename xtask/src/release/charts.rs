//! Packages the charts, with the images of the release as their defaults.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::{VERSION, stdout_of};
use crate::charts::{CHARTS, readme, text_of};
use crate::images::Names;

/// Where the values name an image: chart, key, image.
const DEFAULTS: [(&str, &str, &str); 3] = [
    ("chronik-operator", "image", "operator"),
    ("chronik-operator", "brokerImage", "broker"),
    ("chronik-cluster", "image", "broker"),
];

pub fn package(root: &Path, helm: &Path, images: &BTreeMap<&str, Names>, out: &Path) -> Result<()> {
    let copy = copy(root, |image| images.get(image).map(|names| (&*names.repository, &*names.chart_tag)))?;
    let mut helm = Command::new(helm);
    helm.args(["package", "--version", VERSION, "--app-version", VERSION, "--destination"]).arg(out);
    stdout_of(helm.args(CHARTS.map(|chart| copy.path().join("charts").join(chart)))).map(drop)
}

/// A directory with `charts/` as it is released. `name_of` gives the repository and the tag of an image.
fn copy<'a>(root: &Path, name_of: impl Fn(&str) -> Option<(&'a str, &'a str)>) -> Result<tempfile::TempDir> {
    let copy = tempfile::tempdir()?;
    stdout_of(Command::new("cp").arg("-RL").arg(root.join("charts")).arg(copy.path()))?;
    for (chart, key, image) in DEFAULTS {
        let Some((repository, tag)) = name_of(image) else { continue };
        // Without a registry, a cluster from the chart follows the operator's image.
        if chart == "chronik-cluster" && repository.starts_with("localhost/chronik-") {
            continue;
        }
        let directory = copy.path().join("charts").join(chart);
        let values = directory.join("values.yaml");
        std::fs::write(&values, with_image(&text_of(&values)?, key, repository, tag)?)?;
        std::fs::write(directory.join("README.md"), readme(copy.path(), chart)?)?;
    }
    Ok(copy)
}

/// Replaces lines, because a YAML library would drop the comments that `helm show values` prints.
fn with_image(values: &str, key: &str, repository: &str, tag: &str) -> Result<String> {
    let mut lines: Vec<String> = values.lines().map(str::to_owned).collect();
    let below = lines.iter_mut().skip_while(|line| line.strip_suffix(':') != Some(key)).skip(1);
    let mut replaced = 0;
    for line in below.take_while(|line| line.starts_with(' ')) {
        for (field, value) in [("  repository:", repository), ("  tag:", tag)] {
            if line.starts_with(field) {
                *line = format!("{field} \"{value}\"");
                replaced += 1;
            }
        }
    }
    ensure!(replaced == 2, "values.yaml lacks {key}.repository or {key}.tag");
    Ok(lines.join("\n") + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_default_images_are_in_the_registry() {
        let name_of = |image: &str| Some((&*format!("example.com/x/chronik-{image}").leak(), "1@sha256:a"));
        let copy = copy(&crate::root().unwrap(), name_of).unwrap();
        for (chart, key, image) in DEFAULTS {
            let text = text_of(&copy.path().join("charts").join(chart).join("values.yaml")).unwrap();
            let values: serde_json::Value = serde_yaml::from_str(&text).unwrap();
            assert_eq!(values[key]["repository"], format!("example.com/x/chronik-{image}"));
            assert_eq!(values[key]["tag"], "1@sha256:a");
            assert!(!values.to_string().contains("localhost/"), "{values}");
        }
        assert!(with_image("image:\n  tag: a\nother:\n  repository: b\n", "image", "c", "d").is_err());
    }
}
