//! Produce, Fetch, ListOffsets, OffsetForLeaderEpoch, Metadata, ApiVersions, DeleteRecords.

use anyhow::Result;
use serde_json::{Value, json};

use super::fixture::{create, produce_request};
use super::{Case, Scenario, case, json_with, sample};
use crate::pair::Pair;
use crate::records::epoch_ms;

pub const SCENARIOS: &[Scenario] = &[
    Scenario { api: "Produce", name: "idempotent", run: idempotent },
    Scenario { api: "Produce", name: "batches", run: batches },
    Scenario { api: "Produce", name: "acks=0", run: unanswered },
    Scenario { api: "Produce", name: "large records, compressed", run: decompressed },
    Scenario { api: "ApiVersions", name: "intended broker", run: intended_broker },
    Scenario { api: "Fetch", name: "session", run: session },
    Scenario { api: "DeleteRecords", name: "deleted", run: deleted },
];

pub fn cases() -> Vec<Case> {
    [metadata(), fetch(), list_offsets(), others()].into_iter().flatten().collect()
}

fn intended_broker(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let cluster = pair.ask("DescribeCluster", 0, json!({}))?;
    pair.save("cluster", &cluster, "/ClusterId");
    pair.save("broker", &cluster, "/Brokers/0/BrokerId");
    for cluster in [json!("$cluster"), json!("another"), json!(null)] {
        for broker in [json!("$broker"), json!(77), json!(-1)] {
            let body = json!({"ClientSoftwareName": "a", "ClientSoftwareVersion": "1", "ClusterId": cluster, "NodeId": broker});
            pair.ask("ApiVersions", v, body)?;
        }
    }
    Ok(())
}

/// Limits around the size of the records.
fn decompressed(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    // Each needs a topic, and the version makes no difference.
    if v < pair.nearest_version("Produce", i16::MAX)? {
        return Ok(());
    }
    for max in [1, 16, 17, 18, 19, 20, 1000] {
        let topic = format!("decompressed-{max}");
        let configs = json!([{"Name": "max.decompressed.message.bytes", "Value": max.to_string()}]);
        let new = json!({"Name": topic, "NumPartitions": 1, "ReplicationFactor": 1, "Configs": configs});
        pair.ask("CreateTopics", 4, json!({"Topics": [new], "timeoutMs": 30_000}))?;
        super::fixture::wait_for_topic(pair, &topic)?;
        for codec in ["none", "gzip"] {
            super::fixture::produce(pair, &topic, 0, &json!({"codec": codec, "count": 2}))?;
        }
    }
    Ok(())
}

fn metadata() -> Vec<Case> {
    let named = |names: &[&str]| {
        let topics: Vec<Value> = names.iter().map(|name| json!({"Name": name})).collect();
        json!({"Topics": topics})
    };
    vec![
        case("ApiVersions", "plain", json!({"ClientSoftwareName": "a", "ClientSoftwareVersion": "1"})),
        sample("ApiVersions", json!({"ClientSoftwareName": "a-b.c", "ClientSoftwareVersion": "1.0"})),
        case("Metadata", "all", json!({"Topics": null})),
        case("Metadata", "none, or all of v0", json!({"Topics": []})),
        case("Metadata", "some", named(&["plain", "nobody-knows", "compacted"])),
        case("Metadata", "twice", named(&["plain", "plain"])),
        case("Metadata", "bad names", named(&["", ".", "..", "a b"])),
        case("Metadata", "internal", named(&["__consumer_offsets", "__transaction_state"])),
        sample("Metadata", json!({"Topics": [{"Name": "plain"}], "AllowAutoTopicCreation": false})),
        case("Metadata", "by id", json!({"Topics": [{"TopicId": "$plain", "Name": null}]})),
        case("Metadata", "by unknown id", json!({"Topics": [{"TopicId": "7".repeat(32), "Name": null}]})),
        case(
            "Metadata",
            "by name and id",
            json!({"Topics": [{"TopicId": "$plain", "Name": "plain"}, {"TopicId": "$empty", "Name": "plain"}]}),
        ),
        case(
            "Metadata",
            "by ids and names",
            json!({"Topics": [{"TopicId": "$plain", "Name": null}, {"Name": "empty"}]}),
        ),
        case(
            "Metadata",
            "operations of topics",
            json!({"Topics": [{"Name": "plain"}], "IncludeTopicAuthorizedOperations": true}),
        ),
        case(
            "Metadata",
            "operations of the cluster",
            json!({"Topics": [], "IncludeClusterAuthorizedOperations": true}),
        ),
    ]
}

fn fetch_topic(topic: &str, partition: i32, offset: i64) -> Value {
    json!({"Topic": topic, "TopicId": format!("${topic}"), "Partitions": [
        {"Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": 1 << 20},
    ]})
}

fn fetch_request(topics: &[Value]) -> Value {
    json!({"MaxWaitMs": 1, "MinBytes": 1, "Topics": topics})
}

fn fetch() -> Vec<Case> {
    let unknown = json!({"Topic": "nobody-knows", "TopicId": "7".repeat(32), "Partitions": [
        {"Partition": 0, "FetchOffset": 0, "PartitionMaxBytes": 1000},
    ]});
    let with = |partition: Value| {
        let usual = json!({"Partition": 0, "FetchOffset": 0, "PartitionMaxBytes": 1 << 20});
        let fields = json_with(usual, &partition);
        fetch_request(&[json!({"Topic": "plain", "TopicId": "$plain", "Partitions": [fields]})])
    };
    let bytes = |most: i32| json!({"MaxWaitMs": 1, "MinBytes": 1, "MaxBytes": most, "Topics": [fetch_topic("plain", 0, 0)]});
    let session = |id: i32, epoch: i32| json!({"MaxWaitMs": 1, "SessionId": id, "SessionEpoch": epoch, "Topics": [fetch_topic("plain", 0, 0)]});
    vec![
        sample("Fetch", fetch_request(&[fetch_topic("plain", 0, 0)])),
        case("Fetch", "nothing", fetch_request(&[])),
        case(
            "Fetch",
            "all codecs",
            fetch_request(&[
                fetch_topic("plain", 0, 0),
                fetch_topic("plain", 1, 0),
                fetch_topic("plain", 2, 0),
            ]),
        ),
        case("Fetch", "within a batch", fetch_request(&[fetch_topic("plain", 0, 4)])),
        case("Fetch", "at the end", fetch_request(&[fetch_topic("plain", 0, 15)])),
        case("Fetch", "after the end", fetch_request(&[fetch_topic("plain", 0, 16)])),
        case("Fetch", "before the beginning", fetch_request(&[fetch_topic("plain", 0, -1)])),
        case("Fetch", "no such partition", fetch_request(&[fetch_topic("plain", 9, 0)])),
        case("Fetch", "a negative partition", fetch_request(&[fetch_topic("plain", -1, 0)])),
        case("Fetch", "no such topic", fetch_request(&[unknown, fetch_topic("plain", 1, 0)])),
        case("Fetch", "twice", fetch_request(&[fetch_topic("plain", 1, 0), fetch_topic("plain", 1, 0)])),
        case("Fetch", "the broker's time", fetch_request(&[fetch_topic("appended", 0, 0)])),
        case("Fetch", "internal", fetch_request(&[fetch_topic("__consumer_offsets", 0, 1 << 40)])),
        case("Fetch", "an old epoch", with(json!({"CurrentLeaderEpoch": 0}))),
        case("Fetch", "a future epoch", with(json!({"CurrentLeaderEpoch": 5}))),
        case("Fetch", "fetched in this epoch", with(json!({"FetchOffset": 3, "LastFetchedEpoch": 0}))),
        case("Fetch", "fetched in a future epoch", with(json!({"FetchOffset": 3, "LastFetchedEpoch": 4}))),
        case("Fetch", "diverged", with(json!({"FetchOffset": 15, "LastFetchedEpoch": 0}))),
        case("Fetch", "few bytes of a partition", with(json!({"PartitionMaxBytes": 10}))),
        case("Fetch", "no bytes of a partition", with(json!({"PartitionMaxBytes": 0}))),
        case("Fetch", "some batches", with(json!({"PartitionMaxBytes": 250}))),
        case("Fetch", "few bytes", bytes(10)),
        case("Fetch", "no bytes", bytes(0)),
        case("Fetch", "some bytes", bytes(300)),
        case(
            "Fetch",
            "read_committed",
            json!({"MaxWaitMs": 1, "IsolationLevel": 1, "Topics": [fetch_topic("plain", 0, 0)]}),
        ),
        case("Fetch", "no such session", session(4_711, 1)),
        case("Fetch", "close an unknown session", session(4_711, -1)),
        case("Fetch", "an epoch without a session", session(0, 3)),
        case(
            "Fetch",
            "a follower",
            json!({"MaxWaitMs": 1, "ReplicaId": 1, "Topics": [fetch_topic("plain", 0, 0)]}),
        ),
        case(
            "Fetch",
            "a rack",
            json!({"MaxWaitMs": 1, "RackId": "r1", "Topics": [fetch_topic("plain", 0, 0)]}),
        ),
        case(
            "Fetch",
            "for another cluster",
            json!({"MaxWaitMs": 1, "ClusterId": "nobody-knows", "Topics": [fetch_topic("plain", 0, 0)]}),
        ),
    ]
}

fn list_offsets() -> Vec<Case> {
    let list = |topic: &str, partition: i32, time: i64| {
        json!({"ReplicaId": -1, "Topics": [{"Name": topic, "Partitions": [
            {"PartitionIndex": partition, "Timestamp": time},
        ]}]})
    };
    let epoch = |epoch: i32| {
        json!({"ReplicaId": -1, "Topics": [{"Name": "plain", "Partitions": [
            {"PartitionIndex": 0, "CurrentLeaderEpoch": epoch, "Timestamp": -1},
        ]}]})
    };
    let base = epoch_ms() + 1_000;
    vec![
        sample("ListOffsets", list("plain", 0, -1)),
        case("ListOffsets", "latest", list("plain", 1, -1)),
        case("ListOffsets", "earliest", list("plain", 0, -2)),
        case("ListOffsets", "greatest time", list("plain", 0, -3)),
        case("ListOffsets", "greatest time, no records", list("empty", 0, -3)),
        case("ListOffsets", "earliest local", list("plain", 0, -4)),
        case("ListOffsets", "latest tiered", list("plain", 0, -5)),
        case("ListOffsets", "earliest pending upload", list("plain", 0, -6)),
        case("ListOffsets", "no such time", list("plain", 0, -7)),
        case("ListOffsets", "time 0", list("plain", 0, 0)),
        case("ListOffsets", "a record's time", list("plain", 0, base + 10)),
        case("ListOffsets", "between records", list("plain", 0, base + 11)),
        case("ListOffsets", "a future time", list("plain", 0, base + 100_000_000)),
        case("ListOffsets", "a time, no records", list("empty", 0, base)),
        case("ListOffsets", "the broker's time", list("appended", 0, base)),
        case("ListOffsets", "no such partition", list("plain", 7, -1)),
        case("ListOffsets", "no such topic", list("nobody-knows", 0, -1)),
        case("ListOffsets", "an old epoch", epoch(0)),
        case("ListOffsets", "a future epoch", epoch(3)),
        case(
            "ListOffsets",
            "twice",
            json!({"ReplicaId": -1, "Topics": [{"Name": "plain", "Partitions": [
                {"PartitionIndex": 0, "Timestamp": -1}, {"PartitionIndex": 0, "Timestamp": -2},
            ]}]}),
        ),
        case(
            "ListOffsets",
            "read_committed",
            json!({"ReplicaId": -1, "IsolationLevel": 1, "Topics": [{"Name": "plain", "Partitions": [
                {"PartitionIndex": 0, "Timestamp": -1}, {"PartitionIndex": 1, "Timestamp": -1},
            ]}]}),
        ),
    ]
}

fn others() -> Vec<Case> {
    let epochs = |topic: &str, partition: i32, current: i32, epoch: i32| {
        json!({"ReplicaId": -1, "Topics": [{"Topic": topic, "Partitions": [
            {"Partition": partition, "CurrentLeaderEpoch": current, "LeaderEpoch": epoch},
        ]}]})
    };
    vec![
        sample("OffsetForLeaderEpoch", epochs("plain", 0, -1, 0)),
        case("OffsetForLeaderEpoch", "of no records", epochs("empty", 0, -1, 0)),
        case("OffsetForLeaderEpoch", "a future epoch", epochs("plain", 0, -1, 7)),
        case("OffsetForLeaderEpoch", "an old current epoch", epochs("plain", 0, 0, 0)),
        case("OffsetForLeaderEpoch", "a future current epoch", epochs("plain", 0, 7, 0)),
        case("OffsetForLeaderEpoch", "no such topic", epochs("nobody-knows", 0, -1, 0)),
        case("OffsetForLeaderEpoch", "no such partition", epochs("plain", 7, -1, 0)),
        sample("DescribeProducers", json!({"Topics": [{"Name": "plain", "PartitionIndexes": [0]}]})),
        case(
            "DescribeProducers",
            "several",
            json!({"Topics": [{"Name": "plain", "PartitionIndexes": [0, 9]}, {"Name": "nobody-knows", "PartitionIndexes": [0]}]}),
        ),
        sample("Produce", produce_request("plain", 2, &json!({"count": 1}))),
        case("Produce", "nothing", json!({"Acks": -1, "TimeoutMs": 1_000})),
        case("Produce", "acks 1", json!({"Acks": 1, "TopicData": []})),
        case("Produce", "acks 2", json_with(produce_request("plain", 2, &json!({})), &json!({"Acks": 2}))),
        case("Produce", "acks -2", json_with(produce_request("plain", 2, &json!({})), &json!({"Acks": -2}))),
        case("Produce", "two topics, one unknown", {
            let mut body = produce_request("plain", 2, &json!({}));
            let unknown = json!({"Name": "nobody-knows", "TopicId": "7".repeat(32), "PartitionData": [
                {"Index": 0, "Records": {"count": 1}},
            ]});
            body["TopicData"] = json!([body["TopicData"][0], unknown]);
            body
        }),
        case("Produce", "internal", produce_request("__consumer_offsets", 0, &json!({}))),
        case("Produce", "without keys, compacted", produce_request("compacted", 0, &json!({"key": "null"}))),
        case("Produce", "too large", produce_request("small", 0, &json!({"count": 30}))),
        sample(
            "DeleteRecords",
            json!({"Topics": [{"Name": "plain", "Partitions": [{"PartitionIndex": 1, "Offset": 0}]}], "TimeoutMs": 1_000}),
        ),
    ]
}

fn idempotent(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let topic = format!("idempotent-{v}");
    create(pair, &topic, 1, &[])?;
    let producer =
        pair.ask("InitProducerId", i16::MAX, json!({"TransactionalId": null, "TransactionTimeoutMs": 0}))?;
    pair.save("pid", &producer, "/ProducerId");
    let batch = |epoch: i16, sequence: i32, count: i32| json!({"producer": "$pid", "epoch": epoch, "sequence": sequence, "count": count});
    let mut send = |records: Value| pair.ask("Produce", v, produce_request(&topic, 0, &records));
    // The first batch, the next, a repetition, a gap, a new epoch that starts at sequence 0 and one that does not, an
    // old epoch.
    send(batch(0, 0, 2))?;
    send(batch(0, 2, 1))?;
    send(batch(0, 2, 1))?;
    send(batch(0, 0, 2))?;
    send(batch(0, 9, 1))?;
    send(batch(0, 1, 1))?;
    send(batch(1, 5, 1))?;
    send(batch(1, 0, 1))?;
    send(batch(0, 3, 1))?;
    send(json!([batch(1, 1, 1), batch(1, 2, 1)]))?;
    send(json!({"producer": 900_000_001, "epoch": 0, "sequence": 4}))?;
    send(json!({"producer": 900_000_002, "epoch": -1, "sequence": 0}))?;
    send(json!({"producer": 900_000_003, "epoch": 0, "sequence": -1}))?;
    // A transactional batch without a transaction.
    send(json!({"producer": "$pid", "epoch": 1, "sequence": 3, "attributes": 0x10}))?;
    pair.ask("DescribeProducers", 0, json!({"Topics": [{"Name": topic, "PartitionIndexes": [0]}]}))?;
    pair.ask("Fetch", v, fetch_request(&[fetch_topic(&topic, 0, 0)]))?;
    Ok(())
}

fn batches(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let topic = format!("batches-{v}");
    create(pair, &topic, 1, &[])?;
    let cases = [
        ("codec gzip", json!({"codec": "gzip", "count": 4})),
        ("codec snappy", json!({"codec": "snappy", "count": 4})),
        ("codec lz4", json!({"codec": "lz4", "count": 4})),
        ("codec zstd", json!({"codec": "zstd", "count": 4})),
        ("gzip without a latest time", json!({"codec": "gzip", "count": 4, "latest": -1})),
        ("lz4 with a wrong latest time", json!({"codec": "lz4", "count": 4, "latest": i64::MAX})),
        ("gzip in an hour and more", json!({"codec": "gzip", "count": 2, "time": 4_000_000})),
        ("gzip with more records", json!({"codec": "gzip", "count": 4, "claimed": 3, "last": 2})),
        ("gzip with fewer records", json!({"codec": "gzip", "count": 4, "claimed": 5, "last": 4})),
        ("two batches", json!([{"count": 1}, {"count": 1}])),
        ("a wrong checksum", json!({"crc": "wrong"})),
        ("magic 0", json!({"magic": 0})),
        ("magic 1", json!({"magic": 1})),
        ("magic 3", json!({"magic": 3})),
        ("cut", json!({"cut": 3})),
        ("half a header", json!({"cut": 60})),
        ("no records", json!({"count": 0})),
        ("an unknown codec", json!({"attributes": 5})),
        ("plain records marked as gzip", json!({"attributes": 1})),
        ("control", json!({"attributes": 0x20})),
        ("transactional, without a transaction", json!({"attributes": 0x10})),
        ("LogAppendTime, set by the client", json!({"attributes": 0x08})),
        ("a delete horizon", json!({"attributes": 0x40})),
        ("a wrong last delta", json!({"count": 2, "last": 5})),
        ("a negative last delta", json!({"count": 2, "last": -1})),
        ("long ago", json!({"time": -1_000_000_000_000_i64})),
        ("in an hour and more", json!({"time": 4_000_000})),
        ("without a key", json!({"key": "null"})),
        ("an empty value", json!({"value": ""})),
    ];
    for (name, records) in cases {
        pair.case = format!("batches, {name}: v{v}");
        pair.ask("Produce", v, produce_request(&topic, 0, &records))?;
    }
    pair.case = format!("batches, reading them: v{v}");
    pair.ask("Fetch", i16::MAX, fetch_request(&[fetch_topic(&topic, 0, 0)]))?;
    Ok(())
}

/// With acks=0, the next response is that to the next request.
fn unanswered(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let topic = format!("unanswered-{v}");
    create(pair, &topic, 1, &[])?;
    let list = json!({"ReplicaId": -1, "Topics": [{"Name": topic, "Partitions": [
        {"PartitionIndex": 0, "Timestamp": -1},
    ]}]});
    // Kafka names a leader before it leads, and a request without a response is not repeated.
    pair.wait_until("ListOffsets", &list, |a| a.pointer("/Topics/0/Partitions/0/Offset") == Some(&json!(0)))?;
    let body = json_with(produce_request(&topic, 0, &json!({})), &json!({"Acks": 0}));
    pair.send("main", "Produce", v, &body)?;
    pair.ask("Metadata", 12, json!({"Topics": []}))?;
    // With acks=0, the record may not be committed yet.
    pair.wait_until("ListOffsets", &list, |a| a.pointer("/Topics/0/Partitions/0/Offset") == Some(&json!(1)))?;
    pair.ask("ListOffsets", 10, list)?;
    // An error cannot be reported either: the server closes the connection, which the next request notices.
    let body = json_with(produce_request(&topic, 9, &json!({})), &json!({"Acks": 0}));
    pair.send("main", "Produce", v, &body)?;
    let metadata = pair.send("main", "Metadata", 12, &json!({"Topics": []}))?;
    pair.receive(metadata)?;
    pair.close("main");
    Ok(())
}

fn session(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let topic = format!("session-{v}");
    create(pair, &topic, 2, &[])?;
    pair.ask("Produce", i16::MAX, produce_request(&topic, 0, &json!({"count": 2})))?;
    let ask = |id: Value, epoch: i32, topics: Vec<Value>, forgotten: Vec<Value>| {
        json!({"MaxWaitMs": 1, "MinBytes": 0, "SessionId": id, "SessionEpoch": epoch, "Topics": topics,
            "ForgottenTopicsData": forgotten})
    };
    let whole = vec![fetch_topic(&topic, 0, 0), fetch_topic(&topic, 1, 0)];
    let opened = pair.ask("Fetch", v, ask(json!(0), 0, whole.clone(), vec![]))?;
    if v < 7 {
        return Ok(());
    }
    pair.save("session", &opened, "/SessionId");
    let session = json!("$session");
    pair.ask("Fetch", v, ask(session.clone(), 1, vec![], vec![]))?;
    pair.ask("Fetch", v, ask(session.clone(), 2, vec![fetch_topic(&topic, 0, 2)], vec![]))?;
    pair.ask("Produce", i16::MAX, produce_request(&topic, 1, &json!({})))?;
    pair.ask("Fetch", v, ask(session.clone(), 3, vec![], vec![]))?;
    pair.ask("Fetch", v, ask(session.clone(), 3, vec![], vec![]))?;
    let forgotten = json!({"Topic": topic, "TopicId": format!("${topic}"), "Partitions": [1]});
    pair.ask("Fetch", v, ask(session.clone(), 4, vec![], vec![forgotten.clone()]))?;
    pair.ask("Fetch", v, ask(session.clone(), 5, vec![fetch_topic(&topic, 0, 0)], vec![forgotten]))?;
    pair.ask("Fetch", v, ask(session.clone(), -1, vec![], vec![]))?;
    pair.ask("Fetch", v, ask(session, 6, vec![], vec![]))?;
    Ok(())
}

fn deleted(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let topic = format!("deleted-{v}");
    create(pair, &topic, 1, &[])?;
    for _ in 0..3 {
        pair.ask("Produce", i16::MAX, produce_request(&topic, 0, &json!({"count": 3})))?;
    }
    for offset in [0, 2, 1, 4, 10, -2, 9, -1] {
        let body = json!({"TimeoutMs": 5_000, "Topics": [{"Name": topic, "Partitions": [
            {"PartitionIndex": 0, "Offset": offset},
        ]}]});
        pair.ask("DeleteRecords", v, body)?;
        for fetch in [0, 3, 9] {
            pair.ask("Fetch", i16::MAX, fetch_request(&[fetch_topic(&topic, 0, fetch)]))?;
        }
        for time in [-2, -1, -3, 0] {
            let body = json!({"ReplicaId": -1, "Topics": [{"Name": topic, "Partitions": [
                {"PartitionIndex": 0, "Timestamp": time},
            ]}]});
            pair.ask("ListOffsets", 10, body)?;
        }
    }
    let compacted = json!({"TimeoutMs": 5_000, "Topics": [{"Name": "compacted", "Partitions": [
        {"PartitionIndex": 0, "Offset": 0},
    ]}]});
    pair.ask("DeleteRecords", v, compacted)?;
    Ok(())
}
