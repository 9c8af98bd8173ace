//! Commands that plan, show and execute reassignments: `chronik cluster rebalance` and `replicate`, and
//! `chronik topics alter --replication-factor`.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::io::Write;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use chronik_client::{Client, Move, Placed, Placement, Plan, Resource, Sizes, readable};
use chronik_core::replication::Throttle;
use chronik_protocol::ids::BrokerId;
use clap::Args;

use super::reassignments::wait;
use crate::cli::{Table, count, find_topic};

/// The maximum number of partitions in a table. Further ones are only counted.
pub const ROWS_MAX: usize = 20;

#[derive(Debug, Args)]
pub struct MoveOptions {
    /// Limit reassignments to this many bytes per second and broker, such as 50MiB; stays set as chronik.reassignment.bytes.per.second
    #[arg(long, value_name = "RATE", value_parser = rate)]
    throttle: Option<u64>,
    /// Only show the planned reassignments
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as all reassignments have started
    #[arg(long)]
    no_wait: bool,
}

pub(in crate::cli) fn rate(text: &str) -> Result<u64, String> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let factor: Option<u32> = match unit.trim_end_matches("/s").trim_end_matches('b') {
        "" => Some(1),
        "k" => Some(1_000),
        "m" => Some(1_000_000),
        "g" => Some(1_000_000_000),
        "ki" => Some(1 << 10),
        "mi" => Some(1 << 20),
        "gi" => Some(1 << 30),
        _ => None,
    };
    let bytes = number
        .trim()
        .parse::<f64>()
        .ok()
        .zip(factor)
        .map(|(number, factor)| (number * f64::from(factor)) as u64);
    bytes
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| "expected bytes per second, such as 1000000 or 50MiB".to_owned())
}

fn resized(current: &Placement, factor: usize, is_selected: impl Fn(&Placed) -> bool) -> Result<Plan<'_>> {
    current.resized(factor, is_selected).map_err(|p| {
        if let Some(why) = current.rack_shortage(factor) {
            return anyhow!("{} cannot have {factor} replicas now: {why}", p.topic);
        }
        let usable = count(current.usable(), "broker");
        anyhow!("{} cannot have {factor} replicas with {usable} running and not cordoned", p.topic)
    })
}

/// Prints the largest moves, and each broker's numbers of replicas and leaderships before and after the plan.
fn show(current: &Placement, plan: &Plan<'_>, sizes: &Sizes, out: &mut impl Write) -> Result<()> {
    let sized =
        plan.iter().map(|(p, target)| (sizes.to_copy(&p.topic, p.partition, &added(p, target)), p, target));
    let mut sized = Vec::from_iter(sized);
    sized.sort_by_key(|(bytes, p, _)| (Reverse(*bytes), p.is_internal));
    let rows = sized.iter().take(ROWS_MAX).map(|(bytes, p, target)| {
        [
            format!("{}-{}", p.topic, p.partition).into(),
            numbers(&p.replicas).into(),
            numbers(target).into(),
            readable(*bytes).into(),
        ]
    });
    Table::new(["PARTITION", "FROM", "TO", "TO COPY"], rows).print(out)?;
    print_rest(plan.len(), out)?;
    let change = |counts: &dyn Fn(&[BrokerId]) -> bool| {
        let before = current.partitions.iter().filter(|p| counts(&p.replicas)).count();
        let lost = plan.iter().filter(|(p, _)| counts(&p.replicas)).count();
        format!("{before} -> {}", before - lost + plan.iter().filter(|(_, target)| counts(target)).count())
    };
    let rows = current.hosts.iter().map(|(id, host)| {
        let (replicas, leads) = (change(&|ids| ids.contains(id)), change(&|ids| ids.first() == Some(id)));
        [id.0.into(), host.rack.clone().into(), replicas.into(), leads.into()]
    });
    Table::new(["BROKER", "RACK", "REPLICAS", "LEADS"], rows).print(out)?;
    let bytes = readable(sized.iter().map(|(bytes, ..)| bytes).sum());
    Ok(writeln!(out, "\n{} to change, {bytes} to copy.", count(plan.len(), "partition"))?)
}

/// Shows a plan, and executes it unless this is a dry run.
async fn apply(
    current: &Placement,
    client: &mut Client,
    plan: &Plan<'_>,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    show(current, plan, &client.sizes().await?, out)?;
    if options.dry_run {
        return Ok(writeln!(out, "Dry run: nothing was changed.")?);
    }
    if let Some(rate) = options.throttle {
        let name = Throttle::Reassignment.setting();
        client.alter_configs(&Resource::ClusterDefault, &[(name.to_owned(), Some(rate.to_string()))]).await?;
        writeln!(out, "From now on, reassignments are limited to {}/s per broker ({name}).", readable(rate))?;
    }
    // All groups and transactions depend on the internal topics, which must not wait behind large ones.
    for (internal, which) in [(true, " of internal topics"), (false, "")] {
        let stage = plan.iter().filter(|(p, _)| p.is_internal == internal);
        let moves: Vec<Move> = stage.map(|(p, target)| p.move_to(target)).collect();
        if moves.is_empty() {
            continue;
        }
        client.reassign(&moves).await?;
        writeln!(out, "Moving {}{which}.", count(moves.len(), "partition"))?;
        if !options.no_wait {
            await_moves(client, &moves, out).await?;
        }
    }
    if options.no_wait {
        return Ok(writeln!(out, "`chronik cluster reassignments --wait` shows the progress.")?);
    }
    // If this fails, the controller elects the preferred leaders within seconds.
    let _ = client.elect_preferred_leaders().await;
    Ok(writeln!(out, "Done.")?)
}

/// Waits until these moves have ended, and checks that they were not cancelled.
async fn await_moves(client: &mut Client, moves: &[Move], out: &mut impl Write) -> Result<()> {
    let targets: HashMap<_, _> =
        moves.iter().map(|one| ((one.topic.clone(), one.partition), &one.replicas)).collect();
    wait(client, |one| targets.contains_key(&(one.topic.clone(), one.partition)), out).await?;
    for Placed { topic, partition, replicas, .. } in client.placed(None).await? {
        let has_arrived = targets
            .get(&(topic.clone(), partition))
            .is_none_or(|target| **target == Some(numbers(&replicas)));
        ensure!(
            has_arrived,
            "the reassignment of {topic}-{partition} was cancelled or changed before it completed"
        );
    }
    Ok(())
}

fn numbers(ids: &[BrokerId]) -> Vec<i32> {
    ids.iter().map(|id| id.0).collect()
}

/// The brokers of `target` that may have to replicate the whole partition.
fn added(p: &Placed, target: &[BrokerId]) -> Vec<i32> {
    target.iter().filter(|id| p.is_moving || !p.replicas.contains(id)).map(|id| id.0).collect()
}

/// Ends a table that has only the first [`ROWS_MAX`] of `total` rows.
pub fn print_rest(total: usize, out: &mut impl Write) -> Result<()> {
    if total > ROWS_MAX {
        writeln!(out, "and {} more", total - ROWS_MAX)?;
    }
    Ok(writeln!(out)?)
}

/// `chronik topics alter --replication-factor`
pub async fn resize_topic(
    client: &mut Client,
    topic: &str,
    factor: usize,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    find_topic(client, topic).await?;
    let current = client.placement().await?;
    let plan = resized(&current, factor, |p| p.topic == topic)?;
    if plan.is_empty() {
        return Ok(writeln!(out, "{topic} has {} already.", count(factor, "replica"))?);
    }
    apply(&current, client, &plan, options, out).await
}

/// `chronik cluster replicate`
pub async fn replicate(
    client: &mut Client,
    factor: usize,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    let current = client.placement().await?;
    let plan = resized(&current, factor, |p| p.replicas.len() <= factor)?;
    match plan.is_empty() {
        true => writeln!(out, "All topics have at least {}.", count(factor, "replica"))?,
        false => apply(&current, client, &plan, options, out).await?,
    }
    advise(client, &current, factor, out).await
}

/// Warns of settings that suit a single broker, but not a cluster. This is only advice, so brokers that do not respond are skipped.
async fn advise(client: &mut Client, current: &Placement, factor: usize, out: &mut impl Write) -> Result<()> {
    const SEEDS: &str = "controller.quorum.bootstrap.servers";
    client.set_retry_limit(Duration::ZERO);
    let mut reported = HashSet::new();
    for id in current.hosts.keys().map(|id| id.0).filter(|id| factor > 1 && !current.stopped.contains(id)) {
        let mut lacks = async |name: &str| {
            client.broker_setting(id, name).await.is_ok_and(|value| value.unwrap_or_default().is_empty())
        };
        // A placement directory provides the seeds.
        if lacks(SEEDS).await && lacks("chronik.placement.dir").await {
            writeln!(
                out,
                "Add the other brokers to {SEEDS} of broker {id}: otherwise, it would create a second cluster if it started with an empty disk."
            )?;
        }
        for (name, usual) in [("default.replication.factor", factor), ("min.insync.replicas", factor - 1)] {
            let is_one =
                client.broker_setting(id, name).await.is_ok_and(|value| value.as_deref() == Some("1"));
            if is_one && usual > 1 && reported.insert(name) {
                writeln!(out, "{name} is still 1; {usual} is usual with {factor} replicas.")?;
            }
        }
    }
    Ok(())
}

/// `chronik cluster rebalance`
pub async fn rebalance(
    client: &mut Client,
    execute: bool,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    let current = client.placement().await?;
    if let Some(id) = current.stopped.first() {
        bail!("broker {id} is not running. Start it, or decommission and unregister it");
    }
    let plan = current.spread(&[]);
    if plan.is_empty() {
        return Ok(writeln!(out, "Replicas and leaders are evenly spread.")?);
    }
    if execute {
        return apply(&current, client, &plan, options, out).await;
    }
    show(&current, &plan, &client.sizes().await?, out)?;
    Ok(writeln!(out, "To execute this plan: chronik cluster rebalance --execute")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("1000", 1_000),
            ("50MiB", 50 << 20),
            (" 1.5 mb/s", 1_500_000),
            ("2Gi", 2 << 30),
            ("10k", 10_000),
        ] {
            assert_eq!(rate(text), Ok(bytes), "{text}");
        }
        for text in ["", "0", "-5", "fast", "5 Mbit", "inf"] {
            assert!(rate(text).is_err(), "{text}");
        }
    }
}
