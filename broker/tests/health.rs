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

/// The figures of `cluster status` and `topics list` are those of the page. Returns the kinds of its problems.
fn compare_figures(cluster: &Cluster, asked: u16) -> Result<Vec<String>> {
    let shell = Shell { server: cluster.running[&asked].bootstrap.clone() };
    let json =
        |line: &str| anyhow::Ok(serde_json::from_slice::<Value>(&shell.command(line).output()?.stdout)?);
    let (health, status) = (json("cluster health --json")?, json("cluster status --json")?);
    let page = get(cluster, asked, "/v1/status")?;
    ensure!(page["problems"] == health["problems"], "page: {}, health: {health}", page["problems"]);

    let counts = &page["cluster"]["partitions"];
    for (list, count) in [
        ("offline", &counts["offline"]),
        ("under_replicated", &counts["underReplicated"]),
        ("below_min_isr", &counts["underMinIsr"]),
        ("unknown", &page["unknownPartitions"]),
    ] {
        ensure!(
            *count == json!(status[list].as_array().map(Vec::len)),
            "{list}: {count} on the page, {status}"
        );
    }

    let problems = page["problems"].as_array().context("problems")?;
    for node in status["nodes"].as_array().context("nodes")? {
        let kinds = texts(problems.iter().filter(|it| it["broker"] == node["node"]).map(|it| &it["kind"]));
        let states = node["state"].as_str().context("state")?.split(',').filter(|state| *state != "ready");
        ensure!(
            states.map(|state| if state == "fenced" { "down" } else { state }).eq(kinds.clone()),
            "{node}: {kinds:?}"
        );
        ensure!(node["leads"].is_null() == kinds.contains(&"silent"), "{node}");
    }

    for topic in json("topics list --json")?.as_array().context("topics")? {
        let details =
            get(cluster, asked, &format!("/v1/topic?name={}", topic["topic"].as_str().context("topic")?))?;
        let is_well = |partition: &Value| partition["problem"].is_null() || partition["problem"] == "at-risk";
        let all_are_well = details["partitions"].as_array().context("partitions")?.iter().all(is_well);
        ensure!((topic["state"] == "ok") == all_are_well, "{topic}: {}", details["partitions"]);
    }
    Ok(texts(problems.iter().map(|problem| &problem["kind"])).into_iter().map(String::from).collect())
}

fn ask_in_each_way(cluster: &Cluster, asked: u16, fault: Option<Fault>) -> Result<()> {
    let expected = Vec::from_iter(fault.map(|fault| fault.describe(PATIENT.into())));
    let shell = Shell { server: cluster.running[&asked].bootstrap.clone() };

    let output = shell.command("cluster health --json").output()?;
    let health: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(about_brokers(&health["problems"]) == expected, "health: {health}");
    ensure!(output.status.code() == Some(i32::from(fault.is_some())), "health: {output:?}");

    compare_figures(cluster, asked)?;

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
        let kinds = compare_figures(&cluster, survivor)?;
        let has = |kind: &str| kinds.iter().any(|found| found == kind);
        ensure!(["down", "silent", "no-controller", "unknown"].into_iter().all(has), "{kinds:?}");

        let page = get(&cluster, survivor, "/v1/status")?;
        ensure!(about_brokers(&page["problems"]).len() == 2, "{}", page["problems"]);
        Ok(())
    };
    eventually(check).await
}

/// Checks that each way to ask shows this many files of broker 1 as set aside, and that the cluster is healthy.
fn check_set_aside(cluster: &Cluster, files: usize) -> Result<()> {
    let shell = Shell { server: cluster.running[&1].bootstrap.clone() };
    let notices = usize::from(files > 0);
    for line in ["cluster health", "cluster health --json", "cluster status", "cluster status --json"] {
        let output = shell.output(line, b"")?;
        ensure!(output.matches("broker 1 has set aside records").count() == notices, "{line}: {output}");
    }

    let page = get(cluster, 1, "/v1/status")?;
    ensure!(about_brokers(&page["notices"]).len() == notices && page["problems"] == json!([]), "{page}");
    ensure!(get(cluster, 1, "/v1/cluster")?["condition"]["setAsideFiles"] == files);
    ensure!(cluster.running[&1].get("/metrics")?.contains(&format!("chronik_set_aside_files {files}\n")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_were_set_aside_are_shown_until_their_files_are_removed() -> Result<()> {
    let mut cluster = Cluster::new(1, "")?;
    let dir = cluster.dir(1).join("data/set-aside");
    for (event, file) in [("t-0", "1.log"), ("t-1", "1.log"), ("t-1", "2.log"), ("t-2", "1.tmp")] {
        std::fs::create_dir_all(dir.join(event))?;
        std::fs::write(dir.join(event).join(file), "records")?;
    }
    eventually(async || check_set_aside(&cluster, 3)).await?;

    cluster.kill(1);
    cluster.start(1)?;
    cluster.expect("cluster health --wait", "NOTICE: broker 1 has set aside records").await?;
    check_set_aside(&cluster, 3)?;

    std::fs::remove_dir_all(dir)?;
    eventually(async || check_set_aside(&cluster, 0)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_are_healthy_with_three_voters_or_as_many_as_were_chosen() -> Result<()> {
    // The third broker gets its vote only together with the second.
    let mut cluster = Cluster::new(2, "")?;
    cluster.running.remove(&2).context("broker 2")?.stop()?;
    cluster.start(3)?;
    let check = async || {
        let kinds = compare_figures(&cluster, 3)?;
        ensure!(kinds == ["down", "too-few-voters"], "{kinds:?}");
        Ok(())
    };
    eventually(check).await?;
    cluster.expect("cluster status", "the metadata quorum has 1 of 3 voters").await?;

    cluster.start(2)?;
    cluster.shell.output("cluster health --wait 1m", b"")?;
    assert_eq!(cluster.shell.output("cluster status", b"")?.matches(" voter ").count(), 2);

    cluster.expect("cluster remove-voter 3", "").await?;
    cluster.shell.output("cluster health --wait 1m", b"").map(drop)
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
