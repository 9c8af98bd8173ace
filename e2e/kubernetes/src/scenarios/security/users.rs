//! ChronikUsers: their Secrets work as they are, only within their rights, and only as long as they should.

use std::time::Instant;

use anyhow::{Result, bail, ensure};
use chronik_client::Client;
use chronik_logic_data::security::acl::{Acl, Filter};
use chronik_logic_data::security::quota::{Entity, Kind};
use serde_json::{Value, json};

use super::{ANY_HOST, NAMESPACE, TOPIC, addresses};
use crate::scenarios::Figures;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::{s, until};
use crate::stage::{manifest, took};
use chronik_failover::client::retry::connect_as;

/// With a generated password.
const SHOP: &str = "shop";
/// With a certificate.
const ARCHIVE: &str = "archive";
/// With a given password. It administers the cluster from outside.
const AUDITOR: &str = "auditor";
const PROPERTIES: &str = "client.properties";
const DENIED: &str = "TOPIC_AUTHORIZATION_FAILED";
const UNKNOWN: &str = "SASL_AUTHENTICATION_FAILED";

pub struct Users<'a> {
    cluster: Cluster<'a>,
    first_certificate: String,
}

impl<'a> Users<'a> {
    pub async fn create(cluster: Cluster<'a>) -> Result<Users<'a>> {
        let describe = json!({"resource": {"type": "topic", "name": TOPIC}, "operations": ["Describe"]});
        let acls = json!([
            describe,
            {"resource": {"type": "topic", "name": "app.", "patternType": "prefix"}, "operations": ["Create", "Read", "Write"]},
            {"resource": {"type": "topic", "name": "app.private"}, "operations": ["All"], "type": "deny", "host": "0.0.0.0/0"},
        ]);
        let quotas = json!({"producerByteRate": 5_000_000, "controllerMutationRate": 2.5});
        let given = json!({"type": "scram-sha-512", "listener": "outside", "passwordFrom": {"name": "given", "key": "it"}});
        let administer = json!({"resource": {"type": "cluster"}, "operations": ["All"]});
        let items = [
            (SHOP, json!({"authentication": {"type": "scram-sha-512"}, "acls": acls, "quotas": quotas})),
            (ARCHIVE, json!({"authentication": {"type": "tls"}, "acls": acls})),
            (AUDITOR, json!({"authentication": given, "acls": [describe, administer]})),
            ("twin", json!({"userName": SHOP})),
        ];
        let items = items.map(|(name, spec)| manifest::user(NAMESPACE, cluster.name, name, &spec));
        cluster.stage.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items})).await?;
        let users = Users { cluster, first_certificate: String::new() };
        for (name, reason) in
            [(SHOP, "Synced"), (ARCHIVE, "Synced"), (AUDITOR, "SecretMissing"), ("twin", "Conflict")]
        {
            users.wait_reason(name, reason).await?;
        }
        cluster.stage.delete(NAMESPACE, "chronikuser", "twin", LIMIT).await?;
        users.give_password("the first").await?;
        users.wait_reason(AUDITOR, "Synced").await?;
        Ok(Users { first_certificate: users.value(ARCHIVE, "tls.crt").await?, cluster })
    }

    /// To be called after the authorities have been renewed.
    pub async fn check(&self, figures: &Figures) -> Result<()> {
        let begun = Instant::now();
        self.wait_changed(ARCHIVE, "tls.crt", &self.first_certificate).await?;
        let (shop, archive, auditor) =
            (self.renew(SHOP).await?, self.renew(ARCHIVE).await?, self.renew(AUDITOR).await?);
        tokio::try_join!(self.use_in_pod(SHOP), self.use_in_pod(ARCHIVE))?;
        let limited = [(SHOP, shop, UNKNOWN), (ARCHIVE, archive, DENIED)];
        for (name, properties, _) in &limited {
            for topic in ["internal", "app.private"] {
                self.wait_answer(name, properties, topic, Some(DENIED)).await?;
            }
        }

        let mut client = self.connect(&auditor, &self.value(AUDITOR, "bootstrap.servers").await?).await?;
        let quotas = client.quotas_of(&Entity::of_user(SHOP)).await?;
        ensure!(
            quotas == [(Kind::ProducerByteRate, 5e6), (Kind::ControllerMutationRate, 2.5)].into(),
            "{quotas:?}"
        );
        self.mends_drift(&mut client, &limited[0].1).await?;

        for (name, properties, error) in &limited {
            self.cluster.stage.delete(NAMESPACE, "chronikuser", name, LIMIT).await?;
            self.wait_answer(name, properties, TOPIC, Some(error)).await?;
            self.cluster.stage.wait_deleted(NAMESPACE, "secret", name, LIMIT).await?;
        }
        let (acls, quotas) =
            (client.acls(&Filter::default()).await?, client.quotas(&Entity::default()).await?);
        ensure!(
            acls.len() == 2 && quotas.is_empty(),
            "left besides the auditor's two rules: {acls:?}, {quotas:?}"
        );
        figures
            .add(format!("ChronikUsers renewed, mounted, limited, mended and locked out in {}", took(begun)));
        Ok(())
    }

    /// Replaces the credential, and returns the new properties once all brokers accept them.
    async fn renew(&self, name: &str) -> Result<String> {
        let trusted = super::trust(self.cluster).await?;
        until(format!("the current authorities for {name}"), LIMIT, || async {
            ensure!(self.value(name, "ca.crt").await? == trusted, "it has others");
            Ok(())
        })
        .await?;
        let key = if name == ARCHIVE { "tls.key" } else { "password" };
        let (old, credential) = (self.value(name, PROPERTIES).await?, self.value(name, key).await?);
        self.wait_answer(name, &old, TOPIC, None).await?;
        match name {
            AUDITOR => self.give_password(" \"a\\n\" 'b';#=${c}\tü😀\\\r\n").await?,
            _ => drop(self.cluster.kubectl(&["annotate", "chronikuser", name, "chronik.io/renew=1"]).await?),
        }
        self.wait_changed(name, key, &credential).await?;
        let new = self.value(name, PROPERTIES).await?;
        self.wait_answer(name, &new, TOPIC, None).await?;
        self.wait_answer(name, &old, TOPIC, (name != ARCHIVE).then_some(UNKNOWN)).await?;
        Ok(new)
    }

    /// Creates a topic, writes and reads, with nothing but the mounted Secret.
    async fn use_in_pod(&self, name: &str) -> Result<()> {
        let args = format!(
            "produce-consume --bootstrap $(SERVERS) --topic app.{name} --command-config /user/{PROPERTIES}"
        );
        let mut pod =
            manifest::client_pod(NAMESPACE, name, &Vec::from_iter(args.split(' ').map(String::from)));
        pod["spec"]["volumes"] = json!([{"name": "user", "secret": {"secretName": name}}]);
        let container = &mut pod["spec"]["containers"][0];
        container["volumeMounts"] = json!([{"name": "user", "mountPath": "/user"}]);
        let servers = json!({"secretKeyRef": {"name": name, "key": "bootstrap.servers"}});
        container["env"] = json!([{"name": "SERVERS", "valueFrom": servers}]);
        self.cluster.stage.run_pod(NAMESPACE, name, &pod).await.map(drop)
    }

    /// Another client replaces all rules of a user.
    async fn mends_drift(&self, client: &mut Client, properties: &str) -> Result<()> {
        let of_shop = Filter { principal: Some(format!("User:{SHOP}")), ..Filter::default() };
        let rules = client.delete_acls(std::slice::from_ref(&of_shop)).await?;
        let others = rules.iter().map(|rule| Acl { name: "other".into(), ..rule.clone() });
        client.create_acls(&Vec::from_iter(others)).await?;
        // Only saves the wait for the next resync.
        self.cluster.kubectl(&["annotate", "secret", SHOP, "touched=1"]).await?;
        let client = tokio::sync::Mutex::new(client);
        until("the rules restored", LIMIT, || async {
            let found = client.lock().await.acls(&of_shop).await?;
            ensure!(found.len() == 5 && found.iter().all(|rule| rules.contains(rule)), "{found:?}");
            Ok(())
        })
        .await?;
        self.wait_answer(SHOP, properties, TOPIC, None).await
    }

    /// Waits until each broker describes the topic, or answers with this error.
    async fn wait_answer(
        &self,
        name: &str,
        properties: &str,
        topic: &str,
        error: Option<&str>,
    ) -> Result<()> {
        let properties = format!("{properties}{ANY_HOST}");
        for address in addresses(self.cluster, if name == ARCHIVE { 9093 } else { 9092 }).await? {
            until(format!("{name} gets the error {error:?} for {topic} at {address}"), LIMIT, || async {
                let answer =
                    async { anyhow::Ok(self.connect(&properties, &address).await?.topic(topic).await?) };
                match (answer.await, error) {
                    (Err(found), Some(error)) if format!("{found:#}").contains(error) => Ok(()),
                    (Ok(_), Some(_)) => bail!("it is allowed"),
                    (answer, _) => answer.map(drop),
                }
            })
            .await?;
        }
        Ok(())
    }

    async fn connect(&self, properties: &str, address: &str) -> Result<Client> {
        let file = self.cluster.stage.out.join("user.properties");
        std::fs::write(&file, properties)?;
        Ok(connect_as(&file.to_string_lossy(), address, s(10)).await?)
    }

    async fn give_password(&self, password: &str) -> Result<()> {
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "stringData": {"it": password},
            "metadata": {"name": "given", "namespace": NAMESPACE, "labels": {"chronik.io/cluster": self.cluster.name}},
        });
        self.cluster.stage.apply(&secret).await
    }

    async fn value(&self, name: &str, key: &str) -> Result<String> {
        self.cluster.stage.secret(NAMESPACE, name, key).await
    }

    async fn wait_changed(&self, name: &str, key: &str, old: &str) -> Result<()> {
        until(format!("a new {key} of {name}"), LIMIT, || async {
            ensure!(self.value(name, key).await? != old, "it is the old one");
            Ok(())
        })
        .await
    }

    async fn wait_reason(&self, name: &str, reason: &str) -> Result<Value> {
        let ready = ("Ready", if reason == "Synced" { "True" } else { "False" }, reason);
        self.cluster.stage.wait_condition_of("chronikuser", NAMESPACE, name, ready, LIMIT).await
    }
}
