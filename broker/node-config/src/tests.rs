use std::collections::BTreeMap;
use std::io::Write as _;

use chronik_store_disk::directory::identity::{self, DirIdentity};

use super::*;

fn process(pairs: &[(&str, &str)]) -> ProcessContext {
    let mut environment: BTreeMap<String, String> =
        pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
    environment.entry("HOME".into()).or_insert("/home/u".into());
    ProcessContext { environment, ..ProcessContext::default() }
}

/// Starts with this file, as `server.properties`, on a machine called `this`.
fn properties(text: &str) -> Result<Config, String> {
    let file = file(".properties", text);
    let args = BrokerArgs { config: Some(file.path().into()), ..BrokerArgs::default() };
    let process = ProcessContext { host_name: Some("this".into()), ..process(&[]) };
    let name = file.path().display().to_string();
    Config::load(&args, &process).map_err(|e| e.to_string().replace(&name, "FILE"))
}

fn file(suffix: &str, text: &str) -> tempfile::NamedTempFile {
    let mut f = tempfile::Builder::new().suffix(suffix).tempfile().unwrap();
    f.write_all(text.as_bytes()).unwrap();
    f
}

fn errors(pairs: &[(&str, &str)]) -> String {
    Config::of(pairs).unwrap_err().to_string()
}

#[test]
fn nothing_set_is_a_broker_on_loopback() {
    let c = Config::load(&BrokerArgs::default(), &process(&[])).unwrap();
    assert_eq!(c.listeners.len(), 1);
    assert_eq!(c.listeners[0].bind.to_string(), "127.0.0.1:9092");
    assert_eq!((c.broker_id, c.inter_broker_listener.as_str()), (BrokerId(1), "PLAINTEXT"));
    assert_eq!(c.data_dir, Path::new("/home/u/.local/share/chronik"));
    assert_eq!(c.wal_dir, Path::new("/home/u/.local/share/chronik/wal"));
    assert_eq!((c.wal_profile.as_str(), c.wal_profiles.len(), c.wal_in_flight), ("high", 4, None));
    assert_eq!((c.request_bytes_max, c.request_memory_bytes), (104_857_600, 268_435_456));
    let root = ProcessContext { is_root: true, ..ProcessContext::default() };
    assert_eq!(Config::load(&BrokerArgs::default(), &root).unwrap().data_dir, Path::new("/var/lib/chronik"));
    let nobody = ProcessContext::default();
    assert_eq!(Config::load(&BrokerArgs::default(), &nobody).unwrap_err().0, vec![ConfigError::NoDataDir]);
}

#[test]
fn later_sources_override_earlier_ones() {
    let text = "node.id: 2\nnum.partitions: 2\nlog.segment.bytes: 2000000\nchronik.wal.profile: low\nbroker.rack: r\n";
    let yaml = file(".yaml", text);
    let env = process(&[
        ("CHRONIK_NUM_PARTITIONS", "3"),
        ("CHRONIK_LOG_SEGMENT_BYTES", "3000000"),
        ("CHRONIK_WAL_PROFILE", "medium"),
    ]);
    let args = BrokerArgs {
        config: Some(yaml.path().into()),
        wal_profile: Some("ultra".into()),
        listen: Some("127.0.0.1:0".into()),
        set: vec!["log.segment.bytes=5000000".into()],
        ..BrokerArgs::default()
    };
    let c = Config::load(&args, &env).unwrap();
    assert_eq!(
        (c.broker_id, c.rack.as_deref(), c.value_of("num.partitions")),
        (BrokerId(2), Some("r"), Some("3"))
    );
    assert_eq!(
        (c.wal_profile.as_str(), c.local().settings["log.segment.bytes"].as_str()),
        ("ultra", "5000000")
    );
    assert_eq!(c.listeners[0].bind.to_string(), "127.0.0.1:0");
    assert_eq!(c.set_keys["num.partitions"].1.to_string(), "environment variable CHRONIK_NUM_PARTITIONS");
    assert_eq!((c.value_of("node.id"), c.value_of("max.connections")), (Some("2"), Some("10000")));
}

#[test]
fn each_error_names_key_value_origin_and_what_is_allowed() {
    let properties = file(".properties", "num.partitions=none\nfetch.max.bytes = 2000\n");
    let args = BrokerArgs {
        config: Some(properties.path().into()),
        wal_engine: Some("maybe".into()),
        set: vec!["nonsense".into(), "num.partition=1".into()],
        ..BrokerArgs::default()
    };
    let all = Config::load(&args, &process(&[("CHRONIK_BROKER_ID", "-2")])).unwrap_err().to_string();
    let name = properties.path().display();
    for line in [
        "--set \"nonsense\": expected NAME=VALUE".to_string(),
        "unknown key \"num.partition\" (--set); did you mean num.partitions?".to_string(),
        "broker.id=\"-2\" (environment variable CHRONIK_BROKER_ID): must be a whole number from 0 to 2147483647".to_string(),
        format!("num.partitions=\"none\" (file {name}): must be a whole number from 1 to 2147483647"),
        "chronik.wal.engine=\"maybe\" (flag --wal-engine): must be one of auto, required, disabled".to_string(),
    ] {
        assert!(all.contains(&line), "{line}\nis not in\n{all}");
    }
}

/// The file of a single Kafka node, which is broker and controller.
const COMBINED: &str = "\
process.roles=broker,controller
node.id=4
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:PLAINTEXT,SSL:SSL
num.network.threads=3
socket.request.max.bytes=104857600
log.dirs=/srv/kafka
log.retention.hours=48
log.roll.hours=24
";

#[test]
fn a_broker_starts_with_the_file_of_kafka() {
    let c = properties(COMBINED).unwrap();
    assert_eq!((c.broker_id, c.data_dir.as_path()), (BrokerId(4), Path::new("/srv/kafka")));
    let listeners: Vec<_> = c.listeners.iter().map(|l| format!("{} {}", l.name, l.advertised)).collect();
    assert_eq!(listeners, ["PLAINTEXT this:9092"], "the controller's is not for clients");
    assert_eq!(c.local().settings["log.retention.ms"], "172800000");
    assert_eq!(c.local().settings["log.roll.ms"], "86400000");
    let ignored: Vec<&str> = c.without_effect.keys().map(String::as_str).collect();
    let roles = [
        "controller.listener.names",
        "controller.quorum.bootstrap.servers",
        "num.network.threads",
        "process.roles",
    ];
    assert_eq!(ignored, roles);
    let zookeeper = "broker.id=3\nbroker.id=0\nlog.dirs=/tmp/k\nzookeeper.connect=localhost:2181\n\
                     listener.name.plaintext.ssl.client.auth=none\nlog.cleaner.enable=TRUE\nauthorizer.class.name=\n";
    assert_eq!(properties(zookeeper).unwrap().broker_id, BrokerId(0), "the last one counts");
}

#[test]
fn keys_of_clients_are_named_as_without_effect() {
    let config =
        properties("log.dirs=/tmp/k\nmax.partition.fetch.bytes=1048576\nmax.request.size=1\nacks=all\n")
            .unwrap();
    assert!(config.without_effect.keys().eq(["acks", "max.partition.fetch.bytes", "max.request.size"]));
    assert!(properties("log.dirs=/tmp/k\nmax.partition.fetch.byte=1\n").is_err());
}

/// Every broker key of Kafka 4.4.0, with its default if it has one.
const OF_KAFKA: &str = include_str!("kafka_broker_keys.txt");

#[test]
fn every_key_of_kafka_is_known_and_asks_for_nothing_by_default() {
    let keys = OF_KAFKA.lines().map(|line| line.split_once('=').unwrap());
    let (unset, set): (Vec<_>, Vec<_>) = keys.partition(|(_, default)| default.is_empty());
    for (name, _) in unset {
        assert!(find(name).is_some() || kafka::meaning(name).is_some(), "{name}");
    }
    let file: String = set.iter().map(|(name, default)| format!("{name}={default}\n")).collect();
    assert_eq!(properties(&file).err(), None);
}

#[test]
fn the_manual_names_every_default_that_differs_from_kafkas() {
    let manual = include_str!("../../../docs/reference/compatibility.md");
    let (_, defaults) = manual.split_once("### Other defaults").unwrap();
    let table = defaults.split("\n#").next().unwrap();
    let named: Vec<&str> =
        table.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();

    let of_kafka =
        OF_KAFKA.lines().filter_map(|line| line.split_once('=')).filter(|(_, default)| !default.is_empty());
    let differs = |(name, default): &(&str, &str)| find(name).is_some_and(|key| key.default != *default);
    for (name, default) in of_kafka.filter(differs) {
        assert!(named.contains(&name), "{name} is {:?}, and in Kafka {default}", find(name).unwrap().default);
    }
    assert!(named.iter().all(|name| find(name).is_some()), "{named:?}");
}

#[test]
fn settings_take_the_lowest_values_that_tests_of_kafka_use() {
    let lowest =
        "group.min.session.timeout.ms=0\ngroup.initial.rebalance.delay.ms=0\nmax.connections.per.ip=1\n";
    assert_eq!(properties(lowest).err(), None);
}

#[test]
fn of_keys_for_the_same_setting_the_finest_counts() {
    for (text, ms) in [
        ("log.retention.ms=5\nlog.retention.minutes=2\nlog.retention.hours=1", "5"),
        ("log.retention.minutes=2\nlog.retention.hours=1", "120000"),
        ("log.retention.hours=-1", "-1"),
    ] {
        assert_eq!(properties(text).unwrap().value_of("log.retention.ms"), Some(ms), "{text}");
    }
    let c = properties("log.dirs=/a\nlog.dir=/b\nmetadata.log.dir=/m").unwrap();
    assert_eq!((&*c.data_dir, &*c.metadata_dir), (Path::new("/a"), Path::new("/m/metadata")));
    assert_eq!(properties("log.dirs=/a\nchronik.data.dir=/c").unwrap().data_dir, Path::new("/c"));
    let over = Config::of(&[("log.retention.ms", "5"), ("log.retention.hours", "1")]).unwrap();
    assert_eq!(over.value_of("log.retention.ms"), Some("3600000"), "of --set, the last one counts");
}

/// A broker of an earlier version may have run with them.
#[test]
fn settings_that_contradict_each_other_without_harm_are_a_warning() {
    for (text, words) in [
        ("offsets.topic.replication.factor=3", "cannot be created"),
        ("log.cleaner.min.compaction.lag.ms=9\nlog.cleaner.max.compaction.lag.ms=8", "may come late"),
    ] {
        let warnings = properties(text).unwrap().warnings;
        assert!(matches!(&warnings[..], [one] if one.contains(words)), "{warnings:?}");
    }
}

#[test]
fn settings_that_would_not_do_what_they_say_prevent_the_start() {
    for (text, words) in [
        ("chronik.data.dir=\"/data\"", "remove the quotes"),
        ("controller.quorum.bootstrap.servers=localhost:9093,two.example:9093", "a cluster of its own"),
        ("zookeeper.connect=zk:2181\nbroker.id=2", "remove zookeeper.connect"),
        ("zookeeper.connect=zk:2181\noffsets.topic.replication.factor=3", "remove zookeeper.connect"),
    ] {
        let why = properties(text).unwrap_err().to_string();
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn booleans_may_be_written_in_any_case() {
    let c = properties("auto.create.topics.enable=False").unwrap();
    assert_eq!(c.local().settings["auto.create.topics.enable"], "false");
}

/// Each problem of a file is in one message, with what to do.
#[test]
fn what_chronik_does_not_do_is_refused_with_a_way_out() {
    let wrong = [
        ("cordoned.log.dirs", "/elsewhere", "must be * or the broker's data directory"),
        ("log.dirs", "/a,/b", "names 2 directories"),
        ("log.roll.hours", "0", "log.roll.ms must be a whole number from 1"),
        ("process.roles", "controller", "start brokers only"),
        ("authorizer.class.name", "org.example.Acls", "StandardAuthorizer, or empty"),
        ("max.connections.per.ip.overrides", "h:1", "remove the key"),
        ("listener.name.in.max.connections", "7", "for all listeners"),
        ("delete.topic.enable", "false", "remove the key, and protect topics"),
        ("listener.security.protocol.map", "IN:TLS", "the protocols are PLAINTEXT, SSL"),
        ("listeners", "IN://h:1,OUT://0.0.0.0:2", "listener OUT has no security protocol"),
        ("broker.rack", "${dir:/opt:rack}", "write the value itself"),
        ("replica.selector.class", "org.example.Nearest", "RackAwareReplicaSelector, or empty"),
    ];
    let lines: String = wrong.iter().map(|(key, value, _)| format!("{key}={value}\n")).collect();
    let message = properties(&format!("{lines}num.io.thread=1\n")).unwrap_err();
    for (key, value, words) in wrong {
        let beginning = format!("{key}={value:?} (file FILE): ");
        let found = message.lines().any(|line| line.starts_with(&beginning) && line.contains(words));
        assert!(found, "{key}: {words}\nis not in\n{message}");
    }
    let typo = "unknown key \"num.io.thread\" (file FILE); did you mean num.io.threads?";
    assert!(message.lines().any(|line| line == typo), "{message}");
    let refused = errors(&[("compression.type", "none")]);
    assert!(refused.starts_with("compression.type=\"none\" (--set): must be "), "{refused}");
}

#[test]
fn a_file_is_checked_without_a_start() {
    let file = file(".conf", &COMBINED.replace("/srv/kafka", "/nonexistent/kafka"));
    let process = ProcessContext { host_name: Some("this".into()), ..process(&[]) };
    let (report, result) =
        check(&BrokerArgs { config: Some(file.path().into()), ..BrokerArgs::default() }, &process);
    assert_eq!(result, Ok(()));
    for line in [
        "clients connect to: PLAINTEXT://this:9092",
        "data directory: /nonexistent/kafka",
        "log.retention.hours sets log.retention.ms=172800000",
        "without effect: controller.listener.names, controller.quorum.bootstrap.servers, num.network.threads, process.roles",
    ] {
        assert!(report.lines().any(|l| l == line), "{line}\nis not in\n{report}");
    }
    let kafkas = tempfile::tempdir().unwrap();
    std::fs::write(kafkas.path().join("meta.properties"), "").unwrap();
    let used = COMBINED.replace("/srv/kafka", kafkas.path().to_str().unwrap());
    let used = self::file(".properties", &used);
    let (_, refused) =
        check(&BrokerArgs { config: Some(used.path().into()), ..BrokerArgs::default() }, &process);
    assert!(refused.unwrap_err().to_string().contains("the data of Apache Kafka"));
}

#[test]
fn two_names_of_one_key_must_agree() {
    let agree = file(".yml", "broker.id: 4\nnode.id: 4\n");
    let args = BrokerArgs { config: Some(agree.path().into()), ..BrokerArgs::default() };
    assert_eq!(Config::load(&args, &process(&[])).unwrap().broker_id, BrokerId(4));
    let differ = file(".yml", "broker.id: 4\nnode.id: 5\n");
    let args = BrokerArgs { config: Some(differ.path().into()), ..BrokerArgs::default() };
    let e = Config::load(&args, &process(&[])).unwrap_err().to_string();
    assert!(e.contains("node.id=\"5\"") && e.contains("contradicts broker.id=\"4\""), "{e}");
}

#[test]
fn keys_that_contradict_each_other_are_rejected() {
    for (pairs, word) in [
        (&[("chronik.wal.size.bytes", "67108864")][..], "four WAL files"),
        (&[("chronik.metadata.dir", "/d"), ("chronik.data.dir", "/d")][..], "a directory of its own"),
        (&[("chronik.wal.profile", "turbo")][..], "one of the WAL profiles: high, low, medium, ultra"),
        (&[("inter.broker.listener.name", "INSIDE")][..], "one of the listeners: PLAINTEXT"),
        (&[("listeners", "PLAINTEXT://0.0.0.0:9092")][..], "advertised.listeners"),
        (&[("chronik.admin.listen", "nowhere")][..], "HOST:PORT, or none"),
        (&[("chronik.cluster.id", "a b")][..], "letters, digits"),
    ] {
        let e = errors(pairs);
        assert!(e.contains(word) && e.contains(pairs[0].0), "{e}");
    }
    assert_eq!(Config::of(&[("chronik.admin.listen", "none")]).unwrap().admin_listen, None);
}

/// As in Kafka, setting one limit is enough.
#[test]
fn limits_that_are_not_set_follow_those_that_are() {
    let c = Config::of(&[
        ("socket.request.max.bytes", "500000000"),
        ("chronik.wal.file.bytes", "268435456"),
        ("message.max.bytes", "400000000"),
        ("connections.max.idle.ms", "-1"),
    ])
    .unwrap();
    assert_eq!((c.request_memory_bytes, c.wal_size_bytes), (500_000_000, 1 << 30));
    assert_eq!(c.local().settings["chronik.request.memory.bytes"], "500000000");
    assert_eq!(c.connection_idle_ms, None);
    assert_eq!(Config::of(&[("socket.request.max.bytes", "50000")]).unwrap().request_bytes_max, 50_000);
}

#[test]
fn profiles_are_changed_and_defined_by_field() {
    let c = Config::of(&[
        ("chronik.wal.profile.low.max.delay.us", "500"),
        ("chronik.wal.profile.bulk.policy", "hybrid"),
        ("chronik.wal.profile", "bulk"),
    ])
    .unwrap();
    let ops: Vec<_> = c.wal_profile_fields().into_iter().collect();
    let set = |name: &str, value: &str| (format!("chronik.wal.profile.{name}"), value.to_string());
    assert_eq!(ops, [set("bulk.policy", "hybrid"), set("low.max.delay.us", "500")]);
    assert_eq!(c.wal_profiles["low"].max_delay_us, 500);
    assert_eq!(c.wal_profiles["bulk"].policy.name(), "hybrid");
    assert_eq!(c.wal_profiles["bulk"].max_queue_records, c.wal_profiles["high"].max_queue_records);
    for (key, value, word) in [
        ("chronik.wal.profile.bulk.size", "1", "unknown WAL profile field"),
        ("chronik.wal.profile.b!.policy", "fixed", "WAL profile name"),
        ("chronik.wal.profile.low.ack", "maybe", "durable, buffered, quorum, replicated"),
    ] {
        let e = errors(&[(key, value)]);
        assert!(e.contains(word) && e.contains(key), "{e}");
    }
}

#[test]
fn settings_of_consumer_groups_fit_together() {
    let e = errors(&[("group.consumer.session.timeout.ms", "1000")]);
    assert!(
        e.contains("group.consumer.session.timeout.ms=\"1000\" (--set): must be greater than or equal to"),
        "{e}"
    );
    let low =
        [("group.consumer.min.session.timeout.ms", "1000"), ("group.consumer.session.timeout.ms", "1000")];
    let e = errors(&low);
    assert!(e.contains("must be greater than group.consumer.heartbeat.interval.ms"), "{e}");
    let lower = [
        ("group.consumer.min.heartbeat.interval.ms", "100"),
        ("group.consumer.heartbeat.interval.ms", "100"),
    ];
    assert!(Config::of(&[&low[..], &lower[..]].concat()).is_ok());
    let e = errors(&[("group.coordinator.rebalance.protocols", "consumer")]);
    assert!(
        e.contains(
            "one or more of classic, consumer, share, streams, separated by commas; classic is required"
        ),
        "{e}"
    );
}

#[test]
fn an_unknown_variable_is_reported_unless_kubernetes_sets_it() {
    let env = process(&[
        ("CHRONIK_NUM_PARTITION", "3"),
        ("CHRONIK_SERVICE_HOST", "10.0.0.1"),
        ("CHRONIK_BOOTSTRAP_SERVICE_PORT_KAFKA", "9092"),
        ("CHRONIK_PORT", "tcp://10.0.0.1:9092"),
        ("CHRONIK_PORT_9092_TCP_ADDR", "10.0.0.1"),
    ]);
    let warnings = Config::load(&BrokerArgs::default(), &env).unwrap().warnings;
    assert_eq!(
        warnings,
        ["environment variable CHRONIK_NUM_PARTITION matches no configuration key and is ignored"]
    );
}

#[test]
fn the_hash_follows_the_values_and_not_their_source() {
    let plain = Config::of(&[]).unwrap();
    assert_eq!(plain.hash(), Config::of(&[("num.partitions", "1")]).unwrap().hash());
    assert_ne!(plain.hash(), Config::of(&[("num.partitions", "2")]).unwrap().hash());
    assert_eq!(plain.hash().len(), 16);
}

#[test]
fn a_missing_file_is_named() {
    let args = BrokerArgs { config: Some("/nonexistent/c.yaml".into()), ..BrokerArgs::default() };
    let e = Config::load(&args, &process(&[])).unwrap_err().to_string();
    assert!(e.starts_with("configuration file /nonexistent/c.yaml: "), "{e}");
}

#[test]
fn a_placed_broker_gets_its_addresses_from_its_placement() {
    let placed = [("listeners", "PLAINTEXT://0.0.0.0:9092"), ("chronik.placement.dir", "/placement")];
    let c = Config::of(&placed).unwrap();
    assert_eq!(c.listeners[0].advertised, c.listeners[0].bind);
    let given = c.advertise("plaintext://b1:19092").unwrap();
    assert_eq!(given[0].advertised.to_string(), "b1:19092");
    assert!(c.advertise("").unwrap_err().contains("wildcard address"));
    for (key, value) in [("advertised.listeners", "PLAINTEXT://b1:9092"), ("broker.rack", "a")] {
        let e = errors(&[&placed[..], &[(key, value)]].concat());
        assert!(e.starts_with(&format!("{key}={value:?} (--set): must not be set")), "{e}");
    }
    assert!(
        errors(&[("chronik.placement.dir", "/p"), ("listeners", "nonsense")]).contains("NAME://HOST:PORT")
    );
}

#[test]
fn a_configuration_is_checked_without_being_used() {
    let running =
        Config::of(&[("broker.id", "7"), ("chronik.data.dir", "/data"), ("num.partitions", "3")]).unwrap();
    let fine = "chronik.cluster.id: mine\nlisteners: INTERNAL://0.0.0.0:9092\n\
                listener.security.protocol.map: INTERNAL:PLAINTEXT\nchronik.placement.dir: /placement\n";
    for text in ["", "# nothing\n", fine, "node.id: 7", "broker.id: \"7\"", "chronik.data.dir: /elsewhere"] {
        assert_eq!(running.check(text, "mine"), Vec::<String>::new(), "{text}");
    }
    for (text, words) in [
        ("num.partitions: none", "num.partitions=\"none\" (file broker.yaml): must be a whole number"),
        (
            "num.partition: 1",
            "unknown key \"num.partition\" (file broker.yaml); did you mean num.partitions?",
        ),
        ("broker.id: 8", "broker.id=\"8\" (file broker.yaml): must be 7, as stored in the data directory"),
        ("chronik.cluster.id: yours", "chronik.cluster.id=\"yours\" (file broker.yaml): must be mine"),
        ("broker: {id: 7}", "configuration file broker.yaml: broker must be text"),
        ("a: [", "configuration file broker.yaml: "),
        ("listeners: PLAINTEXT://0.0.0.0:9092", "advertised.listeners must name"),
    ] {
        let errors = running.check(text, "mine");
        assert!(errors.len() == 1 && errors[0].contains(words), "{text}: {errors:?}");
    }
    let all = running.check("num.partitions: 0\nfetch.max.bytes: 1\nnonsense: 1", "mine");
    assert_eq!(all.len(), 3, "{all:?}");
}

#[test]
fn variables_of_kafka_images_are_applied_on_request_and_named_otherwise() {
    let environment = process(&[
        ("KAFKA_LOG_RETENTION_HOURS", "1"),
        ("KAFKA_CFG_LOG_RETENTION_MS", "-1"),
        ("KAFKA_CFG_NODE_ID", "7"),
        ("KAFKA_NUM_PARTITIONS", "2"),
        ("CHRONIK_NUM_PARTITIONS", "3"),
        ("KAFKA_LISTENER_NAME_IN__A___B_NUM_NETWORK_THREADS", "1"),
        ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw"),
        ("KAFKA_HEAP_OPTS", "-Xmx1g"),
        ("KAFKA_BOOTSTRAP_SERVERS", "kafka:9092"),
        ("KAFKA_PORT", "tcp://10.0.0.1:9092"),
        ("KAFKA_PORT_9092_TCP_ADDR", "10.0.0.1"),
        ("KAFKA_SERVICE_HOST", "10.0.0.1"),
    ]);
    let load = |kafka_environment| {
        Config::load(&BrokerArgs { kafka_environment, ..BrokerArgs::default() }, &environment)
    };
    let applied = load(true).unwrap();
    assert_eq!(
        (applied.broker_id, applied.cluster_id.as_deref()),
        (BrokerId(7), Some("4L6g3nShT-eMCtK--X86sw"))
    );
    assert_eq!(
        ["log.retention.ms", "num.partitions"].map(|key| applied.value_of(key)),
        [Some("-1"), Some("3")]
    );
    assert!(applied.without_effect.contains_key("listener.name.in_a-b.num.network.threads"));
    assert!(
        matches!(&applied.warnings[..], [only] if only.ends_with(": KAFKA_BOOTSTRAP_SERVERS, KAFKA_HEAP_OPTS"))
    );
    let why = load(false).unwrap_err().to_string();
    assert!(why.contains("KAFKA_CFG_NODE_ID") && why.contains("--kafka-environment"), "{why}");
    assert!(!why.contains("KAFKA_HEAP_OPTS") && !why.contains("NETWORK_THREADS"), "{why}");
}

#[test]
fn a_variable_that_is_named_after_a_setting_takes_effect_or_prevents_the_start() {
    for (variable, advice) in [
        ("CHRONIK_LOG_RETENTION_HOURS", "CHRONIK_LOG_RETENTION_MS"),
        ("CHRONIK_NODE_ID", "CHRONIK_BROKER_ID"),
        ("CHRONIK_DELETE_TOPIC_ENABLE", "the configuration file"),
        ("CHRONIK_LISTENER_NAME_SSL_SSL_CLIENT_AUTH", "the configuration file"),
        ("CHRONIK_WAL_PROFILE_MINE_ACK", "the configuration file"),
        ("KAFKA_AUTHORIZER_CLASS_NAME", "--kafka-environment, or remove the variable"),
    ] {
        let why = Config::load(&BrokerArgs::default(), &process(&[(variable, "2")])).unwrap_err().to_string();
        assert!(why.contains(variable) && why.ends_with(advice), "{why}");
    }
}

#[test]
fn a_broker_id_of_minus_one_is_not_set() {
    assert_eq!(properties("broker.id=-1\nnode.id=4").unwrap().broker_id, BrokerId(4));
    assert_eq!(properties("node.id=-1").unwrap().broker_id, BrokerId(1));
}

/// The file of the second node of a KRaft cluster, with more lines.
fn kraft(more: &str) -> Config {
    try_kraft(more).unwrap()
}

fn try_kraft(more: &str) -> Result<Config, String> {
    let node =
        "node.id=2\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER";
    properties(&format!("{node}\n{more}")).map_err(|e| e.to_string())
}

const VOTERS: &str = "controller.quorum.voters=1@a:9093, 2@b:9093,3@c:9093";

#[test]
fn the_voters_of_kraft_become_the_seeds() {
    for (more, advertised) in [
        (VOTERS, "b:9093"),
        ("controller.quorum.bootstrap.servers=a:9093,this:9093,c:9093", "this:9093"),
        (
            "controller.quorum.bootstrap.servers=a:9093,b:9093,c:9093\nadvertised.listeners=PLAINTEXT://b:9092",
            "b:9093",
        ),
    ] {
        let c = kraft(more);
        let peer = c.peer_listener.unwrap();
        assert_eq!((peer.bind.host.as_str(), peer.bind.port), ("", 9093));
        assert_eq!(peer.advertised.to_string(), advertised);
        assert_eq!(Vec::from_iter(c.seeds.iter().map(ToString::to_string)), ["a:9093", "c:9093"]);
        assert!(c.is_kraft_voter && c.expected_brokers == 3);
        assert!(c.warnings.is_empty() && c.without_effect.is_empty(), "{:?}", c.without_effect);
    }
    assert!(!kraft(&format!("{VOTERS}\nchronik.peer.listener=b:1")).is_kraft_voter);
}

#[test]
fn a_broker_that_cannot_join_the_other_voters_does_not_start() {
    for alone in
        ["controller.quorum.voters=2@kafka:9093", "controller.quorum.bootstrap.servers=localhost:9099"]
    {
        let c = kraft(alone);
        assert!(c.peer_listener.is_none() && c.warnings.is_empty(), "{alone}");
    }
    let used = tempfile::tempdir().unwrap();
    let (data, _) = identity::open(used.path(), used.path(), None, BrokerId(2)).unwrap();
    identity::store(used.path(), &DirIdentity { bootstrapped: true, ..data }).unwrap();
    for (more, why) in [
        ("controller.quorum.voters=1@localhost:9093".to_string(), "does not name this broker"),
        ("controller.quorum.bootstrap.servers=a:9093,c:9093".to_string(), "does not name this broker"),
        ("controller.quorum.voters=1@a:9093;2@b:9093".to_string(), "is not a host"),
        (format!("{VOTERS}\nlistener.security.protocol.map=CONTROLLER:SSL"), "chronik.peer.tls=required"),
        (format!("{VOTERS}\nlog.dirs={}", used.path().display()), "created without these voters"),
    ] {
        let refusal = try_kraft(&more).unwrap_err();
        assert!(refusal.contains("a cluster of its own") && refusal.contains(why), "{refusal}");
    }
}
