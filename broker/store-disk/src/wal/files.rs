//! The files of the WAL directory: names, creation, headers, reading.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use chronik_logic_data::flow::estimates::Rate;
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::wal::format::{BLOCK, FileHeader, round_up};

use super::FlushMode;
use super::buffer::AlignedBuf;
use crate::directory::durable::sync_dir;
use crate::directory::filesystem::overwrite_in_place;
use crate::flow::Pacer;

/// The most zeros in one write.
const ZEROS_BYTES: u64 = 1 << 20;

pub fn file_name(slot: u32) -> String {
    format!("{slot:05}.wal")
}

/// The slot number in a file name; `None` for other files.
pub fn slot_of(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(".wal")?;
    (digits.len() == 5).then(|| digits.parse().ok())?
}

/// The existing WAL files: slot and length.
pub fn list(dir: &Path) -> io::Result<Vec<(u32, u64)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if let Some(slot) = entry.file_name().to_str().and_then(slot_of) {
            found.push((slot, entry.metadata()?.len()));
        }
    }
    found.sort_unstable();
    Ok(found)
}

fn open_with(path: &Path, flags: i32, options: &OpenOptions) -> io::Result<File> {
    let open = |flags| options.clone().custom_flags(flags).open(path);
    match open(libc::O_DIRECT | flags) {
        // Some file systems (tmpfs, some network ones) do not support O_DIRECT. Flushes work nevertheless.
        Err(e) if e.raw_os_error() == Some(libc::EINVAL) => open(flags),
        other => other,
    }
}

/// Opens a file for writing groups, without the page cache if the file system supports it.
pub fn open_for_groups(path: &Path, flush: FlushMode) -> io::Result<File> {
    let flags = if flush == FlushMode::Dsync { libc::O_DSYNC } else { 0 };
    open_with(path, flags, OpenOptions::new().read(true).write(true))
}

/// Opens any file for reading, without the page cache if the file system supports it.
pub fn open_uncached(path: &Path) -> io::Result<File> {
    open_with(path, 0, OpenOptions::new().read(true))
}

/// Whether the file was opened to bypass the page cache.
pub fn is_uncached(file: &File) -> bool {
    rustix::fs::fcntl_getfl(file).is_ok_and(|flags| flags.contains(rustix::fs::OFlags::DIRECT))
}

/// Gives a file's dirty pages to the device, and waits for them. Unlike a flush, this makes nothing durable. A later flush does not
/// report its errors again.
pub fn write_back(file: &File) -> io::Result<()> {
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointer, and the descriptor is open.
    #[allow(unsafe_code)]
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    match (result != 0).then(io::Error::last_os_error) {
        // A sandbox may lack the call. The flush then writes the pages.
        Some(e) if !matches!(e.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => Err(e),
        _ => Ok(()),
    }
}

/// Opens a WAL file for reading, without the page cache if the file system supports it.
pub fn open_for_reading(dir: &Path, slot: u32) -> io::Result<File> {
    open_uncached(&path_of(dir, slot))
}

/// Creates a file filled with zeros, durably. Since its blocks are allocated and initialized, later writes change no file
/// system metadata, which makes their flushes fast. After an error, the file is removed.
pub fn create_zeroed(
    dir: &Path,
    name: &str,
    file_bytes: u64,
    pacer: &Pacer,
    pressure: &dyn Fn() -> Pressure,
) -> io::Result<()> {
    let path = dir.join(name);
    let file = OpenOptions::new().write(true).create_new(true).open(&path)?;
    let filled = overwrite_in_place(&file).and_then(|()| fill_with_zeros(&path, file_bytes, pacer, pressure));
    let result = filled.and_then(|()| sync_dir(dir));
    if result.is_err() {
        let _ = std::fs::remove_file(&path);
    }
    result
}

/// Makes a file longer, durably, with zeros. After an error, it has its former length.
pub fn extend(path: &Path, file_bytes: u64, pacer: &Pacer) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let len = file.metadata()?.len();
    // Full pressure, since the log waits for this file.
    let result = fill_with_zeros(path, file_bytes, pacer, &|| Pressure::FULL);
    if result.is_err() {
        let _ = file.set_len(len);
    }
    result
}

/// Appends zeros up to `to`, which must be whole blocks. They bypass the page cache, where they would cost time and
/// displace records.
fn fill_with_zeros(path: &Path, to: u64, pacer: &Pacer, pressure: &dyn Fn() -> Pressure) -> io::Result<()> {
    let file = open_for_groups(path, FlushMode::Fdatasync)?;
    let zeros = AlignedBuf::zeroed(ZEROS_BYTES.min(to) as usize);
    let mut rate = Rate::default();

    let mut filled = file.metadata()?.len() / BLOCK as u64 * BLOCK as u64;
    while filled < to {
        let started = Instant::now();
        let piece_end = to.min(filled + round_up(pacer.piece_bytes(&rate, pressure())) as u64);
        for at in (filled..piece_end).step_by(ZEROS_BYTES as usize) {
            file.write_all_at(&zeros.as_ref()[..ZEROS_BYTES.min(piece_end - at) as usize], at)?;
        }
        file.sync_data()?;

        rate.add(piece_end - filled, started.elapsed());
        filled = piece_end;
        if filled < to {
            pacer.rest(started, pressure());
        }
    }
    Ok(())
}

/// Writes both copies of a file's header and makes them durable.
pub fn write_header(file: &File, header: &FileHeader) -> io::Result<()> {
    let mut buf = AlignedBuf::zeroed(2 * BLOCK);
    let block = header.encode();
    buf.as_mut()[..BLOCK].copy_from_slice(&block);
    buf.as_mut()[BLOCK..].copy_from_slice(&block);
    file.write_all_at(buf.as_ref(), 0)?;
    file.sync_data()
}

/// Reads `len` bytes at `at` into a block-aligned buffer, as `O_DIRECT` requires. Bytes after the end of the file are zero.
/// Returns the buffer, and the index of the first requested byte in it.
pub fn read_aligned(file: &File, at: u64, len: usize) -> io::Result<(AlignedBuf, usize)> {
    let lead = (at % BLOCK as u64) as usize;
    let mut buf = AlignedBuf::zeroed(lead + len);
    read_blocks(file, at - lead as u64, &mut buf)?;
    Ok((buf, lead))
}

/// Fills `buf` from the block at `start` on. Bytes after the end of the file are zero.
pub(super) fn read_blocks(file: &File, start: u64, buf: &mut AlignedBuf) -> io::Result<()> {
    let mut filled = 0;
    while filled < buf.as_ref().len() {
        match file.read_at(&mut buf.as_mut()[filled..], start + filled as u64) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
        if !filled.is_multiple_of(BLOCK) {
            break; // The end of a file whose size is not a multiple of the block size.
        }
    }
    buf.as_mut()[filled..].fill(0);
    Ok(())
}

/// The path of a WAL file.
pub fn path_of(dir: &Path, slot: u32) -> PathBuf {
    dir.join(file_name(slot))
}
