//! Decisions about users, against a small simulation of the brokers and Kubernetes.

use chronik_logic_data::security::acl::Acl;
use chronik_logic_data::security::quota::Kind;
use chronik_logic_data::security::users::ScramMechanism::{Sha256, Sha512};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::{Value, from_value, json};

use super::decide::Action::{self, *};
use super::decide::decide;
use super::facts::{Facts, SecretFacts, Source};
use super::secret::{self, Cause};
use super::status::{status, was_synced};
use super::wanted;
use crate::broker::kafka::Account;
use crate::certificates::{Authority, OPERATOR_USER, text};
use crate::crd::user::CredentialType;
use crate::crd::{ChronikCluster, ChronikUser};
use crate::dependent::{
    ClusterFacts, ClusterView, Dependent, ParentDeletion, RENEW, Reason, Verdict, conflicting_object,
};
use crate::topic::tests::{time, view};

const NOW: i64 = 1_800_000_000;

struct World {
    object: ChronikUser,
    facts: Facts,
    writes: u32,
}

fn authority() -> Source {
    Source::Authority { authority: Authority::new(time(NOW).0).unwrap(), validity_days: 30 }
}

fn reading(topic: &str) -> Vec<Acl> {
    vec![Acl::from_wire([2, 3, 3, 3], [topic, "User:app", "*"]).unwrap()]
}

fn quota(rate: Option<f64>) -> Action {
    AlterQuotas(vec![(Kind::ConsumerByteRate, rate)])
}

fn down() -> Result<Account, Verdict> {
    Err(Verdict::new(Reason::BrokerUnreachable, "no response"))
}

impl World {
    /// The new user `app`, which may read `orders` at a limited rate.
    fn new(source: Option<Source>) -> World {
        let (kind, protocol) = match source {
            Some(Source::Authority { .. }) => ("tls", "SSL"),
            _ => ("scram-sha-512", "SASL_SSL"),
        };
        let object = json!({
            "metadata": {"name": "app", "namespace": "shop", "uid": "u-1", "generation": 1},
            "spec": {
                "clusterRef": {"name": "demo"},
                "authentication": source.as_ref().map(|_| json!({"type": kind})),
                "acls": [{"resource": {"type": "topic", "name": "orders"}, "operations": ["Read"]}],
                "quotas": {"consumerByteRate": 1000},
            },
        });
        let (bootstrap, trust) = (Some("demo:9093".into()), Some("A\nB".into()));
        let facts = Facts {
            now: time(NOW).0,
            cluster: ClusterFacts::Found(view()),
            conflicting_object: None,
            parent_deletion: None,
            account: Ok(Account { acls: Some([].into()), ..Account::default() }),
            secret: source.map(|source| Ok(SecretFacts { stored: None, source, protocol, bootstrap, trust })),
        };
        World { object: from_value(object).unwrap(), facts, writes: 0 }
    }

    fn synced(source: Source) -> World {
        let mut world = World::new(Some(source));
        world.settle(Reason::Synced);
        world
    }

    fn account(&mut self) -> &mut Account {
        self.facts.account.as_mut().unwrap()
    }

    fn secret(&mut self) -> &mut SecretFacts {
        self.facts.secret.iter_mut().flatten().next().unwrap()
    }

    fn stored(&mut self) -> &mut Secret {
        self.secret().stored.as_mut().unwrap()
    }

    fn value(&mut self, key: &str) -> String {
        text(self.stored(), key).unwrap().to_string()
    }

    fn delete(&mut self) -> &mut World {
        self.object.metadata.deletion_timestamp = Some(time(NOW));
        self
    }

    fn apply(&mut self, action: &Action) {
        match action.clone() {
            AddFinalizer => self.object.finalizers_mut().push(ChronikUser::FINALIZER.into()),
            AllowDeletion { .. } => self.object.finalizers_mut().clear(),
            AddAcls(acls) => self.account().acls.as_mut().unwrap().extend(acls),
            RemoveAcls(acls) => self.account().acls.as_mut().unwrap().retain(|acl| !acls.contains(acl)),
            RemoveDormantAcls => {}
            AlterQuotas(changes) => {
                for (kind, value) in changes {
                    self.account().quotas.remove(&kind);
                    self.account().quotas.extend(value.map(|value| (kind, value)));
                }
            }
            WriteSecret(_) => {
                let (object, now) = (self.object.clone(), self.facts.now);
                self.secret().stored = Some(secret::next(&object, self.secret(), now).unwrap());
                self.writes += 1;
                self.stored().metadata.resource_version = Some(self.writes.to_string());
            }
            SetPassword(mechanism) => {
                self.account().passwords.insert(mechanism);
                self.object.status.get_or_insert_default().password_revision =
                    Some(secret::revision(self.stored()));
            }
            DeletePassword(mechanism) => assert!(self.account().passwords.remove(&mechanism)),
        }
    }

    /// Reconciles once, checks that a second time would write nothing, and returns what was done.
    #[track_caller]
    fn settle(&mut self, reason: Reason) -> Vec<Action> {
        let decision = decide(&self.object, &self.facts);
        assert_eq!(decision.verdict.reason, reason, "{decision:?}");
        decision.actions.iter().for_each(|action| self.apply(action));
        self.object.status = Some(status(&self.object, &self.facts, &decision.verdict));
        self.facts.now += SignedDuration::from_secs(30);
        let again = decide(&self.object, &self.facts);
        assert_eq!(again.actions, []);
        assert_eq!(self.object.status, Some(status(&self.object, &self.facts, &again.verdict)));
        decision.actions
    }
}

#[test]
fn the_secret_follows_the_labels_of_the_spec_and_keeps_its_password() {
    let mut world = World::synced(Source::RandomPassword);
    let password = world.value("password");
    world.object.spec.secret_metadata.labels.insert("team".into(), "shop".into());
    world.settle(Reason::Synced);
    assert_eq!(world.stored().labels()["team"], "shop");
    world.object.spec.secret_metadata.labels.clear();
    world.settle(Reason::Synced);
    assert!(!world.stored().labels().contains_key("team"));
    assert_eq!(world.value("password"), password);
}

#[test]
fn a_new_user_gets_its_password_last() {
    let mut world = World::new(Some(Source::GivenPassword("pencil".into())));
    assert_eq!(
        world.settle(Reason::Synced),
        [
            AddFinalizer,
            AddAcls(reading("orders")),
            quota(Some(1000.0)),
            WriteSecret(Cause::NoCredential),
            SetPassword(Sha512)
        ]
    );
    let file = r#"bootstrap.servers=demo:9093
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="app" password="pencil";
ssl.truststore.type=PEM
ssl.truststore.certificates=A\nB
"#;
    assert_eq!(world.value("client.properties"), file);

    world.secret().source = Source::GivenPassword("pen".into());
    assert_eq!(world.settle(Reason::Synced), [WriteSecret(Cause::PasswordChanged), SetPassword(Sha512)]);
    assert_eq!(world.value("password"), "pen");
}

#[test]
fn rules_have_kafkas_codes() {
    let mut object = World::new(Some(authority())).object;
    let rules = json!([
        {"resource": {"type": "cluster"}, "operations": ["Describe", "Describe"]},
        {
            "resource": {"type": "transactionalId", "name": "a.", "patternType": "prefix"},
            "operations": ["Write"], "type": "deny", "host": "10.0.0.0/8",
        },
    ]);
    object.spec.acls = from_value(rules).unwrap();
    let acls = [
        Acl::from_wire([4, 3, 8, 3], ["kafka-cluster", "User:CN=app", "*"]).unwrap(),
        Acl::from_wire([5, 4, 4, 2], ["a.", "User:CN=app", "10.0.0.0/8"]).unwrap(),
    ];
    assert_eq!(wanted::acls(&object), Ok(acls.into()));
}

#[test]
fn drift_is_mended_by_adding_before_removing() {
    let mut world = World::synced(Source::RandomPassword);
    *world.account() = Account {
        passwords: [Sha256].into(),
        acls: Some(reading("salaries").into_iter().collect()),
        quotas: [(Kind::RequestPercentage, 5.0)].into(),
    };
    let quotas = AlterQuotas(vec![(Kind::ConsumerByteRate, Some(1000.0)), (Kind::RequestPercentage, None)]);
    assert_eq!(
        world.settle(Reason::Synced),
        [
            AddAcls(reading("orders")),
            RemoveAcls(reading("salaries")),
            quotas,
            SetPassword(Sha512),
            DeletePassword(Sha256)
        ]
    );
    assert!(was_synced(&world.object));
    world.object.metadata.generation = Some(2);
    assert!(!was_synced(&world.object));
}

#[test]
fn a_generated_password_changes_once_per_request_even_if_interrupted() {
    let mut world = World::synced(Source::RandomPassword);
    let first = world.value("password");
    world.secret().trust = Some("C".into());
    world.object.spec.authentication.as_mut().unwrap().kind = CredentialType::ScramSha256;
    world.settle(Reason::Synced);
    assert_eq!([world.value("password"), world.value("ca.crt")], [first.as_str(), "C"]);

    world.object.annotations_mut().insert(RENEW.into(), "1".into());
    let actions = decide(&world.object, &world.facts).actions;
    assert_eq!(actions, [WriteSecret(Cause::Requested), SetPassword(Sha256)]);
    world.apply(&actions[0]);
    assert_eq!(world.settle(Reason::Synced), [SetPassword(Sha256)]);
    assert_ne!(world.value("password"), first);
    world.object.annotations_mut().clear();
    assert_eq!(world.settle(Reason::Synced), []);
}

#[test]
fn a_certificate_is_renewed_by_time_on_request_and_with_its_authority() {
    let mut world = World::synced(authority());
    assert_eq!(world.object.status.clone().unwrap().certificate_expires_at, Some(time(NOW + 30 * 86_400)));
    let mut renewed = |cause: Option<Cause>, change: fn(&mut World)| {
        let key = world.value("tls.key");
        change(&mut world);
        assert_eq!(world.settle(Reason::Synced), Vec::from_iter(cause.map(WriteSecret)));
        world.value("tls.key") != key
    };
    assert!(!renewed(None, |w| w.facts.now = time(NOW + 19 * 86_400).0));
    assert!(!renewed(Some(Cause::Outdated), |w| w.secret().trust = None));
    assert!(renewed(Some(Cause::CertificateDue), |w| w.facts.now = time(NOW + 20 * 86_400).0));
    assert!(renewed(Some(Cause::CertificateDue), |w| w.secret().source = authority()));
    assert!(
        renewed(Some(Cause::Requested), |w| _ = w.object.annotations_mut().insert(RENEW.into(), "1".into()))
    );
    assert!(renewed(Some(Cause::NoCredential), |w| w.stored().data = None));
}

#[test]
fn a_restored_secret_is_kept_and_a_foreign_one_is_left_alone() {
    let mut world = World::synced(authority());
    world.object.metadata.uid = Some("u-2".into());
    assert_eq!(world.settle(Reason::SecretTaken), []);
    world.stored().owner_references_mut().clear();
    world.stored().labels_mut().insert("restored".into(), "yes".into());
    assert_eq!(world.settle(Reason::Synced), [WriteSecret(Cause::Outdated)]);
    assert_eq!(world.stored().owner_references()[0].uid, "u-2");
    assert_eq!(world.stored().labels()["restored"], "yes");
    *world.stored() = Secret::default();
    assert_eq!(world.settle(Reason::SecretTaken), []);
    assert_eq!(world.object.status.unwrap().secret_name, None);
}

#[test]
fn a_problem_of_one_part_does_not_hold_up_the_others() {
    let mut world = World::new(Some(Source::RandomPassword));
    world.account().acls = None;
    assert!(world.settle(Reason::AuthorizationDisabled).contains(&SetPassword(Sha512)));
    world.object.spec.acls.clear();
    assert_eq!(world.settle(Reason::Synced), []);

    let mut world = World::synced(Source::RandomPassword);
    (world.object.spec.acls[0].host, world.object.spec.quotas) = (Some("10.0.0".into()), None);
    assert_eq!(world.settle(Reason::InvalidRule), [quota(None)]);
    world.object.spec.acls.clear();
    world.facts.secret = Some(Err(Verdict::new(Reason::SecretMissing, "")));
    assert_eq!(world.settle(Reason::SecretMissing), [RemoveAcls(reading("orders"))]);
}

#[test]
fn obstacles_stop_all_changes_and_only_some_block_a_deletion() {
    let check = |reason: Reason, blocks: bool, change: fn(&mut World)| {
        let mut new = World::new(None);
        change(&mut new);
        assert_eq!(new.settle(reason), []);
        for parent in [None, Some(ParentDeletion::Namespace), Some(ParentDeletion::Crd)] {
            let mut world = World::synced(Source::RandomPassword);
            change(world.delete());
            world.facts.parent_deletion = parent;
            match blocks && parent.is_none() {
                true => assert_eq!(world.settle(reason), []),
                false => assert!(matches!(world.settle(Reason::Applying)[..], [AllowDeletion { .. }])),
            }
        }
    };
    check(Reason::ReservedName, false, |w| w.object.spec.user_name = Some(OPERATOR_USER.into()));
    check(Reason::Conflict, false, |w| w.facts.conflicting_object = Some("older".into()));
    check(Reason::ClusterMissing, false, |w| w.facts.cluster = ClusterFacts::Missing);
    check(Reason::ClusterNotReady, false, |w| w.facts.cluster = ClusterFacts::BeingDeleted);
    check(Reason::BrokerUnreachable, true, |w| w.facts.account = down());
    check(Reason::ClusterPaused, true, |w| {
        w.facts.cluster = ClusterFacts::Found(ClusterView { paused: true, ..view() })
    });
}

#[test]
fn a_deletion_removes_what_the_object_manages() {
    let all =
        [DeletePassword(Sha512), RemoveAcls(reading("orders")), quota(None), AllowDeletion { kept: None }];
    assert_eq!(World::synced(Source::RandomPassword).delete().settle(Reason::Applying), all);

    let mut external = World::new(None);
    external.account().passwords.insert(Sha512);
    assert_eq!(
        external.settle(Reason::Synced),
        [AddFinalizer, AddAcls(reading("orders")), quota(Some(1000.0))]
    );
    assert_eq!(external.delete().settle(Reason::Applying), all[1..]);

    let mut without_authorizer = World::synced(Source::RandomPassword);
    without_authorizer.account().acls = None;
    assert_eq!(without_authorizer.delete().settle(Reason::Applying)[1], RemoveDormantAcls);
}

#[test]
fn objects_conflict_by_their_principal() {
    let certified = World::new(Some(authority())).object;
    let mut later = World::new(None).object;
    later.metadata.name = Some("later".into());
    for (name, conflict) in [("app", None), ("CN=app", Some("app"))] {
        later.spec.user_name = Some(name.into());
        assert_eq!(conflicting_object(&later, [&certified]).as_deref(), conflict);
    }
}

#[test]
fn the_listener_is_the_named_one_or_the_first_with_tls() {
    let scram = json!({"type": "scram-sha-512"});
    let mut cluster = ChronikCluster::new("demo", Default::default());
    let listeners = json!([
        {"name": "open", "port": 1, "tls": {}},
        {"name": "clear", "port": 2, "authentication": scram},
        {"name": "first", "port": 3, "authentication": scram, "tls": {}},
        {"name": "second", "port": 4, "authentication": scram, "tls": {}},
    ]);
    cluster.spec.listeners = from_value(listeners).unwrap();
    let port = |by: Value| {
        wanted::listener(&from_value(by).unwrap(), &cluster).map(|l| l.port).map_err(|v| v.reason)
    };
    assert_eq!(port(scram), Ok(3));
    assert_eq!(port(json!({"type": "scram-sha-512", "listener": "clear"})), Ok(2));
    assert_eq!(port(json!({"type": "scram-sha-512", "listener": "open"})), Err(Reason::NoListener));
    assert_eq!(port(json!({"type": "tls"})), Err(Reason::NoListener));
}

#[test]
fn the_secret_follows_new_addresses_but_not_a_broker_that_restarts() {
    let mut world = World::synced(Source::RandomPassword);
    for (current, stored) in [
        (Some("a:1,b:1"), "a:1,b:1"),
        (Some("b:1"), "a:1,b:1"),
        (None, "a:1,b:1"),
        (Some("b:1,c:1"), "b:1,c:1"),
    ] {
        world.secret().bootstrap = current.map(str::to_string);
        world.settle(Reason::Synced);
        assert_eq!(world.value("bootstrap.servers"), stored);
    }
}
