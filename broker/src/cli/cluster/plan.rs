//! Executes plans of reassignments, and makes those that need only Kafka's protocol: for `chronik cluster replicate`,
//! `chronik topics alter --replication-factor`, and `chronik cluster rebalance` without the controller's plan.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::io::Write;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use chronik_base_protocol::ids::BrokerId;
use chronik_client::{Client, Move, Placed, Placement, Plan, Resource, Shortage, Survey, readable};
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::replication::Throttle;
use chronik_logic_data::units;
use clap::Args;

use super::reassignments::wait;
use crate::cli::{Table, count, find_topic};

/// The maximum number of partitions in a table. Further ones are only counted.
pub const ROWS_MAX: usize = 20;

#[derive(Debug, Args)]
pub struct MoveOptions {
    /// Limit reassignments to this many bytes per second and broker, such as 50MiB; stays set as
    /// chronik.reassignment.bytes.per.second
    #[arg(long, value_name = "RATE", value_parser = units::rate)]
    pub throttle: Option<u64>,
    /// Only show the planned reassignments
    #[arg(long)]
    pub dry_run: bool,
    /// Return as soon as all reassignments have started
    #[arg(long)]
    pub no_wait: bool,
}

fn resized(survey: &Survey, factor: usize, is_selected: impl Fn(&Placed) -> bool) -> Result<Plan<'_>> {
    survey.resized(factor, is_selected).map_err(|Shortage { partition: p, why }| {
        if let Some(why) = why {
            return anyhow!("{} cannot have {factor} replicas now: {why}", p.topic);
        }
        let usable = count(survey.placement.usable(), "broker");
        anyhow!("{} cannot have {factor} replicas with {usable} running and not cordoned", p.topic)
    })
}

/// Prints the largest moves, and each broker's numbers of replicas and leaderships before and after the plan.
fn show(survey: &Survey, plan: &Plan<'_>, out: &mut impl Write) -> Result<()> {
    let sizes = &survey.sizes;
    let sized =
        plan.iter().map(|(p, target)| (sizes.to_copy(&p.topic, p.partition, &added(p, target)), p, target));
    let mut sized: Vec<_> = sized.collect();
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

    print_brokers(&survey.placement, plan, out)?;
    let bytes = readable(sized.iter().map(|(bytes, ..)| bytes).sum());
    Ok(writeln!(out, "\n{} to change, {bytes} to copy.", count(plan.len(), "partition"))?)
}

/// Prints each broker's numbers of replicas and leaderships, as `BEFORE -> AFTER`.
fn print_brokers(current: &Placement, plan: &Plan<'_>, out: &mut impl Write) -> Result<()> {
    // `counts` tells whether a partition with these replicas counts for the broker.
    let change = |counts: &dyn Fn(&[BrokerId]) -> bool| {
        let before = current.partitions.iter().filter(|p| counts(&p.replicas)).count();
        let lost = plan.iter().filter(|(p, _)| counts(&p.replicas)).count();
        let gained = plan.iter().filter(|(_, target)| counts(target)).count();
        format!("{before} -> {}", before - lost + gained)
    };

    let rows = current.hosts.iter().map(|(id, host)| {
        let replicas = change(&|ids| ids.contains(id));
        let leads = change(&|ids| ids.first() == Some(id));
        [id.0.into(), host.rack.clone().into(), replicas.into(), leads.into()]
    });
    Table::new(["BROKER", "RACK", "REPLICAS", "LEADS"], rows).print(out)
}

/// Shows a plan, and executes it unless this is a dry run.
async fn apply(
    survey: &Survey,
    client: &mut Client,
    plan: &Plan<'_>,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    show(survey, plan, out)?;
    if options.dry_run {
        return Ok(writeln!(out, "Dry run: nothing was changed.")?);
    }
    set_throttle(client, options, out).await?;
    start(client, plan.iter().map(|(p, target)| p.move_to(target)).collect(), options, out).await?;
    finish(client, options, out).await
}

pub async fn set_throttle(client: &mut Client, options: &MoveOptions, out: &mut impl Write) -> Result<()> {
    if let Some(rate) = options.throttle {
        let name = Throttle::Reassignment.setting().name();
        client.alter_configs(&Resource::ClusterDefault, &[(name.to_owned(), Some(rate.to_string()))]).await?;
        writeln!(out, "From now on, reassignments are limited to {}/s per broker ({name}).", readable(rate))?;
    }
    Ok(())
}

/// Starts the moves of a plan, and waits for them unless the options say otherwise.
pub async fn start(
    client: &mut Client,
    mut moves: Vec<Move>,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    // The request then names each topic once.
    moves.sort_by(|one, other| one.topic.cmp(&other.topic));

    // All groups and transactions depend on the internal topics, which must not wait behind large ones.
    let (internal, mut others): (Vec<Move>, Vec<Move>) =
        moves.into_iter().partition(|one| INTERNAL_TOPICS.contains(&one.topic.as_str()));
    let planned_on =
        if internal.is_empty() || others.is_empty() { None } else { Some(assignments(client).await?) };
    start_together(client, &internal, " of internal topics", options, out).await?;

    // While the internal topics moved, something else may have changed the other partitions.
    if let Some(before) = &planned_on {
        drop_outdated(&mut others, before, &assignments(client).await?);
    }
    start_together(client, &others, "", options, out).await
}

/// Starts moves with one request. `which` describes the partitions in the message.
async fn start_together(
    client: &mut Client,
    moves: &[Move],
    which: &str,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    if moves.is_empty() {
        return Ok(());
    }

    client.reassign_planned(moves).await?;
    writeln!(out, "Moving {}{which}.", count(moves.len(), "partition"))?;
    if !options.no_wait {
        await_moves(client, moves, out).await?;
    }
    Ok(())
}

/// The brokers of each partition, once the moves in progress are complete.
type Assignments = HashMap<(String, i32), BTreeSet<i32>>;

/// Drops the moves of partitions that were deleted, or that others have reassigned, since that must not be undone.
fn drop_outdated(moves: &mut Vec<Move>, before: &Assignments, now: &Assignments) {
    moves.retain(|one| {
        let key = (one.topic.clone(), one.partition);
        now.get(&key).is_some_and(|brokers| Some(brokers) == before.get(&key))
    });
}

async fn assignments(client: &mut Client) -> Result<Assignments> {
    let placed = client.placed(None).await?.into_iter();
    Ok(placed.map(|p| ((p.topic, p.partition), numbers(&p.replicas).into_iter().collect())).collect())
}

/// Ends a command that has started moves.
pub async fn finish(client: &mut Client, options: &MoveOptions, out: &mut impl Write) -> Result<()> {
    if options.no_wait {
        return Ok(writeln!(out, "`chronik cluster reassignments --wait` shows the progress.")?);
    }
    // If this fails, the controller elects the preferred leaders within seconds.
    let _ = client.elect_preferred_leaders().await;
    Ok(writeln!(out, "Done.")?)
}

/// Waits until these moves have ended, and checks that they were not cancelled.
pub async fn await_moves(client: &mut Client, moves: &[Move], out: &mut impl Write) -> Result<()> {
    // The controller may reorder the replicas afterwards, for leader racks or for balancing.
    let brokers = |one: &Move| one.replicas.iter().flatten().copied().collect::<BTreeSet<_>>();
    let targets: HashMap<_, _> =
        moves.iter().map(|one| ((one.topic.clone(), one.partition), brokers(one))).collect();
    wait(client, |one| targets.contains_key(&(one.topic.clone(), one.partition)), out).await?;

    for (key @ (topic, partition), brokers) in &assignments(client).await? {
        let has_arrived = targets.get(key).is_none_or(|target| target == brokers);
        ensure!(
            has_arrived,
            "the reassignment of {topic}-{partition} was cancelled or changed before it completed"
        );
    }
    Ok(())
}

pub fn numbers(ids: &[BrokerId]) -> Vec<i32> {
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
    let survey = client.survey().await?;
    let plan = resized(&survey, factor, |p| p.topic == topic)?;
    if plan.is_empty() {
        return Ok(writeln!(out, "{topic} has {} already.", count(factor, "replica"))?);
    }
    apply(&survey, client, &plan, options, out).await
}

/// `chronik cluster replicate`
pub async fn replicate(
    client: &mut Client,
    factor: usize,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    let survey = client.survey().await?;
    let plan = resized(&survey, factor, |p| p.replicas.len() <= factor)?;
    if plan.is_empty() {
        writeln!(out, "All topics have at least {}.", count(factor, "replica"))?
    } else {
        apply(&survey, client, &plan, options, out).await?
    }
    advise(client, &survey.placement, factor, out).await
}

/// Warns of settings that suit a single broker, but not a cluster. This is only advice, so brokers that do not respond
/// are skipped.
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
                "Add the other brokers to {SEEDS} of broker {id}: otherwise, it would create a second \
                 cluster if it started with an empty disk."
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

/// Prints the command that executes the plan which this one has shown. It has all its arguments, since any of them may
/// decide on the plan.
pub fn print_execute_hint(out: &mut impl Write) -> Result<()> {
    let arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    let words: Vec<String> = arguments.filter(|argument| argument != "--dry-run").map(shell_word).collect();
    Ok(writeln!(out, "To execute this plan: chronik {} --execute", words.join(" "))?)
}

fn shell_word(argument: String) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=:,./@+".contains(c);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        argument
    } else {
        format!("'{}'", argument.replace('\'', r"'\''"))
    }
}

/// `chronik cluster rebalance` without the controller's plan.
pub async fn spread_by_counts(
    client: &mut Client,
    execute: bool,
    options: &MoveOptions,
    out: &mut impl Write,
) -> Result<()> {
    let survey = client.survey().await?;
    if let Some(id) = survey.placement.stopped.first() {
        bail!("broker {id} is not running. Start it, or decommission and unregister it");
    }

    let plan = survey.spread();
    if plan.is_empty() {
        return Ok(writeln!(out, "Replicas and leaders are evenly spread.")?);
    }
    if let Some((id, used, capacity)) = survey.overfilled(&plan) {
        let used = readable(used);
        let capacity = readable(capacity);
        bail!(
            "a plan by counts would give broker {id} at least {used}, and it has space for {capacity}. Use \
             the controller's plan: see --admin and --token-file"
        );
    }

    if execute {
        return apply(&survey, client, &plan, options, out).await;
    }
    show(&survey, &plan, out)?;
    print_execute_hint(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_leaves_alone_what_has_changed_since_it_was_made() {
        let of = |all: &[&[i32]]| -> Assignments {
            (0..).zip(all).map(|(n, ids)| (("t".to_owned(), n), ids.iter().copied().collect())).collect()
        };
        let to_third = |partition| Move { topic: "t".to_owned(), partition, replicas: Some(vec![3]) };
        let mut moves = Vec::from([0, 1, 2].map(to_third));
        drop_outdated(&mut moves, &of(&[&[1], &[1], &[1]]), &of(&[&[1], &[1, 2]]));
        assert_eq!(moves, [to_third(0)]);
    }

    #[test]
    fn the_arguments_of_the_hint_survive_a_shell() {
        for (argument, word) in
            [("--admin=a:1", "--admin=a:1"), ("my token", "'my token'"), ("it's", r"'it'\''s'")]
        {
            assert_eq!(shell_word(argument.to_owned()), word);
        }
    }
}
