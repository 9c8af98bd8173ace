//! A broker with the authorizer and all mechanisms, and what its administrator does.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::ports::free_addresses;
use chronik_rig::process::{Run, until};
use chronik_rig::server::Server;

use crate::table::{CLIENTS, Client};
use chronik_rig::credentials::{Authority, Identity, Issuer, Mechanism, replace};

/// Clients renew a session when as little as 5% of it are left, which must be enough on a busy machine.
pub const SESSION: Duration = Duration::from_secs(40);
/// For what the broker does at once, or every second.
pub const WITHIN: Duration = Duration::from_secs(60);

pub struct Secured {
    bin: PathBuf,
    pub dir: PathBuf,
    pub server: Server,
    sasl: String,
    /// A listener with SASL whose sessions last for [`SESSION`].
    pub limited: String,
    pub authority: Authority,
    /// Clients trust it from the start: most cannot read their truststore again.
    pub next_authority: Authority,
    issuer: Issuer,
    pub admin: Identity,
    commands: AtomicU64,
}

pub fn user_name(client: &Client, mechanism: Mechanism) -> String {
    format!("{}-{}", client.name, mechanism.name().to_lowercase())
}

fn password(user: &str) -> String {
    format!("password-of-{user}")
}

impl Secured {
    pub fn start(bin: &Path, dir: &Path) -> Result<Secured> {
        let (authority, next_authority) = (Authority::new(dir, "first-ca")?, Authority::new(dir, "next-ca")?);
        let issuer = Issuer::new(dir)?;
        replace(&dir.join("keystore"), &authority.issue("broker", 1)?)?;
        replace(&dir.join("truststore"), &authority.certificate)?;
        let [ssl, sasl, limited, http] = free_addresses()?;
        let users =
            CLIENTS.iter().map(|client| user_name(client, Mechanism::Plain)).chain(["admin".to_owned()]);
        let users: Vec<_> = users.map(|user| format!("user_{user}={:?}", password(&user))).collect();
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
        let fixed = [
            "listener.security.protocol.map=SSL:SSL,SASL_SSL:SASL_SSL,LIMITED:SASL_SSL",
            "ssl.client.auth=required",
            "ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/",
            "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
            "listener.name.limited.sasl.enabled.mechanisms=SCRAM-SHA-512",
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users=User:admin",
            "group.initial.rebalance.delay.ms=0",
        ];
        let own = [
            format!("listeners=SSL://{ssl},SASL_SSL://{sasl},LIMITED://{limited}"),
            format!("ssl.keystore.location={}/keystore", dir.display()),
            format!("ssl.truststore.location={}/truststore", dir.display()),
            format!("listener.name.sasl_ssl.plain.sasl.jaas.config={module} required {};", users.join(" ")),
            format!("listener.name.limited.connections.max.reauth.ms={}", SESSION.as_millis()),
        ];
        let settings = [&fixed.map(str::to_owned)[..], &own, &issuer.settings()].concat();
        let mut server = Server::configured(bin, dir, &settings, ssl, http)?;
        server.wait_ready()?;
        let trusted = authority.certificate.clone() + &next_authority.certificate;
        let admin = Identity::new(dir, "admin", Mechanism::Plain, &password("admin"), &trusted)?;
        let (bin, dir, commands) = (bin.to_owned(), dir.to_owned(), AtomicU64::new(0));
        Ok(Secured { bin, dir, server, sasl, limited, authority, next_authority, issuer, admin, commands })
    }

    /// The listener for a mechanism, without a limit for sessions.
    pub fn address(&self, mechanism: Mechanism) -> &str {
        if mechanism == Mechanism::Certificate { &self.server.bootstrap } else { &self.sasl }
    }

    pub fn both_authorities(&self) -> String {
        self.authority.certificate.clone() + &self.next_authority.certificate
    }

    /// A new user without rights.
    pub fn user(&self, name: &str, mechanism: Mechanism) -> Result<Identity> {
        let secret = match mechanism {
            Mechanism::Certificate => self.authority.issue(name, 1)?,
            Mechanism::Token => self.issuer.token(name)?,
            _ => password(name),
        };
        let identity = Identity::new(&self.dir, name, mechanism, &secret, &self.both_authorities())?;
        if matches!(mechanism, Mechanism::Scram256 | Mechanism::Scram512) {
            identity.register(self.chronik(&self.admin))?;
        }
        Ok(identity)
    }

    /// `chronik`, which is to connect as this user.
    pub fn chronik(&self, identity: &Identity) -> Run {
        self.commands.fetch_add(1, Ordering::Relaxed);
        identity.apply(Run::new(&self.bin).env("CHRONIK_BOOTSTRAP", self.address(identity.mechanism)))
    }

    /// Runs a command of `chronik` as the super user.
    pub fn administer(&self, command: &str) -> Result<String> {
        Ok(self.chronik(&self.admin).args(command.split(' ')).output()?.text())
    }

    pub fn create(&self, topic: &str, partitions: u32) -> Result<()> {
        self.administer(&format!("topics create {topic} --partitions {partitions} --config retention.ms=-1"))
            .map(drop)
    }

    pub fn metric(&self, name: &str) -> Result<u64> {
        let value = self.server.metrics()?.value(&format!("chronik_{name}"), &[]);
        Ok(value.with_context(|| format!("no metric {name}"))? as u64)
    }

    /// Whether a user can list the topics.
    pub fn serves(&self, identity: &Identity) -> Result<bool> {
        let is_served = self.chronik(identity).args(["topics", "list"]).may_fail().output()?.success;
        // With the topics in hand, the command connects once more, to see whether their leader answers.
        self.commands.fetch_add(u64::from(is_served), Ordering::Relaxed);
        Ok(is_served)
    }

    /// How many connections clients have made, without those of the commands of `chronik`.
    pub fn accepted(&self) -> Result<u64> {
        Ok(self.metric("connections_accepted_total")?.saturating_sub(self.commands.load(Ordering::Relaxed)))
    }

    /// Waits for a line in the log that has all of `parts`.
    pub fn logs(&self, parts: &[&str]) -> Result<()> {
        until(&format!("the broker logs {parts:?}"), WITHIN, || {
            Ok(self.server.output().lines().any(|line| parts.iter().all(|part| line.contains(part))))
        })
    }
}
