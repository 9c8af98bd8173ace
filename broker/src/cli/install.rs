//! `chronik completions` and `chronik man`: shell completions and manual pages.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Command;
use clap_complete::Shell;

/// Prints the completions of the program for a shell.
///
/// # Errors
/// When the output is closed.
pub fn completions(mut program: Command, shell: Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "chronik", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

/// Writes the manual pages of the program and its commands to a directory, by default to the one where `man` looks for them.
///
/// # Errors
/// When there is no such directory, or it cannot be written.
pub fn manual(program: Command, dir: Option<PathBuf>) -> Result<()> {
    let dir = match dir {
        Some(dir) => dir,
        None => {
            let running = std::env::current_exe().context("cannot find the running program")?;
            beside(&running).context(
                "cannot choose a directory for the manual pages, because the program is not in a directory named bin; \
                 run `chronik man DIR`",
            )?
        }
    };

    let written = std::fs::create_dir_all(&dir).and_then(|()| clap_mangen::generate_to(program, &dir));
    written.with_context(|| format!("cannot write to {}", dir.display()))?;
    Ok(writeln!(std::io::stdout(), "Wrote the manual pages to {}. To read them: man chronik", dir.display())?)
}

/// `man` searches `share/man` beside each `bin` in PATH.
fn beside(program: &Path) -> Option<PathBuf> {
    let bin = program.parent().filter(|bin| bin.ends_with("bin"))?;
    Some(bin.parent()?.join("share/man/man1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_pages_go_where_man_finds_them() {
        let of = |program| beside(Path::new(program));
        assert_eq!(of("/home/a/.cargo/bin/chronik"), Some("/home/a/.cargo/share/man/man1".into()));
        assert_eq!(of("/src/target/release/chronik"), None);
    }
}
