//! When tests run, and how many cases the slow ones try then.

/// The variable by which `cargo xtask test` passes the level on to `cargo test`.
pub const VARIABLE: &str = "CHRONIK_TEST_LEVEL";

/// Each level has the tests of the levels before it. Some of them run longer at a later level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// For each push, and for a plain `cargo test`. Nothing is built with optimisation, which would take as long as all tests.
    Push,
    /// Before an issue is resolved, and before a release.
    Full,
    Nightly,
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Level::Push => "push",
            Level::Full => "full",
            Level::Nightly => "nightly",
        }
    }

    /// The level of the calling test.
    ///
    /// # Panics
    /// If [`VARIABLE`] does not name a level.
    pub fn current() -> Level {
        let Some(name) = std::env::var_os(VARIABLE) else { return Level::Push };
        let level = [Level::Push, Level::Full, Level::Nightly].into_iter().find(|level| name == level.name());
        level.unwrap_or_else(|| panic!("{VARIABLE} must be push, full or nightly, not {name:?}"))
    }
}

/// How many cases a slow property test tries now, if it tries `at_full` at the level `full`.
pub fn cases(at_full: u32) -> u32 {
    match Level::current() {
        Level::Push => at_full.div_ceil(8),
        Level::Full => at_full,
        Level::Nightly => at_full * 4,
    }
}
