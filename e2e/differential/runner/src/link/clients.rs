//! The Java programs in `e2e/differential/runner/java/link`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use chronik_rig::kafka::SMALL_JVM;
use chronik_rig::process::{Run, Running};

use super::WITHIN;

pub struct Clients {
    class_path: String,
    /// For their logs and their state.
    pub dir: PathBuf,
}

impl Clients {
    pub fn compile(root: &Path, jars: &Path, dir: &Path) -> Result<Clients> {
        let classes = dir.join("classes");
        let class_path = format!("{}/*:{}", jars.display(), classes.display());
        let own = root.join("e2e/differential/runner/java/link").read_dir()?.map(|entry| Ok(entry?.path()));
        Run::new("javac")
            .limit(WITHIN)
            .args(SMALL_JVM.map(|option| format!("-J{option}")))
            .args(["-proc:none", "-cp", &class_path, "-sourcepath"])
            .args([root.join("e2e/clients/java/src/main/java"), "-d".into(), classes])
            .args(own.collect::<Result<Vec<_>>>()?)
            .output()
            .context("cannot compile the clients (is a JDK installed?)")?;
        Ok(Clients { class_path, dir: dir.to_owned() })
    }

    pub fn program(&self, args: &[&str]) -> Run {
        let java = Run::new("java").limit(WITHIN).args(SMALL_JVM);
        java.args(["-cp", &self.class_path, "chronik.clients.LinkMain"]).args(args)
    }

    /// Starts a program, with its output in `NAME.log`.
    pub fn start(&self, name: &str, args: &[&str]) -> Result<Running> {
        self.program(args).start_with_log(&self.dir.join(format!("{name}.log")))
    }
}

/// Waits until the program has printed each of these lines, from now on and in this order.
pub fn await_next(program: &mut Running, lines: &[&str]) -> Result<()> {
    program.new_lines()?;
    lines.iter().try_for_each(|line| program.wait_for_line(&[line]).map(drop))
}
