//! `cargo xtask charts`: generates the tables of values in the READMEs of the charts.
//!
//! With `--check` it compares the READMEs with `values.yaml`, `values.yaml` with its schema, and every metric in charts
//! and documents with those that the programs export. It also renders the templates, with Helm.

mod metrics;
mod openshift;
mod values;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use chronik_rig::conda::HELM;

/// Generate the tables in the READMEs of the charts, or check charts and documents.
#[derive(clap::Args)]
pub struct Args {
    /// Only check, and fail if anything is inconsistent
    #[arg(long)]
    check: bool,
    /// With --check: a file with the /metrics of a broker, which must contain every metric that the charts use
    #[arg(long, value_name = "FILE", requires = "check")]
    live_broker: Option<PathBuf>,
    /// With --check: the same for the operator
    #[arg(long, value_name = "FILE", requires = "check")]
    live_operator: Option<PathBuf>,
}

pub const CHARTS: [&str; 2] = ["chronik-operator", "chronik-cluster"];
const BEGIN: &str = "<!-- This table is generated from values.yaml by `cargo xtask charts`. -->\n";
const END: &str = "<!-- End of the table. -->\n";

/// The `/metrics` of running programs, if given.
#[derive(Default)]
pub struct Live {
    pub broker: Option<String>,
    pub operator: Option<String>,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let read = |file: &Option<PathBuf>| -> Result<Option<String>> {
        let Some(file) = file else { return Ok(None) };
        Ok(Some(std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?))
    };
    if args.check {
        return check(root, &Live { broker: read(&args.live_broker)?, operator: read(&args.live_operator)? });
    }
    for chart in CHARTS {
        let file = root.join("charts").join(chart).join("README.md");
        std::fs::write(&file, readme(root, chart)?)
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

/// Fails with a list of everything that is inconsistent.
pub fn check(root: &Path, live: &Live) -> Result<()> {
    let mut wrong = Vec::new();
    // The tests on Kubernetes only ask about the metrics of their programs, and need not wait for Helm.
    if live.broker.is_none() && live.operator.is_none() {
        let helm = HELM.program(root)?;
        for chart in CHARTS {
            let found = openshift::check(root, &helm, chart)?;
            wrong.extend(found.map(|what| format!("charts/{chart}: {what}")));
        }
    }
    for chart in CHARTS {
        let directory = root.join("charts").join(chart);
        if text_of(&directory.join("README.md"))? != readme(root, chart)? {
            wrong.push(format!(
                "charts/{chart}/README.md is stale: run `cargo xtask charts` and commit the result"
            ));
        }
        let values = text_of(&directory.join("values.yaml"))?;
        let schema = text_of(&directory.join("values.schema.json"))?;
        let found = values::against_schema(&values, &schema)?;
        wrong.extend(found.into_iter().map(|what| format!("charts/{chart}/values.schema.json: {what}")));
    }
    let (named, found) = metrics::check(root, live)?;
    wrong.extend(found);
    wrong.sort();
    wrong.dedup();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    println!("the tables, values and schemas of the charts and {named} metrics are consistent");
    Ok(())
}

/// The README with an up-to-date table.
pub fn readme(root: &Path, chart: &str) -> Result<String> {
    let directory = root.join("charts").join(chart);
    let text = text_of(&directory.join("README.md"))?;
    let table = values::table(&text_of(&directory.join("values.yaml"))?)
        .with_context(|| format!("charts/{chart}/values.yaml"))?;
    let marks = || format!("charts/{chart}/README.md has no markers for the table");
    let (before, rest) = text.split_once(BEGIN).with_context(marks)?;
    let (_, after) = rest.split_once(END).with_context(marks)?;
    Ok(format!("{before}{BEGIN}{table}{END}{after}"))
}

pub fn text_of(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}
