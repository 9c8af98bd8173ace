//! `chronik link`: copies topics from another cluster with the same offsets.

mod definition;
mod promote;
mod show;

use std::io::Write;

use anyhow::{Result, ensure};
use chronik_logic_data::link::status::{LinkStatus, Preview, Selection};
use chronik_logic_data::link::{LinkSpec, check_name};
use chronik_server_admin::Failure;
use clap::{Args, Subcommand};
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Duration, Instant, sleep};

use self::definition::Definition;
use super::cluster::admin::{AdminServer, ClusterOptions};
use super::{DeferredErrorWriter, escape, name_target, runtime};

/// How long a command waits until the cluster has first read the source's state.
const FIRST_STATUS_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
pub struct LinkArgs {
    #[command(subcommand)]
    command: Command,
}

/// A link of a running cluster.
#[derive(Debug, Args)]
struct Target {
    /// Name of the link
    #[arg(value_parser = |name: &str| check_name(name).map(|()| name.to_owned()))]
    name: String,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(Debug, Args)]
struct TopicFilter {
    /// Apply only to the link's topics that match this regular expression
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
}

#[derive(Debug, Args)]
struct Scope {
    #[command(flatten)]
    some: TopicFilter,
    #[command(flatten)]
    link: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a link, which copies topics, their settings and group offsets from another cluster
    #[command(mut_arg("source", |arg| arg.required(true)), mut_arg("topics", |arg| arg.required(true)))]
    Create {
        #[command(flatten)]
        definition: Definition,
        #[command(flatten)]
        link: Target,
    },
    /// Change the filters, the throttle or the source address of a link
    Alter {
        #[command(flatten)]
        definition: Definition,
        #[command(flatten)]
        link: Target,
    },
    /// List the links with their lag
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Show the state and the lag of each linked topic, and the link's problems and warnings
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        link: Target,
    },
    /// Stop copying; the topics stay read-only
    Pause(Scope),
    /// Resume copying after a pause; also retries failed topics and cancels a pending promotion
    Resume(Scope),
    /// Resume copying failed topics, unless they have diverged from the source
    Retry(Scope),
    /// Dismiss the warnings of the link's topics
    Dismiss(Scope),
    /// Make the linked topics writable, as soon as the source stops receiving writes and all records are copied
    Promote {
        #[command(flatten)]
        some: TopicFilter,
        #[command(flatten)]
        options: promote::Options,
        #[command(flatten)]
        link: Target,
    },
    /// Cancel a pending promotion; copying continues
    Cancel(Scope),
    /// Delete a link; its promoted topics stay
    Delete {
        /// Also delete its topics that are not promoted
        #[arg(long)]
        delete_topics: bool,
        #[command(flatten)]
        link: Target,
    },
}

/// Sends the requests for one link to an admin server.
struct LinkClient {
    target: Target,
    admin: AdminServer,
}

impl LinkClient {
    async fn of(target: Target) -> Result<LinkClient> {
        Ok(LinkClient { admin: target.cluster.connect().await?, target })
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        method: Method,
        rest: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        self.admin
            .call(method, &format!("/v1/links/{}{rest}", self.target.name), serde_json::to_vec(body)?)
            .await
    }

    async fn status(&mut self) -> Result<LinkStatus> {
        self.admin.get(&format!("/v1/links/{}", self.target.name)).await
    }

    /// Fails if the link exists with other options. With the same ones, creating it again does no harm.
    async fn check_name_is_free(&mut self, spec: &LinkSpec) -> Result<()> {
        let name = &self.target.name;
        let all = self.admin.get::<Vec<LinkStatus>>("/v1/links").await?;
        let is_taken = all.iter().any(|other| other.name == *name && other.spec != *spec);
        ensure!(
            !is_taken,
            "link {name} already exists with other options; use `chronik link alter {name}` to change it"
        );
        Ok(())
    }

    async fn delete(&mut self, query: &str) -> Result<()> {
        // Fails if there is no such link.
        self.status().await?;

        let is_not_found = |failure: &Failure| failure.status == StatusCode::NOT_FOUND;
        match self.call::<Value>(Method::DELETE, query, &()).await {
            // It was there a moment ago, so this is the refusal of a repetition.
            Err(error) if error.downcast_ref().is_some_and(is_not_found) => Ok(()),
            result => result.map(drop),
        }
    }

    async fn define(&mut self, spec: &LinkSpec, is_dry_run: bool, out: &mut impl Write) -> Result<()> {
        if is_dry_run {
            return show::preview(&self.call::<Preview>(Method::POST, "/preview", spec).await?, out);
        }
        let mut status = self.call::<LinkStatus>(Method::PUT, "", spec).await?;
        let deadline = Instant::now() + FIRST_STATUS_TIMEOUT;
        while !is_settled(&status) && Instant::now() < deadline {
            sleep(Duration::from_millis(100)).await;
            status = self.status().await?;
        }
        show::status(&status, out)
    }
}

/// Whether the status shows what a new definition has led to: the lag of all that is being copied, or a problem.
fn is_settled(status: &LinkStatus) -> bool {
    // The source is not asked about a paused topic, so its lag stays unknown.
    let mut copied = status.topics.iter().filter(|topic| status.state.is_active() && topic.state.is_active());
    let is_lag_known = copied.all(|topic| topic.lag.unknown_partitions == 0);

    status.is_current && (is_lag_known || status.all_problems().next().is_some())
}

/// Runs `chronik link`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user.
pub fn run(args: LinkArgs) -> Result<()> {
    let mut out = DeferredErrorWriter::new(escape::stdout());
    runtime()?.block_on(execute(args.command, &mut out))?;
    Ok(out.finish()?)
}

async fn execute(command: Command, out: &mut impl Write) -> Result<()> {
    match command {
        Command::Create { definition, link } => {
            let spec = definition.apply(LinkSpec::default())?;
            let mut link = LinkClient::of(link).await?;
            link.check_name_is_free(&spec).await?;
            link.define(&spec, definition.dry_run, out).await
        }
        Command::Alter { definition, link } => {
            let mut link = LinkClient::of(link).await?;
            let spec = definition.apply(link.status().await?.spec)?;
            link.define(&spec, definition.dry_run, out).await
        }
        Command::List { json, cluster } => {
            show::list(&cluster.connect().await?.get::<Vec<LinkStatus>>("/v1/links").await?, json, out)
        }
        Command::Status { json, link } => {
            let status = LinkClient::of(link).await?.status().await?;
            if json { Ok(writeln!(out, "{:#}", json!(status))?) } else { show::status(&status, out) }
        }

        Command::Pause(scope) => change_state(scope, "/pause", out).await,
        Command::Resume(scope) => change_state(scope, "/resume", out).await,
        Command::Retry(scope) => change_state(scope, "/retry", out).await,
        Command::Dismiss(scope) => change_state(scope, "/dismiss", out).await,
        Command::Cancel(scope) => change_state(scope, "/cancel", out).await,

        Command::Promote { some, options, link } => {
            promote::run(LinkClient::of(link).await?, some.topics, &options, out).await
        }
        Command::Delete { delete_topics, link } => {
            let mut link = LinkClient::of(link).await?;
            name_target(&mut link.admin.client).await?;
            link.delete(&format!("?topics={delete_topics}")).await?;
            Ok(writeln!(out, "Deleted link {}.", link.target.name)?)
        }
    }
}

async fn change_state(Scope { some, link }: Scope, action: &str, out: &mut impl Write) -> Result<()> {
    let selection = Selection { topics: some.topics, force: false };
    let status: LinkStatus = LinkClient::of(link).await?.call(Method::POST, action, &selection).await?;
    Ok(writeln!(out, "{}", show::summary(&status))?)
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::link::status::{Lag, State, TopicStatus};

    use super::*;

    /// A link with one topic, whose lag is unknown.
    fn status(link: State, topic: State) -> LinkStatus {
        let lag = Lag { unknown_partitions: 1, ..Lag::default() };
        let topic = TopicStatus {
            name: "t".to_owned(),
            state: topic,
            partitions: 1,
            lag,
            open_transactions: 0,
            problem: None,
            warning: None,
        };
        LinkStatus {
            name: "l".to_owned(),
            spec: LinkSpec::default(),
            source_cluster_id: "source".to_owned(),
            state: link,
            lag,
            topics: vec![topic],
            is_current: true,
            problems: Vec::new(),
            notes: Vec::new(),
            waiting_for: Vec::new(),
        }
    }

    #[test]
    fn a_command_waits_only_for_the_lag_of_topics_that_are_being_copied() {
        assert!(!is_settled(&status(State::Mirroring, State::Mirroring)));
        assert!(is_settled(&status(State::Mirroring, State::Paused)));
        assert!(is_settled(&status(State::Paused, State::Mirroring)));
    }
}
