//! `chronik cluster unregister`, `add-voter`, `remove-voter` and `upgrade`.

use std::io::Write;

use anyhow::{Context, Result, ensure};
use chronik_client::Client;
use chronik_logic_controller::FEATURE_NAME;
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use clap::Args;

use crate::cli::count;

#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Id of the broker
    broker: i32,
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,
}

pub async fn unregister(client: &mut Client, args: &MemberArgs, out: &mut impl Write) -> Result<()> {
    let id = args.broker;
    let brokers = client.members().await?.brokers;
    let (_, fenced) = brokers
        .iter()
        .find(|(broker, _)| broker.id == id)
        .with_context(|| format!("there is no broker {id}"))?;
    ensure!(*fenced, "broker {id} is running. Run `chronik cluster decommission {id}`, then stop it");

    let topics = client.cluster(None).await?.topics;
    let replicas =
        topics.iter().flat_map(|topic| &topic.partitions).filter(|p| p.replicas.contains(&id)).count();
    if args.dry_run {
        writeln!(out, "Dry run: broker {id} would be unregistered, and its disks could not be used again.")?;
    } else {
        client.unregister_broker(id).await?;
        writeln!(out, "Broker {id} is unregistered. Its disks cannot be used again.")?;
    }

    if replicas > 0 {
        let replicas = count(replicas, "replica");
        writeln!(
            out,
            "It is still assigned {replicas}. Start a new broker {id}, or run `chronik cluster rebalance`."
        )?;
    }
    Ok(())
}

/// What a broker is in the metadata quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Voter,
    Observer,
}

pub async fn set_voter(
    client: &mut Client,
    args: &MemberArgs,
    role: Role,
    out: &mut impl Write,
) -> Result<()> {
    let id = args.broker;
    let votes = role == Role::Voter;
    let quorum = client.quorum().await?;
    // A disk that the broker no longer has may lose its vote, but only the present one may get a vote.
    let voter = quorum.replicas.iter().find(|member| member.id == id && member.votes && !votes);
    let member = voter.or(quorum.replica_of(id)).with_context(|| format!("there is no broker {id}"))?;

    if member.votes != votes && !args.dry_run {
        client.set_voter(member, votes).await?;
    }

    // `quorum` is from before the change.
    let others = quorum.replicas.iter().filter(|other| other.votes && other.id != id);
    let replaced = others.clone().filter(|other| quorum.replica_of(other.id) != Some(*other)).count();
    let mut voters: Vec<i32> = others.map(|voter| voter.id).chain(votes.then_some(id)).collect();
    voters.sort_unstable();
    let names = voters.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
    let beginning = if args.dry_run { "Dry run: the voters would be" } else { "The voters are" };
    Ok(writeln!(
        out,
        "{beginning} {names}. The quorum can lose {} of them.",
        (voters.len().saturating_sub(1) / 2).saturating_sub(replaced)
    )?)
}

pub async fn upgrade(client: &mut Client, dry_run: bool, out: &mut impl Write) -> Result<()> {
    let raised = client.upgrade_feature(FEATURE_NAME, FEATURE_LEVEL.cast_signed(), dry_run).await;
    raised.with_context(|| {
        format!("all brokers must be running a version with feature level {FEATURE_LEVEL}")
    })?;

    if dry_run {
        writeln!(out, "Dry run: all brokers support feature level {FEATURE_LEVEL}.")?
    } else {
        writeln!(
            out,
            "The cluster has feature level {FEATURE_LEVEL}. Older versions cannot run it any more."
        )?
    }
    Ok(())
}
