//! `chronik-faultfs`: mounts the fault-injecting file system and serves its control socket.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use chronik_faultfs::{control, mount};
use clap::{Parser, Subcommand};

/// A test file system that loses unflushed data in simulated power cuts. Its contents are in memory.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Mount the file system, and serve it until the process ends.
    Mount {
        /// The mount point; created if it does not exist.
        directory: PathBuf,
        /// The path of the control socket to create.
        #[arg(long)]
        control: PathBuf,
        /// Any flush makes all directory entries durable, as on ext4; otherwise only a flush of their directory does.
        #[arg(long)]
        lenient: bool,
    },
    /// Send one command to a control socket: `cut SEED forget|mixed`, `on`, `stats`, `fail-flush N|off`,
    /// `fail-write N|off`, `enospc BYTES|off`, `readonly on|off`, `flip FILE OFFSET`.
    Send {
        /// The control socket.
        control: PathBuf,
        /// The command and its arguments.
        #[arg(required = true)]
        words: Vec<String>,
    },
}

fn main() -> Result<()> {
    match Args::parse().command {
        Command::Mount { directory, control: socket, lenient } => {
            if let Some(why) = mount::unavailable() {
                bail!("{why}");
            }
            let mounted = mount::Mounted::new(&directory, lenient)
                .with_context(|| format!("cannot mount at {}", directory.display()))?;
            println!("mounted at {}, control socket {}", directory.display(), socket.display());
            control::listen(&socket, mounted.state().clone()).context("the control socket failed")
        }
        Command::Send { control: socket, words } => {
            println!("{}", control::send(&socket, &words.join(" "))?);
            Ok(())
        }
    }
}
