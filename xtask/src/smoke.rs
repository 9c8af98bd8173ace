//! A short check of a broker on another architecture or kernel: it keeps its records when it is killed.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use chronik_rig::process::Run;
use chronik_rig::server::Server;
use chronik_rig::workspace::succeed;

/// Checksums and codecs have code of their own for each architecture.
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
const RECORDS_PER_CODEC: usize = 200;

/// Produces with each codec, kills the broker, starts it again, and compares. `chronik` starts the program, and `dir` is for
/// files. Returns the number of records.
pub fn keeps_records(broker: &mut Server, chronik: impl Fn() -> Command, dir: &Path) -> Result<usize> {
    let bootstrap = broker.bootstrap.clone();
    let tool = |args: &[&str]| {
        let mut tool = chronik();
        tool.args(args).args(["--bootstrap", &bootstrap]);
        tool
    };
    Run::from(tool(&["topics", "create", "kept", "--partitions", "1"])).output()?;

    let (input, mut produced) = (dir.join("input"), String::new());
    for codec in CODECS {
        let lines: Vec<String> =
            (0..RECORDS_PER_CODEC).map(|n| format!("record {n} with {codec}\n")).collect();
        fs::write(&input, lines.concat())?;
        succeed(tool(&["produce", "--topic", "kept", "--compression", codec]).stdin(File::open(&input)?))?;
        produced.extend(lines);
    }

    broker.kill()?;
    broker.start_again()?;
    broker.wait_ready()?;
    let consumed = Run::from(tool(&["consume", "--topic", "kept"])).output()?.text();
    let count = produced.lines().count();
    ensure!(
        consumed == produced,
        "{} records were read, which are not the {count} written",
        consumed.lines().count()
    );
    Ok(count)
}
