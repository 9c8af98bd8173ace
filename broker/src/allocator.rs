//! The program's allocator, and how much freed memory it may keep.
//!
//! mimalloc keeps freed memory in two ways, which save page faults. With many threads, each can double a broker's
//! memory, so both end while memory is short:
//!
//! - It returns unused pages to the kernel only after a delay.
//! - Each thread has its own pages for each size of block, which stay resident however few of their blocks are in use.
//!
//! Memory that is never touched must take no space, so a broker has transparent huge pages only where it asks for them.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long, c_ulong};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mimalloc::MiMalloc;

use crate::allocated;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;
/// Blocks above this size get their own page. None does, unless the process uses much of its memory limit.
static OWN_PAGE_ABOVE: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Every block has this alignment. Asking for it would take twice as long.
const BLOCK_ALIGNMENT: usize = size_of::<usize>();
/// mimalloc puts blocks up to this size into pages of 64 KiB, and larger ones into pages of 512 KiB or 4 MiB.
const SMALL_BLOCK_BYTES: usize = 10 << 10;
/// A block of this size has a page of its own, which is released with it.
const OWN_PAGE_BYTES: usize = (512 << 10) + 1;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Above this share of the memory limit, freed memory is returned at once.
const SHORT_ABOVE_PERCENT: u64 = 40;
/// Below this share, it is kept again.
const AMPLE_BELOW_PERCENT: u64 = 30;

/// `mi_option_purge_delay`, in milliseconds. The numbers of options are part of mimalloc's binary interface.
const PURGE_DELAY: c_int = 15;
/// With mimalloc's default of one second, a quarter of the pages that a backlog is read into have to be faulted in again.
const USUAL_PURGE_DELAY_MS: c_long = 10_000;

/// `PR_THP_DISABLE_EXCEPT_ADVISED`, which Linux has from 6.18 on.
const THP_DISABLE_EXCEPT_ADVISED: c_ulong = 1 << 1;
const THP_SETTING: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

// SAFETY: these are the signatures in `mimalloc.h` and `unistd.h`. The functions take no pointers. Other threads may still see the old
// value of an option, which only changes when they return memory.
unsafe extern "C" {
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
    safe fn mi_option_set_default(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
    safe fn mi_malloc(size: usize) -> *mut u8;
    safe fn mi_malloc_aligned(size: usize, alignment: usize) -> *mut u8;
    safe fn getpagesize() -> c_int;
}

/// mimalloc, except that a block of medium size gets its own page while memory is short. The rest of that page is never
/// touched, so it takes no memory.
struct Allocator;

#[inline(always)]
fn needs_own_page(size: usize) -> bool {
    size > SMALL_BLOCK_BYTES && size < OWN_PAGE_BYTES && size > OWN_PAGE_ABOVE.load(Ordering::Relaxed)
}

/// A block with its own page takes whole pages of the kernel. Where those have 16 or 64 KiB, as on some arm64 systems, that would
/// multiply the memory of the smaller blocks.
fn own_page_above(kernel_page_bytes: usize) -> usize {
    SMALL_BLOCK_BYTES.max(kernel_page_bytes * 5 / 2)
}

// SAFETY: every block comes from mimalloc, and is at least as large as requested. mimalloc finds a block's size by its
// address, so the layouts that it gets later may be smaller.
unsafe impl GlobalAlloc for Allocator {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        allocated::add(size);
        let size = if needs_own_page(size) { OWN_PAGE_BYTES } else { size };
        if layout.align() <= BLOCK_ALIGNMENT {
            mi_malloc(size)
        } else {
            mi_malloc_aligned(size, layout.align())
        }
    }

    #[inline(always)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline(always)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        allocated::add(layout.size());
        if !needs_own_page(layout.size()) {
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }
        let block = mi_malloc_aligned(OWN_PAGE_BYTES, layout.align());
        if !block.is_null() {
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    #[inline(always)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        allocated::add(new_size);
        if !needs_own_page(new_size) {
            return unsafe { MiMalloc.realloc(block, layout, new_size) };
        }
        let moved = mi_malloc_aligned(OWN_PAGE_BYTES, layout.align());
        if !moved.is_null() {
            unsafe { moved.copy_from_nonoverlapping(block, layout.size().min(new_size)) };
            unsafe { MiMalloc.dealloc(block, layout) };
        }
        moved
    }
}

/// Where transparent huge pages are set to `always`, touching one byte can take 2 MiB. This leaves them to the buffers of direct
/// writes, or turns them off if the kernel cannot do that.
pub fn limit_huge_pages() {
    let [disable, except_advised, unused]: [c_ulong; 3] = [1, THP_DISABLE_EXCEPT_ADVISED, 0];
    // SAFETY: this option takes no pointers.
    if unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, disable, except_advised, unused, unused) } == 0 {
        return;
    }

    // mimalloc's feature `no_thp` may have turned them off, so they may have to be turned on again.
    let are_on_request = std::fs::read_to_string(THP_SETTING).is_ok_and(|modes| modes.contains("[madvise]"));
    if let Err(e) = rustix::thread::disable_transparent_huge_pages(!are_on_request) {
        tracing::warn!("cannot limit transparent huge pages, so the broker may need more memory: {e}");
    }
}

/// Lets the allocator keep freed memory for reuse, unless `MIMALLOC_PURGE_DELAY` sets another delay.
pub fn keep_freed_memory() {
    mi_option_set_default(PURGE_DELAY, USUAL_PURGE_DELAY_MS);
}

/// Starts a thread that makes the allocator return freed memory at once while the process uses much of `limit_bytes`.
pub fn watch(limit_bytes: u64) -> io::Result<()> {
    let usual_delay_ms = mi_option_get(PURGE_DELAY);
    let own_page_above = own_page_above(getpagesize() as usize);
    let watch = move || {
        let mut is_short = false;
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            let Some(percent) = anonymous_bytes().and_then(|used| (100 * used).checked_div(limit_bytes))
            else {
                continue;
            };

            if !is_short && percent >= SHORT_ABOVE_PERCENT {
                // In this order: without a delay, mimalloc assumes that nothing is left to return.
                mi_collect(true);
                mi_option_set(PURGE_DELAY, 0);
                OWN_PAGE_ABOVE.store(own_page_above, Ordering::Relaxed);
                is_short = true;
            } else if is_short && percent < AMPLE_BELOW_PERCENT {
                mi_option_set(PURGE_DELAY, usual_delay_ms);
                OWN_PAGE_ABOVE.store(usize::MAX, Ordering::Relaxed);
                is_short = false;
            }
        }
    };
    std::thread::Builder::new().name("allocator".to_string()).spawn(watch).map(drop)
}

/// The resident memory of this process that the kernel cannot take back.
fn anonymous_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"))?;
    Some(kib.trim().parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_with_its_own_page_wastes_little_whatever_the_size_of_the_kernels_pages() {
        for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
            for size in (own_page_above(page_bytes) + 1..OWN_PAGE_BYTES).step_by(512) {
                assert!(size.next_multiple_of(page_bytes) <= size * 7 / 5, "{size} in pages of {page_bytes}");
            }
        }
    }
}
