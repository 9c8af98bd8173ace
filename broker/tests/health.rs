//! `chronik cluster health`, and that all ways to ask about a broker's faults agree.

use anyhow::{Context, Result, ensure};
use chronik_client::{BrokerFacts, Fault};
use chronik_logic_data::metadata::Impairment;
use serde_json::{Value, json};

use crate::common::cluster::{Cluster, eventually};
use crate::stalled_disk::DataDisk;
use crate::tools::Shell;

const PATIENT: u16 = 3;

fn get(cluster: &Cluster, id: u16, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.running[&id].get(path)?)?)
}

fn texts<'a>(values: impl IntoIterator<Item = &'a Value>) -> Vec<&'a str> {
    values.into_iter().filter_map(Value::as_str).collect()
}

fn about_brokers(problems: &Value) -> Vec<&str> {
    let problems = problems.as_array().into_iter().flatten();
    texts(problems.filter(|problem| !problem["broker"].is_null()).map(|problem| &problem["message"]))
}

/// The facts that the operator collects: the metadata of one broker, and the patient's own answer.
fn faults_for_the_operator(cluster: &Cluster, asked: u16) -> Result<Vec<Fault>> {
    let is_down = get(cluster, asked, "/v1/cluster")?["brokers"][2]["fenced"] == true;
    let answer =
        cluster.running.contains_key(&PATIENT).then(|| get(cluster, PATIENT, "/v1/cluster")).transpose()?;
    let condition = answer.as_ref().map_or(json!({}), |answer| answer["condition"].clone());
    let condition = serde_json::from_value(condition)?;
    Ok(BrokerFacts { id: PATIENT.into(), is_down, has_answered: answer.is_some(), condition }.faults())
}

fn ask_in_each_way(cluster: &Cluster, asked: u16, fault: Option<Fault>) -> Result<()> {
    let expected = Vec::from_iter(fault.map(|fault| fault.describe(PATIENT.into())));
    let shell = Shell { server: cluster.running[&asked].bootstrap.clone() };

    let output = shell.command("cluster health --json").output()?;
    let health: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(about_brokers(&health["problems"]) == expected, "health: {health}");
    ensure!(output.status.code() == Some(i32::from(fault.is_some())), "health: {output:?}");

    let page = get(cluster, asked, "/v1/status")?;
    ensure!(page["problems"] == health["problems"], "page: {}, health: {health}", page["problems"]);

    let status: Value = serde_json::from_str(&shell.output("cluster status --json", b"")?)?;
    let mut problems = texts(status["problems"].as_array().context("problems")?);
    problems.retain(|problem| problem.starts_with("broker"));
    ensure!(problems == expected, "status: {status}");

    let plan = get(cluster, asked, "/v1/balance")?;
    let obstacles = texts(plan["obstacles"].as_array().context("obstacles")?);
    let is_named = |clause: &String| obstacles.iter().any(|sentence| sentence[1..].starts_with(&clause[1..]));
    ensure!(
        expected.iter().all(is_named) && (fault.is_some() || obstacles.is_empty()),
        "plan: {obstacles:?}"
    );
    ensure!(fault == Some(Fault::Drained) || !obstacles.concat().contains("drained"), "plan: {obstacles:?}");

    let faults = faults_for_the_operator(cluster, asked)?;
    ensure!(faults == Vec::from_iter(fault), "operator: {faults:?}");
    Ok(())
}

async fn all_agree(cluster: &Cluster, fault: Option<Fault>) -> Result<()> {
    let ask_all = async || {
        let ask = |id: &u16| {
            ask_in_each_way(cluster, *id, fault).with_context(|| format!("broker {id}, {fault:?}"))
        };
        cluster.running.keys().try_for_each(ask)
    };
    eventually(ask_all).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn command_page_plan_and_operator_agree_on_each_state_of_a_broker() -> Result<()> {
    let mut cluster = Cluster::new(2, "")?;
    let disk = DataDisk::new(&cluster.dir(PATIENT))?;
    cluster.settings = disk.settings.clone();
    cluster.start(PATIENT)?;
    cluster.voters(&[1, 2, 3]).await?;
    cluster.expect("topics create shared --partitions 3 --replication-factor 3", "").await?;
    // With a partition that no other broker has, it does not stop when its disk hangs.
    cluster.expect("topics create alone --partitions 1 --replication-factor 1", "").await?;
    cluster.move_to("alone", 0, &[3]).await?;
    cluster.shell.output("produce alone", b"one")?;
    all_agree(&cluster, None).await?;

    cluster.expect("cluster drain 3", "").await?;
    all_agree(&cluster, Some(Fault::Drained)).await?;
    cluster.expect("cluster drain 3 --undo", "").await?;

    disk.hang()?;
    all_agree(&cluster, Some(Fault::Impaired(Impairment::Stalled))).await?;
    let _responding = disk.respond()?;
    all_agree(&cluster, None).await?;

    cluster.running.remove(&PATIENT).context("broker 3")?.stop()?;
    all_agree(&cluster, Some(Fault::Down)).await?;

    cluster.settings = format!("{}chronik.disk.reserve.bytes: 1099511627776\n", disk.settings);
    cluster.start(PATIENT)?;
    all_agree(&cluster, Some(Fault::Impaired(Impairment::Full))).await?;
    let plan = cluster.expect("cluster rebalance", "disk-full").await?;
    ensure!(plan.lines().any(|line| line.starts_with("3 ") && line.contains("100%")), "{plan}");

    cluster.kill(PATIENT);
    for file in std::fs::read_dir(cluster.dir(PATIENT).join("wal"))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            std::fs::remove_file(path)?;
        }
    }
    cluster.settings = disk.settings.clone();
    cluster.start(PATIENT)?;
    all_agree(&cluster, Some(Fault::FencedPartitions(1))).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_lost_majority_is_named_by_command_and_page() -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    let controller = cluster.voters(&[1, 2, 3]).await?;
    cluster.expect("topics create t --partitions 3", "").await?;
    let (first, survivor) = (controller % 3 + 1, (controller + 1) % 3 + 1);
    cluster.kill(first);
    cluster.expect("cluster status", "under-replicated").await?;
    cluster.kill(controller);

    let check = async || {
        let health: Value =
            serde_json::from_slice(&cluster.shell.command("cluster health --json").output()?.stdout)?;
        let page = get(&cluster, survivor, "/v1/status")?;
        ensure!(page["problems"] == health["problems"], "page: {}, health: {health}", page["problems"]);
        ensure!(
            about_brokers(&health["problems"]).len() == 2 && health.to_string().contains("no-controller"),
            "{health}"
        );
        Ok(())
    };
    eventually(check).await
}

#[tokio::test(flavor = "multi_thread")]
async fn health_gets_past_a_server_that_hangs_and_names_why_none_answers() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    let hanging = std::net::TcpListener::bind("127.0.0.1:0")?;
    let address = hanging.local_addr()?.to_string();
    Shell { server: format!("{address},{}", cluster.shell.server) }.output("cluster health", b"")?;

    drop(hanging);
    let output = Shell { server: address }.command("cluster health").output()?;
    ensure!(String::from_utf8(output.stdout)?.contains("Connection refused"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn health_waits_for_a_cluster_to_start() -> Result<()> {
    let mut cluster = Cluster::new(0, "")?;
    ensure!(cluster.shell.refusal("cluster health --wait 1s", b"")?.contains("the cluster is not healthy"));

    let mut waiting = cluster.shell.command("cluster health --wait --min-brokers 2");
    let waiting = waiting.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::null()).spawn()?;
    cluster.start(1)?;
    let too_few = cluster.shell.command("cluster health --min-brokers 2").output()?;
    ensure!(too_few.stdout == b"the cluster has 1 of 2 brokers\n", "{too_few:?}");

    cluster.start(2)?;
    let output = waiting.wait_with_output()?;
    ensure!(output.status.success(), "{output:?}");
    ensure!(output.stdout == b"Healthy: 2 brokers running, 0 partitions in sync.\n", "{output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_plans_with_the_given_throttle_and_does_not_set_it() -> Result<()> {
    let mut cluster = Cluster::new(1, "")?;
    cluster.expect("topics create t --partitions 2", "").await?;
    for partition in 0..2 {
        cluster.shell.output(&format!("produce t --partition {partition}"), &[b'x'; 100_000])?;
    }
    cluster.start(2)?;

    cluster.expect("cluster rebalance --throttle 10KiB", "in at least 10 s").await?;
    cluster.expect("cluster rebalance", "in at least 1 s").await?;
    Ok(())
}
