//! Kafka's own tools for measuring a producer and a consumer.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::Run;

/// Time limit for one run of a tool.
const RUN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Runs `kafka-producer-perf-test` and `kafka-consumer-perf-test` from Kafka's jars.
pub struct PerfTools<'a> {
    /// Directory of the jars.
    pub jars: &'a Path,
}

/// What the producer reports, without its warm-up.
#[derive(Debug, PartialEq)]
pub struct Produced {
    /// Acknowledged records per second.
    pub records_per_second: f64,
    /// Median latency, in milliseconds.
    pub p50_ms: f64,
    /// 99th percentile of the latency, in milliseconds.
    pub p99_ms: f64,
}

impl PerfTools<'_> {
    /// Writes as fast as possible with `acks=all` and default batching. The first quarter of the records warms the
    /// producer up.
    ///
    /// # Errors
    /// When the tool fails.
    pub fn produce(&self, bootstrap: &str, topic: &str, records: u64, record_bytes: u64) -> Result<Produced> {
        self.produce_with(bootstrap, &[], topic, records, record_bytes)
    }

    /// The same with more options.
    ///
    /// # Errors
    /// When the tool fails.
    pub fn produce_with(
        &self,
        bootstrap: &str,
        options: &[String],
        topic: &str,
        records: u64,
        record_bytes: u64,
    ) -> Result<Produced> {
        let tool = self.tool("ProducerPerformance", bootstrap, topic, records).args(options);
        let tool = tool.args(["--record-size", &record_bytes.to_string(), "--throughput", "-1"]);
        let tool = tool.args(["--warmup-records", &(records / 4).to_string()]);
        let output = tool.args(["--command-property", "acks=all"]).output()?.text();
        parse_produced(&output).with_context(|| format!("unexpected output: {output}"))
    }

    /// A producer of records of 1 KiB with one more property, which writes as fast as it can until it is ended.
    pub fn saturate(&self, bootstrap: &str, topic: &str, property: &str) -> Run {
        let tool = self.tool("ProducerPerformance", bootstrap, topic, 1_000_000_000);
        tool.args(["--record-size", "1024", "--throughput", "-1", "--command-property", "acks=all", property])
    }

    /// Writes random lines of a file as fast as possible, with `acks=all` and this `compression.type`.
    ///
    /// # Errors
    /// When the tool fails.
    pub fn produce_lines(
        &self,
        bootstrap: &str,
        topic: &str,
        records: u64,
        lines: &Path,
        codec: &str,
    ) -> Result<()> {
        let tool = self.tool("ProducerPerformance", bootstrap, topic, records);
        let tool = tool.args(["--throughput", "-1", "--payload-file"]).args([lines]);
        let output = tool
            .args(["--command-property", "acks=all", &format!("compression.type={codec}")])
            .output()?
            .text();
        ensure!(output.contains(&format!("{records} records sent")), "unexpected output: {output}");
        Ok(())
    }

    /// Reads a topic from its beginning, and returns the records per second, without the time for joining the group.
    ///
    /// # Errors
    /// When the tool fails, or finds fewer records.
    pub fn consume(&self, bootstrap: &str, topic: &str, records: u64) -> Result<f64> {
        let tool = self.tool("ConsumerPerformance", bootstrap, topic, records);
        // Such a group has its partitions at once; the classic one waits three seconds for more members.
        let tool = tool.args(["--command-property", "group.protocol=consumer"]);
        // It gives up if it gets nothing for that long. Kafka first has to create the topic of the groups.
        let output = tool.args(["--timeout", "60000"]).output()?.text();
        let (found, rate) =
            parse_consumed(&output).with_context(|| format!("unexpected output: {output}"))?;
        ensure!(found == records, "{found} of {records} records were read back");
        Ok(rate)
    }

    /// Java with the heap size of Kafka's own tool scripts.
    fn tool(&self, name: &str, bootstrap: &str, topic: &str, records: u64) -> Run {
        Run::new("java")
            .limit(RUN_TIMEOUT)
            .args(["-Xmx512M", "-cp", &format!("{}/*", self.jars.display())])
            .args([&format!("org.apache.kafka.tools.{name}"), "--bootstrap-server", bootstrap])
            .args(["--topic", topic, "--num-records", &records.to_string()])
    }
}

/// Parses the last line of `kafka-producer-perf-test`: `786432 steady state records sent, 103000.5 records/sec (100.59
/// MB/sec), 285.1 ms avg latency, 500.0 ms max latency, 290 ms 50th, 400 ms 95th, 450 ms 99th, 480 ms 99.9th.`
fn parse_produced(output: &str) -> Option<Produced> {
    let line = output.lines().rev().find(|line| line.contains("99th"))?;
    let before = |unit: &str| line.split_once(unit)?.0.rsplit_once(' ')?.1.parse().ok();
    Some(Produced {
        records_per_second: before(" records/sec")?,
        p50_ms: before(" ms 50th")?,
        p99_ms: before(" ms 99th")?,
    })
}

/// Parses the number of records and the records per second in the last line of `kafka-consumer-perf-test`. The line
/// before it names its columns.
fn parse_consumed(output: &str) -> Option<(u64, f64)> {
    let mut lines = output.lines().rev();
    let (figures, names) = (lines.next()?, lines.next()?);
    let column =
        |name| names.split(", ").zip(figures.split(", ")).find(|(of, _)| *of == name).map(|(_, it)| it);
    Some((column("data.consumed.in.nMsg")?.parse().ok()?, column("fetch.nMsg.sec")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_the_tools_is_parsed() {
        let output = "204801 records sent, 40960.2 records/sec (40.00 MB/sec), 1.0 ms avg latency, 9.0 ms max latency.\n\
            1048576 records sent, 98000.5 records/sec (95.70 MB/sec), 300.10 ms avg latency, 600.00 ms max latency, \
            310 ms 50th, 500 ms 95th, 550 ms 99th, 580 ms 99.9th.\n\
            786432 steady state records sent, 103000.5 records/sec (100.59 MB/sec), 285.10 ms avg latency, 500.00 ms \
            max latency, 290 ms 50th, 400 ms 95th, 450 ms 99th, 480 ms 99.9th.\n";
        let produced = Produced { records_per_second: 103_000.5, p50_ms: 290.0, p99_ms: 450.0 };
        assert_eq!(parse_produced(output), Some(produced));
        assert_eq!(parse_produced("nothing"), None);
        let output = "start.time, end.time, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, \
            rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec\n\
            2026-12-22 09:31:29:718, 2026-12-22 09:31:36:527, 195.3125, 28.6845, 200000, 29372.8888, 1913, 4896, \
            39.8923, 40849.6732\n";
        assert_eq!(parse_consumed(output), Some((200_000, 40_849.673_2)));
        assert_eq!(parse_consumed("Exception"), None);
    }
}
