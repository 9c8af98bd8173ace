//! The broker of a plain `cargo run`: it says that it is slow, and its test switches stay off.

use anyhow::{Result, ensure};
use chronik_client::{Client, Resource};
use chronik_rig::dev_cluster::ports;
use chronik_rig::http::get;
use chronik_rig::process::Run;
use chronik_server_kafka::build_info::{IS_UNOPTIMISED, UNOPTIMISED_KEY};
use serde_json::Value;

use crate::common::{PROGRAM, TIMEOUT, start, start_after};

/// Checks that `text` has the warning about `subject` once, or not at all with `cargo test --release`.
fn check_warning(text: &str, subject: &str) -> Result<()> {
    let is_warning = |line: &&str| {
        line.contains(&format!("{subject} is an unoptimised build"))
            && line.contains("`cargo run --release -p chronik-broker`")
    };
    ensure!(text.lines().filter(is_warning).count() == usize::from(IS_UNOPTIMISED), "{subject}: {text}");
    Ok(())
}

#[test]
fn only_a_build_in_the_profile_dev_is_unoptimised() {
    assert_eq!(IS_UNOPTIMISED, PROGRAM.ends_with("/debug/chronik"));
}

#[tokio::test]
async fn the_log_the_status_and_the_benchmark_name_an_unoptimised_broker() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut broker = start(dir.path(), "")?;
    broker.wait_ready()?;

    let status: Value = serde_json::from_str(&get(broker.admin()?, "/v1/status")?)?;
    ensure!(status["reports"][0]["isUnoptimised"] == IS_UNOPTIMISED, "{status}");

    let load = ["--producers", "1", "--partitions", "1", "--warmup", "0", "--duration", "0.1"];
    let bench = Run::new(PROGRAM).args(["bench", "--bootstrap", &broker.bootstrap]).args(load).output()?;
    check_warning(&bench.stderr, "this load generator")?;
    check_warning(&bench.stderr, "broker 3")?;
    check_warning(&broker.output(), "this broker")?;

    let mut client = Client::connect(&broker.bootstrap, TIMEOUT).await?;
    let settings = client.describe_configs(&Resource::Broker(3)).await?;
    ensure!(settings.iter().all(|setting| setting.name != UNOPTIMISED_KEY), "it is listed as a setting");
    Ok(())
}

#[test]
fn dev_cluster_warns_once_for_all_its_brokers() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = crate::dev_cluster::start(dir.path(), 2, ports(2)?, &[])?;
    check_warning(&cluster.process.output(), "this program")?;
    cluster.stop()
}

#[test]
fn only_the_value_1_turns_flushing_off() -> Result<()> {
    for (value, is_off) in [("", false), ("0", false), ("1", cfg!(debug_assertions))] {
        let dir = tempfile::tempdir()?;
        let mut broker = start_after(&format!("export CHRONIK_TEST_NO_FLUSH={value}"), dir.path(), "")?;
        broker.wait_ready()?;

        let log = broker.output();
        ensure!(log.contains("RECORDS ARE NOT FLUSHED") == is_off, "{value:?}: {log}");
    }
    Ok(())
}
