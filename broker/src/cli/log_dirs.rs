//! `chronik log-dirs`: shows the disk space used by each partition.

use std::io::Write;

use anyhow::Result;
use chronik_client::{LogDir, ResponseError, readable};
use clap::Args;
use serde_json::{Value, json};

use super::{Server, Table, count, escape, is_refused, note, runtime};

/// Show the disk space used by each partition
#[derive(Debug, Args)]
pub struct LogDirsArgs {
    #[command(flatten)]
    server: Server,
    /// Show only these topics; separate several with commas
    #[arg(long, short, value_delimiter = ',', alias = "topic-list")]
    topic: Vec<String>,
    /// Print exact sizes in bytes
    #[arg(long)]
    bytes: bool,
    /// Print JSON, with sizes in bytes
    #[arg(long)]
    json: bool,
}

/// Runs `chronik log-dirs`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: LogDirsArgs) -> Result<()> {
    runtime()?.block_on(async {
        let mut client = args.server.connect_with_retries().await?;
        let topics: Vec<&str> = args.topic.iter().map(String::as_str).collect();
        // Fails if one of the topics does not exist.
        let cluster = client.cluster((!topics.is_empty()).then_some(&topics)).await?;

        let mut out = escape::stdout();
        let mut listed = Vec::new();
        for id in cluster.brokers.keys() {
            let dirs = match client.log_dirs(*id).await {
                Err(error) if is_refused(&error, ResponseError::BrokerNotAvailable.code()) => {
                    note(format_args!("Broker {id} has stopped, and is left out."));
                    continue;
                }
                dirs => dirs?,
            };

            for mut dir in dirs {
                dir.partitions.retain(|p| topics.is_empty() || topics.contains(&p.topic.as_str()));
                if args.json {
                    listed.push(as_json(*id, &dir));
                } else {
                    show(*id, &dir, args.bytes, &mut out)?;
                }
            }
        }

        if args.json {
            writeln!(out, "{:#}", Value::from(listed))?;
        }
        Ok(())
    })
}

fn as_json(broker: i32, dir: &LogDir) -> Value {
    json!({
        "broker": broker,
        "path": dir.path,
        "total": dir.total_bytes,
        "free": dir.usable_bytes,
        "partitions": partitions(dir, |bytes| bytes.into()).json(),
    })
}

fn partitions(dir: &LogDir, size: impl Fn(u64) -> Value) -> Table<3> {
    let rows = dir.partitions.iter().map(|p| [p.topic.clone().into(), p.partition.into(), size(p.bytes)]);
    Table::new(["TOPIC", "PARTITION", "SIZE"], rows)
}

fn show(broker: i32, dir: &LogDir, exact: bool, out: &mut impl Write) -> Result<()> {
    let size = |bytes: u64| if exact { bytes.to_string() } else { readable(bytes) };
    writeln!(out, "Broker {broker}  {}", dir.path)?;
    if let (Some(total), Some(usable)) = (dir.total_bytes, dir.usable_bytes) {
        writeln!(out, "Disk      {} of {} free", size(usable), size(total))?;
    }
    let all: u64 = dir.partitions.iter().map(|p| p.bytes).sum();
    writeln!(out, "Logs      {} in {}", size(all), count(dir.partitions.len(), "partition"))?;
    if dir.partitions.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    partitions(dir, |bytes| size(bytes).into()).print(out)
}

#[cfg(test)]
mod tests {
    use chronik_client::PartitionSize;

    use super::*;

    #[test]
    fn sizes_are_readable_or_exact() {
        assert_eq!(
            [0, 1023, 1536, 5 << 20, 3 << 40, 5000 << 40].map(readable),
            ["0 B", "1023 B", "1.5 KiB", "5.0 MiB", "3.0 TiB", "5000.0 TiB"]
        );
        let partitions = vec![PartitionSize { topic: "t".into(), partition: 3, bytes: 1536 }];
        let dir =
            LogDir { path: "/d".into(), total_bytes: Some(4 << 30), usable_bytes: Some(1 << 30), partitions };
        let shown = |exact| {
            let mut out = Vec::new();
            show(1, &dir, exact, &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            shown(false),
            "Broker 1  /d\nDisk      1.0 GiB of 4.0 GiB free\nLogs      1.5 KiB in 1 partition\n\n\
             TOPIC  PARTITION  SIZE\nt      3          1.5 KiB\n"
        );
        assert!(shown(true).ends_with("t      3          1536\n"));
        let expected = json!([{ "topic": "t", "partition": 3, "size": 1536 }]);
        assert_eq!(as_json(1, &dir)["partitions"], expected);
    }
}
