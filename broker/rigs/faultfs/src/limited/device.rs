//! The file behind a limited disk's loop device: a FUSE file system with that one file, whose replies wait for the [`Queue`].

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, MountOption, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyWrite, WriteFlags,
};
use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, memfd_create};

use super::queue::{Queue, Request};
use crate::mount::file_attr;
use crate::state::{Attr, ROOT};

pub(super) const FILE_NAME: &str = "device";
const FILE: INodeNo = INodeNo(ROOT + 1);
/// Only what is written takes memory.
const DEVICE_BYTES: u64 = 32 << 30;
/// The attributes never change.
const CACHE_TIME: Duration = Duration::from_secs(86_400);

/// A reply, and when it is due.
type Delayed = (Instant, Box<dyn FnOnce() + Send>);

struct Device {
    content: File,
    queue: Arc<Mutex<Queue>>,
    replies: Sender<Delayed>,
}

/// Mounts the file system at `dir`. Its threads end when it is unmounted.
pub(super) fn mount(dir: &Path, queue: Arc<Mutex<Queue>>) -> io::Result<BackgroundSession> {
    let content = File::from(memfd_create("limited-disk", MemfdFlags::CLOEXEC)?);
    content.set_len(DEVICE_BYTES)?;

    // The queue ends requests in their order, so one thread can wait for each in turn.
    let (replies, delayed) = channel::<Delayed>();
    std::thread::Builder::new().name("limited-disk".to_owned()).spawn(move || {
        for (due, reply) in delayed {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            reply();
        }
    })?;

    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName("chronik-limited-disk".into())];
    fuser::spawn_mount(Device { content, queue, replies }, dir, &config)
}

fn attr_of(ino: INodeNo) -> FileAttr {
    let directory = ino != FILE;
    let size = if directory { 0 } else { DEVICE_BYTES };
    file_attr(Attr {
        ino: ino.0,
        size,
        sectors: 0,
        modified: UNIX_EPOCH,
        directory,
        mode: 0o700,
        uid: 0,
        gid: 0,
    })
}

impl Device {
    fn reply_after(&self, request: Request, reply: impl FnOnce() + Send + 'static) {
        let due = self.queue.lock().unwrap_or_else(PoisonError::into_inner).add(request, Instant::now());
        // If the thread is gone, the dropped reply reports an error.
        let _ = self.replies.send((due, Box::new(reply)));
    }
}

impl Filesystem for Device {
    fn init(&mut self, _req: &fuser::Request, config: &mut KernelConfig) -> io::Result<()> {
        // Otherwise, the loop device would have one request at a time in the queue.
        config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).map_err(|_| io::ErrorKind::Unsupported)?;
        let _ = config.set_max_background(256);
        let _ = config.set_congestion_threshold(256);
        let _ = config.set_max_write(1 << 20);
        Ok(())
    }

    fn lookup(&self, _req: &fuser::Request, _parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name == FILE_NAME {
            reply.entry(&CACHE_TIME, &attr_of(FILE), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _req: &fuser::Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&CACHE_TIME, &attr_of(ino));
    }

    fn open(
        &self,
        _req: &fuser::Request,
        _ino: INodeNo,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES);
    }

    fn read(
        &self,
        _req: &fuser::Request,
        _ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut bytes = vec![0; u64::from(size).min(DEVICE_BYTES.saturating_sub(offset)) as usize];
        match self.content.read_exact_at(&mut bytes, offset) {
            Ok(()) => {
                self.reply_after(Request::Read { bytes: bytes.len() as u64 }, move || reply.data(&bytes))
            }
            Err(e) => reply.error(e.into()),
        }
    }

    fn write(
        &self,
        _req: &fuser::Request,
        _ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let bytes = data.len() as u32;
        match self.content.write_all_at(data, offset) {
            Ok(()) => self.reply_after(Request::Write { bytes: bytes.into() }, move || reply.written(bytes)),
            Err(e) => reply.error(e.into()),
        }
    }

    /// A discard, or a range that is set to zero. Both free its memory.
    fn fallocate(
        &self,
        _req: &fuser::Request,
        _ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        length: u64,
        _mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        match fallocate(&self.content, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)
        {
            Ok(()) => reply.ok(),
            Err(e) => reply.error(io::Error::from(e).into()),
        }
    }
}
