//! `cargo xtask bench --large-group`: what a large group that joins and leaves costs the broker, and an unrelated producer.

use std::path::Path;

use anyhow::{Context, Result};

use super::brokers::{Brokers, Report};
use super::neighbours::Java;
use super::{Model, Selection};
use crate::Testbed;
use crate::host::processor_s;
use crate::table::{columns, ms};

/// As in `LargeGroup.java`.
const ROUNDS: u32 = 3;
const ROUND_SECONDS: u32 = 10;
const HEAD: [&str; 6] =
    ["", "stable after s", "processor s", "to Kafka", "producer p50 / p99 ms", "to Kafka"];
const LEGEND: &str = "500 members with 1,000 topics join and leave three times, while a producer of another topic sends 100 records a second.";

struct Measured {
    stable_s: String,
    processor_s: f64,
    producer: Report,
}

/// Measures, and prints the table.
///
/// # Errors
/// When a request fails.
pub fn run(bed: &Testbed<'_>, root: &Path, selection: &Selection<'_>) -> Result<()> {
    let java = Java { root, jars: bed.jars()?, file: "LargeGroup.java" };
    let mut results = Vec::new();
    for program in selection.programs(bed) {
        let brokers = Brokers::start(bed, program, Model::Own, 1)?;
        brokers.create_topic("other", 1, None)?;
        java.command(&brokers, "prepare").output()?;
        brokers.rest()?;
        for protocol in ["classic", "consumer"] {
            results.push((protocol, program, measure(&brokers, java, protocol).context(program.name())?));
        }
        brokers.remove()?;
    }

    results.sort_by_key(|(protocol, ..)| *protocol);
    let mut lines = vec![HEAD.map(String::from).to_vec()];
    for (protocol, program, measured) in &results {
        let kafka = results.iter().find(|(other, program, _)| other == protocol && program.is_kafka());
        lines.push(line(format!("{protocol}, {}", program.name()), measured, kafka.map(|(.., kafka)| kafka)));
    }
    println!("\n{}{LEGEND}", columns(&lines));
    Ok(())
}

fn measure(brokers: &Brokers<'_>, java: Java<'_>, protocol: &str) -> Result<Measured> {
    let json = brokers.dir.join("producer.json");
    let produce = |seconds: u32| {
        let options = format!("--producers 1 --in-flight 1000 --rate 100 --warmup 0 --duration {seconds}");
        brokers.bench("other", &options).args([Path::new("--json"), &json]).output()
    };
    produce(ROUND_SECONDS / 2)?;
    let mut members = java.command(brokers, &format!("{protocol} {ROUND_SECONDS}")).start()?;
    members.wait_for_line(&["measuring"])?;

    let pid = brokers.servers[0].pid();
    let before = processor_s(pid);
    produce(ROUNDS * ROUND_SECONDS)?;
    let producer = serde_json::from_slice(&std::fs::read(&json)?)?;
    let line = members.wait_for_line(&["stable after"])?;
    let stable_s = line.rsplit(' ').next().unwrap_or_default().to_owned();
    Ok(Measured { stable_s, processor_s: processor_s(pid) - before, producer })
}

fn line(name: String, own: &Measured, kafka: Option<&Measured>) -> Vec<String> {
    let to_kafka = |value: fn(&Measured) -> f64| {
        kafka.map_or("-".to_owned(), |kafka| format!("{:.2}", value(own) / value(kafka)))
    };
    let latency = own.producer.latency;
    vec![
        name,
        own.stable_s.clone(),
        format!("{:.1}", own.processor_s),
        to_kafka(|measured| measured.processor_s),
        format!("{} / {}", ms(latency.p50_us), ms(latency.p99_us)),
        format!(
            "{} / {}",
            to_kafka(|it| it.producer.latency.p50_us),
            to_kafka(|it| it.producer.latency.p99_us)
        ),
    ]
}
