//! Free ports on the loopback address.

use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, ensure};

/// The kernel might give a higher port to a client, before a broker takes it or while the broker restarts.
const PORTS: Range<u16> = 10_240..32_768;
/// A process reserves this many at a time, so that tests in other processes get none of them.
const BLOCK: u16 = 512;

/// The reservations of this process, and the unused ports of the last one.
static RESERVED: Mutex<(Vec<UnixListener>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// The first of `count` consecutive free ports. No other test gets them while this process runs.
pub fn free_ports(count: u16) -> Result<u16> {
    ensure!(count <= BLOCK, "more than {BLOCK} ports");
    let (reservations, unused) = &mut *RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if unused.len() < usize::from(count) {
            let mut blocks = PORTS.step_by(usize::from(BLOCK));
            let (first, reservation) =
                blocks.find_map(|first| Some((first, reserve(first)?))).context("no ports are free")?;
            reservations.push(reservation);
            *unused = first..first + BLOCK;
        }
        let first = unused.start;
        unused.start += count;
        if (first..first + count).all(|port| TcpListener::bind(address(port)).is_ok()) {
            return Ok(first);
        }
    }
}

/// Like a port, the name of an abstract socket belongs to the network namespace, and is released when its process ends.
fn reserve(first: u16) -> Option<UnixListener> {
    let name = SocketAddr::from_abstract_name(format!("chronik-rig-ports-{first}")).ok()?;
    UnixListener::bind_addr(&name).ok()
}

pub fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

pub fn free_addresses<const N: usize>() -> Result<[String; N]> {
    let first = free_ports(u16::try_from(N)?)?;
    Ok(std::array::from_fn(|index| address(first + index as u16)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_given_out_once_and_reserved_for_this_process() {
        let (first, second) = (free_ports(300).unwrap(), free_ports(300).unwrap());
        assert!(first.abs_diff(second) >= 300);
        assert!(reserve(second - second % BLOCK).is_none());
    }
}
