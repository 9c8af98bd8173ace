//! `cargo xtask dev-image`: starts the image `chronik-dev` in a private Docker, with Testcontainers and the compose files of `examples`.
//!
//! It prints the time from each start to the first acknowledgement, and does not judge it.

mod cases;
mod client;
mod compose;
mod docker;
mod testcontainers;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use chronik_rig::process::Run;
use chronik_rig::system::{DOWNLOADS, Missing, NAMESPACES, PYTHON_VENV, Program, skip};
use chronik_rig::workspace::{build, succeed, target_dir};
use docker::Docker;

use crate::images::{self, Programs};

/// With these, the network, the mounts and the processes of the test end with it.
const OWN_NAMESPACES: [&str; 6] = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Test the image chronik-dev in a private Docker, with Testcontainers and Compose.
#[derive(clap::Args)]
pub struct Args {
    /// Use the program from this directory instead of building it
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Test this image, in a temporary directory. This process is in its own namespaces
    #[arg(long, hide = true, requires = "bin_dir")]
    inside: Option<PathBuf>,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    if let (Some(image), Some(programs)) = (&args.inside, &args.bin_dir) {
        let (docker, program) = (Docker::start(image)?, programs.join("chronik"));
        println!("From the start of a container to the first acknowledgement:");
        cases::run(&docker, &program)?;
        compose::run(root, &docker, &program)?;
        return testcontainers::run(root, &docker, &program);
    }

    // Also where no container can run. Inside, nothing can be downloaded.
    compose::validate(root)?;
    if let Some(why) = why_not() {
        return skip(why);
    }
    testcontainers::install(root)?;

    let programs = match &args.bin_dir {
        Some(dir) => std::path::absolute(dir)?,
        None => build(root, "chronik")?.parent().context("the program is in no directory")?.to_owned(),
    };
    let work = tempfile::tempdir_in(std::path::absolute(target_dir(root))?)?;
    let written = images::write(root, work.path(), &Programs::Directory(programs.clone()), &["dev"])?;
    let image = &written.first().context("no image was written")?.file;
    let mut inside = Command::new("unshare");
    inside.args(OWN_NAMESPACES).arg(std::env::current_exe()?);
    succeed(inside.args(["dev-image", "--bin-dir"]).arg(programs).arg("--inside").arg(image))
}

/// What it needs from the machine.
pub fn programs() -> Vec<Program> {
    [&NAMESPACES[..], &DOWNLOADS, &docker::PROGRAMS, &[PYTHON_VENV]].concat()
}

/// Why this machine cannot run containers.
fn why_not() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("needs root".to_owned());
    }
    if let Some(missing) = Missing::of(&programs()) {
        return Some(missing.to_string());
    }
    let probe = Run::new("unshare").args(OWN_NAMESPACES).args(["true"]).output();
    probe.err().map(|error| format!("no namespaces: {error:#}"))
}
