//! Checks a message against its shape.

use super::shape::{Field, Kind, Message, Struct, Tagged, Versions};
use super::{Cost, Flaw, GuardError, Limits};

/// The minimum memory for decoding, in bytes: the shared ownership of the request's buffer.
const DECODE_BASE: usize = 64;
/// The memory of a `StrBytes` or `Bytes`, in bytes.
const STRING_MEMORY: usize = 32;
/// The memory of a `Vec`, in bytes.
const VEC_MEMORY: usize = 24;
/// A map of unknown tagged fields allocates a whole leaf node for the first entry. Further entries cost their share
/// of leaves, which are at least 5/11 full, and of the nodes above.
const TAG_MAP_FIRST: usize = 416;
const TAG_MAP_ENTRY: usize = 104;

pub(super) type Checked<T = ()> = Result<T, GuardError>;

/// Checks a body.
pub(super) fn check(message: &Message, version: i16, body: &[u8], limits: &Limits) -> Checked<Cost> {
    let mut walk = Walk::new(message, version, body, limits)?;
    walk.structure(message.body, message.name)?;
    Ok(walk.cost())
}

/// The bytes of a header or body, and the current position. `path` is the field that is being read, for error
/// messages.
pub(super) struct Input<'a> {
    bytes: &'a [u8],
    pub(super) at: usize,
}

impl<'a> Input<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Input<'a> {
        Input { bytes, at: 0 }
    }

    fn left(&self) -> usize {
        self.bytes.len() - self.at
    }

    pub(super) fn take(&mut self, count: usize, path: &'static str) -> Checked<&'a [u8]> {
        let rest = self.bytes.get(self.at..).unwrap_or_default();
        let Some(taken) = rest.get(..count) else {
            let flaw = Flaw::Truncated { needs: count, left: rest.len() };
            return Err(GuardError::Malformed { field: path, at: self.at, flaw });
        };
        self.at += count;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self, path: &'static str) -> Checked<[u8; N]> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N, path)?);
        Ok(array)
    }

    pub(super) fn int16(&mut self, path: &'static str) -> Checked<i16> {
        Ok(i16::from_be_bytes(self.array(path)?))
    }

    pub(super) fn int32(&mut self, path: &'static str) -> Checked<i32> {
        Ok(i32::from_be_bytes(self.array(path)?))
    }

    /// An unsigned varint of at most 5 bytes and 32 bits. As in Kafka, trailing zero groups are allowed.
    #[inline(always)]
    pub(super) fn varint(&mut self, path: &'static str) -> Checked<u32> {
        match self.bytes.get(self.at) {
            Some(&byte @ ..0x80) => {
                self.at += 1;
                Ok(byte.into())
            }
            _ => self.long_varint(path),
        }
    }

    fn long_varint(&mut self, path: &'static str) -> Checked<u32> {
        let start = self.at;
        let mut value = 0_u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array(path)?;
            let bits = u32::from(byte & 0x7f);
            if shift == 28 && byte > 0x0f {
                break;
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(GuardError::Malformed { field: path, at: start, flaw: Flaw::VarintTooLong })
    }

    /// The length of a string in versions that are not flexible; `None` for null.
    pub(super) fn length16(&mut self, path: &'static str) -> Checked<Option<usize>> {
        let at = self.at;
        Input::length(self.int16(path)?.into(), at, path)
    }

    /// The length of bytes or an array in versions that are not flexible; `None` for null.
    fn length32(&mut self, path: &'static str) -> Checked<Option<usize>> {
        let at = self.at;
        Input::length(self.int32(path)?, at, path)
    }

    fn length(length: i32, at: usize, path: &'static str) -> Checked<Option<usize>> {
        match usize::try_from(length) {
            Ok(length) => Ok(Some(length)),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(GuardError::Malformed { field: path, at, flaw: Flaw::NegativeLength(length) }),
        }
    }

    /// A length in flexible versions: zero for null, otherwise the length plus one.
    fn compact_length(&mut self, path: &'static str) -> Checked<Option<usize>> {
        Ok((self.varint(path)? as usize).checked_sub(1))
    }

    /// Checks that the remaining input can hold `count` elements of at least `size` bytes each.
    fn check_remaining(&self, count: usize, size: usize, at: usize, path: &'static str) -> Checked {
        let needs = count.saturating_mul(size);
        let left = self.left();
        if needs > left {
            return Err(GuardError::Malformed { field: path, at, flaw: Flaw::Truncated { needs, left } });
        }
        Ok(())
    }

    /// The number of tagged fields that follow.
    #[inline]
    pub(super) fn tagged_count(&mut self, path: &'static str) -> Checked<usize> {
        let at = self.at;
        let count = self.varint(path)? as usize;
        // A tagged field has a tag and a size of at least one byte each.
        self.check_remaining(count, 2, at, path)?;
        Ok(count)
    }
}

/// Reads the fields of a body, and counts the memory that they take when they are decoded.
pub(super) struct Walk<'a> {
    pub input: Input<'a>,
    version: i16,
    flexible: bool,
    elements: usize,
    elements_max: usize,
    decoded_bytes: usize,
    decoded_bytes_max: usize,
}

impl<'a> Walk<'a> {
    #[inline]
    pub(super) fn new(message: &Message, version: i16, body: &'a [u8], limits: &Limits) -> Checked<Walk<'a>> {
        if !message.versions.contain(version) {
            let Versions(first, last) = message.versions;
            return Err(GuardError::UnsupportedVersion { name: message.name, version, first, last });
        }
        Ok(Walk {
            input: Input::new(body),
            version,
            flexible: version >= message.flexible_from,
            elements: 0,
            elements_max: limits.elements_max,
            decoded_bytes: DECODE_BASE,
            decoded_bytes_max: limits.decoded_bytes_max,
        })
    }

    pub(super) fn cost(&self) -> Cost {
        Cost { decoded_bytes: self.decoded_bytes, body_bytes: self.input.at, elements: self.elements }
    }

    /// The recursion is limited by the nesting of the schema, because no shape contains itself.
    fn structure(&mut self, of: &Struct, path: &'static str) -> Checked {
        for field in of.fields {
            if field.versions.contain(self.version) {
                self.field(field)?;
            }
        }
        self.end_of_structure(of.tagged, path)
    }

    /// Reads the tagged fields, in versions that have them.
    #[inline(always)]
    pub(super) fn end_of_structure(&mut self, known: &[Tagged], path: &'static str) -> Checked {
        let count = if self.flexible { self.input.tagged_count(path)? } else { 0 };
        if count > 0 { self.tagged_fields(count, known, path) } else { Ok(()) }
    }

    fn field(&mut self, field: &Field) -> Checked {
        let path = field.path;
        match &field.kind {
            // Only a nullable struct has a marker that says whether it is present.
            Kind::Struct(of) if field.nullable.contain(self.version) => {
                let at = self.input.at;
                let [marker] = self.input.array(path)?;
                match marker.cast_signed() {
                    1 => self.structure(of, path),
                    -1 => Ok(()),
                    // Kafka reads a struct after any marker that is not negative, the decoder only after 1.
                    other => self.malformed(path, at, Flaw::StructMarker(other)),
                }
            }
            kind => {
                let at = self.input.at;
                let present = self.value(kind, path)?;
                if present || field.nullable.contain(self.version) {
                    return Ok(());
                }
                self.malformed(path, at, Flaw::Null)
            }
        }
    }

    /// Reads a value; returns `false` for null.
    fn value(&mut self, kind: &Kind, path: &'static str) -> Checked<bool> {
        match kind {
            Kind::Fixed(size) => {
                self.input.take(*size, path)?;
            }
            Kind::Struct(of) => self.structure(of, path)?,
            Kind::String => return Ok(self.string(path)?.is_some()),
            Kind::Bytes => return Ok(self.bytes(path)?.is_some()),
            Kind::Array(element) => return self.array(element, path),
        }
        Ok(true)
    }

    #[inline(always)]
    pub(super) fn string(&mut self, path: &'static str) -> Checked<Option<&'a str>> {
        let at = self.input.at;
        let Some(length) = self.string_length(path)? else { return Ok(None) };
        match str::from_utf8(self.input.take(length, path)?) {
            Ok(text) => Ok(Some(text)),
            Err(_) => self.malformed(path, at, Flaw::NotUtf8),
        }
    }

    #[inline(always)]
    pub(super) fn bytes(&mut self, path: &'static str) -> Checked<Option<&'a [u8]>> {
        let Some(length) = self.long_length(path)? else { return Ok(None) };
        self.input.take(length, path).map(Some)
    }

    /// The length of an array. Each element takes at least `wire_min` bytes of the body, and `memory` when it is decoded.
    #[inline(always)]
    pub(super) fn array_length(
        &mut self,
        wire_min: usize,
        memory: usize,
        path: &'static str,
    ) -> Checked<Option<usize>> {
        let at = self.input.at;
        let Some(count) = self.long_length(path)? else { return Ok(None) };
        self.input.check_remaining(count, wire_min, at, path)?;
        self.charge(count.saturating_mul(memory), at, path)?;
        self.elements += count;
        if self.elements > self.elements_max {
            return Err(GuardError::TooManyElements { field: path, at, max: self.elements_max });
        }
        Ok(Some(count))
    }

    fn array(&mut self, element: &Kind, path: &'static str) -> Checked<bool> {
        let (wire_min, memory) = match element {
            Kind::Fixed(size) => (*size, *size),
            Kind::String | Kind::Bytes => (1, STRING_MEMORY),
            Kind::Array(_) => (1, VEC_MEMORY),
            Kind::Struct(of) => (1, of.memory),
        };
        let Some(count) = self.array_length(wire_min, memory, path)? else { return Ok(false) };
        if let Kind::Fixed(size) = element {
            self.input.take(count * size, path)?;
            return Ok(true);
        }
        for _ in 0..count {
            let at = self.input.at;
            if !self.value(element, path)? {
                return self.malformed(path, at, Flaw::Null);
            }
        }
        Ok(true)
    }

    fn tagged_fields(&mut self, count: usize, known: &[Tagged], path: &'static str) -> Checked {
        let mut entry_memory = TAG_MAP_FIRST;
        for _ in 0..count {
            let at = self.input.at;
            let tag = self.input.varint(path)?;
            let claimed = self.input.varint(path)? as usize;

            // The decoder keeps unknown tags in a map, which costs memory.
            let Some(tagged) = known.iter().find(|tagged| tagged.tag == tag) else {
                self.charge(entry_memory, at, path)?;
                entry_memory = TAG_MAP_ENTRY;
                self.input.take(claimed, path)?;
                continue;
            };

            let path = tagged.field.path;
            if !tagged.field.versions.contain(self.version) {
                return self.malformed(path, at, Flaw::TagNotInVersion(tag));
            }

            // A size that differs from the field's real one would let two readers disagree on where the next field begins.
            let start = self.input.at;
            self.field(&tagged.field)?;
            let actual = self.input.at - start;
            if actual != claimed {
                return self.malformed(path, at, Flaw::TagSize { claimed, actual });
            }
        }
        Ok(())
    }

    #[inline]
    fn string_length(&mut self, path: &'static str) -> Checked<Option<usize>> {
        if self.flexible { self.input.compact_length(path) } else { self.input.length16(path) }
    }

    #[inline]
    fn long_length(&mut self, path: &'static str) -> Checked<Option<usize>> {
        if self.flexible { self.input.compact_length(path) } else { self.input.length32(path) }
    }

    fn charge(&mut self, bytes: usize, at: usize, path: &'static str) -> Checked {
        self.decoded_bytes = self.decoded_bytes.saturating_add(bytes);
        if self.decoded_bytes > self.decoded_bytes_max {
            return Err(GuardError::TooMuchMemory {
                field: path,
                at,
                decoded_bytes: self.decoded_bytes,
                max: self.decoded_bytes_max,
            });
        }
        Ok(())
    }

    #[cold]
    fn malformed<T>(&self, field: &'static str, at: usize, flaw: Flaw) -> Checked<T> {
        Err(GuardError::Malformed { field, at, flaw })
    }
}
