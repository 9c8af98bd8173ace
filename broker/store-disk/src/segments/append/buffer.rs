//! The buffers from which segments are written directly. They are huge pages where the kernel has some.
//!
//! A device gets a write as a list of contiguous pieces of memory, and a virtual disk may take longer for a piece of 4 KiB than for
//! its bytes.
#![allow(unsafe_code)]

use std::sync::{LazyLock, Mutex};

use chronik_base_threads::lock;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous};

use crate::wal::buffer::AlignedBuf;

const HUGE_PAGE_BYTES: usize = 2 << 20;
/// A page takes memory from its first use on, and is never returned to the kernel.
const HUGE_PAGES: usize = 8;

static FREE_PAGES: LazyLock<Mutex<Vec<&'static mut [u8]>>> =
    LazyLock::new(|| Mutex::new(map_huge_pages().unwrap_or_default()));

/// Lends a buffer of whole, aligned blocks for a write of so many `bytes`. It may be smaller than that, and may contain the bytes of
/// earlier writes.
pub(super) fn with_buffer<T>(bytes: usize, write: impl FnOnce(&mut [u8]) -> T) -> T {
    let Some(page) = lock(&FREE_PAGES).pop() else {
        return write(AlignedBuf::zeroed(bytes.min(HUGE_PAGE_BYTES)).as_mut());
    };
    let result = write(page);
    lock(&FREE_PAGES).push(page);
    result
}

fn map_huge_pages() -> rustix::io::Result<Vec<&'static mut [u8]>> {
    // One more, because older kernels do not align a mapping.
    let len = (HUGE_PAGES + 1) * HUGE_PAGE_BYTES;
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the mapping is new, is filled with zeros, and is never removed. The advice does not change its content.
    let memory = unsafe {
        let start = mmap_anonymous(std::ptr::null_mut(), len, access, MapFlags::PRIVATE)?;
        // A kernel without huge pages refuses this, and gives small ones.
        let _ = madvise(start, len, Advice::LinuxHugepage);
        std::slice::from_raw_parts_mut(start.cast::<u8>(), len)
    };

    let aligned_from = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
    Ok(memory[aligned_from..].chunks_mut(HUGE_PAGE_BYTES).take(HUGE_PAGES).collect())
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::wal::format::BLOCK;

    use super::*;

    #[test]
    fn each_page_can_be_one_huge_page() {
        let pages = map_huge_pages().unwrap();
        assert_eq!(pages.len(), HUGE_PAGES);
        for page in pages {
            assert_eq!((page.as_ptr().addr() % HUGE_PAGE_BYTES, page.len()), (0, HUGE_PAGE_BYTES));
        }
    }

    #[test]
    fn more_writes_than_pages_have_buffers_of_their_own() {
        fn nest(writes: u8) {
            with_buffer(5_000, |buffer| {
                assert_eq!((buffer.as_ptr().addr() % BLOCK, buffer.len() % BLOCK), (0, 0));
                buffer[..5_000].fill(writes);
                if writes > 1 {
                    nest(writes - 1);
                }
                assert!(buffer[..5_000] == [writes; 5_000]);
            });
        }
        nest(HUGE_PAGES as u8 + 2);
    }
}
