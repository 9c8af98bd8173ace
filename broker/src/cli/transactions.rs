//! `chronik transactions`: lists and describes transactional ids.

use std::io::Write;

use anyhow::Result;
use chronik_base_clock::now_ms;
use chronik_client::{Client, Transaction};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{Server, Table, escape, runtime};

/// List and describe transactional ids
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap", |arg| arg.global(true)))]
pub struct TransactionsArgs {
    #[command(flatten)]
    server: Server,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the transactional ids
    List {
        /// List only the transactional ids in this state, such as Ongoing
        #[arg(long)]
        state: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show the producer of a transactional id, and the partitions in its transaction
    Describe {
        /// Transactional id
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// Runs `chronik transactions`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: TransactionsArgs) -> Result<()> {
    runtime()?.block_on(async {
        let mut client = args.server.connect_with_retries().await?;
        let mut out = escape::stdout();
        match args.command {
            Command::List { state, json } => list(&mut client, state.as_deref(), json, &mut out).await,
            Command::Describe { id, json } => {
                let transaction = client.describe_transaction(&id).await?;
                if json {
                    Ok(writeln!(out, "{:#}", as_json(&transaction))?)
                } else {
                    show(&transaction, now_ms(), &mut out)
                }
            }
        }
    })
}

async fn list(client: &mut Client, state: Option<&str>, json: bool, out: &mut impl Write) -> Result<()> {
    let mut listed = client.transactions().await?;
    listed.retain(|transaction| state.is_none_or(|state| state.eq_ignore_ascii_case(&transaction.state)));
    let rows = listed.into_iter().map(|t| [t.id.into(), t.state.into(), t.producer_id.into()]);
    Table::new(["TRANSACTIONAL ID", "STATE", "PRODUCER"], rows).list(json, "No transactions.", out)
}

fn as_json(transaction: &Transaction) -> Value {
    json!({
        "transactional_id": transaction.id,
        "state": transaction.state,
        "producer": transaction.producer_id,
        "producer_epoch": transaction.producer_epoch,
        "timeout_ms": transaction.timeout_ms,
        "started_ms": transaction.started_ms,
        "partitions": partitions(transaction).json(),
    })
}

fn partitions(transaction: &Transaction) -> Table<2> {
    let rows = transaction.partitions.iter().map(|(topic, index)| [topic.clone().into(), (*index).into()]);
    Table::new(["TOPIC", "PARTITION"], rows)
}

fn show(transaction: &Transaction, now_ms: i64, out: &mut impl Write) -> Result<()> {
    let Transaction { id, state, producer_id, producer_epoch, timeout_ms, started_ms, partitions } =
        transaction;
    writeln!(out, "Transactional id  {}", escape::one_line(id))?;
    writeln!(out, "State             {state}")?;
    writeln!(out, "Producer          {producer_id}, epoch {producer_epoch}")?;
    writeln!(out, "Timeout           {timeout_ms} ms")?;
    if state == "Ongoing"
        && let Some(started_ms) = started_ms
    {
        writeln!(out, "Running for       {} ms", now_ms.saturating_sub(*started_ms).max(0))?;
    }
    if partitions.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    self::partitions(transaction).print(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_shown_with_its_partitions() {
        let transaction = Transaction {
            id: "tx".to_owned(),
            state: "Ongoing".to_owned(),
            producer_id: 7,
            producer_epoch: 3,
            timeout_ms: 60_000,
            started_ms: Some(1_000),
            partitions: vec![("t".to_owned(), 0), ("topic".to_owned(), 12)],
        };
        let mut out = Vec::new();
        show(&transaction, 1_250, &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "Transactional id  tx\nState             Ongoing\nProducer          7, epoch 3\n\
             Timeout           60000 ms\nRunning for       250 ms\n\n\
             TOPIC  PARTITION\nt      0\ntopic  12\n"
        );
    }
}
