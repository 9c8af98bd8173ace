use std::net::IpAddr;
use std::sync::mpsc;

use serde_json::Value;

use chronik_node_config::Destination;

use super::flood::{LINES_MAX, LINES_PER_ADDRESS, WINDOW};
use super::*;

fn event(kind: Kind, resource: &str) -> Event {
    Event::new(kind, Actor::at([10, 0, 0, 1].into(), "IN"), "Test").on("Topic", resource)
}

fn parsed(fields: &str) -> Value {
    serde_json::from_str(&format!("{{{fields}}}")).unwrap()
}

#[test]
fn texts_of_clients_stay_text_and_are_cut() {
    let name = "a\"}\n{\"event\":\"stop\"\r\x1b[2J\u{9b}\u{2028}\u{202e}";
    let fields = event(Kind::Change, name).with(json!({ name: name })).encode();
    assert!(fields.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{fields}");
    assert_eq!(
        (&parsed(&fields)["resource"], &parsed(&fields)["details"][name]),
        (&json!(name), &json!(name))
    );

    let long = "ä".repeat(100_000);
    let fields = event(Kind::Denial, &long).with(json!({ "a": long })).ended(Outcome::Failed, &long).encode();
    assert!(fields.len() < 4096 && parsed(&fields)["details"]["truncated"].is_string(), "{fields}");
}

#[test]
fn a_flood_of_failures_is_counted_and_does_not_hide_other_addresses() {
    let (mut flood, start) = (FailureLimiter::default(), Instant::now());
    let mut written = |address: u32, count: usize| {
        let mut admit =
            |n| flood.admit(start, IpAddr::from(address.to_be_bytes()), &format!("\"n\":\"{address}-{n}\""));
        (0..count).filter(|n| admit(*n) == Admission::New).count()
    };
    assert_eq!((written(1, 5000), written(2, 1), written(2, 1)), (LINES_PER_ADDRESS, 1, 0));
    let others: usize = (3..2003).map(|address| written(address, 1)).sum();
    assert_eq!(LINES_PER_ADDRESS + 1 + others, LINES_MAX);
    assert!(flood.end_if_due(start + WINDOW / 2).is_empty());
    let counts: Vec<Value> = flood.end_if_due(start + WINDOW).iter().map(|fields| parsed(fields)).collect();
    let omitted =
        |address: Value, count: usize| json!({ "event": "omitted", "address": address, "count": count });
    let expected = [
        json!({ "n": "2-0", "count": 1 }),
        omitted(Value::Null, 2000 - others),
        omitted(json!("0.0.0.1"), 5000 - LINES_PER_ADDRESS),
    ];
    assert_eq!(counts, expected);
    assert_eq!(flood.admit(start + WINDOW, [0, 0, 0, 1].into(), "\"n\":\"1-0\""), Admission::New);
}

#[test]
fn a_disk_that_hangs_or_fails_stops_changes_and_loses_only_failures() {
    let ((release, released), (written, batches)) = (mpsc::channel::<()>(), mpsc::channel());
    // The first write hangs, and then fails.
    let write = move |lines: &[u8]| match released.recv() {
        Ok(()) => Err(io::ErrorKind::StorageFull.into()),
        Err(_) => written.send(String::from_utf8(lines.to_vec()).unwrap()).map_err(io::Error::other),
    };
    let metrics = AuditMetrics::default();
    let log = AuditLog::start(Box::new(write), BrokerId(1), &metrics).unwrap();
    let large = format!("\"event\":\"change\",\"a\":\"{}\"", "x".repeat(1 << 20));
    let shared = log.0.as_ref().unwrap();
    (0..8).for_each(|_| shared.push(&mut shared.state(), &large, QUEUE_BYTES));
    log.record(|| event(Kind::Denial, "no-room").ended(Outcome::Failed, "denied"));
    log.record(|| event(Kind::Change, "has-room"));
    assert!(log.check_room().is_ok());
    (0..8).for_each(|_| shared.push(&mut shared.state(), &large, usize::MAX));
    assert!(log.check_room().is_err());
    log.record(|| event(Kind::Change, "already-admitted"));
    assert_eq!((metrics.lost.get(), metrics.lines.get()), (1, 0));
    assert!(metrics.queue_bytes.get() as usize >= QUEUE_BYTES);

    release.send(()).unwrap();
    drop(release);
    let mut lines: Vec<Value> = Vec::new();
    while lines.last().is_none_or(|line| line["event"] != "lost") {
        let batch = batches.recv_timeout(Duration::from_secs(60)).unwrap();
        lines.extend(batch.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    }
    assert_eq!((&lines[0]["event"], &lines[9]["resource"]), (&json!("start"), &json!("has-room")));
    assert_eq!((&lines[18]["resource"], &lines[19]["count"]), (&json!("already-admitted"), &json!(1)));
    assert!(log.check_room().is_ok());
    log.close();
}

#[test]
fn only_so_many_files_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("new/audit.log");
    let config = AuditConfig { destination: Destination::File(path.clone()), file_bytes: 4, files: 3 };
    let mut write = output::open(&config).unwrap().unwrap();
    (1..=9).for_each(|n| write(format!("{n}\n").as_bytes()).unwrap());
    let read =
        |suffix: &str| std::fs::read_to_string(format!("{}{suffix}", path.display())).unwrap_or_default();
    assert_eq!(["", ".1", ".2", ".3"].map(read), ["9\n", "7\n8\n", "5\n6\n", ""]);
    std::fs::remove_file(&path).unwrap();
    write(b"x\n").unwrap();
    assert_eq!(read(""), "x\n");
    let directory = AuditConfig { destination: Destination::File(dir.path().into()), ..config };
    assert!(output::open(&directory).is_err_and(|e| e.to_string().contains("not a regular file")));
}
