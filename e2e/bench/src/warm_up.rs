//! Java compiles its hot code only after a while, so Kafka gets a load before it is compared.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::process::Run;

/// After a minute, three nodes of Kafka on two CPUs are still becoming faster.
pub const KAFKA_SECONDS: f64 = 90.0;

/// Small requests and a consumer. The rate leaves the compiler some CPU time, also with three Kafkas at once. The topic stays,
/// because Kafka would delete its files a minute later, in the middle of a measurement.
const LOAD: &str = "bench --quiet --topic warm-up --keep-topic --partitions 6 --acks all --producers 12 --in-flight 8 \
                    --rate 3000 --end-to-end --warmup 0";

/// Gives a broker of Kafka that load, with the `chronik` at `program`.
///
/// # Errors
/// When the load fails.
pub fn kafka(program: &Path, bootstrap: &str, seconds: f64) -> Result<()> {
    eprintln!("warming up Kafka for {seconds} s");
    let load = Run::new(program).args(LOAD.split_whitespace());
    let load = load.args(["--bootstrap", bootstrap, "--duration", &seconds.to_string()]);
    load.limit(Duration::from_secs_f64(seconds + 180.0)).output().context("warming up Kafka").map(drop)
}
