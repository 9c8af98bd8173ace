//! Answers a partition that may have lost the markers of its open transactions (ADR 0021).

use chronik_logic_data::log::{NotAborted, Transactor};
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use super::context::Context;
use super::{State, Transactions, end};

/// Returns the answers for those of the `producers` that this shard has. Without `is_reliable`, the shard may have lost an abort
/// itself, and vouches for none.
pub(super) fn inquire(
    ctx: &mut Context<'_>,
    transactions: &mut Transactions,
    producers: &[Transactor],
    (topic, partition): &(TopicName, i32),
    is_reliable: bool,
) -> Vec<(Transactor, Option<NotAborted>)> {
    let mut answers = Vec::new();
    let mut to_abort: Vec<StrBytes> = Vec::new();
    for (transactional_id, known) in transactions.iter() {
        let is_open_there = || known.state == State::Ongoing && known.partitions.contains(topic, *partition);
        for &(id, epoch) in producers.iter().filter(|(id, _)| *id == known.producer.id) {
            // The last outcome alone would not do: with the old protocol, an epoch has many transactions.
            let is_clean = is_reliable
                && known
                    .not_aborted_since
                    .is_some_and(|since| (since..=known.producer.epoch).contains(&epoch));
            let is_open = is_open_there() && known.producer.epoch == epoch;
            let answer = if is_open { NotAborted::Open } else { NotAborted::Committed };
            answers.push(((id, epoch), is_clean.then_some(answer)));

            if !is_clean && is_open_there() {
                to_abort.push(transactional_id.clone());
            }
        }
    }

    // The partition hides what nobody vouches for. If that includes the open transaction, its commit must fail.
    for transactional_id in &to_abort {
        end::abort_ongoing(
            ctx,
            transactions,
            transactional_id,
            "transactions aborted because a partition has lost records",
        );
    }
    answers
}
