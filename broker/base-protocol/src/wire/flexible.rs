//! Kafka's flexible encoding (KIP-482), for the messages and versions that the codec crate lacks.

use anyhow::Context;
pub use anyhow::Result;
use anyhow::bail;
use bytes::BytesMut;
pub use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Encodable, StrBytes};

/// A value in a message. Strings that are read are slices of the buffer.
pub trait Field: Sized {
    fn put<B: ByteBufMut>(&self, buf: &mut B, version: i16);

    fn get<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self>;

    /// A struct that may be null begins with a byte that says so.
    fn put_nullable<B: ByteBufMut>(value: Option<&Self>, buf: &mut B, version: i16) {
        buf.put_i8(if value.is_some() { 1 } else { -1 });
        if let Some(value) = value {
            value.put(buf, version);
        }
    }

    fn get_nullable<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Option<Self>> {
        (buf.try_get_i8()? > 0).then(|| Self::get(buf, version)).transpose()
    }
}

/// Defines structs with their [`Field`] encoding. After `where`, a field has the versions in which it exists.
#[macro_export]
macro_rules! flexible_structs {
    ($(
        $(#[$doc:meta])*
        $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty $(where $versions:pat)?,)* }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name { $($(#[$field_doc])* pub $field: $type,)* }

        #[allow(unused_variables, unused_mut)]
        impl $crate::wire::flexible::Field for $name {
            fn put<B: $crate::wire::flexible::ByteBufMut>(&self, buf: &mut B, version: i16) {
                $(if true $(&& matches!(version, $versions))? {
                    $crate::wire::flexible::Field::put(&self.$field, buf, version);
                })*
                buf.put_u8($crate::wire::flexible::NO_TAGS);
            }

            fn get<B: $crate::wire::flexible::ByteBuf>(buf: &mut B, version: i16) -> $crate::wire::flexible::Result<Self> {
                let mut value = Self::default();
                $(if true $(&& matches!(version, $versions))? {
                    value.$field = $crate::wire::flexible::Field::get(buf, version)?;
                })*
                $crate::wire::flexible::end(buf, value)
            }
        }
    )*};
}

macro_rules! numbers {
    ($($type:ty: $put:ident, $get:ident;)*) => {$(
        impl Field for $type {
            fn put<B: ByteBufMut>(&self, buf: &mut B, _: i16) {
                buf.$put(*self);
            }

            fn get<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Self> {
                Ok(buf.$get()?)
            }
        }
    )*};
}

numbers! {
    i8: put_i8, try_get_i8;
    i16: put_i16, try_get_i16;
    u16: put_u16, try_get_u16;
    i32: put_i32, try_get_i32;
    i64: put_i64, try_get_i64;
}

impl Field for bool {
    fn put<B: ByteBufMut>(&self, buf: &mut B, _: i16) {
        buf.put_u8(u8::from(*self));
    }

    fn get<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Self> {
        Ok(buf.try_get_u8()? != 0)
    }
}

impl Field for StrBytes {
    fn put<B: ByteBufMut>(&self, buf: &mut B, _: i16) {
        put_string(buf, Some(self));
    }

    fn get<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Self> {
        string(buf)
    }

    fn put_nullable<B: ByteBufMut>(value: Option<&Self>, buf: &mut B, _: i16) {
        put_string(buf, value.map(StrBytes::as_str));
    }

    fn get_nullable<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Option<Self>> {
        string_or_null(buf)
    }
}

impl<T: Field> Field for Vec<T> {
    fn put<B: ByteBufMut>(&self, buf: &mut B, version: i16) {
        put_length(buf, self.len());
        for element in self {
            element.put(buf, version);
        }
    }

    fn get<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        array(buf, |buf| T::get(buf, version))
    }

    fn put_nullable<B: ByteBufMut>(value: Option<&Self>, buf: &mut B, version: i16) {
        match value {
            Some(elements) => elements.put(buf, version),
            None => buf.put_u8(0),
        }
    }

    fn get_nullable<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Option<Self>> {
        array_or_null(buf, |buf| T::get(buf, version))
    }
}

impl<T: Field> Field for Option<T> {
    fn put<B: ByteBufMut>(&self, buf: &mut B, version: i16) {
        T::put_nullable(self.as_ref(), buf, version);
    }

    fn get<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        T::get_nullable(buf, version)
    }
}

/// A copy whose strings have a buffer of their own, for state that must not keep a connection's buffer alive.
pub fn detached<T: Field + Clone>(value: &T) -> T {
    let mut bytes = Vec::new();
    value.put(&mut bytes, i16::MAX);
    T::get(&mut bytes::Bytes::copy_from_slice(&bytes), i16::MAX).unwrap_or_else(|_| value.clone())
}

/// The empty list of tagged fields that ends a struct.
pub const NO_TAGS: u8 = 0;

pub fn encoded_size(message: &impl Encodable, version: i16) -> Result<usize> {
    let mut bytes = BytesMut::new();
    message.encode(&mut bytes, version).map(|()| bytes.len())
}

/// Writes the length of a compact array or string.
pub fn put_length<B: ByteBufMut>(buf: &mut B, length: usize) {
    let mut rest = length + 1;
    while rest >= 0x80 {
        buf.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    buf.put_u8(rest as u8);
}

pub fn put_string<B: ByteBufMut>(buf: &mut B, text: Option<&str>) {
    let Some(text) = text else { return buf.put_u8(0) };
    put_length(buf, text.len());
    buf.put_slice(text.as_bytes());
}

/// Skips the tagged fields that end a struct, and returns `read`. These versions define no tags.
pub fn end<B: ByteBuf, T>(buf: &mut B, read: T) -> Result<T> {
    for _ in 0..varint(buf)? {
        let _tag = varint(buf)?;
        let size = varint(buf)?;
        buf.try_get_bytes(usize::try_from(size)?)?;
    }
    Ok(read)
}

pub fn array<B: ByteBuf, T>(buf: &mut B, element: impl Fn(&mut B) -> Result<T>) -> Result<Vec<T>> {
    array_or_null(buf, element)?.context("the array is null")
}

pub fn array_or_null<B: ByteBuf, T>(
    buf: &mut B,
    element: impl Fn(&mut B) -> Result<T>,
) -> Result<Option<Vec<T>>> {
    let Some(length) = varint(buf)?.checked_sub(1) else { return Ok(None) };
    // No element is shorter than a byte.
    let mut elements = Vec::with_capacity(usize::try_from(length)?.min(buf.remaining()));
    for _ in 0..length {
        elements.push(element(buf)?);
    }
    Ok(Some(elements))
}

pub fn string<B: ByteBuf>(buf: &mut B) -> Result<StrBytes> {
    string_or_null(buf)?.context("the string is null")
}

pub fn string_or_null<B: ByteBuf>(buf: &mut B) -> Result<Option<StrBytes>> {
    let Some(length) = varint(buf)?.checked_sub(1) else { return Ok(None) };
    Ok(Some(StrBytes::from_utf8(buf.try_get_bytes(usize::try_from(length)?)?)?))
}

fn varint<B: ByteBuf>(buf: &mut B) -> Result<u32> {
    let mut value = 0;
    for shift in (0..u32::BITS).step_by(7) {
        let byte = buf.try_get_u8()?;
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    bail!("a varint is longer than 5 bytes")
}
