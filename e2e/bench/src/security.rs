//! `--security`: servers with TLS and SCRAM, what idle connections cost them, and the table.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::process::{Run, Running};
use chronik_rig::server::Server;

use super::host::resident_mib;
use super::load::Setup;
use super::results::{Results, runs};
use super::rows::{Row, Target};
use super::table::{cell, columns, grouped, ms};
use chronik_rig::credentials::{Authority, Identity, Mechanism};
use chronik_rig::secured::Secured;

const LIMIT: Duration = Duration::from_secs(3600);
const COLUMNS: [&str; 8] =
    ["", "to Kafka", "per second", "p50 ms", "p99 ms", "CPU us", "generator us", "runs"];
const LEGEND: &str = "\
All over TLS 1.3 with AES-256-GCM. CPU us (of the broker), generator us: per record or connection
big batches: values of 1 KiB, by kafka-producer-perf-test, acks=all
connections: TCP, TLS, ApiVersions and SCRAM-SHA-512, 16 at a time
";

/// How a client connects.
#[derive(Clone)]
pub struct Access {
    pub address: String,
    /// For Chronik's and Kafka's tools.
    pub options: Vec<String>,
}

impl Access {
    fn new(address: String, properties: &Path) -> Access {
        Access { address, options: vec!["--command-config".to_owned(), properties.display().to_string()] }
    }

    /// `chronik bench connections`.
    pub fn connections(&self, program: &Path) -> Run {
        Run::new(program)
            .args(["bench", "connections", "--bootstrap", &self.address])
            .args(&self.options)
            .limit(LIMIT)
    }
}

/// The listeners of one server.
pub struct Listeners {
    pub plaintext: String,
    pub tls: Access,
    pub scram: Access,
}

/// Starts the servers that the rows need, with the same certificate and user. `of_chronik`: its further settings.
///
/// # Errors
/// When one cannot be started.
pub fn start(setup: &mut Setup<'_>, rows: &[&Row], of_chronik: &[String]) -> Result<()> {
    let dir = setup.dir;
    let authority = Authority::new(dir, "ca")?;
    fs::write(dir.join("keystore"), authority.issue("broker", 1)?)?;
    let user = Identity::new(dir, "bench", Mechanism::Scram512, "password-of-bench", &authority.certificate)?;
    let anonymous = dir.join("tls.properties");
    let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={}/ca.crt", user.dir.display());
    fs::write(&anonymous, format!("security.protocol=SSL\n{trust}\n"))?;
    let is_needed =
        |is_kafka: &bool| rows.iter().any(|row| matches!(row.target, Target::Kafka(_)) == *is_kafka);
    for is_kafka in [false, true].into_iter().filter(is_needed) {
        let (secured, servers) = match is_kafka {
            true => (Secured::kafka(setup.jars.context("no jars of Kafka")?, dir, &[])?, &mut setup.kafka),
            false => (Secured::chronik(setup.program, dir, of_chronik)?, &mut setup.chronik),
        };
        let Secured { server, tls, scram } = secured;
        let plaintext = server.bootstrap.clone();
        servers.push(server);
        user.register(Run::new(setup.program).env("CHRONIK_BOOTSTRAP", &plaintext))?;
        let (tls, scram) = (Access::new(tls, &anonymous), Access::new(scram, &user.properties()));
        setup.listeners.push(Listeners { plaintext, tls, scram });
    }
    Ok(())
}

/// Measures what `count` idle connections add. It comes before all other load, whose freed memory they would use again.
///
/// # Errors
/// When a connection fails, or the memory cannot be read.
pub fn measure_idle(setup: &Setup<'_>, count: u32, results: &mut Results) -> Result<()> {
    let measure = |server: &Server, bytes: fn(u32) -> Result<f64>| {
        let listeners =
            setup.listeners.iter().find(|of| of.plaintext == server.bootstrap).context("no TLS")?;
        let hold = |count: u32| -> Result<Running> {
            let options = ["--hold", &count.to_string(), "--duration", &LIMIT.as_secs().to_string()];
            let mut holding = listeners.tls.connections(setup.program).args(options).start()?;
            holding.wait_for_line(&["holding"])?;
            Ok(holding)
        };
        // These pay for what is needed only once.
        let _first = hold(count / 10)?;
        let before = bytes(server.pid())?;
        let _measured = hold(count)?;
        anyhow::Ok((bytes(server.pid())? - before) / f64::from(count))
    };
    let resident = |pid| Ok(resident_mib(pid)? * 1024.0 * 1024.0);
    results.chronik_connection_bytes =
        setup.chronik.first().map(|server| measure(server, resident)).transpose()?;
    results.kafka_connection_bytes =
        setup.kafka.first().map(|server| measure(server, live_heap)).transpose()?;
    Ok(())
}

/// Java's objects after a full collection, in bytes. Its resident memory would mostly show garbage.
fn live_heap(pid: u32) -> Result<f64> {
    let total = Run::new("jcmd").args([&pid.to_string(), "GC.class_histogram"]).output()?.last_line();
    let bytes = total.strip_prefix("Total").and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok());
    bytes.with_context(|| format!("unexpected output of jcmd: {total}"))
}

/// One line for each row, first in relation to Kafka; then the memory.
pub fn table(results: &Results) -> String {
    let ratio = |ratio| cell(ratio, |ratio| format!("{ratio:.2}"));
    let mut lines = vec![COLUMNS.map(str::to_owned).to_vec()];
    for row in &results.rows {
        lines.push(vec![
            row.title.to_owned(),
            ratio(results.ratio(row.key, &format!("{}-kafka", row.key.trim_end_matches("-kafka")))),
            cell(row.rate(), grouped),
            cell(row.median(|sample| sample.p50_us), ms),
            cell(row.median(|sample| sample.p99_us), ms),
            cell(row.cost(|used| used.processor_us), |us| format!("{us:.1}")),
            cell(row.median(|sample| sample.generator_us_per_request), |us| format!("{us:.1}")),
            runs(row),
        ]);
    }
    let (chronik, kafka) = (results.chronik_connection_bytes, results.kafka_connection_bytes);
    let mut memory = vec![["an idle connection", "to Kafka", "bytes"].map(str::to_owned).to_vec()];
    for (title, bytes) in [("Chronik, resident", chronik), ("Kafka 4.4.0, live heap", kafka)] {
        memory.push(vec![
            title.to_owned(),
            ratio(bytes.zip(kafka).map(|(a, b)| a / b)),
            cell(bytes, grouped),
        ]);
    }
    format!("{}{LEGEND}\n{}", columns(&lines), columns(&memory))
}
