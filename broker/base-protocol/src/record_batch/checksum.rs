//! Computes the CRC32C of a batch, and continues another one over a batch without reading its records, by combining it with the
//! batch's own checksum.
//!
//! A checksum is a polynomial, with x^0 in the highest bit. Appending `n` bytes multiplies it by x^(8n), and adds their
//! checksum. The function of the crate `crc32c` for this takes longer than summing a large batch.

use super::error::BatchError;
use super::header::{BatchHeader, CRC_COVERS_FROM};

/// From this size on, vector instructions are faster than the processor's instruction for CRC32C.
const VECTOR_BYTES_MIN: usize = 1024;
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// The factors for appending 1, 2, 4, … bytes.
const FACTORS: [u32; 32] = {
    let mut factors = [ONE >> 8; 32];
    let mut bit = 1;
    while bit < factors.len() {
        factors[bit] = multiply(factors[bit - 1], factors[bit - 1]);
        bit += 1;
    }
    factors
};

pub(super) fn crc_of(bytes: &[u8]) -> u32 {
    if bytes.len() < VECTOR_BYTES_MIN { crc32c::crc32c(bytes) } else { crc_fast::crc32_iscsi(bytes) }
}

const fn multiply(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= if left & ONE != 0 { right } else { 0 };
        left <<= 1;
        right = (right >> 1) ^ if right & 1 != 0 { POLYNOMIAL } else { 0 };
    }
    product
}

/// The same as `crc32c_append(crc, batch)`, for exactly one batch whose checksum has been verified.
///
/// # Errors
/// If it has no valid header.
pub fn append_verified_crc(crc: u32, batch: &[u8]) -> Result<u32, BatchError> {
    let header = BatchHeader::parse(batch)?;
    let (start, covered) = batch.split_at(CRC_COVERS_FROM);
    debug_assert_eq!(crc32c::crc32c(covered), header.crc, "the batch must have been verified");

    let mut crc = crc32c::crc32c_append(crc, start);
    for (bit, factor) in FACTORS.iter().enumerate() {
        if covered.len() & (1 << bit) != 0 {
            crc = multiply(crc, *factor);
        }
    }
    Ok(crc ^ header.crc)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record_batch::BatchBuilder;

    #[test]
    fn the_result_is_that_of_reading_the_batch() {
        let mut crc = 0;
        for value_bytes in (0..300).chain((9..25).map(|bit| 1 << bit)) {
            let batch = BatchBuilder::new().record(0, None, Some(&vec![7; value_bytes])).build();
            let combined = append_verified_crc(crc, &batch).unwrap();
            crc = crc32c::crc32c_append(crc, &batch);
            assert_eq!(combined, crc, "{value_bytes} bytes");
            assert_eq!(crc_of(&batch), crc32c::crc32c(&batch), "{value_bytes} bytes");
        }
    }
}
