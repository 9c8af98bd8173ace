//! Block-aligned buffers for `O_DIRECT`. Records are copied into them once, and served from them as long as they are in
//! memory.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use chronik_logic_data::wal::format::{BLOCK, GroupBuffer};

/// A buffer of whole blocks.
///
/// ```text
/// len <= capacity;  the first `len` bytes are initialized
/// ```
pub struct AlignedBuf {
    start: NonNull<u8>,
    len: usize,
    capacity: usize,
    /// The total size of all buffers in use. A slice keeps its whole buffer alive.
    charged: Option<Arc<AtomicUsize>>,
}

// SAFETY: the buffer owns its memory alone, like a Vec<u8>.
unsafe impl Send for AlignedBuf {}
// SAFETY: through a shared reference it can only be read.
unsafe impl Sync for AlignedBuf {}

impl AlignedBuf {
    /// A zeroed buffer; `len` is rounded up to whole blocks (at least one).
    pub fn zeroed(len: usize) -> AlignedBuf {
        let mut buf = AlignedBuf::with_capacity(len, None);
        buf.append_zeros(buf.capacity);
        buf
    }

    /// An empty buffer; `capacity` is rounded up to whole blocks (at least one).
    pub fn with_capacity(capacity: usize, charged: Option<Arc<AtomicUsize>>) -> AlignedBuf {
        let capacity = capacity.max(1).div_ceil(BLOCK) * BLOCK;
        let layout = Self::layout(capacity);
        // SAFETY: the layout's size is not zero.
        let Some(start) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        if let Some(charged) = &charged {
            charged.fetch_add(capacity, Ordering::Relaxed);
        }
        AlignedBuf { start, len: 0, capacity, charged }
    }

    /// Counts `len` more bytes as initialized, and returns their start. The caller must write them.
    fn grow(&mut self, len: usize) -> NonNull<u8> {
        assert!(len <= self.capacity - self.len, "a group is larger than its buffer");
        // SAFETY: `self.len` is within the allocation.
        let end = unsafe { self.start.add(self.len) };
        self.len += len;
        end
    }

    fn layout(len: usize) -> Layout {
        match Layout::from_size_align(len, BLOCK) {
            Ok(layout) => layout,
            Err(_) => handle_alloc_error(Layout::new::<[u8; BLOCK]>()),
        }
    }

    /// Converts the buffer into a reference-counted slice, without copying.
    pub fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl GroupBuffer for AlignedBuf {
    fn append(&mut self, bytes: &[u8]) {
        // SAFETY: `grow` has checked the length, and `bytes` cannot be a part of a buffer that is borrowed exclusively.
        unsafe { self.grow(bytes.len()).as_ptr().copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) }
    }

    fn append_zeros(&mut self, len: usize) {
        // SAFETY: `grow` has checked the length.
        unsafe { self.grow(len).write_bytes(0, len) }
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        if let Some(charged) = &self.charged {
            charged.fetch_sub(self.capacity, Ordering::Relaxed);
        }
        // SAFETY: allocated in `with_capacity` with this layout.
        unsafe { dealloc(self.start.as_ptr(), Self::layout(self.capacity)) }
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: valid and initialised for `len` bytes.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl AsMut<[u8]> for AlignedBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: valid and initialised for `len` bytes, and borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_keeps_the_whole_buffer_charged() {
        let charged = Arc::new(AtomicUsize::new(0));
        let mut buf = AlignedBuf::with_capacity(5000, Some(charged.clone()));
        buf.append_zeros(4999);
        buf.append(&[7]);
        buf.append_zeros(3192);
        assert_eq!((buf.as_ref().len(), buf.as_ref().as_ptr() as usize % BLOCK), (8192, 0));
        let all = buf.into_bytes();
        let slice = all.slice(4990..5000);
        drop(all);
        assert_eq!((charged.load(Ordering::Relaxed), slice[9]), (8192, 7));
        drop(slice);
        assert_eq!(charged.load(Ordering::Relaxed), 0);
    }
}
