//! Lengths in the responses that are written without `kafka-protocol`.

use bytes::BufMut;

/// An unsigned varint.
pub(super) fn put_varint(out: &mut impl BufMut, mut value: u32) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// The length of an array or of bytes. `None` if it is too large.
pub(super) fn put_array_length(out: &mut impl BufMut, length: usize, is_flexible: bool) -> Option<()> {
    let length = i32::try_from(length).ok()?;
    if is_flexible {
        put_varint(out, length as u32 + 1);
    } else {
        out.put_i32(length);
    }
    Some(())
}

/// A string with its length. `None` if it is too long.
pub(super) fn put_string(out: &mut impl BufMut, value: &str, is_flexible: bool) -> Option<()> {
    if is_flexible {
        put_array_length(out, value.len(), is_flexible)?;
    } else {
        out.put_i16(i16::try_from(value.len()).ok()?);
    }
    out.put_slice(value.as_bytes());
    Some(())
}
