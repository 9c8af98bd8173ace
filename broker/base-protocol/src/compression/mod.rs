//! Compression and decompression of record batches. The decompressed size is limited, so that a small batch from a
//! hostile peer cannot exhaust the memory.

mod stream;

use std::io::{self, Read, Write};

use bytes::Bytes;
pub(crate) use stream::decompressor;

/// The maximum decompressed size of a batch, in bytes.
pub const DECOMPRESSED_BYTES_MAX: u64 = 256 << 20;

/// Kafka's Java client writes snappy blocks after this header (xerial's format); librdkafka and others write a single
/// raw block.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;
const XERIAL_BLOCK_BYTES: usize = 32 << 10;

/// Kafka's compression codecs, with their numbers in a batch's attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Codec {
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

impl Codec {
    /// The codec in a batch's attributes.
    ///
    /// # Errors
    /// `InvalidData` if the codec does not exist.
    pub fn of(attributes: i16) -> io::Result<Codec> {
        match attributes & CODEC_BITS {
            0 => Ok(Codec::None),
            1 => Ok(Codec::Gzip),
            2 => Ok(Codec::Snappy),
            3 => Ok(Codec::Lz4),
            4 => Ok(Codec::Zstd),
            other => Err(invalid(format!("unknown compression {other}"))),
        }
    }

    /// Compresses a batch's records with the codec's default level.
    ///
    /// # Errors
    /// When compressing fails.
    pub fn compress(self, records: &[u8]) -> io::Result<Vec<u8>> {
        self.compress_at(self.default_level(), records)
    }

    /// The level that Kafka uses by default; 0 for codecs without levels.
    fn default_level(self) -> i32 {
        match self {
            Codec::Gzip => -1,
            Codec::Lz4 => 9,
            Codec::Zstd => 3,
            Codec::None | Codec::Snappy => 0,
        }
    }

    /// Compresses a batch's records in the formats that Kafka's clients use: xerial framing for snappy, and the
    /// standard framing for the others. `level` is the one of Kafka's `compression.*.level`.
    ///
    /// # Errors
    /// When compressing fails.
    pub fn compress_at(self, level: i32, records: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Codec::None => Ok(records.to_vec()),
            Codec::Gzip => compress_gzip(records, level),
            Codec::Snappy => compress_snappy(records),
            Codec::Lz4 => compress_lz4(records, level),
            // The size is known, so that high levels need no more memory than the records.
            Codec::Zstd => zstd::bulk::compress(records, level),
        }
    }
}

/// A negative level stands for the default one.
fn compress_gzip(records: &[u8], level: i32) -> io::Result<Vec<u8>> {
    let level = u32::try_from(level).map_or_else(|_| Default::default(), flate2::Compression::new);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), level);
    gzip.write_all(records)?;
    gzip.finish()
}

/// Xerial framing: the magic bytes and two version numbers, then blocks with their lengths.
fn compress_snappy(records: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = [XERIAL_MAGIC, &1u32.to_be_bytes(), &1u32.to_be_bytes()].concat();
    for block in records.chunks(XERIAL_BLOCK_BYTES) {
        let block = snap::raw::Encoder::new().compress_vec(block).map_err(io::Error::other)?;
        out.extend_from_slice(&(block.len() as u32).to_be_bytes());
        out.extend_from_slice(&block);
    }
    Ok(out)
}

fn compress_lz4(records: &[u8], level: i32) -> io::Result<Vec<u8>> {
    // As in Kafka, the default level stands for the fast mode, and all others for the high compression.
    let level = if level == Codec::Lz4.default_level() { 0 } else { level.unsigned_abs() };
    let mut lz4 = lz4::EncoderBuilder::new()
        .level(level)
        .block_size(lz4::BlockSize::Max64KB)
        // Kafka's Java client reads no linked blocks.
        .block_mode(lz4::BlockMode::Independent)
        .block_checksum(lz4::liblz4::BlockChecksum::NoBlockChecksum)
        .checksum(lz4::ContentChecksum::NoChecksum)
        .build(Vec::new())?;

    lz4.write_all(records)?;
    let (packed, finished) = lz4.finish();
    finished.map(|()| packed)
}

/// Decompresses the records of a batch with the codec in the batch's attributes.
///
/// # Errors
/// As for [`decompress_up_to`] with [`DECOMPRESSED_BYTES_MAX`].
pub fn decompress(attributes: i16, data: &Bytes) -> io::Result<Bytes> {
    decompress_up_to(DECOMPRESSED_BYTES_MAX, attributes, data)
}

/// Like [`decompress`], with a limit of `max` bytes.
///
/// # Errors
/// `InvalidData` for an unknown codec or invalid input, `FileTooLarge` if there are more than `max` bytes.
pub fn decompress_up_to(max: u64, attributes: i16, data: &Bytes) -> io::Result<Bytes> {
    if Codec::of(attributes)? == Codec::None {
        return Ok(data.clone());
    }
    let mut out = Vec::new();
    decompressor(max, attributes, data)?.read_to_end(&mut out)?;
    Ok(out.into())
}

/// Returns the same batch without compression, for readers that only support uncompressed batches. Its checksum is
/// not updated.
///
/// # Errors
/// As for [`decompress`], and `InvalidData` if `batch` is not a complete v2 batch.
pub fn decompress_batch(batch: &Bytes) -> io::Result<Vec<u8>> {
    let truncated = || invalid("truncated batch");
    let head = batch.get(..HEADER_LEN).ok_or_else(truncated)?;
    if head[MAGIC_AT] != 2 {
        return Err(invalid(format!("unsupported batch magic {}", head[MAGIC_AT].cast_signed())));
    }
    let length = i32::from_be_bytes([0, 1, 2, 3].map(|n| head[LENGTH_AT + n]));
    let end = usize::try_from(length).map_err(|_| truncated())?.saturating_add(LENGTH_FIELD_END);
    if batch.len() < end || end < HEADER_LEN {
        return Err(truncated());
    }
    let attributes = i16::from_be_bytes([head[ATTRIBUTES_AT], head[ATTRIBUTES_AT + 1]]);
    let records = decompress(attributes, &batch.slice(HEADER_LEN..end))?;
    let mut out = Vec::with_capacity(HEADER_LEN + records.len());
    out.extend_from_slice(head);
    out.extend_from_slice(&records);
    let length = (out.len() - LENGTH_FIELD_END) as i32;
    out[LENGTH_AT..LENGTH_FIELD_END].copy_from_slice(&length.to_be_bytes());
    let attributes = attributes & !CODEC_BITS;
    out[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
    Ok(out)
}

// The layout of a batch. `record_batch` uses this module, so it cannot be taken from there.
const HEADER_LEN: usize = 61;
const CODEC_BITS: i16 = 0x7;
const LENGTH_AT: usize = 8;
const MAGIC_AT: usize = 16;
const ATTRIBUTES_AT: usize = 21;
/// The length field counts the bytes after itself.
const LENGTH_FIELD_END: usize = LENGTH_AT + 4;

fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record_batch::BatchBuilder;

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(text).unwrap();
        gzip.finish().unwrap()
    }

    fn text() -> Vec<u8> {
        (0..20_000u32).flat_map(|n| (n / 7).to_string().into_bytes()).collect()
    }

    /// The text compressed by each codec; for snappy as a raw block and in xerial's format.
    fn packed() -> Vec<(i16, Vec<u8>)> {
        let text = text();
        // With linked blocks and checksums, unlike Kafka's.
        let mut lz4 = lz4::EncoderBuilder::new().build(Vec::new()).unwrap();
        lz4.write_all(&text).unwrap();
        let mut xerial = [XERIAL_MAGIC, &1u32.to_be_bytes(), &1u32.to_be_bytes()].concat();
        for block in text.chunks(30_000) {
            let block = snap::raw::Encoder::new().compress_vec(block).unwrap();
            xerial.extend_from_slice(&(block.len() as u32).to_be_bytes());
            xerial.extend_from_slice(&block);
        }
        vec![
            (0, text.clone()),
            (1, gzip(&text)),
            (2, snap::raw::Encoder::new().compress_vec(&text).unwrap()),
            (2, xerial),
            (3, lz4.finish().0),
            (4, zstd::encode_all(text.as_slice(), 1).unwrap()),
        ]
    }

    #[test]
    fn every_codec_can_be_decompressed() {
        for (codec, packed) in packed() {
            assert_eq!(decompress(codec, &packed.into()).unwrap(), text(), "codec {codec}");
        }
    }

    #[test]
    fn compressed_data_can_be_decompressed() {
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let packed = codec.compress(&text()).unwrap();
            assert_eq!(Codec::of(0x30 | codec as i16).unwrap(), codec);
            assert_eq!(decompress(codec as i16, &packed.into()).unwrap(), text(), "{codec:?}");
        }
        assert!(Codec::of(5).is_err());
    }

    #[test]
    fn every_level_of_kafka_is_written_and_higher_ones_take_less_space() {
        let text = text()[..20_000].to_vec();
        for (codec, levels, low, high) in [
            (Codec::Gzip, -1..=9, 1, 9),
            // 9 is the fast mode.
            (Codec::Lz4, 1..=17, 9, 12),
            (Codec::Zstd, -5..=22, -5, 19),
        ] {
            let size = |level| codec.compress_at(level, &text).unwrap().len();
            assert!(size(high) < size(low), "{codec:?}");
            assert_eq!(
                codec.compress_at(codec.default_level(), &text).unwrap(),
                codec.compress(&text).unwrap()
            );
            for level in levels.filter(|level| (codec, *level) != (Codec::Gzip, 0)) {
                let packed = codec.compress_at(level, &text).unwrap().into();
                assert_eq!(decompress(codec as i16, &packed).unwrap(), text, "{codec:?} {level}");
            }
        }
        // The lowest level that Kafka has.
        let packed = Codec::Zstd.compress_at(-131_072, &text).unwrap().into();
        assert_eq!(decompress(Codec::Zstd as i16, &packed).unwrap(), text);
    }

    /// Bit 5 of the first byte after the magic number: blocks are independent.
    #[test]
    fn javas_client_can_read_lz4() {
        let packed = Codec::Lz4.compress(&text()).unwrap();
        assert_eq!((&packed[..4], packed[4] & 0x20), (&[0x04, 0x22, 0x4d, 0x18][..], 0x20));
    }

    #[test]
    fn truncated_data_and_unknown_codecs_are_errors() {
        for (codec, packed) in packed().into_iter().filter(|(codec, _)| *codec != 0) {
            for length in [40, packed.len() - 8, packed.len() - 1] {
                let cut = Bytes::copy_from_slice(&packed[..length]);
                assert!(decompress(codec, &cut).is_err(), "codec {codec}, {length} bytes");
            }
        }
        assert!(decompress(5, &Bytes::from_static(b"x")).is_err());
    }

    #[test]
    fn a_decompressed_batch_equals_the_uncompressed_one() {
        let plain = BatchBuilder::new().record(5, Some(b"k"), Some(&[b'v'; 500])).build();
        for (codec, pack) in
            [(1u8, gzip as fn(&[u8]) -> Vec<u8>), (4, |text| zstd::encode_all(text, 1).unwrap())]
        {
            let mut packed = plain[..HEADER_LEN].to_vec();
            packed.extend_from_slice(&pack(&plain[HEADER_LEN..]));
            let length = (packed.len() - LENGTH_FIELD_END) as i32;
            packed[LENGTH_AT..LENGTH_FIELD_END].copy_from_slice(&length.to_be_bytes());
            packed[ATTRIBUTES_AT + 1] = codec;
            let packed = Bytes::from(packed);
            assert_eq!(decompress_batch(&packed).unwrap(), plain, "codec {codec}");
            for cut in 0..packed.len() {
                assert!(decompress_batch(&packed.slice(..cut)).is_err(), "codec {codec} cut at {cut}");
            }
        }
        let mut old = plain.to_vec();
        old[MAGIC_AT] = 1;
        assert!(decompress_batch(&old.into()).is_err());
        let mut negative = plain.to_vec();
        negative[LENGTH_AT] = 0xff;
        assert!(decompress_batch(&negative.into()).is_err());
    }

    #[test]
    fn the_decompressed_size_is_limited() {
        let zeros = io::repeat(0).take(DECOMPRESSED_BYTES_MAX + 10);
        let bomb = zstd::encode_all(zeros, 1).unwrap();
        let too_large = |result: io::Result<Bytes>| result.unwrap_err().kind() == io::ErrorKind::FileTooLarge;
        assert!(too_large(decompress(4, &bomb.into())));
        // Five bytes that claim 4 GiB.
        assert!(too_large(decompress(2, &Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x0f]))));
        for (codec, packed) in packed().into_iter().filter(|(codec, _)| *codec != 0) {
            let (packed, size) = (packed.into(), text().len() as u64);
            assert!(too_large(decompress_up_to(size - 1, codec, &packed)), "codec {codec}");
            assert!(decompress_up_to(size, codec, &packed).is_ok(), "codec {codec}");
        }
    }
}
