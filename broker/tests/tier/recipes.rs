//! Follows the three recipes of the manual's page on backups, with their commands and settings.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::{await_recovery_point, expect_records, of_store, settings, start, write_to_tier};
use crate::common::cluster::Cluster;
use crate::logs::now_ms;

const PAGE: &str = include_str!("../../../docs/operate/backup.md");

/// The lines of the code blocks in a language.
fn blocks<'a>(text: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    let blocks = text.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language));
    blocks.flat_map(str::lines).map(str::trim).filter(|line| !line.is_empty())
}

/// The settings that the page's introduction asks for.
fn production_settings() -> Vec<&'static str> {
    blocks(PAGE.split("\n## ").next().unwrap(), "yaml").collect()
}

/// One section of the page.
struct Recipe {
    store: TempDir,
    text: String,
    commands: std::vec::IntoIter<String>,
}

impl Recipe {
    /// Starts production, which backs up two records. The recipe's time is just after that.
    async fn begin(heading: &str) -> Result<(Recipe, Cluster)> {
        let (store, production, mut client) = start(1, &production_settings().join("\n")).await?;
        write_to_tier(&mut client, 0..2, now_ms() - 1000).await?;
        let id = await_recovery_point(&store).await?;

        let section =
            PAGE.split("\n## ").find(|section| section.starts_with(heading)).context("no section")?;
        let text = section
            .replace("OLD_ID", &id)
            .replace("--topic orders", "--topic t")
            .replace("2026-12-27T09:00:00Z", &jiff::Timestamp::now().to_string());
        let commands: Vec<String> =
            blocks(&text, "sh").map(|line| line.replacen("chronik ", "", 1)).collect();
        Ok((Recipe { store, text, commands: commands.into_iter() }, production))
    }

    /// Runs the next command, which needs no broker, and expects these words in its output.
    fn on_store(&mut self, words: &str) -> Result<()> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("broker.yaml"), settings(self.store.path(), ""))?;
        let command = self.commands.next().context("no further command")?;
        let mut program = std::process::Command::new(crate::common::PROGRAM);
        let output = program.args(command.split(' ')).current_dir(&dir).output()?;
        ensure!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(words),
            "{output:?}"
        );
        Ok(())
    }

    /// The same for a command with the address of the `old` or the `new` cluster.
    async fn on(&mut self, host: &str, cluster: &Cluster, words: &str) -> Result<()> {
        let line = self.commands.next().context("no further command")?;
        let command = line.strip_suffix(&format!(" -b {host}:9092")).context("another address")?;
        cluster.expect(command, words).await.map(drop)
    }

    /// Starts one broker with the recipe's settings.
    fn restore(&self) -> Result<Cluster> {
        let lines = production_settings().into_iter().chain(blocks(&self.text, "yaml"));
        let mut values: BTreeMap<&str, &str> = lines.filter_map(|line| line.split_once(": ")).collect();
        values.remove("chronik.expected.brokers");
        let lines: Vec<String> = values.iter().map(|(name, value)| format!("{name}: {value}")).collect();
        Cluster::new(1, &settings(self.store.path(), &lines.join("\n")))
    }

    async fn finish(&mut self, cluster: &Cluster) -> Result<()> {
        ensure!(self.commands.next().is_none(), "a command was not run");
        expect_records(&mut cluster.client().await?, "t", 0..2).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_is_lost() -> Result<()> {
    let (mut recipe, production) = Recipe::begin("The cluster is lost").await?;
    drop(production);
    recipe.on_store("production")?;
    recipe.on_store("All objects are intact")?;

    let new = recipe.restore()?;
    recipe.on("new", &new, "").await?;
    new.expect("tier status", "is adopted").await?;
    recipe.finish(&new).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_is_undone() -> Result<()> {
    let (mut recipe, production) = Recipe::begin("Undo a mistake").await?;
    production.client().await?.delete_records("t", 0, 2).await?;
    await_recovery_point(&recipe.store).await?;
    recipe.on("old", &production, "chronik.tier.grace.period.ms").await?;
    recipe.on("old", &production, "").await?;
    recipe.on_store("  1       2\n")?;
    recipe.on_store("  1           2  ")?;

    let new = recipe.restore()?;
    recipe.on("new", &new, "Its objects are copied").await?;
    recipe.on("new", &new, "now apply to the restored records").await?;

    let pipe = blocks(&recipe.text, "console").skip_while(|line| !line.starts_with("$ chronik consume"));
    let mut copied = String::new();
    for (line, cluster) in pipe.zip([&new, &production]) {
        let command = line.split_once("chronik ").and_then(|(_, rest)| rest.split(" -b ").next());
        copied = cluster.shell.output(
            &command.context(line.to_owned())?.replace("orders", "t").replace("1000", "2"),
            copied.as_bytes(),
        )?;
    }
    let values = [&new, &production].map(|cluster| cluster.shell.output("consume t", b"").ok());
    ensure!(values[0].as_ref().is_some_and(|text| text.len() > 2) && values[0] == values[1], "{values:?}");
    recipe.finish(&new).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_leaves_production_whole() -> Result<()> {
    let (mut recipe, production) = Recipe::begin("A drill").await?;
    let drill = recipe.restore()?;
    recipe.on("new", &drill, "\nt ").await?;
    recipe.finish(&drill).await?;

    drill.expect("tier status", "Recovery point: 2").await?;
    drop(drill);
    let clusters = of_store(&recipe.store, "clusters")?;
    let row = clusters.lines().find(|row| row.ends_with("drill")).context("no drill")?;
    std::fs::remove_dir_all(recipe.store.path().join(row.split(' ').next().unwrap()))?;
    recipe.finish(&production).await
}
