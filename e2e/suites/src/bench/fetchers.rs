//! `cargo xtask bench --fetchers`: replication through a network that limits each connection, by `num.replica.fetchers`.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use anyhow::{Context, Result};
use chronik_rig::ports::free_addresses;
use chronik_rig::process::Run;
use chronik_rig::proxy::Proxy;
use chronik_rig::server::Server;

use super::table::{columns, ms};

const FETCHERS: [u8; 4] = [1, 2, 4, 8];
/// So low that the processors are not the limit.
const FLOW_BYTES_PER_SECOND: f64 = 4e6;
const LOAD: &str = "--partitions 48 --replication-factor 2 --topic-config min.insync.replicas=2 --acks all \
                    --producers 48 --record-bytes 1024 --records-per-batch 32";

/// Measures, and prints the table.
pub fn run(program: &Path, dir: &Path, settings: &[String], seconds: f64) -> Result<()> {
    let mut lines = vec![["fetchers", "MB/s", "p50 ms", "p99 ms"].map(String::from).to_vec()];
    for fetchers in FETCHERS {
        let dir = dir.join("fetchers");
        let brokers =
            start(program, &dir, &[&[format!("num.replica.fetchers={fetchers}")], settings].concat())?;
        let output = Run::new(program)
            .args(["bench", "--quiet", "--json", "-", "--verify", "--bootstrap", &brokers[0].0.bootstrap])
            .args(["--duration", &seconds.to_string()])
            .args(LOAD.split_whitespace())
            .output()?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let number = |pointer| report.pointer(pointer).and_then(|it| it.as_f64()).context(pointer);
        let rate = format!("{:.1}", number("/megabytes_per_second")?);
        lines.push(vec![
            fetchers.to_string(),
            rate,
            ms(number("/latency/p50_us")?),
            ms(number("/latency/p99_us")?),
        ]);
        drop(brokers);
        fs::remove_dir_all(&dir)?;
    }
    println!(
        "\n{}two brokers, each a leader; {} MB/s for each connection",
        columns(&lines),
        FLOW_BYTES_PER_SECOND / 1e6
    );
    Ok(())
}

/// Two brokers that reach each other only through their proxies.
fn start(program: &Path, dir: &Path, settings: &[String]) -> Result<Vec<(Server, Proxy)>> {
    let mut brokers: Vec<(Server, Proxy)> = Vec::new();
    for id in 1..=2 {
        let [listener] = free_addresses()?;
        let proxy = Proxy::limited(TcpListener::bind("127.0.0.1:0")?, &listener, FLOW_BYTES_PER_SECOND)?;
        let mut settings = settings.to_vec();
        settings.extend([
            format!("broker.id={id}"),
            format!("chronik.peer.listener={listener}"),
            format!("chronik.peer.advertised={}", proxy.address),
        ]);
        settings.extend(
            brokers.first().map(|(_, seed)| format!("controller.quorum.bootstrap.servers={}", seed.address)),
        );
        let mut broker = Server::chronik(program, &dir.join(format!("broker-{id}")), &settings)?;
        broker.wait_ready().with_context(|| format!("broker {id}"))?;
        brokers.push((broker, proxy));
    }
    Ok(brokers)
}
