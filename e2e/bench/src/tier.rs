//! `cargo xtask tier --measure`: three brokers, and a store that is 30 ms away.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::kafka::fetch_jars;
use chronik_rig::process::{Run, resident_bytes, until};
use chronik_rig::proxy::Proxy;
use chronik_rig::s3::S3;
use chronik_rig::server::{Server, chronik_cluster};
use serde_json::Value;

use super::perf_tools::PerfTools;

const DELAY: Duration = Duration::from_millis(30);
const INTERVAL_S: u64 = 5;
const DEFAULT_INTERVAL_S: u64 = 300;
/// Of 1 KiB.
const RECORDS_PER_GIB: u64 = 1 << 20;
const MIB: f64 = (1 << 20) as f64;
const WITHIN: Duration = Duration::from_secs(600);
const FILL: &str =
    "bench -q --producers 4 --records-per-batch 64 --record-bytes 1024 --acks all --warmup 0 --rate 65536";
const OLD: &str = "old --partitions 1 -c remote.storage.enable=true -c local.retention.bytes=67108864 -c segment.bytes=67108864";

struct Bench<'a> {
    program: &'a Path,
    dir: &'a Path,
    /// Those that name the store.
    of_store: Vec<String>,
    brokers: Vec<Server>,
}

/// Does some work, and starts its threads and programs, with the lowest priority: they stand for other machines.
pub fn in_background<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let lowered = || {
        rustix::process::setpriority_process(None, 19)?;
        work()
    };
    thread::scope(|scope| scope.spawn(lowered).join().ok().context("a panic")?)
}

pub fn run(root: &Path, program: &Path, dir: &Path, store: &S3, more: &[String], gib: u32) -> Result<()> {
    let address = store.address.clone();
    let proxy = in_background(|| Ok(Proxy::start(TcpListener::bind("127.0.0.1:0")?, &address, DELAY)?))?;
    let of_store = store.settings(&format!("http://{}", proxy.address));
    let frequent = [
        format!("chronik.tier.upload.interval.ms={INTERVAL_S}000"),
        "log.retention.check.interval.ms=1000".into(),
    ];
    let brokers = chronik_cluster(program, dir, &[&of_store[..], &frequent, more].concat(), 3)?;
    let mut bench = Bench { program, dir, of_store, brokers };
    bench.chronik(&format!("topics create {OLD} --replication-factor 3"))?;
    bench.fill(1)?;
    bench.read(&PerfTools { jars: &fetch_jars(root)? })?;
    println!("\nretained  disk rebuilt in   copied  new cluster serves after");
    for gib in [1, gib] {
        bench.fill(gib)?;
        let ((rebuild, copied), restore) = (bench.rebuild()?, bench.restore()?);
        println!("{gib:4} GiB  {rebuild:13.1} s  {copied:3.0} MiB  {restore:22.1} s");
    }
    bench.count_requests()
}

impl Bench<'_> {
    fn command(&self, line: &str) -> Run {
        Run::new(self.program)
            .env("CHRONIK_BOOTSTRAP", &self.brokers[0].bootstrap)
            .args(line.split(' '))
            .limit(WITHIN)
    }

    fn chronik(&self, line: &str) -> Result<String> {
        Ok(self.command(line).output()?.text())
    }

    fn of_store(&self, line: &str) -> Result<String> {
        let settings = self.of_store.iter().flat_map(|setting| ["--set", setting]);
        Ok(self.command(line).args(settings).output()?.text())
    }

    fn sum(&self, metric: &str, labels: &[(&str, &str)]) -> Result<f64> {
        self.brokers.iter().map(|broker| Ok(broker.metrics()?.sum(metric, labels))).sum()
    }

    fn cluster_id(&self) -> Result<String> {
        let identity: Value = serde_json::from_str(&self.brokers[0].get("/v1/identity")?)?;
        Ok(identity["clusterId"].as_str().context("no cluster id")?.to_owned())
    }

    /// A column of `chronik tier status` for the topic `old`.
    fn offset(&self, name: &str) -> Result<u64> {
        let offsets: Value = serde_json::from_str(&self.chronik("tier status --topic old --json")?)?;
        Ok(offsets[0][name].as_u64().unwrap_or(0))
    }

    /// Writes until the topic has this size, and the brokers have only its end.
    fn fill(&self, gib: u32) -> Result<()> {
        let offset = |name: &str| self.offset(name);
        while offset("local_end")? < u64::from(gib) * RECORDS_PER_GIB {
            self.chronik(&format!("{FILL} --topic old --duration 4"))?;
            until("uploads keep up", WITHIN, || Ok(offset("offsets_waiting")? < RECORDS_PER_GIB / 4))?;
        }
        until("all is uploaded", WITHIN, || Ok(offset("offsets_waiting")? == 0))?;
        until("local retention", WITHIN, || {
            Ok(offset("local_end")? - offset("local_start")? <= RECORDS_PER_GIB / 8)
        })
    }

    /// The median and the p99 of a light load on another topic, in milliseconds.
    fn latency(&self) -> Result<[f64; 2]> {
        let load = "bench -q --producers 4 --rate 1000 --accumulate 64 --record-bytes 1024 --acks all --partitions 6 --replication-factor 3";
        let report: Value = serde_json::from_str(&self.chronik(&format!("{load} --duration 40 --json -"))?)?;
        Ok(["p50_us", "p99_us"].map(|name| report["latency"][name].as_f64().unwrap_or(f64::NAN) / 1000.0))
    }

    fn resident_mib(&self) -> Result<f64> {
        self.brokers
            .iter()
            .try_fold(0.0, |most, broker| Ok(f64::max(most, resident_bytes(broker.pid())? as f64 / MIB)))
    }

    fn read(&self, tools: &PerfTools<'_>) -> Result<()> {
        // A backup follows within a quarter of the interval.
        thread::sleep(Duration::from_secs(INTERVAL_S));
        let begun = Instant::now();
        self.of_store(&format!("tier verify {}", self.cluster_id()?))?;
        let stored = self.sum("chronik_tier_size_bytes", &[])?;
        println!("the store itself delivers {:.0} MB/s", stored / 1e6 / begun.elapsed().as_secs_f64());
        let (bootstrap, tiered) = (self.brokers[0].bootstrap.as_str(), self.offset("local_end")?);
        let consume =
            |topic, records| in_background(|| Ok(tools.consume(bootstrap, topic, records)? * 1024.0 / 1e6));
        println!("one consumer, without producers, reads {:.0} MB/s", consume("old", tiered)?);
        self.chronik("topics create local --partitions 1 --replication-factor 1")?;
        self.chronik(&format!("{FILL} --topic local --duration 16"))?;
        let described: Value = serde_json::from_str(&self.chronik("topics describe local --json")?)?;
        let local = described["partitions"][0]["end"].as_u64().with_context(|| described.to_string())?;

        println!("\nconsumer of old records     MB/s  producers' p50     p99  largest broker");
        let [p50, alone] = self.latency()?;
        println!("{:26}{:>6}  {p50:11.2} ms {alone:5.2} ms  {:10.0} MiB", "none", "", self.resident_mib()?);
        for (name, topic, records, limit) in [
            ("from the broker's disk", "local", local, i64::MAX),
            ("from the tier", "old", tiered, i64::MAX),
            ("the same, limited", "old", tiered, 50_000_000),
        ] {
            self.chronik(&format!(
                "configs alter --cluster -c remote.log.manager.fetch.max.bytes.per.second={limit}"
            ))?;
            let (rate, resident, [p50, p99]) = thread::scope(|scope| {
                let producers = scope.spawn(|| self.latency());
                let (mut rates, mut resident) = (Vec::new(), 0.0);
                while !producers.is_finished() {
                    rates.push(consume(topic, records)?);
                    resident = self.resident_mib()?.max(resident);
                }
                let rate = rates.iter().sum::<f64>() / rates.len() as f64;
                anyhow::Ok((rate, resident, producers.join().ok().context("a panic")??))
            })?;
            println!(
                "{name:26}{rate:6.0}  {p50:11.2} ms {p99:5.2} ms  {resident:10.0} MiB  (p99 {:.2}x)",
                p99 / alone
            );
        }
        self.chronik("topics delete local").map(drop)
    }

    /// The seconds until a broker with an empty disk is in sync, and the MiB that it has copied.
    fn rebuild(&mut self) -> Result<(f64, f64)> {
        let sent = |brokers: &[Server]| -> Result<f64> {
            let of = |broker: &Server| {
                Ok(broker.metrics()?.sum("chronik_peer_sent_bytes_total", &[("purpose", "catch-up")]))
            };
            brokers[..2].iter().map(of).sum()
        };
        self.brokers[2].kill()?;
        until("the broker is fenced", WITHIN, || Ok(self.chronik("cluster status")?.contains("fenced")))?;
        fs::remove_dir_all(self.dir.join("broker-3/data"))?;
        let (before, begun) = (sent(&self.brokers)?, Instant::now());
        self.brokers[2].start_again()?;
        self.brokers[2].wait_ready()?;
        until("all replicas are in sync", WITHIN, || {
            Ok(self.chronik("cluster status")?.contains("all in sync"))
        })?;
        Ok((begun.elapsed().as_secs_f64(), (sent(&self.brokers)? - before) / MIB))
    }

    /// The seconds from the start of a new cluster until it has returned the first record.
    fn restore(&self) -> Result<f64> {
        thread::sleep(Duration::from_secs(INTERVAL_S));
        let settings =
            [&self.of_store[..], &[format!("chronik.restore.from={}", self.cluster_id()?)]].concat();
        let (dir, begun) = (self.dir.join("restored"), Instant::now());
        let mut broker = Server::chronik(self.program, &dir, &settings)?;
        broker.wait_ready()?;
        let consume = format!("consume -b {} --topic old --from-beginning --max 1", broker.bootstrap);
        until("the first record", WITHIN, || Ok(self.command(&consume).may_fail().output()?.success))?;
        let seconds = begun.elapsed().as_secs_f64();
        broker.stop()?;
        fs::remove_dir_all(dir)?;
        Ok(seconds)
    }

    fn count_requests(&self) -> Result<()> {
        const INTERVALS: u64 = 6;
        let requests = || -> Result<Vec<f64>> {
            let of = |operation| self.sum("chronik_tier_requests_total", &[("operation", operation)]);
            ["put", "get", "list", "delete"].map(of).into_iter().collect()
        };
        let print = |name: &str| {
            thread::sleep(Duration::from_secs(2 * INTERVAL_S));
            let before = requests()?;
            thread::sleep(Duration::from_secs(INTERVALS * INTERVAL_S));
            let a_day = |(after, before): (f64, f64)| {
                (after - before) * (86_400 / DEFAULT_INTERVAL_S / INTERVALS) as f64
            };
            let columns = requests()?.into_iter().zip(before).map(|counts| format!("{:8.0}", a_day(counts)));
            println!("{name:10}{}", String::from_iter(columns));
            anyhow::Ok(())
        };
        self.chronik(
            "topics create many --partitions 1000 --replication-factor 3 -c remote.storage.enable=true",
        )?;
        println!(
            "\nrequests a day for 1,000 partitions, scaled to the default interval\n{:10}     put     get    list  delete",
            ""
        );
        let seconds = (INTERVALS + 2) * INTERVAL_S;
        let mut load = self
            .command(&format!(
                "bench -q --topic many --producers 10 --rate 2000 --warmup 1 --duration {seconds}"
            ))
            .start()?;
        print("trickling")?;
        load.wait_exit()?;
        print("idle")
    }
}
