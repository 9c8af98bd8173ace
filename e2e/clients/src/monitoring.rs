//! `cargo xtask alerts` and `cargo xtask page`: test the alerts with Prometheus, and the status page with Chromium.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::conda::HELM;
use chronik_rig::process::Run;
use chronik_rig::workspace::{build, target_dir};

use crate::cluster::Cluster;
use chronik_rig::place::Place;

/// The tests themselves.
const SOURCES: &str = "e2e/clients/monitoring";
/// Neither has dependencies, so these versions fix all that is installed.
const NODE_PACKAGES: [&str; 2] = ["playwright-core@1.66.1", "kafkajs@2.2.4"];
const LIMIT: Duration = Duration::from_secs(300);

/// Options of `cargo xtask alerts`.
#[derive(clap::Args)]
pub struct AlertsArgs {
    /// The Helm program [default: from PATH, or downloaded]
    #[arg(long, value_name = "PROGRAM")]
    helm: Option<PathBuf>,
}

/// Options of `cargo xtask page`.
#[derive(clap::Args)]
pub struct PageArgs {
    #[command(flatten)]
    place: Place,
    /// The browser: a path, or a name in PATH
    #[arg(long, value_name = "PROGRAM", default_value = "chromium")]
    chromium: String,
    /// Where to save the screenshot; the README shows docs/start/status-page.png [default: in target/page]
    #[arg(long, value_name = "FILE")]
    screenshot: Option<PathBuf>,
}

/// Renders the chart's alerts as a rule file of Prometheus, and runs their tests.
///
/// # Errors
/// When Helm or promtool is missing, or a test fails.
pub fn alerts(root: &Path, args: &AlertsArgs) -> Result<()> {
    let dir = target_dir(root).join("alerts");
    fs::create_dir_all(&dir)?;
    let helm = args.helm.clone().map_or_else(|| HELM.program(root), Ok)?;
    let helm = Run::new(helm).args(["template", "chronik"]).args([root.join("charts/chronik-operator")]);
    let only =
        ["--set", "metrics.prometheusRule.enabled=true", "--show-only", "templates/prometheusrule.yaml"];
    let rendered =
        helm.args(only).output().context("cannot render the chart; --helm names the Helm program")?;
    let object: serde_yaml::Value = serde_yaml::from_slice(&rendered.stdout)?;
    fs::write(dir.join("rules.yaml"), serde_yaml::to_string(&object["spec"])?)?;
    fs::copy(root.join(SOURCES).join("alerts.yaml"), dir.join("tests.yaml"))?;
    Run::new("promtool").args(["test", "rules", "tests.yaml"]).dir(&dir).output()?;
    println!("the alerts in {} pass their tests", dir.join("rules.yaml").display());
    Ok(())
}

/// Opens the status page of a new cluster for each scenario of `page.js`.
///
/// # Errors
/// When something cannot be built, installed or started, or the page does not show what it should.
pub fn page(root: &Path, args: &PageArgs) -> Result<()> {
    let target = target_dir(root);
    let program = args.place.program(|| build(root, "chronik"))?;
    let installed = target.join("page");
    let dir = args.place.run_dir(&installed)?;
    let install = ["install", "--no-audit", "--no-fund", "--no-save", "--ignore-scripts", "--prefix"];
    Run::new("npm").args(install).args([&installed]).args(NODE_PACKAGES).limit(LIMIT).output()?;
    let screenshot = args.screenshot.clone().unwrap_or_else(|| installed.join("status-page.png"));
    let token = dir.join("token.txt");
    fs::write(&token, "secret\n")?;
    for (scenario, setting) in [
        // A move has to last until it was seen.
        ("contents", "chronik.reassignment.bytes.per.second=20000".to_string()),
        ("lag", "group.initial.rebalance.delay.ms=1000".to_string()),
        ("large", "chronik.partitions.per.broker.max=10000".to_string()),
        ("outage", "chronik.partitions.per.broker.max=2000".to_string()),
        ("token", format!("chronik.admin.token.file={}", token.display())),
    ] {
        let data = dir.join(scenario);
        let cluster = Cluster::start(&program, &data, &[&args.place.set[..], &[setting]].concat())?;
        let test = Run::new("node")
            .args([root.join(SOURCES).join("page.js")])
            .args([scenario, &cluster.brokers.bootstrap, &args.chromium])
            .args([&program, &data, &screenshot])
            .env("NODE_PATH", &installed.join("node_modules").to_string_lossy());
        let result = test.limit(LIMIT).output();
        cluster.brokers.stop()?;
        print!("{}", result?.text());
    }
    println!("the screenshots are {} and those beside it", screenshot.display());
    Ok(fs::remove_dir_all(dir)?)
}
