use chronik_logic_data::link::LinkSpec;
use chronik_logic_data::link::status::State::{self, *};
use chronik_logic_data::link::status::{Lag, LinkStatus, TopicStatus};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::decide::{self, Change, Removal};
use super::source::{authorities, client_properties};
use super::status::{status, verdict};
use crate::crd::ChronikLink;
use crate::dependent::{Reason, Verdict};

fn object(more: Value) -> ChronikLink {
    let mut spec =
        json!({"clusterRef": {"name": "new"}, "source": {"bootstrapServers": "old:9092"}, "topics": ".*"});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let mut object = ChronikLink::new("move", serde_json::from_value(spec).unwrap());
    object.metadata.generation = Some(1);
    object.status.get_or_insert_default().observed_generation = Some(1);
    object
}

fn link(state: State, topics: &[(&str, State)]) -> LinkStatus {
    let topic = |(name, state): &(&str, State)| TopicStatus {
        name: name.to_string(),
        state: *state,
        partitions: 1,
        lag: Lag::default(),
        open_transactions: 0,
        problem: (*state == Failed).then(|| "It has failed.".into()),
        warning: None,
    };
    LinkStatus {
        name: "move".into(),
        spec: LinkSpec::default(),
        source_cluster_id: "old".into(),
        state,
        lag: Lag::default(),
        topics: topics.iter().map(topic).collect(),
        is_current: true,
        problems: vec![],
        notes: vec![],
        waiting_for: vec![],
    }
}

fn written(changes: impl IntoIterator<Item = Change>) -> String {
    let text = |Change { verb, selection }| {
        format!(
            "{}{verb} {}",
            if selection.force { "force " } else { "" },
            selection.topics.as_deref().unwrap_or("all")
        )
    };
    Vec::from_iter(changes.into_iter().map(text)).join(", ")
}

#[test]
fn the_state_follows_the_spec() {
    let some = json!({"promotion": {"topics": ["a.1"]}});
    for (spec, state, topics, wanted) in [
        (json!({}), Mirroring, [Mirroring, Failed], ""),
        (json!({}), Paused, [Paused, Paused], "resume all"),
        (json!({}), Promoting, [Promoting, Promoting], "resume all"),
        (json!({}), Mirroring, [Promoting, Promoted], r"resume a\.1"),
        (json!({"paused": true}), Mirroring, [Mirroring, Mirroring], "pause all"),
        (json!({"paused": true, "promotion": {}}), Paused, [Paused, Paused], ""),
        (json!({"promotion": {}}), Mirroring, [Mirroring, Promoted], "promote all"),
        (json!({"promotion": {}}), Promoting, [Promoting, Promoting], ""),
        (some.clone(), Mirroring, [Mirroring, Promoting], r"resume b, promote a\.1"),
        (some.clone(), Mirroring, [Promoting, Mirroring], ""),
        (some, Mirroring, [Promoted, Mirroring], ""),
    ] {
        let link = link(state, &[("a.1", topics[0]), ("b", topics[1])]);
        assert_eq!(
            written(decide::changes(&object(spec.clone()), &link)),
            wanted,
            "{spec} {state:?} {topics:?}"
        );
    }
}

#[test]
fn a_new_spec_retries_failed_topics_and_a_promotion_waits_for_the_list_of_topics() {
    let mut changed = object(json!({"skipDeleted": true}));
    changed.metadata.generation = Some(2);
    assert_eq!(
        written(decide::changes(&changed, &link(Mirroring, &[("a", Failed), ("b", Paused)]))),
        "resume a"
    );
    let unread = LinkStatus { is_current: false, ..link(Mirroring, &[]) };
    assert_eq!(written(decide::changes(&object(json!({"promotion": {}})), &unread)), "");
    let mistyped = object(json!({"promotion": {"topics": ["a", "bb"]}}));
    let refusal = decide::check_promotion(&mistyped.spec, &link(Mirroring, &[("a", Mirroring)])).unwrap_err();
    assert!(refusal.message.contains("no topic bb."), "{refusal:?}");
}

#[test]
fn a_forced_promotion_needs_only_an_existing_link() {
    let forced = object(json!({"paused": true, "promotion": {"force": true}})).spec;
    for state in [Mirroring, Paused, Promoting] {
        let link = LinkStatus { is_current: false, ..link(state, &[("a", Failed)]) };
        assert_eq!(written(decide::stop(&forced, &link)), "force promote all");
    }
    assert_eq!(decide::stop(&forced, &link(Promoted, &[])), None);
    assert_eq!(decide::check_creation(&forced, None).unwrap_err().reason, Reason::Refused);
}

#[test]
fn deleting_the_object_deletes_records_only_if_asked() {
    let (retain, delete) = (object(json!({})).spec, object(json!({"deletionPolicy": "Delete"})).spec);
    let copying = link(Mirroring, &[("a", Promoted), ("b", Mirroring)]);
    assert_eq!(decide::removal(&retain, &copying), Removal::Pause);
    assert_eq!(decide::removal(&delete, &copying), Removal::Delete { with_topics: true });
    assert_eq!(
        decide::removal(&retain, &link(Promoted, &[("a", Promoted)])),
        Removal::Delete { with_topics: false }
    );
}

#[test]
fn a_deletion_waits_for_ever_only_to_delete_records() {
    let after = |policy: &str, seconds: i64| {
        let mut object = object(json!({"deletionPolicy": policy}));
        object.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        let cause = Verdict::new(Reason::ClusterPaused, "the cluster new is paused");
        decide::give_up_removal(&object, cause, Timestamp::from_second(seconds).unwrap())
    };
    let waiting = after("Retain", 299).unwrap_err();
    assert!(waiting.reason == Reason::ClusterPaused && waiting.message.contains("5 minutes"), "{waiting:?}");
    assert!(after("Retain", 300).unwrap().contains("the cluster new is paused"));
    assert!(after("Delete", 86_400).unwrap_err().message.contains("set deletionPolicy to Retain"));
}

#[test]
fn the_status_of_a_large_link_has_the_failed_topics_first() {
    let names = Vec::from_iter((0..2000).map(|n| format!("t{n:04}")));
    let mut topics = Vec::from_iter(names.iter().map(|name| (name.as_str(), Mirroring)));
    topics[1999].1 = Failed;
    let link = link(Mirroring, &topics);
    let verdict = verdict(&link);
    assert_eq!((verdict.reason, &*verdict.message), (Reason::LinkFailing, "Topic t1999: It has failed."));
    let status = status(&object(json!({})), Some(&link), &verdict, &Time(Default::default()));
    assert_eq!((status.topic_count, status.topics.len()), (Some(2000), 500));
    assert_eq!((&*status.topics[0].name, &*status.topics[0].state), ("t1999", "Failed"));
}

fn secret(data: &[(&str, &str)]) -> Secret {
    let data = data.iter().map(|(key, value)| (key.to_string(), ByteString(value.as_bytes().to_vec())));
    Secret { data: Some(data.collect()), ..Secret::default() }
}

fn file(data: &[(&str, &str)], trust: Option<&str>) -> String {
    String::from_utf8(client_properties(Some(&secret(data)), trust).unwrap().unwrap()).unwrap()
}

#[test]
fn strimzis_secrets_work_as_they_are() {
    let trust =
        authorities(&secret(&[("ca.crt", "NEW"), ("ca-2026-01-01.crt", "OLD"), ("ca.password", "x")]))
            .unwrap();
    let jaas =
        r#"org.apache.kafka.common.security.scram.ScramLoginModule required username="link" password="p";"#;
    assert_eq!(
        file(&[("password", "p"), ("sasl.jaas.config", jaas)], Some(&trust)),
        format!(
            "ssl.truststore.type=PEM\nssl.truststore.certificates=OLD\\nNEW\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config={jaas}\nsecurity.protocol=SASL_SSL\n"
        )
    );
    assert_eq!(
        file(&[("ca.crt", "CLIENTS"), ("user.crt", "C"), ("user.key", "K"), ("user.password", "x")], None),
        "ssl.keystore.type=PEM\nssl.keystore.certificate.chain=C\nssl.keystore.key=K\nsecurity.protocol=SSL\n"
    );
}

#[test]
fn a_link_that_asks_for_tls_gets_it_whatever_its_properties_say() {
    for (given, protocol) in [
        ("", "SSL"),
        ("security.protocol=PLAINTEXT\n# security.protocol=SASL_SSL\n#ssl.truststore.location=old", "SSL"),
        ("\u{feff}security.protocol : sasl_plaintext\r\n", "SASL_SSL"),
        ("security.protocol=SSL\n\tsecurity.protocol=SASL_SSL", "SASL_SSL"),
        ("security.protocol=\\\n  SASL_PLAINTEXT", "SASL_SSL"),
        ("client.id=a\\\nsecurity.protocol=SASL_SSL\\\nssl.truststore.type=PEM", "SSL"),
    ] {
        let added = |trust| file(&[("client.properties", given)], trust)[given.len()..].to_owned();
        for trust in ["", "CA"] {
            assert!(added(Some(trust)).contains(&format!("\nsecurity.protocol={protocol}\n")), "{given}");
        }
        assert!(added(Some("CA")).contains("ssl.truststore.certificates=CA"), "{given}");
        assert!(!added(None).contains("security.protocol"), "{given}");
    }
}

#[test]
fn other_secrets_work_or_are_refused() {
    let plain = file(&[("username", "u\n"), ("password", "p\"\r\n"), ("sasl.mechanism", "PLAIN")], None);
    assert!(
        plain.contains("sasl.mechanism=PLAIN\n") && plain.contains(r#"username="u" password="p\\"";"#),
        "{plain}"
    );
    assert!(plain.ends_with("security.protocol=SASL_PLAINTEXT\n"), "{plain}");
    let complete = "ssl.truststore.certificates=OWN";
    assert_eq!(
        file(&[("client.properties", complete), ("password", "p")], Some("OTHER")),
        format!("{complete}\n\nsecurity.protocol=SSL\nchronik.credentials.dir=/etc/chronik/link-files\n")
    );
    assert!(
        file(&[("client.properties", "security.protocol=SSL")], Some("CA"))
            .ends_with("\nssl.truststore.certificates=CA\nchronik.credentials.dir=/etc/chronik/link-files\n")
    );
    assert_eq!(client_properties(None, None), Ok(None));
    assert_eq!(client_properties(None, Some("")), Ok(Some(b"security.protocol=SSL\n".to_vec())));
    assert_eq!(
        client_properties(Some(&secret(&[("token", "t")])), Some("")).unwrap_err().reason,
        Reason::SecretMissing
    );
}
