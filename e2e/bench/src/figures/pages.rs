//! Writes the figures into the pages. A *block* is the text between `<!-- figures: NAME -->` and `<!-- end -->`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use chronik_rig::workspace::target_dir;

use super::origin::Origin;
use super::sections::Section;
use super::store::{Finished, Store};
use super::{bars, headline, markdown};

const README: &str = "README.md";
const BENCHMARKS: &str = "docs/reference/benchmarks.md";
const PLOT: &str = "docs/reference/latency.svg";
const BARS: &str = "docs/reference/headline.svg";
/// All files of the manual that are written, below the root of the workspace.
pub const WRITTEN: [&str; 4] = [README, BENCHMARKS, PLOT, BARS];

const END: &str = "<!-- end -->";

/// Where the pages are read and written.
pub struct Pages {
    root: PathBuf,
    /// `None`: the manual itself is written.
    trial: Option<PathBuf>,
}

/// The text of both pages.
pub struct Texts {
    pub readme: String,
    pub benchmarks: String,
}

impl Pages {
    /// # Errors
    /// When a page lacks a block.
    pub fn of_manual(root: &Path) -> Result<Pages> {
        let pages = Pages { root: root.to_owned(), trial: None };
        pages.render(&Origin::default(), &BTreeMap::new())?;
        Ok(pages)
    }

    /// Pages that are written below `output`, under the same paths as in the workspace.
    ///
    /// # Errors
    /// When a page lacks a block, or `output` is the workspace or one of its source directories.
    pub fn of_trial(root: &Path, output: &Path) -> Result<Pages> {
        fs::create_dir_all(output)?;
        let output = output.canonicalize()?;
        let is_in_target = target_dir(root).canonicalize().is_ok_and(|target| output.starts_with(target));
        ensure!(
            is_in_target || !output.starts_with(root.canonicalize()?),
            "a trial does not write among the sources: choose another --output than {}",
            output.display()
        );
        Ok(Pages { trial: Some(output), ..Pages::of_manual(root)? })
    }

    /// Writes the pages and the charts. The manual is written only when all sections are finished, because a missing one
    /// would keep the figures of another run.
    pub fn write(&self, store: &Store) -> Result<()> {
        let sections = store.finished()?;
        let missing = Section::all().len() - sections.len();
        if self.trial.is_none() && missing > 0 {
            eprintln!("the manual stays as it is, because {missing} of its sections are not measured yet");
            return Ok(());
        }

        let texts = self.render(&store.origin, &sections)?;
        let output = self.trial.as_ref().unwrap_or(&self.root);
        fs::create_dir_all(output.join("docs/reference"))?;
        fs::write(output.join(README), texts.readme)?;
        fs::write(output.join(BENCHMARKS), texts.benchmarks)?;
        fs::write(output.join(BARS), bars::draw(&headline::all(&sections))?)?;
        if sections.contains_key(&Section::TailLatency) {
            fs::copy(store.plot(), output.join(PLOT)).context("cannot copy the plot")?;
        }
        println!("written to {}: {}", output.display(), WRITTEN.join(", "));
        Ok(())
    }

    pub fn render(&self, origin: &Origin, sections: &BTreeMap<Section, Finished>) -> Result<Texts> {
        let read = |path: &str| fs::read_to_string(self.root.join(path)).with_context(|| path.to_owned());
        let readme = fill(&read(README)?, "headline", &headline::block(origin, sections))?;

        let flushes_us: Vec<f64> = sections.values().map(|finished| finished.flush_us).collect();
        let mut benchmarks = fill(&read(BENCHMARKS)?, "origin", &markdown::origin(origin, &flushes_us))?;
        for section in Section::all() {
            let block = match sections.get(section) {
                Some(finished) => section_block(*section, finished),
                None => "Not measured.\n".to_owned(),
            };
            benchmarks = fill(&benchmarks, &section.to_string(), &block)?;
        }
        Ok(Texts { readme, benchmarks })
    }
}

fn section_block(section: Section, finished: &Finished) -> String {
    let mut parts: Vec<String> = finished.tables.iter().map(markdown::with_notes).collect();
    if section == Section::TailLatency {
        parts.push("![Produce latency by percentile, at both rates](latency.svg)\n".to_owned());
    }
    parts.join("\n")
}

/// Replaces the block with this name.
pub fn fill(page: &str, name: &str, block: &str) -> Result<String> {
    let begin = format!("<!-- figures: {name} -->");
    let (before, rest) = page.split_once(&begin).with_context(|| format!("a page lacks {begin}"))?;
    ensure!(!rest.contains(&begin), "a page has {begin} twice");

    // Without its own end, the block would swallow the prose up to the end of the next one.
    let ended = rest.split_once(END).filter(|(old, _)| !old.contains("<!-- figures:"));
    let (_, after) = ended.with_context(|| format!("{begin} lacks its {END}"))?;
    Ok(format!("{before}{begin}\n\n{block}\n{END}{after}"))
}
