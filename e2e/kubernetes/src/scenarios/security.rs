//! A secured cluster refuses unknown clients, and changes its certificates under load without a restart.

mod users;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use chronik_base_tls::{Role, Settings, Tls};
use chronik_client::{Client, Position};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::Figures;
use super::traffic::apply_topics;
use crate::stage::api::{condition, text};
use crate::stage::cluster::{Change, Cluster, LIMIT};
use crate::stage::load::LoadSpec;
use crate::stage::wait::{s, until};
use crate::stage::{Stage, manifest, took};
use chronik_failover::client::retry::connect_as;

const NAMESPACE: &str = "e2e-security";
const PASSWORD: &str = "only-for-this-test";
const TOPIC: &str = "outside";
/// The listeners, the admin port, the port between brokers, and the operator's.
const PORTS: [u16; 6] = [9092, 9093, 9094, 9644, 9645, 9646];

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "secure" };
    create(cluster, figures).await?;
    unknown_clients(cluster).await?;
    let users = users::Users::create(cluster).await?;
    let (before, bootstrap) = (cluster.instances().await?, cluster.bootstrap("outside").await?);
    let spec = LoadSpec { bootstrap, topic: TOPIC.to_owned(), rate: 1000, acks: "all", idempotent: true };
    let load = stage
        .start_external_load_as(NAMESPACE, &spec, Some(&login(cluster, "admin", PASSWORD).await?))
        .await?;
    wait_for_records(cluster).await?;
    figures.add(format!("renewal: {}", request(cluster, "renew-certificates").await?));
    if stage.full {
        figures.add(format!("new keys: {}", request(cluster, "replace-keys").await?));
        cluster.kubectl(&["delete", "secret", "secure-cluster-ca"]).await?;
        wait_unusable(cluster, "secure-cluster-ca is missing").await?;
        figures.add(format!("new keys after the loss of one: {}", request(cluster, "replace-keys").await?));
    }
    let report = load.finish().await?;
    let was_dropped = report.errors.keys().any(|error| error.starts_with("connect"));
    ensure!(report.is_good() && !was_dropped, "{report}");
    figures.add(format!("load over SASL_SSL: {report}"));
    users.check(figures).await?;
    cluster.still_runs(&before).await?;
    if stage.full {
        own_certificate(cluster).await?;
        renewal_without_names(cluster, figures).await?;
        cluster.still_runs(&before).await?;
        cluster.change(Change::Config).await?;
        cluster.wait_replaced(&before).await?;
        cluster.wait_ready().await?;
        own_clients_authority(cluster).await?;
    }
    stage.delete_namespace(NAMESPACE).await
}

async fn create(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let mut object = manifest::cluster(NAMESPACE, cluster.name);
    let scram = json!({"type": "scram-sha-512"});
    object["spec"]["pools"][0]["replicas"] = json!(3);
    object["spec"]["listeners"] = json!([
        {"name": "internal", "port": 9092, "tls": {}, "authentication": scram},
        {"name": "mutual", "port": 9093, "tls": true, "authentication": {"type": "tls"}},
        {"name": "outside", "port": 9094, "type": "nodeport", "tls": {}, "authentication": scram},
    ]);
    object["spec"]["authorization"] = json!({"superUsers": ["User:admin"]});
    object["spec"]["secretMetadata"] = json!({"labels": {"team": "kafka"}});
    object["spec"]["certificates"] = json!({"keyOverlapSeconds": 5});
    cluster.stage.volumes("local", &[1, 2, 3]).await?;
    cluster.create(&object).await?;
    let begun = Instant::now();
    let security = cluster.wait_ready().await?["status"]["security"].take();
    ensure!(security["peerTls"] == "required" && security["certificatesExpireAt"].is_string(), "{security}");
    figures.add(format!("three secured brokers ready after {}", took(begun)));
    let secrets = cluster.stage.api.list("secret", NAMESPACE, Some("team=kafka")).await?;
    let is_protected =
        |secret: &&Value| secret["metadata"]["annotations"]["argocd.argoproj.io/sync-options"].is_string();
    let protected =
        json!(Vec::from_iter(secrets.iter().filter(is_protected).map(|one| &one["metadata"]["name"])));
    ensure!(secrets.len() == 5, "{} Secrets have the label of the spec", secrets.len());
    ensure!(
        protected == json!(["secure-clients-ca", "secure-cluster-ca"]),
        "protected from pruning: {protected}"
    );
    apply_topics(cluster, 3).await?;
    for user in ["guest", "admin"] {
        let command = format!(
            "-n {NAMESPACE} exec -i secure-main-0 -- chronik users set {user} --bootstrap localhost:9646 \
             --command-config /etc/chronik/certificates/operator.properties"
        );
        cluster.stage.kubectl_with_input(&Vec::from_iter(command.split(' ')), PASSWORD.to_owned()).await?;
    }
    cluster.stage.ensure_plugin()?;
    cluster.prints(&["chronik", "rebalance", "--json"], &["capacityBytes"]).await?;
    // Each broker has to know the users before the load begins.
    for address in addresses(cluster, 9092).await? {
        let file = properties(cluster, "probe", &(sasl("admin", PASSWORD) + ANY_HOST)).await?;
        until("the users known", LIMIT, || describe(&address, file.clone())).await?;
    }
    Ok(())
}

/// No certificate has the addresses of pods.
const ANY_HOST: &str = "ssl.endpoint.identification.algorithm=\n";

fn sasl(user: &str, password: &str) -> String {
    format!(
        "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nsasl.username={user}\nsasl.password={password}\n"
    )
}

async fn login(cluster: Cluster<'_>, user: &str, password: &str) -> Result<PathBuf> {
    properties(cluster, user, &sasl(user, password)).await
}

async fn trust(cluster: Cluster<'_>) -> Result<String> {
    cluster.stage.secret(NAMESPACE, "secure-trust", "ca.crt").await
}

/// Writes a client's properties, with the authorities that the operator publishes now.
async fn properties(cluster: Cluster<'_>, name: &str, lines: &str) -> Result<PathBuf> {
    let [new, file] = ["new", "properties"].map(|end| cluster.stage.out.join(format!("{name}.{end}")));
    std::fs::write(
        &new,
        format!("{lines}ssl.truststore.certificates={}\n", trust(cluster).await?.replace('\n', " ")),
    )?;
    std::fs::rename(new, &file)?;
    Ok(file)
}

/// Connects, and asks for the topic.
async fn describe(address: &str, properties: PathBuf) -> Result<Client> {
    let mut client = connect_as(&properties.to_string_lossy(), address, s(10)).await?;
    client.topic(TOPIC).await?;
    Ok(client)
}

async fn addresses(cluster: Cluster<'_>, port: u16) -> Result<Vec<String>> {
    Ok(cluster
        .list("pod")
        .await?
        .iter()
        .map(|pod| format!("{}:{port}", text(pod, "/status/podIP")))
        .collect())
}

async fn unknown_clients(cluster: Cluster<'_>) -> Result<()> {
    let operator =
        cluster.stage.secret(NAMESPACE, "secure-certificates", "operator.pem").await?.replace('\n', " ");
    let anonymous = "security.protocol=SSL\n".to_owned();
    // A server that refuses a handshake may reset the connection before its reason has been read.
    for (who, port, lines, why) in [
        ("a wrong password", 9092, sasl("admin", "wrong"), "SASL_AUTHENTICATION_FAILED"),
        ("a user without rights", 9092, sasl("guest", PASSWORD), "TOPIC_AUTHORIZATION_FAILED"),
        ("plaintext", 9092, String::new(), ""),
        ("no certificate", 9093, anonymous.clone(), ""),
        ("the other authority's certificate", 9093, format!("{anonymous}ssl.keystore.key={operator}\n"), ""),
        ("no certificate", 9646, anonymous, ""),
    ] {
        let file = properties(cluster, "unknown", &(lines + ANY_HOST)).await?;
        let Err(error) = describe(&addresses(cluster, port).await?.join(","), file).await else {
            bail!("port {port} accepts {who}")
        };
        let error = format!("{error:#}");
        ensure!(
            error.contains(why) && error.contains("_FAILED") != why.is_empty(),
            "{who} at port {port}: {error}"
        );
    }
    Ok(())
}

async fn wait_for_records(cluster: Cluster<'_>) -> Result<()> {
    let end = || async {
        let mut client =
            describe(&cluster.bootstrap("outside").await?, login(cluster, "admin", PASSWORD).await?).await?;
        anyhow::Ok(client.list_offset(TOPIC, 0, Position::Latest).await?)
    };
    let before = until("the end of the topic", LIMIT, end).await?;
    until("more records", LIMIT, || async {
        ensure!(end().await? > before + 300, "not yet");
        Ok(())
    })
    .await
}

/// The certificates that the brokers show on these ports. Each must be of a published authority.
async fn served(cluster: Cluster<'_>, ports: &[u16]) -> Result<BTreeSet<Vec<u8>>> {
    let keys = [
        ("ssl.truststore.certificates", trust(cluster).await?),
        ("ssl.endpoint.identification.algorithm", String::new()),
    ];
    let tls =
        Tls::new(Settings::new(&keys.map(|(key, value)| (key.to_owned(), value)).into(), ""), Role::Client)?;
    let mut all = BTreeSet::new();
    for port in ports {
        for address in addresses(cluster, *port).await? {
            let stream = tls.connect(&address, TcpStream::connect(&address).await?).await.context(address)?;
            all.insert(
                stream
                    .get_ref()
                    .1
                    .peer_certificates()
                    .and_then(<[_]>::first)
                    .context("no certificate")?
                    .to_vec(),
            );
        }
    }
    Ok(all)
}

/// Annotates the cluster, and waits until nothing is left of the old certificates.
async fn request(cluster: Cluster<'_>, what: &str) -> Result<String> {
    let (before, trusted, begun) = (served(cluster, &PORTS).await?, trust(cluster).await?, Instant::now());
    cluster
        .kubectl(&["annotate", "chronikcluster", cluster.name, &format!("chronik.io/{what}=true")])
        .await?;
    until(what, LIMIT, || async {
        // The load reads this for each new connection.
        login(cluster, "admin", PASSWORD).await?;
        ensure!(!trust(cluster).await?.contains(&trusted), "the old authority is still published");
        let security = cluster.wait_ready().await?["status"]["security"].take();
        ensure!(security["loadedRevision"].is_string() && security["keyReplacement"].is_null(), "{security}");
        ensure!(served(cluster, &PORTS).await?.is_disjoint(&before), "an old certificate is still shown");
        Ok(())
    })
    .await?;
    let figure = format!("new certificates on {} ports of each broker after {}", PORTS.len(), took(begun));
    wait_for_records(cluster).await.map(|()| figure)
}

async fn wait_unusable(cluster: Cluster<'_>, why: &str) -> Result<()> {
    let object = cluster
        .stage
        .wait_condition(NAMESPACE, cluster.name, "Degraded", "True", "SecretUnusable", LIMIT)
        .await?;
    let message = condition(&object, "Degraded").message;
    ensure!(message.contains(why), "{message}");
    Ok(())
}

/// One listener gets the certificate of another from a Secret, which is missing at first.
async fn own_certificate(cluster: Cluster<'_>) -> Result<()> {
    let mut listeners = cluster.object().await?["spec"]["listeners"].take();
    listeners[1]["tls"] = json!({"secretName": "own"});
    cluster.patch(json!({"listeners": listeners})).await?;
    wait_unusable(cluster, "Secret own: it does not exist").await?;
    provide_certificate_of(cluster, "internal").await?;
    cluster.wait_ready().await?;
    until("the certificate of the Secret", LIMIT, || async {
        ensure!(served(cluster, &[9092, 9093]).await?.len() == 1, "another one is shown");
        Ok(())
    })
    .await
}

/// Copies the certificate that the operator has issued for a listener into the Secret `own`.
async fn provide_certificate_of(cluster: Cluster<'_>, listener: &str) -> Result<()> {
    let both = listener_file(cluster, listener).await?;
    let (certificate, key) = both.split_at(both.rfind("-----BEGIN").context("no key")?);
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own", "namespace": NAMESPACE},
        "type": "kubernetes.io/tls", "stringData": {"tls.crt": certificate, "tls.key": key},
    });
    cluster.stage.apply(&secret).await
}

/// The certificate and the key that the brokers load for a listener.
async fn listener_file(cluster: Cluster<'_>, listener: &str) -> Result<String> {
    cluster.stage.secret(NAMESPACE, "secure-certificates", &format!("listener-{listener}.pem")).await
}

/// A renewed certificate that lacks the brokers' names is reported, and does not replace the one that has them.
async fn renewal_without_names(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let (file, shown) = (listener_file(cluster, "mutual").await?, served(cluster, &[9093]).await?);

    // The certificate of a nodeport listener is for the nodes, not for the pods.
    provide_certificate_of(cluster, "outside").await?;
    let host = format!("secure-main-0.secure-brokers.{NAMESPACE}.svc");
    let message = cluster.wait_degraded("SecretUnusable", &host).await?;
    cluster.wait_reconciliations(2).await?;
    ensure!(listener_file(cluster, "mutual").await? == file, "the brokers' Secret has the new certificate");
    ensure!(served(cluster, &[9093]).await? == shown, "the brokers show the new certificate");
    figures.add(format!("a renewal without the brokers' names is not served: {message}"));

    provide_certificate_of(cluster, "internal").await?;
    let degraded = condition(&cluster.wait_ready().await?, "Degraded");
    ensure!(degraded.status == "False", "Degraded is {degraded}");
    Ok(())
}

/// The listener for certificates trusts the authority in a Secret, by which `unknown_clients` was refused.
async fn own_clients_authority(cluster: Cluster<'_>) -> Result<()> {
    let (before, mut listeners) =
        (cluster.instances().await?, cluster.object().await?["spec"]["listeners"].take());
    listeners[1]["authentication"]["caSecretName"] = json!("secure-trust");
    let authorization = json!({"superUsers": ["User:admin", "User:CN=operator"]});
    cluster.patch(json!({"listeners": listeners, "authorization": authorization})).await?;
    cluster.wait_replaced(&before).await?;
    cluster.wait_ready().await?;
    let key =
        cluster.stage.secret(NAMESPACE, "secure-certificates", "operator.pem").await?.replace('\n', " ");
    let file =
        properties(cluster, "foreign", &format!("security.protocol=SSL\nssl.keystore.key={key}\n{ANY_HOST}"))
            .await?;
    describe(&addresses(cluster, 9093).await?.join(","), file).await.map(drop)
}
