//! The finished sections, as JSON files in a directory for each origin.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::origin::{Origin, checksum};
use super::sections::Section;
use super::table::Table;

/// The result of a section.
#[derive(Debug, Serialize, Deserialize)]
pub struct Finished {
    /// The median time of a bare flush before the section, in microseconds.
    pub flush_us: f64,
    pub tables: Vec<Table>,
}

/// The content of a file.
#[derive(Serialize, Deserialize)]
struct Stored {
    origin: Origin,
    finished: Finished,
}

pub struct Store {
    pub origin: Origin,
    dir: PathBuf,
}

impl Store {
    /// Opens the directory of this origin below `home`. It is empty unless an earlier run had the same origin.
    pub fn open(home: &Path, origin: Origin) -> Result<Store> {
        let dir =
            home.join(format!("{}-{:016x}", origin.checkout.commit, checksum(&serde_json::to_vec(&origin)?)));
        fs::create_dir_all(&dir)?;
        eprintln!("the results are kept in {}", dir.display());
        Ok(Store { origin, dir })
    }

    pub fn file(&self, section: Section) -> PathBuf {
        self.dir.join(format!("{section}.json"))
    }

    /// Where the section with the tail latency draws its plot.
    pub fn plot(&self) -> PathBuf {
        self.dir.join("latency.svg")
    }

    pub fn save(&self, section: Section, finished: Finished) -> Result<()> {
        // An interrupted run must not leave half a file.
        let partial = self.dir.join("partial");
        fs::write(&partial, serde_json::to_vec_pretty(&Stored { origin: self.origin.clone(), finished })?)?;
        Ok(fs::rename(partial, self.file(section))?)
    }

    /// # Errors
    /// When a file cannot be read, or has been copied here from a run with another origin.
    pub fn finished(&self) -> Result<BTreeMap<Section, Finished>> {
        let mut all = BTreeMap::new();
        for &section in Section::all() {
            let file = self.file(section);
            if !file.exists() {
                continue;
            }
            let stored: Stored =
                serde_json::from_slice(&fs::read(&file)?).with_context(|| file.display().to_string())?;
            ensure!(
                stored.origin == self.origin,
                "{} is from another commit, program or machine; delete it",
                file.display()
            );
            all.insert(section, stored.finished);
        }
        Ok(all)
    }
}
