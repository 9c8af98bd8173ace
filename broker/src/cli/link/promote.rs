//! `chronik link promote`: starts a promotion, shows its progress, and cancels it on Ctrl-C or a timeout.
//!
//! A link copies topics from another cluster, and they are read-only here. A promotion ends the copying, and makes them
//! writable.

use std::io::{IsTerminal, Write};

use anyhow::{Context, Result, anyhow, bail};
use chronik_client::readable;
use chronik_logic_data::link::status::{Lag, LinkStatus, Selection, State, TopicStatus, some_of};
use chronik_logic_data::link::topic_filter;
use chronik_logic_data::units;
use chronik_server_admin::Failure;
use chronik_server_startup::Signals;
use clap::Args;
use regex::Regex;
use reqwest::Method;
use tokio::time::{Duration, Instant, sleep};

use super::LinkClient;
use crate::cli::cluster::progress::duration;
use crate::cli::count;

const POLL: Duration = Duration::from_millis(100);
/// The minimum interval between two progress lines.
const LINE_EVERY: Duration = Duration::from_secs(2);
/// How long the command continues without a response from the cluster.
const NO_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const BAR_WIDTH: u64 = 20;

#[derive(Debug, Args)]
pub struct Options {
    /// If the source is lost: promote at once, without the records that were not copied yet, and abort open transactions
    #[arg(long)]
    force: bool,
    /// Cancel the promotion if it is not complete after this time, such as 90s or 10m [default: wait]
    #[arg(long, value_name = "DURATION", value_parser = units::duration, conflicts_with = "force")]
    timeout: Option<Duration>,
}

fn selected<'a>(status: &'a LinkStatus, filter: &Regex) -> Vec<&'a TopicStatus> {
    status.topics.iter().filter(|topic| filter.is_match(&topic.name)).collect()
}

/// How the wait for a promotion has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// The cluster has completed the promotion, or has cancelled it.
    ByCluster,
    /// A signal or the timeout came first, so this command has to cancel it.
    Interrupted,
}

/// Promotes the topics that match `topics`, or the whole link. Succeeds only if all of them can be written afterwards.
pub async fn run(
    mut link: LinkClient,
    topics: Option<String>,
    options: &Options,
    out: &mut impl Write,
) -> Result<()> {
    let filter = topic_filter(topics.as_deref().unwrap_or(".*")).map_err(anyhow::Error::msg)?;
    let selection = Selection { topics, force: options.force };
    let began = Instant::now();
    // The status from before the promotion is kept for the reports at the end.
    let before = link.status().await?;
    let mut signals = Signals::new()?;
    let mut progress = Progress::new();

    // The admin server takes whole seconds.
    let seconds = options.timeout.map(|timeout| timeout.as_secs_f64().ceil() as u64);
    // A signal has to wait for this request, which could otherwise arrive after the one that cancels it.
    let mut status = start(&mut link, &selection, seconds).await?;

    let limit = seconds.map_or(Duration::MAX, Duration::from_secs).saturating_sub(began.elapsed());
    let ending = tokio::select! {
        // If the promotion ends at the same moment as the time limit or a signal, its result counts.
        biased;
        waited = wait(&mut link, (&selection, &filter), &mut status, &mut progress, out) => {
            waited.with_context(|| unknown_outcome(&link))?;
            Ending::ByCluster
        }
        () = sleep(limit) => Ending::Interrupted,
        () = signals.any() => Ending::Interrupted,
    };

    // After a cancellation, the status no longer says what the promotion was waiting for.
    let mut reasons = std::mem::take(&mut status.waiting_for);
    if ending == Ending::Interrupted {
        let cancelled = tokio::select! {
            cancelled = cancel(&mut link, &selection) => cancelled,
            () = signals.any() => Err(anyhow!("interrupted again")),
        };
        status = cancelled.with_context(|| unknown_outcome(&link))?;
    }
    progress.end(out)?;

    // The promotion may have completed just before the cancellation.
    let topics = selected(&status, &filter);
    if topics.iter().any(|topic| topic.state != State::Promoted) {
        if ending == Ending::ByCluster {
            reasons.extend(status.all_problems());
        }
        let time = duration(began.elapsed().as_secs());
        bail!(
            "the promotion was cancelled after {time}, and the topics are read-only. {}",
            reasons.join(" ")
        );
    }

    let took = began.elapsed().as_secs_f64();
    writeln!(out, "Promoted after {took:.1} s: {} can be written now.", count(topics.len(), "topic"))?;
    if options.force {
        report_losses(&before, &filter, out)?;
    }
    print_notes(&before, &status, out)
}

/// Asks the cluster to promote, and to give up after `timeout_seconds`.
async fn start(
    link: &mut LinkClient,
    selection: &Selection,
    timeout_seconds: Option<u64>,
) -> Result<LinkStatus> {
    let path = timeout_seconds.map_or("/promote".to_owned(), |seconds| format!("/promote?timeout={seconds}"));
    match link.call(Method::POST, &path, selection).await {
        // Only a refusal shows that the promotion has not begun.
        Err(error)
            if error.downcast_ref::<Failure>().is_none_or(|failure| failure.status.is_server_error()) =>
        {
            Err(error.context(unknown_outcome(link)))
        }
        result => result,
    }
}

fn print_notes(before: &LinkStatus, after: &LinkStatus, out: &mut impl Write) -> Result<()> {
    for note in &before.notes {
        writeln!(out, "Note: {note}")?;
    }
    for warning in after.warnings() {
        writeln!(out, "Warning: {warning}")?;
    }
    Ok(())
}

fn unknown_outcome(link: &LinkClient) -> String {
    let name = &link.target.name;
    format!(
        "it is unknown whether the promotion continues; see `chronik link status {name}` and `chronik link cancel {name}`"
    )
}

/// Keeps `status` current until the promotion has ended.
async fn wait(
    link: &mut LinkClient,
    (selection, filter): (&Selection, &Regex),
    status: &mut LinkStatus,
    progress: &mut Progress,
    out: &mut impl Write,
) -> Result<()> {
    let mut answered = Instant::now();
    loop {
        let topics = selected(status, filter);
        let is_promoting = |state: State| state == State::Promoting;
        if !topics.iter().any(|topic| is_promoting(topic.state))
            && (selection.topics.is_some() || !is_promoting(status.state))
        {
            return Ok(());
        }

        progress.show(topics.iter().map(|topic| topic.lag).sum(), status.waiting_for.first(), out)?;
        sleep(POLL).await;
        match link.status().await {
            Ok(next) => {
                *status = next;
                answered = Instant::now();
            }
            Err(e) if answered.elapsed() > NO_RESPONSE_TIMEOUT => return Err(e),
            Err(_) => {}
        }
    }
}

async fn cancel(link: &mut LinkClient, selection: &Selection) -> Result<LinkStatus> {
    let error = match link.call(Method::POST, "/cancel", selection).await {
        Ok(status) => return Ok(status),
        Err(error) => error,
    };
    // The promotion may have ended meanwhile.
    let status = link.status().await?;
    let is_promoting =
        status.state == State::Promoting || status.topics.iter().any(|topic| topic.state == State::Promoting);
    if is_promoting { Err(error) } else { Ok(status) }
}

fn report_losses(before: &LinkStatus, filter: &Regex, out: &mut impl Write) -> Result<()> {
    let mut topics = selected(before, filter);
    topics.retain(|topic| topic.state != State::Promoted);
    if topics.is_empty() {
        return Ok(());
    }

    let lag: Lag = topics.iter().map(|topic| topic.lag).sum();
    let time = duration(lag.ms.div_ceil(1000));
    writeln!(
        out,
        "Records written to the source in the last {time} may be missing, including parts of transactions. \
         Consumers read again what they have read since their offsets were last copied."
    )?;
    for problem in before.all_problems() {
        writeln!(out, "Before the promotion: {problem}")?;
    }

    for (what, of) in [
        ("Records known to be missing", (|topic| topic.lag.records) as fn(&TopicStatus) -> u64),
        ("Partitions whose end on the source is unknown", |topic| topic.lag.unknown_partitions as u64),
        ("Open transactions aborted, counted in each partition", |topic| topic.open_transactions as u64),
    ] {
        let affected = some_of(topics.iter().filter(|topic| of(topic) > 0).map(|topic| topic.name.as_str()));
        if !affected.is_empty() {
            writeln!(out, "{what}: {}, in {affected}.", topics.iter().map(|topic| of(topic)).sum::<u64>())?;
        }
    }
    Ok(())
}

/// A bar that is redrawn on a terminal, with each new reason to wait on a line above it. Elsewhere, a line from time to time.
struct Progress {
    is_terminal: bool,
    greatest_lag: u64,
    reason: String,
    printed: Instant,
}

impl Progress {
    fn new() -> Progress {
        Progress {
            is_terminal: std::io::stdout().is_terminal(),
            greatest_lag: 0,
            reason: String::new(),
            printed: Instant::now(),
        }
    }

    fn show(&mut self, lag: Lag, reason: Option<&String>, out: &mut impl Write) -> Result<()> {
        self.greatest_lag = self.greatest_lag.max(lag.records);
        let left =
            lag.records.saturating_mul(BAR_WIDTH).div_ceil(self.greatest_lag.max(1)).min(BAR_WIDTH) as usize;
        let bar = format!(
            "[{}{}] {} to copy ({})",
            "#".repeat(BAR_WIDTH as usize - left),
            ".".repeat(left),
            count(lag.records, "record"),
            readable(lag.bytes)
        );
        let reason = reason.map_or("", String::as_str);
        self.end(out)?;
        if self.printed.elapsed() >= LINE_EVERY && (!self.is_terminal || self.reason != reason) {
            (self.printed, self.reason) = (Instant::now(), reason.to_owned());
            if self.is_terminal { writeln!(out, "{reason}")? } else { writeln!(out, "{bar}  {reason}")? }
        }
        if self.is_terminal {
            write!(out, "{bar}")?;
        }
        Ok(out.flush()?)
    }

    /// Removes the bar.
    fn end(&self, out: &mut impl Write) -> Result<()> {
        if self.is_terminal {
            // `out` would escape these control characters.
            write!(std::io::stdout(), "\r\x1b[K")?;
        }
        Ok(out.flush()?)
    }
}
