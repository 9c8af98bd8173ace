//! Clients produce and consume while certificates, their authority and passwords are replaced, and sessions are renewed.

use std::fs::{self, File};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::until;
use rustix::fs::{FlockOperation, fcntl_lock};

use super::Security;
use super::broker::{SESSION, Secured, WITHIN};
use crate::PARTITIONS;
use crate::each::each;
use crate::table::Client;
use crate::tests::Tests;
use crate::work::Work;
use chronik_rig::credentials::{Identity, Mechanism, replace};

/// What happens to a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    /// The broker stops trusting the authority of its certificate.
    Certificate,
    /// Its password is replaced, which it does not learn. Its sessions have no limit.
    Password,
    /// It renews its sessions.
    Sessions,
    /// It renews its sessions with a password that is new by then.
    SessionsAndPassword,
    /// It tries that with the old password.
    Stale,
}

const CASES: [(&str, Case); 4] = [
    ("java", Case::SessionsAndPassword),
    ("confluent", Case::Certificate),
    ("confluent", Case::Password),
    ("confluent", Case::Sessions),
];

impl Case {
    fn has_sessions(self) -> bool {
        !matches!(self, Case::Certificate | Case::Password)
    }
}

struct User<'a> {
    client: &'a Client,
    case: Case,
    identity: Identity,
    tests: Tests<'a>,
}

impl<'a> Security<'a> {
    /// Those of the chosen clients.
    fn cases(&self, all: &[(&str, Case)]) -> Vec<(&'a Client, Case)> {
        let chosen = |name: &str| self.clients.iter().copied().find(|client| client.name == name);
        all.iter().filter_map(|(name, case)| Some((chosen(name)?, *case))).collect()
    }

    fn user(&self, broker: &Secured, client: &'a Client, case: Case) -> Result<User<'a>> {
        let mechanism = if case == Case::Certificate { Mechanism::Certificate } else { Mechanism::Scram512 };
        let identity = broker.user(&format!("{}-{case:?}", client.name), mechanism)?;
        let name = &identity.user;
        // librdkafka has a group also where it does not use it.
        let resources = format!("--prefixed --topic {name}. --group {name}. --group unused");
        broker.administer(&format!("acls add --user {name} --producer --consumer {resources}"))?;
        if case == Case::SessionsAndPassword {
            File::create(identity.dir.join("lock"))?;
            let handler = "sasl.client.callback.handler.class=chronik.clients.CurrentPassword\n";
            replace(&identity.properties(), &(fs::read_to_string(identity.properties())? + handler))?;
        }
        let address = if case.has_sessions() { &broker.limited } else { broker.address(mechanism) };
        Ok(User {
            client,
            case,
            tests: Tests::of_user(self.places, address, &identity, self.report)?,
            identity,
        })
    }

    pub(super) fn renewal(&self, broker: &Secured) {
        let (since, cases) = (Instant::now(), self.cases(&CASES));
        if !cases.is_empty() {
            let users: Result<Vec<_>> =
                cases.into_iter().map(|(client, case)| self.user(broker, client, case)).collect();
            self.report.add("renewal", "", since, users.and_then(|users| renew_under_load(broker, &users)));
        }
    }

    /// A producer that does not learn its new password goes on until it has to authenticate again.
    pub(super) fn stale_passwords(&self, broker: &Secured) {
        let cases = self.cases(&[("java", Case::Stale), ("confluent", Case::Stale)]);
        each(cases.len(), cases, |(client, case)| {
            self.report.outcome("stale", client.name, || {
                let User { identity, tests, .. } = self.user(broker, client, case)?;
                let topic = format!("{}.idempotent", identity.user);
                broker.create(&topic, 1)?;
                let begun = Instant::now();
                let mut producer = tests.program_of(client, "produce", 1, 0, 0)?.args([topic]).start()?;
                producer.wait_for_line(&["acked 0 25"])?;
                replace_password(broker, &identity)?;
                let refusal = producer.wait_for_line(&["authentication failed"])?;
                ensure!(begun.elapsed() > SESSION * 4 / 5, "before the end of its session: {refusal}");
                broker.logs(&["authentication failed", &identity.user])
            });
        });
    }
}

fn renew_under_load(broker: &Secured, users: &[User<'_>]) -> Result<String> {
    let expired = broker.next_authority.issue("too-old", 0)?;
    let create = |topic: &str| broker.create(topic, PARTITIONS);
    let working = users.iter().map(|user| Work::begin(&user.tests, user.client, 1, create));
    let mut working = working.collect::<Result<Vec<_>>>()?;
    let mut make_progress = |when: &str| {
        let mut all = working.iter_mut().zip(users);
        all.try_for_each(|(work, user)| {
            work.make_progress(when).with_context(|| format!("{}, {when}", user.identity.user))
        })
    };
    make_progress("at first")?;
    let (accepted, open) = (broker.accepted()?, broker.metric("connections")?);

    for user in users.iter().filter(|user| matches!(user.case, Case::Password | Case::SessionsAndPassword)) {
        replace_password(broker, &user.identity)?;
    }
    let (authentications, replaced) = (broker.metric("authentications_total")?, Instant::now());
    let probe = replace_certificates(broker, &mut make_progress)?;
    replace(&broker.dir.join("keystore"), &expired)?;
    broker.logs(&["WARN", "CN=too-old", "expired"])?;
    ensure!(broker.serves(&probe)?, "the broker has not kept its valid certificate");
    // After this, every connection that is in use has a session that began with the new passwords.
    while replaced.elapsed() < SESSION {
        make_progress("with an expired certificate in the keystore")?;
    }
    // One connection of the producer, and those of the consumer to the leader and to the coordinator.
    let in_use = 3 * users.iter().filter(|user| user.case.has_sessions()).count() as u64;
    let mut renewed = 0;
    until(&format!("{in_use} sessions are renewed"), WITHIN, || {
        renewed = broker.metric("authentications_total")? - authentications;
        Ok(renewed >= in_use)
    })?;
    make_progress("in new sessions")?;

    ensure!(broker.accepted()? == accepted, "{} connections instead of {accepted}", broker.accepted()?);
    until(&format!("{open} connections are open"), WITHIN, || Ok(broker.metric("connections")? == open))?;
    for name in ["authentication_failures_total", "connections_broken_total"] {
        ensure!(broker.metric(name)? == 0, "{name} is not 0; see {}/broker.log", broker.dir.display());
    }

    let mut records = 0;
    for (work, user) in working.into_iter().zip(users) {
        if user.case == Case::Certificate {
            user.identity.set_secret(&expired)?;
            let writer = user.tests.program(user.client, "write", 1, 1)?.args(["refused.plain"]);
            writer.start()?.wait_for_line(&["certificate expired"])?;
            broker.logs(&["handshake failed", "CN=too-old", "has expired"])?;
            user.identity.set_secret(&broker.next_authority.issue(&user.identity.user, 1)?)?;
        }
        // A new program reads all records, with the new password or certificate.
        let group = work.conclude().with_context(|| user.identity.user.clone())?;
        ensure!(group.repeated() == 0, "{} has read {} records again", group.id, group.repeated());
        records += group.written * PARTITIONS;
        group.conclude()?;
    }
    Ok(format!("{records} records, each once; {open} connections, none dropped; {renewed} sessions renewed"))
}

/// In the client's files and in the broker; under the lock of `CurrentPassword.java`.
fn replace_password(broker: &Secured, identity: &Identity) -> Result<()> {
    let lock = File::create(identity.dir.join("lock"))?;
    fcntl_lock(&lock, FlockOperation::LockExclusive)?;
    identity.set_secret("a-new-password")?;
    identity.register(broker.chronik(&broker.admin))
}

/// Renews the broker's certificate, and changes the authority as `docs/operate/tls.md` says. Returns a user who knows only the new one.
fn replace_certificates(
    broker: &Secured,
    mut make_progress: impl FnMut(&str) -> Result<()>,
) -> Result<Identity> {
    let (first, next, both) = (&broker.authority, &broker.next_authority, broker.both_authorities());
    replace(&broker.dir.join("keystore"), &first.issue("renewed-broker", 2)?)?;
    broker.logs(&["INFO", "CN=renewed-broker"])?;
    make_progress("with a renewed certificate")?;

    let of_next = |name, trusted| {
        Identity::new(&broker.dir, name, Mechanism::Certificate, &next.issue(name, 1)?, trusted)
    };
    let (early, new) = (of_next("early", &both)?, of_next("new", &next.certificate)?);
    let old = broker.user("old", Mechanism::Certificate)?;
    for (when, file, text, probe, is_served) in [
        ("with both authorities", "truststore", &both, &early, true),
        ("with a certificate of the next authority", "keystore", &next.issue("broker", 1)?, &new, true),
        ("without the first authority", "truststore", &next.certificate, &old, false),
    ] {
        ensure!(broker.serves(probe)? != is_served, "the broker already acts as {when}");
        replace(&broker.dir.join(file), text)?;
        make_progress(when)?;
        until(when, WITHIN, || Ok(broker.serves(probe)? == is_served))?;
    }
    Ok(new)
}
