use chronik_base_tls::{Role, Settings, Tls};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::{from_value, json};
use tokio::net::{TcpListener, TcpStream};

use super::files::{ADMIN, Files, Input, PEER};
use super::keys::{Keys, StepInput};
use super::secrets::Secrets;
use super::{provided, settings};
use crate::certificates::{Authority, OPERATOR_FILE, Purpose, Usage, covers, expiry};
use crate::cluster::build::tests::{objects_of, secured, small};
use crate::cluster::names::{Names, PEER_TLS, TLS_DIR};
use crate::cluster::observed::facts::Facts;
use crate::cluster::observed::peer_tls::PeerTls::{Allowed, Disabled, Preferred, Required};
use crate::cluster::observed::peer_tls::{PeerTls, uses_operator_listener};
use crate::cluster::snapshot::Snapshot;
use crate::crd::ChronikCluster;

const DAY: SignedDuration = SignedDuration::from_hours(24);
const POD: &str = "demo-main-7.demo-brokers.shop.svc.cluster.local";

/// A cluster whose Secrets are in memory.
struct World {
    cluster: ChronikCluster,
    facts: Facts,
    keys: [Keys; 2],
    files: Files,
    /// From the Secrets of the user.
    given: Files,
    at: StepInput,
}

impl World {
    /// It was created this many days ago.
    fn new(days: i32) -> World {
        let at = StepInput {
            now: Timestamp::now() - DAY * days,
            overlap: DAY,
            is_loaded: true,
            ..StepInput::default()
        };
        let mut world = World {
            cluster: secured(),
            facts: Facts::default(),
            keys: Default::default(),
            files: Files::new(),
            given: Files::new(),
            at,
        };
        assert_eq!(world.after(0).0, "AuthorityCreated");
        world
    }

    /// Reconciles some days later. Returns the step of the authorities, and the files that have changed.
    fn after(&mut self, days: i32) -> (&'static str, Vec<String>) {
        self.at.now += DAY * days;
        let [step, _] = self.keys.each_mut().map(|keys| keys.advance(self.at).unwrap().unwrap_or_default().0);
        self.keys = self.keys.each_ref().map(|keys| Keys::read(&keys.files()).unwrap());
        (self.at.renewal_requested, self.at.replacement_requested) = (false, false);
        let World { cluster, facts, keys: [cluster_keys, clients_keys], files: before, given, at } = &*self;
        let names = &Names::of(cluster, "cluster.local");
        let files = Input { cluster, names, facts, cluster_keys, clients_keys, before, now: at.now }
            .complete(given.clone())
            .unwrap();
        let changed = files.keys().filter(|file| files.get(*file) != before.get(*file)).cloned().collect();
        self.files = files;
        (step, changed)
    }
}

/// Whether a broker with the first files and one with the second accept each other.
async fn meet(server: &Files, client: &Files) -> bool {
    let [server, client] = [server, client].map(|files| {
        let keys = [("ssl.keystore.key", PEER), ("ssl.truststore.certificates", &Purpose::Cluster.file())];
        Tls::new(
            Settings::new(&keys.map(|(key, file)| (key.to_string(), files[file].clone())).into(), ""),
            Role::Peer,
        )
        .unwrap()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let accepted = listener.accept().await.unwrap().0;
    tokio::try_join!(server.accept(accepted), client.connect(POD, stream)).is_ok()
}

#[tokio::test]
async fn only_the_brokers_of_a_cluster_pass_as_its_brokers() {
    let World { files, keys: [_, clients], at, .. } = World::new(0);
    assert!(meet(&files, &files).await);
    let user = clients.signer.unwrap().issue("broker", Usage::Client, 1, at.now).unwrap();
    for other in [
        user.certificate + &user.key,
        World::new(0).files[PEER].clone(),
        files["listener-internal.pem"].clone(),
    ] {
        let mut stranger = files.clone();
        stranger.insert(PEER.into(), other);
        assert!(!meet(&files, &stranger).await);
    }
}

#[tokio::test]
async fn certificates_and_authorities_are_renewed_in_time_and_on_request() {
    let mut world = World::new(2440);
    assert_eq!(world.after(240), ("", vec![]));
    let all = [ADMIN, "listener-internal.pem", "listener-outside.pem", OPERATOR_FILE, PEER];
    assert_eq!(world.after(5).1, all);
    assert_eq!(world.after(2180).1, all, "they have expired");
    for (days, is_requested) in [(15, false), (0, true)] {
        let before = world.files.clone();
        world.at.renewal_requested = is_requested;
        let (step, changed) = world.after(days);
        assert_eq!((step, changed.len()), ("AuthorityRenewed", all.len() + 2));
        assert!(meet(&before, &world.files).await);
    }
}

#[tokio::test]
async fn brokers_that_are_one_step_apart_accept_each_other_while_a_key_is_replaced() {
    for is_lost in [false, true] {
        let mut world = World::new(100);
        let first = world.files.clone();
        if is_lost {
            world.keys[0] = Keys { old: world.keys[0].trust(), ..Keys::default() };
        }
        world.at.replacement_requested = true;
        for expected in ["KeyTrusted", "KeyInUse", "KeyDropped"] {
            let before = world.files.clone();
            let (step, changed) = world.after(1);
            assert_eq!((step, &*changed[0]), (expected, ADMIN));
            assert!(meet(&before, &world.files).await, "{step}");
            // The overlap begins only when all brokers have the files.
            for (days, is_loaded) in [(5, false), (5, true), (0, true)] {
                world.at.is_loaded = is_loaded;
                assert_eq!(world.after(days), ("", vec![]));
            }
            // It begins again after a pause, and a further request has to wait for a key that does not sign yet.
            for is_paused in [true, false] {
                world.at.is_paused = is_paused;
                world.at.replacement_requested = expected == "KeyTrusted";
                assert_eq!(world.after(5), ("", vec![]));
            }
        }
        assert_eq!(world.keys[0].next_step(world.at), None);
        assert!(!world.keys[0].trust().contains(&first[&Purpose::Cluster.file()]));
    }
}

fn running(stages: &[PeerTls]) -> Facts {
    let pod = |stage: &PeerTls| -> Pod {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let metadata = json!({"annotations": {PEER_TLS: stage.name()}});
        from_value(
            json!({"metadata": metadata, "spec": {"nodeName": "n", "containers": []}, "status": status}),
        )
        .unwrap()
    };
    Facts {
        pods: stages.iter().enumerate().map(|(id, stage)| (format!("demo-main-{id}"), pod(stage))).collect(),
        ..Facts::default()
    }
}

#[test]
fn certificates_follow_the_addresses() {
    let mut world = World::new(0);
    for host in [POD, "demo-bootstrap", "demo-bootstrap.shop.svc", "demo-bootstrap.shop.svc.cluster.local"] {
        assert!(covers(&world.files["listener-internal.pem"], host), "{host}");
    }
    for address in ["192.0.2.1", "2001:db8::1"] {
        world.facts = running(&[Required]);
        let node = json!({"status": {"addresses": [{"type": "ExternalIP", "address": address}]}});
        world.facts.nodes.insert("n".into(), from_value(node).unwrap());
        world.cluster.spec.listeners[1].port_template = Some("9094".into());
        assert_eq!(world.after(0).1, [ADMIN, "listener-outside.pem"]);
        assert!(
            [address, "kafka.example.org"]
                .iter()
                .all(|host| covers(&world.files["listener-outside.pem"], host))
        );
    }
    world.facts.pods.clear();
    assert!(world.after(0).1.is_empty(), "a restart needs no new certificate");
    for name in
        ["*.local", "*.example.org", "Upper.Example.org", "dot.example.org.", "a..b", "::FFFF:1.2.3.4"]
    {
        world.cluster.spec.listeners[1].tls.get_or_insert_default().extra_names = vec![name.into()];
        world.after(0);
        assert!(world.after(0).1.is_empty(), "{name} is issued again and again");
    }
}

#[test]
fn the_files_of_a_removed_listener_stay_while_a_broker_may_read_them() {
    let mut world = World::new(0);
    world.cluster.spec.listeners.truncate(1);
    for (applied, pods, is_kept) in
        [(secured(), 0, true), (world.cluster.clone(), 1, true), (world.cluster.clone(), 0, false)]
    {
        world.facts =
            Facts { config_map: Some(objects_of(&applied).config_map), ..running(&[Required][..pods]) };
        world.after(0);
        assert_eq!(world.files.contains_key("listener-outside.pem"), is_kept);
    }
}

#[test]
fn tls_between_brokers_moves_one_stage_at_a_time_in_both_directions() {
    let mut plain = small();
    plain.spec.pools[0].replicas = 3;
    for (stages, up, down) in [
        (&[][..], Required, Disabled),
        (&[Disabled; 3], Allowed, Disabled),
        (&[Allowed, Allowed, Disabled], Allowed, Disabled),
        (&[Allowed; 2], Allowed, Allowed),
        (&[Allowed; 3], Preferred, Disabled),
        (&[Preferred, Preferred, Allowed], Preferred, Allowed),
        (&[Preferred; 3], Required, Allowed),
        (&[Required, Preferred, Preferred], Required, Preferred),
        (&[Required; 3], Required, Preferred),
    ] {
        assert_eq!(
            [&secured(), &plain].map(|cluster| PeerTls::wanted(cluster, &running(stages))),
            [up, down],
            "{stages:?}"
        );
    }
    assert_eq!(PeerTls::wanted(&small(), &running(&[Required])), Disabled, "a single broker needs no stages");
}

#[test]
fn the_operator_uses_a_listener_that_lets_it_in() {
    let mut open = secured();
    open.spec.listeners[0] = small().spec.listeners.remove(0);
    open.spec.authorization.get_or_insert_default().super_users.push("User:ANONYMOUS".into());
    for (stages, expected) in
        [([Disabled; 2], [false, false]), ([Allowed, Disabled], [false, true]), ([Allowed; 2], [true, true])]
    {
        assert_eq!(
            [&open, &secured()].map(|cluster| uses_operator_listener(cluster, &running(&stages))),
            expected
        );
    }
}

#[test]
fn settings_that_the_fields_own_are_refused() {
    for (key, problems) in [
        ("super.users", 1),
        ("ssl.principal.mapping.rules", 1),
        ("listener.name.PEER.ssl.ca.location", 1),
        ("listener.name.a.oauthbearer.sasl.jaas.config", 1),
        ("listener.name.a.ssl.enabled.protocols", 0),
        ("listener.name.sasl.connections.max.reauth.ms", 0),
    ] {
        let mut spec = secured().spec;
        spec.config.insert(key.into(), "x".into());
        assert_eq!(settings::problems(&spec).len(), problems, "{key}");
    }
    assert!(!settings::without_files(&objects_of(&secured()).config).unwrap().contains(TLS_DIR));
}

#[test]
fn an_unusable_secret_is_explained() {
    let now = Timestamp::now();
    let [good, expired] = [now, now - DAY * 2]
        .map(|at| Authority::new(at).unwrap().issue("a", Usage::Server(&[]), 1, at).unwrap());
    let check = |certificate: &str, key: &str| {
        let data = [("tls.crt", certificate), ("tls.key", key)]
            .map(|(name, text)| (name.into(), ByteString(text.into())));
        provided::checked(Some(&Secret { data: Some(data.into()), ..Secret::default() }), Role::Server)
            .map_err(|e| format!("{e:#}"))
    };
    assert_eq!(check(&good.certificate, &good.key), Ok(good.certificate.clone() + &good.key));
    assert!(check(&good.certificate, "").unwrap_err().contains("no tls.key"));
    assert!(check(&good.certificate, &expired.key).unwrap_err().contains("is not that of"));
    assert!(check(&expired.certificate, &expired.key).unwrap_err().contains("has expired"));
}

#[test]
fn a_given_certificate_that_has_expired_keeps_no_broker_from_starting() {
    const FILE: &str = "listener-tokens.pem";
    let mut world = World::new(0);
    let given =
        Authority::new(world.at.now).unwrap().issue("a", Usage::Server(&[]), 2, world.at.now).unwrap();
    world.given.insert(FILE.into(), given.certificate + &given.key);
    world.after(1);
    assert_eq!(world.files[FILE], world.given[FILE]);
    assert_eq!(world.after(2).1, [ADMIN, FILE]);
    assert!(expiry(&world.files[FILE]) > Some(world.at.now) && world.after(0).1.is_empty());
}

#[test]
fn a_given_certificate_without_an_advertised_name_replaces_none_that_has_it() {
    const FILE: &str = "listener-internal.pem";
    let mut cluster = small();
    cluster.spec.listeners[0].tls = Some(from_value(json!({"secretName": "server"})).unwrap());
    let (snapshot, now) = (Snapshot::of(cluster, Facts::default()), Timestamp::now());
    let copy = |host: &str, before: &Files| {
        let given = Authority::new(now).unwrap().issue("a", Usage::Server(&[host.into()]), 1, now).unwrap();
        let data = [("tls.crt", given.certificate), ("tls.key", given.key)]
            .map(|(name, text)| (name.into(), ByteString(text.into())));
        let secret = Secret { data: Some(data.into()), ..Secret::default() };
        provided::copy(&snapshot, &Secrets([("server".into(), Ok(Some(secret)))].into()), before)
    };
    let (complete, short) = ("*.demo-brokers.shop.svc.cluster.local", "*.demo-brokers.shop.svc");
    let host = "demo-main-0.demo-brokers.shop.svc.cluster.local";

    let first = copy(complete, &Files::new());
    assert!(first.problems.is_empty() && first.uncovered_names.is_empty());
    let refused = copy(short, &first.files);
    assert_eq!(refused.files, first.files);
    assert!(refused.problems[0].contains(host), "{:?}", refused.problems);
    assert_ne!(copy(complete, &first.files).files[FILE], first.files[FILE]);

    // Clients that check no names work with such a certificate, and with its renewal.
    let first = copy(short, &Files::new());
    let renewed = copy(short, &first.files);
    assert_ne!(renewed.files[FILE], first.files[FILE]);
    assert!(renewed.problems.is_empty() && renewed.uncovered_names[0].contains(host));
}
