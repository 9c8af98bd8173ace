//! The network of a run. The program that tests has a network namespace of its own, which is a router: a wire leads from
//! there to the namespace of each broker. So all packets between brokers pass it, and those of clients begin there.
//!
//! | namespace | address | what |
//! |---|---|---|
//! | that of this program | 10.90.N.1 | clients, and the router |
//! | `bN` | 10.90.N.2 | broker N |
//!
//! Processes, mounts and networks of a run are in namespaces that end with it, however it ends: nothing has to be removed,
//! and several runs do not disturb each other.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::process::{ip, output, run};

/// With these, all that `unshare` starts ends when the first process does.
const OWN: [&str; 6] = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Why this machine cannot have such namespaces; `None` if it can.
pub fn why_not() -> Option<String> {
    let probe = "mount -t tmpfs tmpfs /run && ip netns add probe && ip rule add from 10.90.1.2 blackhole";
    let probe = output(Command::new("unshare").args(OWN).args(["sh", "-c", probe]));
    probe.err().map(|error| format!("no namespaces: {error:#}"))
}

/// Runs this program again in namespaces of its own, in place of this process.
///
/// # Errors
/// If it cannot be started.
pub fn enter(flag: &str) -> Result<()> {
    let program = std::env::current_exe().context("cannot find this program")?;
    let arguments = std::env::args_os().skip(1);
    Err(Command::new("unshare").args(OWN).arg(program).arg(flag).args(arguments).exec())
        .context("cannot run unshare")
}

/// The address of a broker.
pub fn address(broker: u16) -> String {
    format!("10.90.{broker}.2")
}

/// Makes the wires. Must be called in namespaces of its own.
///
/// # Errors
/// With what `ip` says.
pub fn set_up(brokers: u16) -> Result<()> {
    // Where `ip` keeps the names of namespaces.
    run("mount", &["-t", "tmpfs", "tmpfs", "/run"])?;
    ip("link set lo up")?;
    std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("cannot forward packets")?;
    for n in 1..=brokers {
        ip(&format!("netns add b{n}"))?;
        ip(&format!("link add b{n} type veth peer name eth0 netns b{n}"))?;
        ip(&format!("addr add 10.90.{n}.1/24 dev b{n}"))?;
        ip(&format!("link set b{n} up"))?;
        ip(&format!("-n b{n} link set lo up"))?;
        ip(&format!("-n b{n} addr add {}/24 dev eth0", address(n)))?;
        ip(&format!("-n b{n} link set eth0 up"))?;
        ip(&format!("-n b{n} route add default via 10.90.{n}.1"))?;
    }
    Ok(())
}

/// A command that runs in the namespace of a broker, in the same process as `nsenter`.
pub fn command(broker: u16) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/b{broker}"));
    command
}

/// Drops all packets from one broker to another, or no longer.
///
/// # Errors
/// With what `ip` says.
pub fn cut(from: u16, to: u16, is_cut: bool) -> Result<()> {
    let change = if is_cut { "add" } else { "del" };
    ip(&format!("rule {change} from {} to {} blackhole", address(from), address(to)))
}
