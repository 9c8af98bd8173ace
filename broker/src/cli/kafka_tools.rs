//! Stand-ins for Kafka's command line tools. `chronik` runs one if it is called by that tool's name, as through the links in the
//! image `chronik-dev`.
//!
//! Each takes the usual options of the original, and prints what it prints, since guides and scripts depend on both. An option
//! that is not supported is refused by its name.

mod acls;
mod configs;
mod connection;
mod console_consumer;
mod console_producer;
mod consumer_groups;
mod get_offsets;
mod properties;
mod topics;

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail};
use clap::error::{ContextKind, ErrorKind};
use clap::{Args, Command, FromArgMatches};
use regex::Regex;

/// A tool, by the name that Confluent's images give it. Apache's and Bitnami's names end in `.sh`.
#[derive(Clone, Copy)]
pub struct Tool {
    pub name: &'static str,
    run: fn(CommandLine) -> Result<()>,
}

const TOOLS: [Tool; 7] = [
    Tool { name: "kafka-acls", run: acls::run },
    Tool { name: "kafka-configs", run: configs::run },
    Tool { name: "kafka-console-consumer", run: console_consumer::run },
    Tool { name: "kafka-console-producer", run: console_producer::run },
    Tool { name: "kafka-consumer-groups", run: consumer_groups::run },
    Tool { name: "kafka-get-offsets", run: get_offsets::run },
    Tool { name: "kafka-topics", run: topics::run },
];

impl Tool {
    /// The tool by whose name this process was started.
    pub fn called() -> Option<Tool> {
        let program = PathBuf::from(std::env::args_os().next()?);
        let name = program.file_name()?.to_str()?;
        TOOLS.into_iter().find(|tool| tool.name == name.strip_suffix(".sh").unwrap_or(name))
    }

    /// Runs it with the arguments of this process.
    ///
    /// # Errors
    /// With a message for the user.
    pub fn run(self) -> Result<()> {
        (self.run)(CommandLine::new(self.name, std::env::args_os().skip(1)))
    }
}

struct CommandLine {
    tool: &'static str,
    arguments: Vec<OsString>,
}

impl CommandLine {
    /// Kafka's tools also take long options with one dash, as in `-topic`.
    fn new(tool: &'static str, arguments: impl Iterator<Item = OsString>) -> CommandLine {
        let with_two_dashes = |argument: OsString| match argument.as_encoded_bytes() {
            [b'-', b'a'..=b'z', b'a'..=b'z', ..] => ["-".into(), argument].into_iter().collect(),
            _ => argument,
        };
        CommandLine { tool, arguments: arguments.map(with_two_dashes).collect() }
    }

    /// Ends the process after `--help` and `--version`.
    fn parse<T: Args + FromArgMatches>(self) -> Result<T> {
        let command = Command::new(self.tool).version(env!("CARGO_PKG_VERSION")).no_binary_name(true);
        let matches = T::augment_args(command.bin_name(self.tool)).try_get_matches_from(self.arguments);
        let error = match matches.and_then(|matches| T::from_arg_matches(&matches)) {
            Ok(options) => return Ok(options),
            Err(error) => error,
        };

        let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
        match (error.kind(), argument.as_str()) {
            (ErrorKind::DisplayHelp | ErrorKind::DisplayVersion, _) => error.exit(),
            (_, "--zookeeper" | "-z") => bail!("there is no ZooKeeper; use --bootstrap-server"),
            (_, "--bootstrap-controller") => {
                bail!("controllers have no port for clients; use --bootstrap-server")
            }
            (ErrorKind::UnknownArgument, _) => {
                bail!("{argument} is not supported; --help lists the options that are")
            }
            _ => Err(anyhow!("{}", error.to_string().trim_start_matches("error: ").trim_end())),
        }
    }
}

/// Kafka's tools select topics by a regular expression, in which a comma separates alternatives.
fn topic_pattern(pattern: &str) -> Result<Regex> {
    let alternatives = pattern.trim_matches(['"', '\'']).replace(',', "|").replace(' ', "");
    Regex::new(&format!("^(?:{alternatives})$"))
        .with_context(|| format!("{pattern:?} is not a regular expression"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Args)]
    struct Options {
        #[arg(long)]
        topic: String,
        #[arg(long, allow_negative_numbers = true)]
        time: Option<i64>,
    }

    fn parse(line: &str) -> Result<Options> {
        CommandLine::new("tool", line.split(' ').map(OsString::from)).parse()
    }

    #[test]
    fn options_have_one_dash_or_two() {
        for line in ["--topic a --time -2", "-topic a -time -2", "-topic=a --time=-2"] {
            let options = parse(line).unwrap();
            assert_eq!((options.topic.as_str(), options.time), ("a", Some(-2)), "{line}");
        }
    }

    #[test]
    fn an_unsupported_option_is_named() {
        let refusal = |line| parse(line).unwrap_err().to_string();
        assert!(refusal("--topic a -whitelist b").starts_with("--whitelist is not supported"));
        assert!(refusal("--zookeeper localhost:2181 --topic a").starts_with("there is no ZooKeeper"));
        assert!(refusal("--time 1").contains("--topic"));
    }

    #[test]
    fn a_pattern_matches_whole_names() {
        let pattern = topic_pattern("a.*, b").unwrap();
        assert!(pattern.is_match("a1") && pattern.is_match("b"));
        assert!(!pattern.is_match("ba") && !pattern.is_match("b1"));
    }
}
