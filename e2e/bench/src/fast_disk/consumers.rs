//! Many consumers that wait at the end of one partition, so that each record costs a response to each of them.

use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::fetcher::Fetcher;
use super::loads::{Sample, Usage};
use super::servers::Contender;
use crate::disk::Report;

const CONSUMERS: usize = 200;
const RECORDS_PER_SECOND: f64 = 50.0;
/// How long a consumer waits for its last record, beyond the producer's time.
const PATIENCE: Duration = Duration::from_secs(30);

/// The rate is what all consumers read. The latency is that of the producer.
pub fn measure(contender: &Contender<'_>, topic: &'static str, seconds: f64) -> Result<Sample> {
    // This also waits until Kafka leads the new partition.
    produce(contender, topic, 1.0)?;
    let mut fetchers = Vec::new();
    let mut start = 0;
    for _ in 0..CONSUMERS {
        let mut fetcher = Fetcher::connect(&contender.server.bootstrap, topic, 1)?;
        while fetcher.fetch(i64::MAX)? > 0 {}
        start = fetcher.offset();
        fetchers.push(fetcher.waiting());
    }

    // The producer may stop a record short of its rate.
    let end = start + (RECORDS_PER_SECOND * seconds) as i64 - 1;
    let deadline = Instant::now() + Duration::from_secs_f64(seconds) + PATIENCE;
    let (mut used, mut latency) = (Usage::default(), None);
    used.add(contender, || {
        std::thread::scope(|scope| {
            let consumers: Vec<_> = fetchers
                .iter_mut()
                .map(|fetcher| scope.spawn(move || read_until(fetcher, end, deadline)))
                .collect();
            latency = Some(produce(contender, topic, seconds)?.latency);
            consumers
                .into_iter()
                .map(|consumer| consumer.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .sum()
        })
    })?;
    Ok(Sample { latency, ..used.sample() })
}

fn produce(contender: &Contender<'_>, topic: &str, seconds: f64) -> Result<Report> {
    let load = format!(
        "bench --quiet --json - --topic {topic} --acks all --producers 1 --in-flight 64 --record-bytes 1024 \
         --rate {RECORDS_PER_SECOND} --warmup 0 --duration {seconds}"
    );
    Ok(serde_json::from_slice(&contender.command(&load).output()?.stdout)?)
}

/// Returns the bytes that it has read.
fn read_until(fetcher: &mut Fetcher, end: i64, deadline: Instant) -> Result<u64> {
    let mut bytes = 0;
    while fetcher.offset() < end {
        ensure!(
            Instant::now() < deadline,
            "a consumer has only reached the offset {} of {end}",
            fetcher.offset()
        );
        bytes += fetcher.fetch(i64::MAX)?;
    }
    Ok(bytes)
}
