//! The addresses that a rule is for.

use std::net::IpAddr;

use super::WILDCARD;

/// `*`, one address, or a network such as `10.0.0.0/8` (KIP-1276).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hosts {
    All,
    /// The addresses that differ from `base` only in their last `free_bits`.
    Network {
        base: IpAddr,
        free_bits: u32,
    },
}

impl Hosts {
    /// `None` for any other text, such as the name of a host.
    pub fn parse(text: &str) -> Option<Hosts> {
        if text == WILDCARD {
            return Some(Hosts::All);
        }
        let Some((address, length)) = text.split_once('/') else {
            return Some(Hosts::Network { base: text.parse::<IpAddr>().ok()?.to_canonical(), free_bits: 0 });
        };
        // No client is in a network of IPv4 addresses that is written as IPv6.
        let base = address.parse().ok().filter(|base: &IpAddr| *base == base.to_canonical())?;
        let bits = if base.is_ipv4() { u32::BITS } else { u128::BITS };
        Some(Hosts::Network { base, free_bits: bits.checked_sub(length.parse().ok()?)? })
    }

    pub fn contains(self, address: IpAddr) -> bool {
        let Hosts::Network { base, free_bits } = self else { return true };
        let different = match (base, address.to_canonical()) {
            (IpAddr::V4(a), IpAddr::V4(b)) => u128::from(a.to_bits() ^ b.to_bits()),
            (IpAddr::V6(a), IpAddr::V6(b)) => a.to_bits() ^ b.to_bits(),
            _ => return false,
        };
        different.checked_shr(free_bits).unwrap_or(0) == 0
    }
}
