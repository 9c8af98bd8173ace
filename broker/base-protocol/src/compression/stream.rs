//! Decompresses as a stream, up to a limit.

use std::io::{self, Read};

use super::{Codec, XERIAL_HEADER_BYTES, XERIAL_MAGIC, invalid};

/// Reads `data`, decompressed with the codec in a batch's attributes. Reading fails with `FileTooLarge` after `max`
/// bytes, and with another error if the data is damaged or incomplete.
///
/// # Errors
/// For an unknown codec, and as reading.
pub fn decompressor(max: u64, attributes: i16, data: &[u8]) -> io::Result<impl Read + '_> {
    let decoder: Box<dyn Read> = match Codec::of(attributes)? {
        Codec::None => Box::new(data),
        Codec::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(data)),
        Codec::Snappy => Box::new(Snappy::new(max, data)?),
        Codec::Lz4 => Box::new(Lz4(Some(lz4::Decoder::new(data)?))),
        Codec::Zstd => Box::new(zstd::stream::read::Decoder::with_buffer(data)?),
    };
    Ok(Limited { decoder, max, total: 0 })
}

struct Limited<'a> {
    decoder: Box<dyn Read + 'a>,
    max: u64,
    total: usize,
}

impl Read for Limited<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.decoder.read(buf)?;
        self.total += count;
        check_size(self.max, self.total)?;
        Ok(count)
    }
}

fn check_size(max: u64, bytes: usize) -> io::Result<()> {
    if bytes as u64 > max {
        let why = format!("the decompressed batch exceeds {max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(())
}

/// The library reads an incomplete frame without an error, and tells only afterwards.
struct Lz4<'a>(Option<lz4::Decoder<&'a [u8]>>);

impl Read for Lz4<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let Some(decoder) = &mut self.0 else { return Ok(0) };
        let count = decoder.read(buf)?;
        if count == 0
            && !buf.is_empty()
            && let Some((_, Err(_))) = self.0.take().map(lz4::Decoder::finish)
        {
            return Err(invalid("truncated lz4 frame"));
        }
        Ok(count)
    }
}

/// A single raw block, or blocks in xerial's format. One of them is in memory at a time.
struct Snappy<'a> {
    max: u64,
    block: io::Cursor<Vec<u8>>,
    /// The following blocks, each after its length.
    rest: &'a [u8],
}

impl<'a> Snappy<'a> {
    fn new(max: u64, data: &'a [u8]) -> io::Result<Snappy<'a>> {
        let mut snappy = Snappy { max, block: io::Cursor::default(), rest: &[] };
        if data.starts_with(XERIAL_MAGIC) {
            snappy.rest =
                data.get(XERIAL_HEADER_BYTES..).ok_or_else(|| invalid("truncated snappy header"))?;
        } else {
            snappy.load(data)?;
        }
        Ok(snappy)
    }

    fn load(&mut self, block: &[u8]) -> io::Result<()> {
        // The decoder allocates the size that the block claims, so that is checked first.
        check_size(self.max, snap::raw::decompress_len(block)?)?;
        self.block = io::Cursor::new(snap::raw::Decoder::new().decompress_vec(block)?);
        Ok(())
    }

    fn load_next(&mut self) -> io::Result<()> {
        let truncated = || invalid("truncated snappy block");
        let (length, after) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        let length = u32::from_be_bytes(*length) as usize;
        let (block, after) = after.split_at_checked(length).ok_or_else(truncated)?;
        self.rest = after;
        self.load(block)
    }
}

impl Read for Snappy<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.block.position() == self.block.get_ref().len() as u64 && !self.rest.is_empty() {
            self.load_next()?;
        }
        self.block.read(buf)
    }
}
