//! Free ports on the loopback address.

use std::fs::File;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail, ensure};

/// The kernel might give a higher port to a client, before a broker takes it or while the broker restarts.
const PORTS: Range<u16> = 10_240..32_768;
/// A process reserves this many at a time, so that tests in other processes get none of them.
const BLOCK: u16 = 512;

/// The reservations of this process, and the unused ports of the last one.
static RESERVED: Mutex<(Vec<File>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// The first of `count` consecutive free ports. No other test gets them while this process runs.
pub fn free_ports(count: u16) -> Result<u16> {
    ensure!(count <= BLOCK, "more than {BLOCK} ports");
    let (reservations, unused) = &mut *RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if unused.len() < usize::from(count) {
            let (first, reservation) = reserve_block()?;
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

/// The first port of a block that no process has reserved, and the locked file that reserves it.
fn reserve_block() -> Result<(u16, File)> {
    for first in PORTS.step_by(usize::from(BLOCK)) {
        let path = lock_path(first);
        // The file of another user can be locked, but not written.
        let file = File::open(&path).or_else(|_| File::create(&path));
        let file = file.with_context(|| format!("cannot open {path}"))?;
        if file.try_lock().is_ok() {
            return Ok((first, file));
        }
    }
    bail!("no ports are free")
}

/// A reservation must hold in all network namespaces, because SeaweedFS names sockets in `/tmp` after its ports.
fn lock_path(first: u16) -> String {
    format!("/tmp/chronik-rig-ports-{first}.lock")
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
        assert!(File::open(lock_path(second - second % BLOCK)).unwrap().try_lock().is_err());
    }
}
