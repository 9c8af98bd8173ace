//! `chronik users`: the users with SCRAM passwords. No argument takes a password, since other processes can see arguments.

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use chronik_client::SaltedPassword;
use chronik_logic_controller::security::users::Change;
use chronik_logic_data::security::users::{ITERATIONS, ScramMechanism};
use chronik_node_sasl::scram;
use chronik_server_startup::new_users;
use clap::{Args, Subcommand};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use super::{Server, Table, escape, name_target, runtime};

/// List, create and delete users, and change their passwords
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap", |arg| arg.global(true)))]
pub struct UsersArgs {
    #[command(flatten)]
    server: Server,
    /// Apply only to this mechanism: SCRAM-SHA-256 or SCRAM-SHA-512 [default: both]
    #[arg(long, global = true, value_parser = mechanism)]
    mechanism: Option<ScramMechanism>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the users with their mechanisms
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Create a user or change its password, which is prompted for or read from standard input
    Set {
        /// Name of the user
        name: String,
        /// Read the password from this file
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Number of SCRAM iterations for hashing the password
        #[arg(long, default_value_t = *ITERATIONS.start())]
        #[arg(value_parser = clap::value_parser!(u32).range(i64::from(*ITERATIONS.start())..=i64::from(*ITERATIONS.end())))]
        iterations: u32,
        /// Instead of connecting, write the user to this data directory; its broker adds the user at its next start
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Delete a user. Its open connections last until they must authenticate again
    Delete {
        /// Name of the user
        name: String,
    },
}

fn mechanism(name: &str) -> Result<ScramMechanism, &'static str> {
    ScramMechanism::named(&name.to_uppercase()).ok_or("must be SCRAM-SHA-256 or SCRAM-SHA-512")
}

/// Runs `chronik users`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: UsersArgs) -> Result<()> {
    let mechanisms = args.mechanism.map_or(ScramMechanism::ALL.to_vec(), |one| vec![one]);
    let mut out = escape::stdout();

    runtime()?.block_on(async {
        match args.command {
            Command::List { json } => list(&args.server, &mechanisms, json, &mut out).await,
            Command::Set { name, password_file, iterations, data_dir } => {
                let password = read_password(password_file.as_deref())?;
                let salted = mechanisms.into_iter().map(|mechanism| salt(mechanism, &password, iterations));
                if let Some(dir) = data_dir {
                    return set_in_data_dir(&dir, &name, salted, iterations, &mut out);
                }

                let mut client = args.server.connect_with_retries().await?;
                for new in salted {
                    client.set_password(&name, new).await?;
                }
                Ok(writeln!(out, "Set the password of {name}.")?)
            }
            Command::Delete { name } => delete(&args.server, &name, &mechanisms, &mut out).await,
        }
    })
}

async fn list(
    server: &Server,
    mechanisms: &[ScramMechanism],
    json: bool,
    out: &mut impl Write,
) -> Result<()> {
    let mut users = server.connect_with_retries().await?.users().await?;
    users.retain(|(_, mechanism, _)| mechanisms.contains(mechanism));

    let rows = users
        .into_iter()
        .map(|(user, mechanism, iterations)| [user.into(), mechanism.name().into(), iterations.into()]);
    Table::new(["USER", "MECHANISM", "ITERATIONS"], rows).list(json, "No users.", out)
}

/// Leaves the passwords for the broker's next start. This works even if nobody can log in.
fn set_in_data_dir(
    dir: &Path,
    name: &str,
    passwords: impl Iterator<Item = SaltedPassword>,
    iterations: u32,
    out: &mut impl Write,
) -> Result<()> {
    let changes = passwords.map(|new| Change {
        user: name.to_owned(),
        mechanism: Some(new.mechanism),
        credential: Some(scram::credential(new.mechanism, &new.salted, &new.salt, iterations)),
    });
    new_users::add(dir, &changes.collect::<Vec<_>>())?;
    Ok(writeln!(out, "The broker in {} sets the password of {name} when it starts.", dir.display())?)
}

async fn delete(
    server: &Server,
    name: &str,
    mechanisms: &[ScramMechanism],
    out: &mut impl Write,
) -> Result<()> {
    let mut client = server.connect_with_retries().await?;
    name_target(&mut client).await?;
    let mut found = client.users().await?;
    found.retain(|(user, mechanism, _)| user == name && mechanisms.contains(mechanism));
    ensure!(!found.is_empty(), "there is no such user; see `chronik users list`");

    for (_, mechanism, _) in found {
        client.delete_password(name, mechanism).await?;
    }
    Ok(writeln!(out, "Deleted the password of {name}.")?)
}

pub(super) fn salt(mechanism: ScramMechanism, password: &str, iterations: u32) -> SaltedPassword {
    let salt = scram::new_salt();
    let salted = scram::salted_password(mechanism, password, &salt, iterations);
    SaltedPassword { mechanism, iterations, salt, salted }
}

fn read_password(file: Option<&Path>) -> Result<String> {
    let text = match file {
        Some(file) => {
            std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?
        }
        None if io::stdin().is_terminal() => {
            let first = prompt("Password: ")?;
            ensure!(first == prompt("Again: ")?, "the passwords differ");
            first
        }
        None => io::read_to_string(io::stdin())?,
    };

    // Editors add a line break, and some a byte order mark.
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    ensure!(!password.is_empty() && !password.contains('\n'), "the password must be one line, and not empty");
    Ok(password.to_owned())
}

/// Reads a line without showing it.
fn prompt(question: &str) -> Result<String> {
    let before = tcgetattr(io::stdin())?;
    let mut hidden = before.clone();
    // Ctrl-C ends the line instead of the program, which would leave the terminal without its echo.
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.special_codes[SpecialCodeIndex::VEOL] = before.special_codes[SpecialCodeIndex::VINTR];
    tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;

    // An error is returned only after the terminal is restored.
    let mut line = [0; 4096];
    let read = write!(io::stderr(), "{question}").and_then(|()| io::stdin().read(&mut line));
    tcsetattr(io::stdin(), OptionalActions::Now, &before)?;
    writeln!(io::stderr())?;

    match &line[..read?] {
        [text @ .., b'\n'] => Ok(str::from_utf8(text)?.to_owned()),
        _ => bail!("cancelled"),
    }
}
