//! The examples with which the help pages of the everyday commands end.

use clap::Command;

/// Each command, and the arguments of its examples.
const EXAMPLES: [(&str, &[&str]); 25] = [
    ("broker", &["--data-dir /var/lib/chronik --listen 127.0.0.1:9092"]),
    ("dev-cluster", &["--brokers 3"]),
    ("topics list", &["--bootstrap kafka:9092"]),
    ("topics create", &["orders --partitions 6 --config chronik.wal.profile=low"]),
    ("topics describe", &["orders"]),
    ("topics alter", &["orders --config retention.ms=86400000", "orders --partitions 12"]),
    ("topics delete", &["orders"]),
    (
        "topics delete-records",
        &["orders --before-time 2026-11-23 --dry-run", "orders --partition 0 --before-offset 1000"],
    ),
    ("produce", &["orders < lines.txt", "orders --key-separator : < keys-and-values.txt"]),
    (
        "consume",
        &[
            "orders --offset -10",
            "orders payments --group audit --follow --format json",
            r"orders --template '%k %s\n'",
            "orders --format lossless > orders.jsonl",
        ],
    ),
    ("groups list", &["--json"]),
    ("groups describe", &["billing"]),
    (
        "groups reset-offsets",
        &["billing --topic orders --to-earliest --dry-run", "billing --from-file offsets.csv"],
    ),
    ("groups export-offsets", &["billing > offsets.csv"]),
    ("groups delete-offsets", &["billing --topic orders"]),
    ("tier backups", &["CLUSTER_ID --config broker.yaml --topic orders"]),
    ("configs describe", &["--topic orders --all", "--broker 1 min.insync.replicas"]),
    ("configs alter", &["--cluster --config log.retention.ms=86400000"]),
    ("users set", &["alice --password-file alice.txt"]),
    (
        "acls add",
        &["--user alice --producer --topic orders", "--user bob --consumer --topic orders --group billing"],
    ),
    ("quotas set", &["--user alice producer_byte_rate=10MiB"]),
    ("cluster status", &["--bootstrap kafka-1:9092,kafka-2:9092"]),
    ("cluster health", &["--wait 5m --min-brokers 3"]),
    ("cluster rebalance", &["--execute --throttle 50MiB"]),
    ("bench", &["--producers 32 --record-bytes 1KiB --duration 30s"]),
];

/// Appends the examples to the help pages of the program's commands.
pub fn with_examples(mut program: Command) -> Command {
    for (path, examples) in EXAMPLES {
        let mut text = String::from(if examples.len() == 1 { "Example:" } else { "Examples:" });
        for arguments in examples {
            text.push_str(&format!("\n  chronik {path} {arguments}"));
        }

        let command =
            path.split(' ').try_fold(&mut program, |command, name| command.find_subcommand_mut(name));
        let Some(command) = command else { unreachable!("there is no command {path}") };
        if let Some(before) = command.get_after_help() {
            text = format!("{before}\n\n{text}");
        }
        *command = std::mem::take(command).after_help(text);
    }
    program
}
