//! `cargo xtask mirror`: MirrorMaker 2 copies topics from Apache Kafka to Chronik, and from Chronik to Kafka.
//! `e2e/differential/runner/java/Mirror.java` fills both, runs MirrorMaker and judges.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use chronik_rig::kafka;
use chronik_rig::workspace::{build, target_dir};

use chronik_rig::place::Place;

/// Options of `cargo xtask mirror`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    place: Place,
}

/// For both: members join at once, and few partitions of coordinators are waited for.
const BOTH: [&str; 2] = ["group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=2"];

/// Runs both servers and MirrorMaker.
///
/// # Errors
/// When something cannot be built, fetched or started, and when a topic does not arrive as it was.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let target = target_dir(root);
    let program = args.place.program(|| build(root, "chronik"))?;
    let jars = kafka::fetch_jars(root)?;
    let dir = args.place.run_dir(&target.join("mirror"))?;
    let both = BOTH.map(str::to_owned);
    let of_chronik = [&both[..], &args.place.set].concat();
    let mut judge = Command::new("java");
    judge.args(chronik_rig::kafka::SMALL_JVM).arg("-cp");
    let mirror_maker = kafka::fetch_mirror_maker(root)?;
    judge
        .arg(format!("{}/*", mirror_maker.display()))
        .arg(root.join("e2e/differential/runner/java/Mirror.java"));
    let complaint = "MirrorMaker has not copied everything";
    super::run_judge(&dir, (&jars, &both), (&program, &of_chronik), judge, complaint)
}
