//! `chronik consume --share-group`: prints and accepts records as a member of a share group.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::{Client, ClientError, ShareMember, Verdict};
use chronik_server_startup::Signals;

use super::ConsumeArgs;
use super::format::FormatPrinter;
use crate::cli::note;
use crate::cli::retry::SHORT_RETRY_LIMIT;

const RECORDS_PER_FETCH: u64 = 500;
const WAIT: Duration = Duration::from_millis(300);

/// Returns the number of printed records.
pub(super) async fn consume(
    client: &mut Client,
    args: &ConsumeArgs,
    (group, topic): (&str, &str),
    mut printer: FormatPrinter<impl Write>,
) -> Result<u64> {
    let mut member = ShareMember::new(group, topic);
    let mut shown = 0;
    let mut signals = Signals::new()?;
    let result = tokio::select! {
        result = work(client, &mut member, args, (topic, &mut printer), &mut shown) => result,
        () = signals.any() => Ok(()),
    };

    // Without leaving, the member's partitions would get no other member until its session expires.
    client.set_retry_limit(SHORT_RETRY_LIMIT);
    let left = tokio::select! {
        left = member.leave(client) => left,
        () = signals.any() => Ok(()),
    };

    result?;
    if let Err(error) = left {
        note(format_args!("The group keeps this member until its session expires: {error}"));
    }
    Ok(shown)
}

async fn work(
    client: &mut Client,
    member: &mut ShareMember,
    args: &ConsumeArgs,
    (topic, printer): (&str, &mut FormatPrinter<impl Write>),
    shown: &mut u64,
) -> Result<()> {
    let max = args.max.unwrap_or(u64::MAX);
    let timeout = args.timeout_ms.map_or(Duration::MAX, Duration::from_millis);
    let mut last_record = Instant::now();
    let mut was_assigned = false;

    while *shown < max && !(was_assigned && last_record.elapsed() > timeout) {
        if !was_assigned {
            // The timeout begins only when the member has partitions.
            last_record = Instant::now();
            was_assigned = member.is_assigned();
        }

        for acquired in member.fetch(client, RECORDS_PER_FETCH.min(max - *shown) as i32, WAIT).await? {
            let records = acquired.records()?;
            records.iter().try_for_each(|record| printer.show((topic, acquired.partition), record))?;
            printer.out.flush()?;
            *shown += records.len() as u64;
            last_record = Instant::now();

            // Records are accepted only after they are printed, so that none is lost.
            match member.acknowledge(client, &acquired, |_| Verdict::Accept).await {
                // It cannot be repeated: the locks end with the connection, and with the leadership.
                Err(error) if error.is_transient() || matches!(error, ClientError::Refused(_)) => {
                    note(format_args!("These records may be delivered again: {error}"))
                }
                result => result?,
            }
        }
    }
    Ok(())
}
