//! Reads the files of a log for its recovery. They bypass the page cache, so the kernel does not read ahead; a second
//! thread does.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use chronik_logic_data::simulated_bug;
use chronik_logic_data::wal::format::BLOCK;
use chronik_logic_data::wal::headers::HeaderBackups;
use chronik_logic_data::wal::recovery::{Media, Unreadable};

use super::buffer::AlignedBuf;
use super::files::{list, open_for_reading, read_aligned, read_blocks};
use super::header_backups;

/// Files are read in parts of this size.
const PART_BYTES: u64 = 4 << 20;

/// The WAL directory, opened for recovery.
pub struct DirMedia {
    files: Vec<WalFile>,
    backups: HeaderBackups,
    ahead: ReadAhead,
    /// The last read error in each file, by slot, with its place.
    pub errors: BTreeMap<u32, (u64, io::Error)>,
}

#[derive(Clone)]
struct WalFile {
    slot: u32,
    len: u64,
    file: Arc<File>,
}

impl DirMedia {
    pub fn open(dir: &Path) -> io::Result<DirMedia> {
        let mut files = Vec::new();
        for (slot, len) in list(dir)? {
            files.push(WalFile { slot, len, file: Arc::new(open_for_reading(dir, slot)?) });
        }
        let backups = header_backups::read(dir)?;
        Ok(DirMedia { files, backups, ahead: ReadAhead::default(), errors: BTreeMap::new() })
    }
}

impl Media for DirMedia {
    fn files(&mut self) -> Vec<(u32, u64)> {
        self.files.iter().map(|file| (file.slot, file.len)).collect()
    }

    fn header_backups(&mut self) -> HeaderBackups {
        simulated_bug!(LostWalFileUnnoticed => return HeaderBackups::new());
        self.backups.clone()
    }

    fn read(&mut self, slot: u32, at: u64, buf: &mut [u8]) -> Result<(), Unreadable> {
        let wal_file = self.files.iter().find(|file| file.slot == slot).ok_or(Unreadable)?;
        // Single blocks are the headers of all files, most of which are not replayed.
        let reads_ahead = buf.len() > BLOCK && wal_file.len > PART_BYTES;
        if reads_ahead && self.ahead.read(wal_file, at, buf).is_ok() {
            return Ok(());
        }

        // Also after an error, since the bad block of a part need not be among these.
        match read_aligned(&wal_file.file, at, buf.len()) {
            Ok((bytes, lead)) => {
                buf.copy_from_slice(&bytes.as_ref()[lead..lead + buf.len()]);
                Ok(())
            }
            Err(e) => {
                self.errors.insert(slot, (at, e));
                Err(Unreadable)
            }
        }
    }
}

/// The part of a file that is being replayed, and the one after it.
#[derive(Default)]
struct ReadAhead {
    current: Option<Part>,
    next: Option<JoinHandle<Part>>,
}

struct Part {
    slot: u32,
    start: u64,
    /// `None` if it could not be read.
    bytes: Option<AlignedBuf>,
}

impl Part {
    fn read(wal_file: &WalFile, start: u64, reused: Option<AlignedBuf>) -> Part {
        let mut bytes = reused.unwrap_or_else(|| AlignedBuf::zeroed(PART_BYTES as usize));
        let is_read = read_blocks(&wal_file.file, start, &mut bytes).is_ok();
        Part { slot: wal_file.slot, start, bytes: is_read.then_some(bytes) }
    }
}

impl ReadAhead {
    fn read(&mut self, file: &WalFile, mut at: u64, mut buf: &mut [u8]) -> Result<(), Unreadable> {
        while !buf.is_empty() {
            let part = self.part(file, at - at % PART_BYTES).bytes.as_ref().ok_or(Unreadable)?;
            let available = &part.as_ref()[(at % PART_BYTES) as usize..];
            let len = available.len().min(buf.len());
            buf[..len].copy_from_slice(&available[..len]);
            buf = &mut buf[len..];
            at += len as u64;
        }
        Ok(())
    }

    /// Returns the part at `start`. If that is a new one, begins to read the one after it.
    fn part(&mut self, file: &WalFile, start: u64) -> &Part {
        let is_wanted = |part: &Part| (part.slot, part.start) == (file.slot, start);
        let mut spare = self.current.take_if(|part| !is_wanted(part)).and_then(|part| part.bytes);

        self.current.get_or_insert_with(|| {
            let read_ahead = self.next.take().and_then(|thread| thread.join().ok()).filter(is_wanted);
            let part = read_ahead.unwrap_or_else(|| Part::read(file, start, spare.take()));
            if start + PART_BYTES < file.len {
                let file = file.clone();
                let thread = std::thread::Builder::new().name("wal-read-ahead".into());
                // Without a thread, that part is read when it is needed.
                self.next = thread.spawn(move || Part::read(&file, start + PART_BYTES, spare)).ok();
            }
            part
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::files::path_of;
    use super::*;

    #[test]
    fn reads_in_any_order_return_the_file_and_zeros_after_it() {
        const MIB: usize = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let contents = [0, 1].map(|slot| {
            let mut content = (slot..251).collect::<Vec<u8>>().repeat(40_000);
            std::fs::write(path_of(dir.path(), slot.into()), &content).unwrap();
            content.resize(20 * MIB, 0);
            content
        });

        let mut media = DirMedia::open(dir.path()).unwrap();
        let forward = (0..14).map(|step| (0, step * MIB + 100, MIB));
        let jumps = [(0, 0, MIB), (1, 4 * MIB, MIB), (0, 4 * MIB, MIB), (1, 7, 13 * MIB), (1, 5, 9)];
        for (slot, at, len) in forward.chain(jumps) {
            let mut read = vec![255; len];
            media.read(slot, at as u64, &mut read).unwrap();
            assert!(read == contents[slot as usize][at..at + len], "{slot} {at}");
        }
    }
}
