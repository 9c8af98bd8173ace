//! `chronik cluster rebalance`: shows or executes the active controller's plan, or stops all moves.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use chronik_client::{Client, Move, Resource, readable};
use chronik_logic_data::balance::{BalancePlan, BrokerBalance, BrokerLoad, MODE, PlannedMove};
use clap::Args;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::admin::{AdminOptions, AdminServer};
use super::plan::{
    MoveOptions, ROWS_MAX, await_moves, finish, numbers, print_execute_hint, print_rest, set_throttle,
    spread_by_counts, start,
};
use super::progress::duration;
use super::reassignments::cancel;
use crate::cli::{Server, Table, count};

/// The command does not wait long for admin servers behind a firewall.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Plans follow the load, so there may never be an empty one. Those that announce a further one do not count.
const PLANS_MAX: usize = 10;
/// How often the command asks whether its moves are stalled, and for how long they may be, as for the restart of a broker.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const STALL_LIMIT: Duration = Duration::from_secs(120);

const WHAT_STARTS_AGAIN: &str = "\
These moves start again by themselves:
- those of a decommission, until `chronik cluster decommission ID --undo`
- those that give other topics their missing replicas when a broker joins
- on Kubernetes, those of the operator, which also sets chronik.balance to what the ChronikCluster says";

#[derive(Debug, Args)]
pub struct RebalanceArgs {
    /// Execute the plan
    #[arg(long, conflicts_with = "dry_run")]
    execute: bool,
    /// Also move partitions whose replicas were assigned by hand
    #[arg(long)]
    include_manual: bool,
    /// Even out only the numbers of replicas and leaders, also of partitions that were assigned by hand; needs no admin server
    #[arg(long, conflicts_with = "json")]
    by_counts: bool,
    /// Print the whole plan as JSON, as the admin server returns it
    #[arg(long, conflicts_with = "execute")]
    json: bool,
    /// Stop all moves: change chronik.balance from auto to advise, and cancel all reassignments
    #[arg(long, conflicts_with_all = ["execute", "include_manual", "by_counts", "json", "throttle", "no_wait"])]
    stop: bool,
    #[command(flatten)]
    options: MoveOptions,
    #[command(flatten)]
    admin: AdminOptions,
}

impl RebalanceArgs {
    fn path(&self) -> String {
        // Before an execution, the throttle is set instead.
        let throttle = self.options.throttle.filter(|_| !self.execute);
        let throttle = throttle.map(|rate| format!("&throttle={rate}")).unwrap_or_default();
        format!("/v1/balance?includeManual={}{throttle}", self.include_manual)
    }
}

pub async fn run(
    client: &mut Client,
    server: &Server,
    args: &RebalanceArgs,
    out: &mut impl Write,
) -> Result<()> {
    if args.stop {
        return stop(client, args.options.dry_run, out).await;
    }
    if args.by_counts {
        return spread_by_counts(client, args.execute, &args.options, out).await;
    }

    let mut admin = find_admin_server(server, args).await?;
    let plan: BalancePlan = admin.get(&args.path()).await?;
    if args.json {
        return Ok(writeln!(out, "{:#}", serde_json::to_value(&plan)?)?);
    }
    if args.execute {
        return execute(client, admin, plan, args, out).await;
    }
    show(&plan, out)?;
    if plan.moves.is_empty() { Ok(()) } else { print_execute_hint(out) }
}

async fn find_admin_server(server: &Server, args: &RebalanceArgs) -> Result<AdminServer> {
    // The search has its own client, which may be dropped in the middle of a request.
    let search = timeout(SEARCH_TIMEOUT, args.admin.connect(server.connect_with_retries().await?));
    let found = search.await.unwrap_or_else(|_| Err(anyhow!("no admin server answers")));
    found.context("cannot get the controller's plan (--by-counts makes a simpler one without it)")
}

/// Executes `plan` and those that follow it, until there is nothing left to move. With `--no-wait`, it only starts the
/// first. Fails if a plan is blocked, if more moves stall than had when the plan was made, or if moves are left after
/// [`PLANS_MAX`] plans.
async fn execute(
    client: &mut Client,
    mut admin: AdminServer,
    mut plan: BalancePlan,
    args: &RebalanceArgs,
    out: &mut impl Write,
) -> Result<()> {
    let options = &args.options;
    // A plan is blocked if the controller cannot plan now, as when a broker is down. `show` fails for such a plan, so the
    // throttle is left as it is.
    if options.throttle.is_some() && !plan.is_blocked {
        // The throttle decides which partitions can move at all, so the plan is requested again after setting it.
        set_throttle(client, options, out).await?;
        plan = admin.get(&args.path()).await?;
    }
    show(&plan, out)?;
    if is_finished(&plan) {
        return Ok(());
    }

    let mut plans_left = PLANS_MAX;
    loop {
        tokio::select! {
            executed = execute_one(client, &plan, options, out) => executed?,
            causes = new_stalls(&mut admin, plan.stalled) => {
                bail!("stopped waiting; run the command again to continue. {causes}")
            }
        }
        if options.no_wait {
            return finish(client, options, out).await;
        }

        // A partial plan has left moves to the next one, for example because of the throttle. It does not count against the
        // limit if it copies a partition to another broker, so that a large rebalance can take as many plans as it needs.
        let announces_more = plan.is_partial && plan.moves.iter().any(PlannedMove::adds_replicas);
        plans_left -= usize::from(!announces_more);
        plan = admin.get(&args.path()).await?;
        if is_finished(&plan) {
            print_sentences(&plan.obstacles, out)?;
            return finish(client, options, out).await;
        }
        ensure!(plans_left > 0, "more is left to move after {PLANS_MAX} plans. Run the command again");
        writeln!(out)?;
        show(&plan, out)?;
    }
}

/// Resolves to the causes when more reassignments are stalled than the `known` ones, and waiting will not help.
async fn new_stalls(admin: &mut AdminServer, known: usize) -> String {
    let mut progressed = Instant::now();
    loop {
        sleep(STALL_CHECK_INTERVAL).await;
        let Ok(advice) = admin.get::<BalancePlan>("/v1/balance?cached=true").await else { continue };
        if advice.stalled <= known {
            progressed = Instant::now();
            continue;
        }

        let Ok(plan) = admin.get::<BalancePlan>("/v1/balance").await else { continue };
        let is_hopeless =
            progressed.elapsed() > STALL_LIMIT || plan.moves.iter().any(PlannedMove::is_withdrawal);
        if plan.stalled > known && is_hopeless {
            return plan.obstacles.join(" ");
        }
    }
}

fn is_finished(plan: &BalancePlan) -> bool {
    !plan.is_blocked && plan.moves.is_empty() && plan.moving == 0
}

/// Starts the moves of a plan, and waits for them. Without moves, it waits for those in progress, which may be of an
/// interrupted run.
async fn execute_one(
    client: &mut Client,
    plan: &BalancePlan,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    let planned = plan.moves.iter().map(|one| Move {
        topic: one.topic.clone(),
        partition: one.partition,
        replicas: Some(numbers(&one.to)),
    });
    if !plan.moves.is_empty() || options.no_wait {
        return start(client, planned.collect(), options, out).await;
    }

    if plan.stalled > 0 {
        bail!("cannot wait for {} without progress", count(plan.stalled, "reassignment"));
    }
    let earlier = client.reassignments().await?.into_iter().map(|one| Move {
        replicas: Some(one.target()),
        topic: one.topic,
        partition: one.partition,
    });
    await_moves(client, &earlier.collect::<Vec<Move>>(), out).await
}

fn print_sentences(sentences: &[String], out: &mut impl Write) -> Result<()> {
    for sentence in sentences {
        writeln!(out, "{sentence}")?;
    }
    Ok(())
}

/// Prints the most urgent moves, each broker's load now and afterwards, and what stays unbalanced.
fn show(plan: &BalancePlan, out: &mut impl Write) -> Result<()> {
    ensure!(!plan.is_blocked, "no plan can be made now. {}", plan.obstacles.join(" "));

    if !plan.moves.is_empty() {
        let rows = plan.moves.iter().take(ROWS_MAX).map(|one| {
            [
                format!("{}-{}", one.topic, one.partition).into(),
                numbers(&one.from).into(),
                numbers(&one.to).into(),
                readable(one.bytes_to_copy).into(),
                one.goal.name().into(),
            ]
        });
        Table::new(["PARTITION", "FROM", "TO", "TO COPY", "GOAL"], rows).print(out)?;
        print_rest(plan.move_count, out)?;
    }

    let names = ["BROKER", "RACK", "CAPACITY", "DISK", "LEADER TRAFFIC", "WRITES", "REPLICAS", "LEADS"];
    Table::new(names, plan.brokers.iter().map(broker_row)).print(out)?;
    writeln!(out)?;

    print_totals(plan, out)?;
    print_sentences(&plan.obstacles, out)?;
    print_sentences(&plan.notes, out)
}

/// Prints how much the plan moves, how long that takes, and whether another plan has to follow.
fn print_totals(plan: &BalancePlan, out: &mut impl Write) -> Result<()> {
    if let progressing @ 1.. = plan.moving.saturating_sub(plan.stalled) {
        writeln!(out, "The plan counts {} in progress as complete.", count(progressing, "reassignment"))?;
    }

    let partitions = count(plan.move_count, "partition");
    let bytes = readable(plan.bytes_to_copy);
    match (plan.move_count, plan.seconds) {
        (0, _) if plan.is_partial => writeln!(out, "Nothing can move before those have ended.")?,
        (0, _) => writeln!(out, "Nothing to move.")?,
        (_, 0) => writeln!(out, "{partitions} to change, {bytes} to copy.")?,
        (_, seconds) => {
            writeln!(out, "{partitions} to change, {bytes} to copy, in at least {}.", duration(seconds))?
        }
    }

    if plan.is_partial {
        writeln!(
            out,
            "More have to move. `--execute` continues with a further plan, unless it does not wait."
        )?;
    }
    Ok(())
}

fn broker_row(broker: &BrokerBalance) -> [Value; 8] {
    let change = |cell: &dyn Fn(&BrokerLoad) -> String| {
        let now = cell(&broker.now);
        let after = cell(&broker.after);
        Value::from(if now == after { now } else { format!("{now} -> {after}") })
    };
    let disk = |load: &BrokerLoad| match broker.capacity_bytes {
        Some(capacity) => {
            format!("{}%", load.disk_bytes.saturating_mul(100).checked_div(capacity).unwrap_or(100))
        }
        None => readable(load.disk_bytes),
    };
    [
        broker.id.into(),
        broker.rack.clone().into(),
        broker.capacity_bytes.map(readable).into(),
        change(&disk),
        change(&|load| format!("{}/s", readable(load.leader_bytes_per_second))),
        change(&|load| format!("{}/s", readable(load.write_bytes_per_second))),
        change(&|load| load.replicas.to_string()),
        change(&|load| load.leaders.to_string()),
    ]
}

/// Needs no admin server. The mode changes first, so that the controller starts nothing after the moves were listed.
async fn stop(client: &mut Client, is_dry_run: bool, out: &mut impl Write) -> Result<()> {
    let cluster = client.cluster(Some(&[])).await?;
    // The brokers' files may differ, and the value of the active controller counts.
    let ids = cluster.brokers.keys().copied();
    let asked = ids.max_by_key(|id| Some(*id) == cluster.controller).context("no broker is running")?;
    let is_auto = client.broker_setting(asked, MODE).await?.as_deref() == Some("auto");
    if is_auto && is_dry_run {
        writeln!(out, "Dry run: {MODE} would change from auto to advise.")?;
    } else if is_auto {
        let advise = [(MODE.to_owned(), Some("advise".to_owned()))];
        client.alter_configs(&Resource::ClusterDefault, &advise).await?;
        writeln!(out, "Changed {MODE} from auto to advise.")?;
    }
    let moving = client.reassignments().await?;
    if moving.is_empty() {
        writeln!(out, "No replicas are being moved.")?
    } else {
        cancel(client, &moving, is_dry_run, out).await?
    }
    Ok(writeln!(out, "{WHAT_STARTS_AGAIN}")?)
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::BrokerId;
    use chronik_logic_data::balance::Goal;

    use super::*;

    fn shown(plan: &BalancePlan) -> Result<String> {
        let mut out = Vec::new();
        show(plan, &mut out)?;
        Ok(String::from_utf8(out)?)
    }

    #[test]
    fn a_plan_shows_what_changes_and_what_cannot() {
        let load = |gib: u64, replicas: u64| BrokerLoad {
            disk_bytes: gib << 30,
            leader_bytes_per_second: 5,
            write_bytes_per_second: replicas,
            replicas,
            leaders: 1,
        };
        let broker = |id, capacity_bytes, now, after| BrokerBalance {
            id,
            rack: (id == 1).then(|| "a".to_owned()),
            capacity_bytes,
            now,
            after,
        };
        let mut plan = BalancePlan {
            brokers: vec![
                broker(1, Some(100 << 30), load(85, 3), load(65, 2)),
                broker(2, None, load(1, 1), load(21, 2)),
            ],
            moves: vec![PlannedMove {
                topic: "t".into(),
                partition: 7,
                from: vec![BrokerId(3), BrokerId(1)],
                to: vec![BrokerId(3), BrokerId(2)],
                bytes_to_copy: 20 << 30,
                goal: Goal::Disk,
            }],
            move_count: 1,
            bytes_to_copy: 20 << 30,
            seconds: 205,
            moving: 2,
            obstacles: vec!["Broker 3 is busy.".into()],
            ..BalancePlan::default()
        };
        let expected = "\
PARTITION  FROM  TO   TO COPY   GOAL
t-7        3,1   3,2  20.0 GiB  disk

BROKER  RACK  CAPACITY   DISK                 LEADER TRAFFIC  WRITES          REPLICAS  LEADS
1       a     100.0 GiB  85% -> 65%           5 B/s           3 B/s -> 2 B/s  3 -> 2    1
2       -     -          1.0 GiB -> 21.0 GiB  5 B/s           1 B/s -> 2 B/s  1 -> 2    1

The plan counts 2 reassignments in progress as complete.
1 partition to change, 20.0 GiB to copy, in at least 3 min.
Broker 3 is busy.
";
        assert_eq!(shown(&plan).unwrap(), expected);

        plan.is_blocked = true;
        assert_eq!(shown(&plan).unwrap_err().to_string(), "no plan can be made now. Broker 3 is busy.");
    }
}
