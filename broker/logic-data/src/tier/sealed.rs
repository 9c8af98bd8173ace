//! The encoding of footers and backups: JSON, compressed with zstd, and a trailer.
//!
//! ```text
//! zstd frame | its length: u32 | its CRC32C: u32 | version: u16 | "CHRTIER\n"
//! ```

use std::io::Read;

use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

const MAGIC: &[u8; 8] = b"CHRTIER\n";
const VERSION: u16 = 1;
const TRAILER_BYTES: usize = 10 + MAGIC.len();
const JSON_BYTES_MAX: u64 = 1 << 30;

/// Why the bytes of an object cannot be used.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum FormatError {
    #[error("it does not end with a footer")]
    NoFooter,
    #[error("a checksum does not match")]
    Checksum,
    #[error("it has format version {0}, which is newer than this program supports")]
    Newer(u16),
    #[error("it is malformed: {0}")]
    Malformed(String),
}

pub(super) fn seal(value: &impl Serialize) -> Vec<u8> {
    // Encoding plain data into memory cannot fail.
    let json = serde_json::to_vec(value).unwrap_or_default();
    let mut bytes = zstd::bulk::compress(&json, 1).unwrap_or_default();
    let len = bytes.len() as u32;
    let crc = crc32c::crc32c(&bytes);
    bytes.extend([&len.to_be_bytes()[..], &crc.to_be_bytes(), &VERSION.to_be_bytes(), MAGIC].concat());
    bytes
}

/// The length with the trailer, and the checksum, of the value with which `tail` ends.
pub(super) fn trailer(tail: &[u8]) -> Result<(usize, u32), FormatError> {
    let fields = tail.strip_suffix(MAGIC).and_then(<[u8]>::last_chunk::<10>).ok_or(FormatError::NoFooter)?;
    let [l0, l1, l2, l3, c0, c1, c2, c3, v0, v1] = *fields;
    match u16::from_be_bytes([v0, v1]) {
        VERSION => Ok((
            u32::from_be_bytes([l0, l1, l2, l3]) as usize + TRAILER_BYTES,
            u32::from_be_bytes([c0, c1, c2, c3]),
        )),
        other => Err(FormatError::Newer(other)),
    }
}

/// Decodes the value with which `tail` ends.
pub(super) fn open<T: DeserializeOwned>(tail: &[u8]) -> Result<T, FormatError> {
    let (len, crc) = trailer(tail)?;
    let start = tail.len().checked_sub(len).ok_or(FormatError::NoFooter)?;
    let frame = &tail[start..tail.len() - TRAILER_BYTES];
    if crc32c::crc32c(frame) != crc {
        return Err(FormatError::Checksum);
    }
    let mut json = Vec::new();
    let read = zstd::Decoder::new(frame).and_then(|frame| frame.take(JSON_BYTES_MAX).read_to_end(&mut json));
    read.map_err(|e| FormatError::Malformed(e.to_string()))?;
    serde_json::from_slice(&json).map_err(|e| FormatError::Malformed(e.to_string()))
}
