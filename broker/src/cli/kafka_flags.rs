//! The flags of Kafka's tools and of kcat that are not hidden aliases of an option here. Those that ask for a command's default
//! behaviour are accepted. The others fail with a tip on what to use instead.

use std::ffi::OsString;
use std::path::Path;

use clap::builder::UnknownArgumentValueParser;
use clap::{Arg, ArgAction, Command};

/// Flags that are accepted without an effect: the command, the flag, and the option that conflicts with it.
const NO_OP_FLAGS: [(&str, &str, Option<&str>); 10] = [
    ("consume", "-e", Some("follow")),
    ("consume", "-q", None),
    ("consume", "-u", None),
    ("groups describe", "--members", None),
    ("groups describe", "--offsets", None),
    ("groups describe", "--state", None),
    ("groups reset-offsets", "--all-topics", Some("topic")),
    ("log-dirs", "--describe", None),
    ("produce", "--sync", None),
    ("topics list", "--exclude-internal", Some("internal")),
];

const RECORD_TIP: &str = "`--format line` and `--format json` show keys, headers, offsets and timestamps";
const INPUT_TIP: &str = "`--key-separator TEXT` separates keys, and `--null-marker TEXT` stands for null";
const ENTITY_TIP: &str = "select the entity with `--topic NAME`, `--broker ID`, `--loggers ID`, \
                          `--client-metrics NAME` or `--cluster`";

/// Flags that fail with a tip: the command, the flag with its value if it takes one, and the tip.
const TIPS: [(&str, &str, &str); 32] = [
    ("", "-L", "`chronik topics list` lists the topics"),
    ("", "-P", "`chronik produce` writes records"),
    ("", "-C", "`chronik consume` prints records"),
    ("", "-b HOST:PORT", "put this option after a command, as in `chronik topics list -b HOST:PORT`"),
    ("configs", "--describe", "`chronik configs describe` is a command"),
    ("configs", "--alter", "`chronik configs alter` is a command"),
    ("configs", "--entity-type TYPE", "begin with `chronik configs describe` or `chronik configs alter`"),
    ("configs describe", "--entity-type TYPE", ENTITY_TIP),
    ("configs describe", "--entity-name NAME", ENTITY_TIP),
    ("configs alter", "--entity-type TYPE", ENTITY_TIP),
    ("configs alter", "--entity-name NAME", ENTITY_TIP),
    ("configs alter", "--add-config NAME=VALUE", "use `--config NAME=VALUE` for each setting"),
    ("configs alter", "--delete-config NAME", "use `--reset NAME` for each setting"),
    ("consume", "-J", "use `--format json`"),
    ("consume", "--property NAME=VALUE", RECORD_TIP),
    ("consume", "--formatter-property NAME=VALUE", RECORD_TIP),
    ("groups", "--list", "`chronik groups list` is a command"),
    ("groups", "--describe", "`chronik groups describe GROUP` is a command"),
    ("groups", "--delete", "`chronik groups delete GROUP` is a command"),
    ("groups", "--delete-offsets", "`chronik groups delete-offsets GROUP` is a command"),
    ("groups", "--reset-offsets", "`chronik groups reset-offsets GROUP` is a command"),
    ("produce", "-l", "pass the file as standard input: `chronik produce --topic TOPIC < FILE`"),
    ("produce", "-Z", "use `--null-marker ''`"),
    ("produce", "--property NAME=VALUE", INPUT_TIP),
    ("produce", "--reader-property NAME=VALUE", INPUT_TIP),
    ("topics", "--list", "`chronik topics list` is a command"),
    ("topics", "--create", "`chronik topics create TOPIC` is a command"),
    ("topics", "--describe", "`chronik topics describe TOPIC` is a command"),
    ("topics", "--alter", "`chronik topics alter TOPIC` is a command"),
    ("topics", "--delete", "`chronik topics delete TOPIC` is a command"),
    (
        "transactions",
        "--transactional-id ID",
        "`chronik transactions describe ID` takes the id without a flag",
    ),
    (
        "transactions describe",
        "--transactional-id ID",
        "`chronik transactions describe ID` takes the id without a flag",
    ),
];

/// Adds the flags of Kafka's tools and kcat to the program's commands. They are hidden from its help.
pub fn with_kafka_flags(mut program: Command) -> Command {
    for (command, flag, opposite) in NO_OP_FLAGS {
        let flag = hidden(flag).action(ArgAction::SetTrue).conflicts_with_all(opposite);
        program = with_flag(program, command, flag);
    }
    for (command, flag, tip) in TIPS {
        let action = if flag.contains(' ') { ArgAction::Set } else { ArgAction::SetTrue };
        let flag = hidden(flag).action(action).value_parser(UnknownArgumentValueParser::suggest(tip));
        program = with_flag(program, command, flag);
    }
    program
}

/// Rewrites `--config FILE` to `--command-config FILE` in the arguments of the commands that also have
/// `--config NAME=VALUE`. clap cannot choose an option by its value.
pub fn with_command_config(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut arguments: Vec<OsString> = arguments.collect();
    if !arguments.get(1).is_some_and(|command| command == "topics" || command == "configs") {
        return arguments;
    }

    let is_file =
        |value: &str| !value.contains('=') && (value.ends_with(".properties") || Path::new(value).exists());
    for at in 2..arguments.len() {
        let Some(rest) = arguments[at].to_str().and_then(|flag| flag.strip_prefix("--config")) else {
            continue;
        };
        let value = if rest.is_empty() {
            arguments.get(at + 1).and_then(|next| next.to_str())
        } else {
            rest.strip_prefix('=')
        };
        if value.is_some_and(is_file) {
            arguments[at] = format!("--command-config{rest}").into();
        }
    }
    arguments
}

fn hidden(flag: &'static str) -> Arg {
    let (name, value) = flag.split_once(' ').unwrap_or((flag, ""));
    let arg = Arg::new(name).hide(true);
    let arg = if value.is_empty() { arg } else { arg.value_name(value) };
    match name.strip_prefix("--") {
        Some(long) => arg.long(long),
        None => arg.short(name.chars().nth(1)),
    }
}

/// Adds a flag to the command with this path, such as `topics list`.
fn with_flag(command: Command, path: &str, flag: Arg) -> Command {
    match path.split_once(' ').unwrap_or((path, "")) {
        ("", _) => command.arg(flag),
        (first, rest) => {
            debug_assert!(command.find_subcommand(first).is_some(), "there is no command {first}");
            command.mut_subcommand(first, |command| with_flag(command, rest, flag))
        }
    }
}
