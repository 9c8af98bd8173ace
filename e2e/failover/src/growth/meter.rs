//! A broker whose costs are counted.

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::ports::free_addresses;
use chronik_rig::process::{Run, until};
use chronik_rig::server::Server;

use super::objects::PATIENCE;

/// Valgrind does not know io_uring. The other settings keep the broker from probing the disk, and from zeroing large files.
const SETTINGS: [&str; 6] = [
    "chronik.wal.engine=disabled",
    "chronik.wal.flush.mode=dsync",
    "chronik.wal.in.flight=1",
    "chronik.wal.file.bytes=16777216",
    "chronik.shutdown.timeout.ms=120000",
    "offsets.topic.num.partitions=1",
];

/// Files are zeroed in pieces, with shorter pauses than this between them.
const ZEROING_PAUSE_MAX: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Allocated,
    Written,
    /// Outside of the kernel. Callgrind writes files, so it is counted in a run of its own.
    Instructions,
}

impl Unit {
    pub fn name(self) -> &'static str {
        match self {
            Unit::Allocated => "bytes allocated",
            Unit::Written => "bytes written",
            Unit::Instructions => "instructions",
        }
    }
}

pub struct Metered {
    pub server: Server,
    pub dir: PathBuf,
    units: Vec<Unit>,
    /// Where the broker reports the bytes that it has allocated.
    allocated_address: String,
    /// The sum of callgrind's dumps so far. Each has the instructions since the one before.
    instructions: u64,
}

impl Metered {
    /// Starts a broker in a new directory, and waits until it is ready.
    pub fn start(program: &Path, dir: &Path, units: &[Unit], settings: &[String]) -> Result<Metered> {
        let [allocated_address] = free_addresses()?;
        let command = if units.contains(&Unit::Instructions) {
            r#"valgrind --quiet --tool=callgrind --fair-sched=yes --callgrind-out-file="$here/counts""#
                .to_owned()
        } else {
            format!("env CHRONIK_TEST_ALLOCATED={allocated_address}")
        };

        fs::create_dir_all(dir)?;
        // A link, so that no path has to be quoted.
        symlink(program.canonicalize()?, dir.join("chronik"))?;
        let script = dir.join("counted");
        fs::write(&script, format!("#!/bin/sh\nhere=${{0%/*}}\nexec {command} \"$here/chronik\" \"$@\"\n"))?;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;

        let mut server =
            Server::chronik(&script, dir, &[&SETTINGS.map(String::from)[..], settings].concat())?;
        server.limit = PATIENCE;
        server.wait_ready()?;
        let metered = Metered {
            server,
            dir: dir.to_owned(),
            units: units.to_vec(),
            allocated_address,
            instructions: 0,
        };
        metered.wait_for_wal_files()?;
        Ok(metered)
    }

    /// After its start, a broker zeroes files for both write-ahead logs in the background. Waits until that has ended.
    fn wait_for_wal_files(&self) -> Result<()> {
        let io = PathBuf::from(format!("/proc/{}/io", self.server.pid()));
        let mut before = 0;
        until("the broker has zeroed its files", PATIENCE, || {
            std::thread::sleep(ZEROING_PAUSE_MAX);
            let written = number_after("write_bytes:", &io)?;
            Ok(written - std::mem::replace(&mut before, written) < 64 << 10)
        })
    }

    /// Stops the broker, and starts it again. All counts then begin at zero.
    pub fn restart(&mut self) -> Result<()> {
        self.server.stop()?;
        self.instructions = 0;
        self.server.start_again()?;
        // Its readiness is not polled, since that would count.
        self.server.wait_for_line(&["is ready after"])?;
        self.wait_for_wal_files()
    }

    /// The count in each unit since the start of the process.
    pub fn read(&mut self) -> Result<Vec<u64>> {
        self.units.clone().into_iter().map(|unit| self.count(unit).context(unit.name())).collect()
    }

    /// The count in each unit since an earlier [`Metered::read`].
    pub fn since(&mut self, before: &[u64]) -> Result<Vec<u64>> {
        Ok(self.read()?.iter().zip(before).map(|(now, before)| now - before).collect())
    }

    fn count(&mut self, unit: Unit) -> Result<u64> {
        let pid = self.server.pid();
        match unit {
            Unit::Allocated => {
                let mut count = [0; 8];
                TcpStream::connect(&self.allocated_address)?.read_exact(&mut count)?;
                Ok(u64::from_be_bytes(count))
            }
            Unit::Written => number_after("write_bytes:", Path::new(&format!("/proc/{pid}/io"))),
            Unit::Instructions => {
                Run::new("callgrind_control").args(["--dump", &pid.to_string()]).output()?;
                for file in fs::read_dir(&self.dir)?.flatten() {
                    if file.file_name().to_string_lossy().starts_with("counts.") {
                        self.instructions += number_after("totals:", &file.path())?;
                        fs::remove_file(file.path())?;
                    }
                }
                Ok(self.instructions)
            }
        }
    }
}

fn number_after(label: &str, file: &Path) -> Result<u64> {
    let text = fs::read_to_string(file)?;
    let number = text.lines().find_map(|line| line.strip_prefix(label)?.trim().parse().ok());
    number.with_context(|| format!("{} has no line {label}", file.display()))
}
