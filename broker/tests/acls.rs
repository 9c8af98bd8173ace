//! ACLs in a cluster, managed with `chronik acls`. All clients are `User:ANONYMOUS`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_client::Connection;
use chronik_logic_data::security::acl::{Acl, Filter};
use kafka_protocol::messages::MetadataRequest;

use crate::common::cluster::{Cluster, eventually};
use crate::tools::Shell;

pub const AUTHORIZER: &str =
    "authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer\n";
/// So many records cause a snapshot of the metadata.
const MANY: usize = 10_000;

/// Waits until every broker shows exactly these topics.
async fn all_show(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    for address in cluster.shell.server.split(',').take(cluster.running.len()) {
        let shows = async || {
            let mut broker = Connection::connect(address, Duration::from_secs(20)).await?;
            let topics = broker.call(&MetadataRequest::default().with_topics(None)).await?.topics;
            let names: Vec<&str> =
                topics.iter().filter_map(|topic| Some(topic.name.as_ref()?.as_str())).collect();
            ensure!(names == expected, "{address} shows {names:?}");
            Ok(())
        };
        eventually(shows).await?;
    }
    Ok(())
}

fn refuses(shell: &Shell, line: &str, words: &str) -> Result<()> {
    let refusal = shell.refusal(line, b"x\n")?;
    ensure!(refusal.contains(words), "{line}: {refusal}");
    Ok(())
}

#[tokio::test]
async fn rules_reach_all_brokers_and_survive_snapshots_and_restarts() -> Result<()> {
    let mut cluster = Cluster::new(1, &format!("{AUTHORIZER}super.users: User:ANONYMOUS\n"))?;
    for topic in ["app-a", "app-secret", "other"] {
        cluster.shell.output(&format!("topics create {topic} --partitions 1"), b"")?;
    }
    cluster.expect("acls add --user ANONYMOUS --cluster --operation alter", "kafka-cluster").await?;
    let producer = "--user ANONYMOUS --producer --topic app- --prefixed --host 127.0.0.0/8";
    cluster.expect(&format!("acls add {producer}"), "Write,Create,Describe").await?;
    let mut client = cluster.client().await?;
    let model = client.acls(&Filter::default()).await?.pop().context("a rule")?;
    let many: Vec<Acl> = (0..MANY).map(|n| Acl { principal: format!("User:{n}"), ..model.clone() }).collect();
    client.create_acls(&many).await?;
    eventually(async || {
        let files = std::fs::read_dir(cluster.dir(1).join("data/metadata"))?.flatten();
        let mut names = files.map(|file| file.file_name().to_string_lossy().into_owned());
        names.find(|name| name.starts_with("snapshot") && !name.ends_with(".tmp")).context("no snapshot")
    })
    .await?;
    // This one is only in the log.
    cluster.expect("acls add --deny --user * --topic app-secret --operation all", "Deny").await?;

    cluster.kill(1);
    cluster.settings = AUTHORIZER.to_owned();
    (1..=3).try_for_each(|id| cluster.start(id))?;
    all_show(&cluster, &["app-a"]).await?;
    ensure!(cluster.client().await?.acls(&Filter::default()).await?.len() == MANY + 5);
    let applying = cluster.expect("acls list --topic app-secret", "Prefixed").await?;
    ensure!(applying.lines().count() == 3, "{applying}");
    eventually(async || cluster.shell.output("produce --topic app-a", b"hello\n")).await?;
    for line in
        ["consume --topic app-a", "consume --topic app-a", "produce --topic other", "topics delete app-a"]
    {
        refuses(&cluster.shell, line, "TOPIC_AUTHORIZATION_FAILED")?;
    }
    let denial = r#"denied Read on Topic "app-a" to "User:ANONYMOUS" from 127.0.0.1 in Fetch"#;
    eventually(async || cluster.log(1).find(denial).with_context(|| cluster.log(1))).await?;

    cluster.expect("acls add --user ANONYMOUS --consumer --topic * --group g", "Read,Describe").await?;
    cluster.expect("consume --topic app-a", "hello").await?;
    cluster.expect("acls remove --topic app-secret", "").await?;
    cluster.expect("acls remove --topic app-secret --deny --dry-run", "User:*").await?;
    all_show(&cluster, &["app-a", "other"]).await?;
    cluster.expect("acls remove --topic app-secret --deny", "").await?;
    all_show(&cluster, &["app-a", "app-secret", "other"]).await?;
    cluster.expect("acls remove --user ANONYMOUS", "").await?;
    all_show(&cluster, &[]).await?;
    refuses(&cluster.shell, "acls list", "CLUSTER_AUTHORIZATION_FAILED")?;

    for (line, words) in [
        ("acls add --topic t --producer", "--user"),
        ("acls add --user a --topic t", "--operation"),
        ("acls add --user a --topic t --consumer", "--group"),
        ("acls add --user a --topic t* --producer", "--prefixed"),
        ("acls add --user a --group g --operation write", "no operation Write"),
        ("acls add --user a --topic t --producer --host localhost", "neither an address"),
        ("acls remove", "name a user or a resource"),
    ] {
        refuses(&cluster.shell, line, words)?;
    }
    Ok(())
}
