//! The clients against brokers with TLS, SASL and ACLs.

mod broker;
mod renewal;
mod rights;

use std::path::Path;

use anyhow::Result;
use chronik_rig::directory::empty_directory;

use super::install::Places;
use super::report::Report;
use super::table::Client;
use broker::Secured;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Extent {
    /// Each client produces by every mechanism, and does everything else by one
    Brief,
    /// Each client does everything by every mechanism
    Full,
}

pub struct Security<'a> {
    pub places: &'a Places,
    pub clients: &'a [&'a Client],
    pub report: &'a Report,
}

impl Security<'_> {
    /// `dir` is emptied first.
    pub fn run(&self, bin: &Path, dir: &Path, extent: Extent) -> Result<()> {
        empty_directory(dir)?;
        let shared = Secured::start(bin, &dir.join("rights"))?;
        // A broker of its own, on which every connection is accounted for.
        let renewed = Secured::start(bin, &dir.join("renewal"))?;
        println!("{} serves TLS and SASL, its data in {}", bin.display(), dir.display());
        std::thread::scope(|scope| {
            // Both mostly wait for the end of a session.
            scope.spawn(|| self.renewal(&renewed));
            scope.spawn(|| self.stale_passwords(&shared));
        });
        // Not beside them: a client that is kept from the processor for seconds misses the end of its session.
        self.rights(&shared, extent);
        Ok(())
    }
}
