//! The disks of a machine, mounted at `/0` and `/1`. Their contents, and what a power cut does to them, are those of the
//! crash tests' file system. Here they take time, and can hang.

use std::ffi::{OsStr, OsString};
use std::path::{Component, Path};
use std::time::Instant;

use chronik_faultfs::limited::{Limits, Request};
use chronik_faultfs::state::{Attr, BLOCK_BYTES, FileSystem, Handle, Ino, NewAttr, ROOT};

use super::device::Device;
use super::threads::{self, exit_process};
use super::{Errno, HostId, Nanos, Object, World, world};

/// How often a thread checks whether its disk still hangs.
const HUNG_POLL: u64 = 250_000_000;

#[derive(Clone)]
pub struct Disk {
    pub files: FileSystem,
    /// No operation ends while this is set.
    pub is_hung: bool,
    /// This file or directory cannot be opened. No name in such a directory can be looked up or created either.
    pub unopenable: Option<Ino>,
    flush_time: Nanos,
    device: Device,
    unwritable: Option<Ino>,
}

impl Default for Disk {
    fn default() -> Disk {
        Disk::new(1_000_000)
    }
}

impl Disk {
    /// An empty disk. `flush_time` is the longest time of an ordinary flush, in nanoseconds.
    pub fn new(flush_time: Nanos) -> Disk {
        Disk {
            files: FileSystem::new(false),
            is_hung: false,
            unopenable: None,
            flush_time,
            device: Device::default(),
            unwritable: None,
        }
    }

    pub fn find(&self, path: &Path) -> Result<Ino, Errno> {
        path.iter().try_fold(ROOT, |dir, name| self.files.lookup(dir, name).map(|attr| attr.ino))
    }

    /// Makes creating and writing files fail in one directory, or in none.
    pub fn make_unwritable(&mut self, dir: Option<&Path>) {
        self.unwritable = dir.and_then(|dir| self.find(dir).ok());
    }

    /// The files below a directory, with their paths and attributes.
    pub fn walk(&self, path: &Path) -> Vec<(std::path::PathBuf, Attr)> {
        let entries = self.find(path).and_then(|dir| self.files.list(dir)).unwrap_or_default();
        let of = |(ino, is_dir, name): (Ino, bool, OsString)| match is_dir {
            true => self.walk(&path.join(name)),
            false => self.files.attr(ino).map(|attr| (path.join(name), attr)).into_iter().collect(),
        };
        entries.into_iter().flat_map(of).collect()
    }

    /// A whole file; `None` if it cannot be read.
    pub fn content(&mut self, file: &Attr) -> Option<Vec<u8>> {
        let handle = self.files.open(file.ino).ok()?;
        let content = self.files.read(file.ino, handle, 0, file.size as usize);
        self.files.release(file.ino, handle);
        content.ok()
    }

    /// Removes a file durably.
    pub fn remove(&mut self, path: &Path) -> Result<(), Errno> {
        let (dir, name) = path.parent().zip(path.file_name()).ok_or(libc::EINVAL)?;
        let dir = self.find(dir)?;
        self.files.remove(dir, name, false)?;
        self.files.flush_dir(dir)
    }

    /// Replaces the contents of a file durably.
    pub fn set_content(&mut self, file: &Attr, content: &[u8]) -> Result<(), Errno> {
        self.files.set_attr(file.ino, NewAttr { size: Some(content.len() as u64), ..NewAttr::default() })?;
        let handle = self.files.open(file.ino)?;
        let written = self.files.write(file.ino, handle, 0, content);
        let flushed = written.and_then(|()| self.files.flush(file.ino, handle));
        self.files.release(file.ino, handle);
        flushed
    }

    fn segment_bytes(&self) -> u64 {
        let files = self.walk(Path::new("")).into_iter();
        files
            .filter(|(path, _)| path.extension().is_some_and(|it| it == "log"))
            .map(|(_, attr)| attr.size)
            .sum()
    }

    fn check_writable(&self, dir: Ino) -> Result<(), Errno> {
        if [self.unwritable, self.unopenable].contains(&Some(dir)) { Err(libc::EIO) } else { Ok(()) }
    }
}

#[derive(Clone, Copy)]
pub(super) struct OpenFile {
    disk: usize,
    dir: Ino,
    ino: Ino,
    handle: Handle,
    pub flags: i32,
    position: u64,
}

/// A name in a directory. The name is empty for the root of a disk.
pub(super) struct Place {
    disk: usize,
    dir: Ino,
    name: OsString,
}

impl World {
    fn disk(&mut self, disk: usize) -> &mut Disk {
        let host = self.host();
        &mut self.hosts[host].disks[disk]
    }

    fn file(&mut self, fd: i32) -> Result<&mut OpenFile, Errno> {
        match self.descriptors.get_mut(&fd) {
            Some((_, Object::File(file))) => Ok(file),
            _ => Err(libc::EBADF),
        }
    }

    pub(super) fn set_direct(&mut self, fd: i32, is_direct: bool) -> Result<(), Errno> {
        let file = self.file(fd)?;
        file.flags = if is_direct { file.flags | libc::O_DIRECT } else { file.flags & !libc::O_DIRECT };
        Ok(())
    }

    pub(super) fn close_file(&mut self, host: HostId, file: OpenFile) {
        self.hosts[host].disks[file.disk].files.release(file.ino, file.handle);
    }

    fn attr_at(&mut self, place: &Place) -> Result<Attr, Errno> {
        let Disk { files, unopenable, .. } = self.disk(place.disk);
        if *unopenable == Some(place.dir) {
            return Err(libc::EACCES);
        }
        if place.name.is_empty() { files.attr(place.dir) } else { files.lookup(place.dir, &place.name) }
    }
}

/// Resolves a path that is absolute, or relative to the open directory `at`.
pub(super) fn find(at: i32, path: &Path) -> Result<Place, Errno> {
    world(|world| {
        let mut names =
            path.components().filter(|part| matches!(part, Component::Normal(_))).map(Component::as_os_str);
        let (disk, dir) = match path.is_absolute() {
            true if path == Path::new("/") => (0, ROOT),
            true => (
                ["0", "1"]
                    .iter()
                    .position(|mount| names.clone().next() == Some(OsStr::new(mount)))
                    .ok_or(libc::ENOENT)?,
                ROOT,
            ),
            false => world.file(at).map(|dir| (dir.disk, dir.ino)).map_err(|_| libc::ENOENT)?,
        };
        if path.is_absolute() {
            names.next();
        }
        names.try_fold(Place { disk, dir, name: OsString::new() }, |place, name| {
            let dir = Some(world.attr_at(&place)?).filter(|attr| attr.directory).ok_or(libc::ENOTDIR)?;
            Ok(Place { disk, dir: dir.ino, name: name.to_owned() })
        })
    })
}

/// Waits for the device, as each operation that needs it does. The power may fail meanwhile.
fn use_device(disk: usize, is_flush: bool) {
    let time = world(|world| {
        let longest = world.disk(disk).flush_time;
        match is_flush {
            true if world.random.one_in(100) => world.random.between(longest, 20 * longest),
            false if !world.random.one_in(20) => 0,
            _ => world.random.between(longest / 10, longest),
        }
    });
    threads::sleep(time);
    while world(|world| world.disk(disk).is_hung) {
        threads::sleep(HUNG_POLL);
    }
    let is_cut = world(|world| {
        let host = world.host();
        let Some(left) = &mut world.hosts[host].operations_left else { return false };
        *left = left.saturating_sub(1);
        let is_cut = *left == 0;
        if is_cut {
            world.cut_power(host);
        }
        is_cut
    });
    if is_cut {
        exit_process();
    }
}

/// Runs `work` on the device of an open file, if the machine's disks are limited.
fn on_device<T>(fd: i32, work: impl FnOnce(&mut Device, Limits, Ino) -> T) -> Result<Option<T>, Errno> {
    world(|world| {
        let file = *world.file(fd)?;
        let limits = world.hosts[world.host()].disk_limits;
        Ok(limits.map(|limits| work(&mut world.disk(file.disk).device, limits, file.ino)))
    })
}

/// Waits for a request to a limited device, and so for all that were queued before it.
fn transfer(fd: i32, request: Request) -> Result<(), Errno> {
    let now = Instant::now();
    if let Some(time) = on_device(fd, |device, limits, _| device.add(request, limits, now))? {
        threads::sleep(time.as_nanos() as Nanos);
    }
    Ok(())
}

/// Gives a file's pages in the cache to a limited device, and waits for them.
pub(super) fn write_back(fd: i32) -> Result<(), Errno> {
    match on_device(fd, |device, _, ino| device.take_dirty_bytes(ino))? {
        None | Some(0) => Ok(()),
        Some(bytes) => transfer(fd, Request::Write { bytes }),
    }
}

/// Runs an operation that changes a directory.
fn change<T>(place: &Place, operation: impl FnOnce(&mut FileSystem) -> Result<T, Errno>) -> Result<T, Errno> {
    use_device(place.disk, false);
    world(|world| operation(&mut world.disk(place.disk).files))
}

pub(super) fn create(place: &Place, is_dir: bool) -> Result<Attr, Errno> {
    if place.name.is_empty() {
        return Err(libc::EEXIST);
    }
    world(|world| world.disk(place.disk).check_writable(place.dir))?;
    change(place, |files| files.create(place.dir, &place.name, is_dir, (0o700, 0, 0)))
}

pub(super) fn remove(place: &Place, is_dir: bool) -> Result<(), Errno> {
    change(place, |files| files.remove(place.dir, &place.name, is_dir))
}

pub(super) fn rename(from: &Place, to: &Place) -> Result<(), Errno> {
    if from.disk != to.disk {
        return Err(libc::EXDEV);
    }
    change(from, |files| files.rename((from.dir, &from.name), (to.dir, &to.name), true))
}

pub(super) fn exchange(one: &Place, other: &Place) -> Result<(), Errno> {
    if one.disk != other.disk {
        return Err(libc::EXDEV);
    }
    change(one, |files| files.exchange((one.dir, &one.name), (other.dir, &other.name)))
}

pub(super) fn open(place: &Place, flags: i32) -> Result<i32, Errno> {
    let has = |flag: i32| flags & flag == flag;
    let attr = match world(|world| world.attr_at(place)) {
        Ok(_) if has(libc::O_CREAT | libc::O_EXCL) => return Err(libc::EEXIST),
        Ok(attr) if has(libc::O_DIRECTORY) && !attr.directory => return Err(libc::ENOTDIR),
        Err(libc::ENOENT) if has(libc::O_CREAT) => match create(place, false) {
            // Another thread was faster.
            Err(libc::EEXIST) => return open(place, flags),
            created => created?,
        },
        found => found?,
    };
    let fd = world(|world| {
        if world.disk(place.disk).unopenable == Some(attr.ino) {
            return Err(libc::EACCES);
        }
        let handle = world.disk(place.disk).files.open(attr.ino)?;
        let file = OpenFile { disk: place.disk, dir: place.dir, ino: attr.ino, handle, flags, position: 0 };
        Ok::<_, Errno>(world.add_descriptor(Object::File(file)))
    })?;
    if has(libc::O_TRUNC) && attr.size > 0 {
        truncate(fd, 0)?;
    }
    Ok(fd)
}

/// The disk and the attributes of a file.
pub(super) fn attr(place: &Place) -> Result<(usize, Attr), Errno> {
    world(|world| Ok((place.disk, world.attr_at(place)?)))
}

/// The size and the free space of a disk, in blocks.
pub(super) fn space(place: &Place) -> (u64, u64) {
    world(|world| {
        let limit = world.hosts[world.host()].segment_space_bytes.filter(|_| place.disk == 0);
        let disk = world.disk(place.disk);
        let left = limit.map_or(u64::MAX, |limit| limit.saturating_sub(disk.segment_bytes()));
        let (size, free) = disk.files.space();
        (size, free.min(left / BLOCK_BYTES as u64))
    })
}

/// The entries of a directory: number, whether it is a directory, name.
pub(super) fn list(fd: i32) -> Result<Vec<(Ino, bool, OsString)>, Errno> {
    world(|world| {
        let dir = *world.file(fd)?;
        world.disk(dir.disk).files.list(dir.ino)
    })
}

/// Runs an operation on an open file.
fn on_file<T>(
    fd: i32,
    is_flush: bool,
    operation: impl FnOnce(&mut Disk, &mut OpenFile) -> Result<T, Errno>,
) -> Result<T, Errno> {
    use_device(world(|world| world.file(fd).map(|file| file.disk))?, is_flush);
    world(|world| {
        let mut file = *world.file(fd)?;
        let result = operation(world.disk(file.disk), &mut file);
        *world.file(fd)? = file;
        result
    })
}

/// Reads at an offset, or at the file's position.
pub(super) fn read(fd: i32, buffer: &mut [u8], at: Option<u64>) -> Result<usize, Errno> {
    // Other reads are assumed to find their pages in the cache.
    if world(|world| world.file(fd).map(|file| file.flags))? & libc::O_DIRECT != 0 {
        transfer(fd, Request::Read { bytes: buffer.len() as u64 })?;
    }
    on_file(fd, false, |disk, file| {
        let bytes = disk.files.read(file.ino, file.handle, at.unwrap_or(file.position), buffer.len())?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        file.position += if at.is_none() { bytes.len() as u64 } else { 0 };
        Ok(bytes.len())
    })
}

/// Writes the buffers one after the other at an offset, or at the file's position.
pub(super) fn write(fd: i32, parts: &[&[u8]], at: Option<u64>) -> Result<usize, Errno> {
    check_alignment(fd, parts, at)?;
    match parts {
        [bytes] => write_joined(fd, bytes, at),
        _ => write_joined(fd, &parts.concat(), at),
    }
}

/// Like Linux, refuses a direct write unless all of it is aligned.
fn check_alignment(fd: i32, parts: &[&[u8]], at: Option<u64>) -> Result<(), Errno> {
    let file = world(|world| world.file(fd).copied())?;
    let offset = at.unwrap_or(file.position) as usize;
    let numbers = parts.iter().flat_map(|part| [part.as_ptr().addr(), part.len()]);
    let is_aligned = numbers.chain([offset]).all(|number| number.is_multiple_of(BLOCK_BYTES));
    if file.flags & libc::O_DIRECT != 0 && !is_aligned { Err(libc::EINVAL) } else { Ok(()) }
}

fn write_joined(fd: i32, bytes: &[u8], at: Option<u64>) -> Result<usize, Errno> {
    world(|world| world.trace_bytes(bytes));
    let (flags, has_grown) = on_file(fd, false, |disk, file| {
        disk.check_writable(file.dir)?;
        let size = disk.files.attr(file.ino)?.size;
        if file.flags & libc::O_APPEND != 0 {
            file.position = size;
        }
        disk.files.write(file.ino, file.handle, at.unwrap_or(file.position), bytes)?;
        file.position += if at.is_none() { bytes.len() as u64 } else { 0 };
        Ok((file.flags, disk.files.attr(file.ino)?.size > size))
    })?;

    on_device(fd, |device, _, ino| device.note_write(ino, bytes.len() as u64, has_grown))?;
    if flags & libc::O_DIRECT != 0 {
        write_back(fd)?;
    }
    if flags & libc::O_DSYNC != 0 {
        flush(fd)?;
    }
    Ok(bytes.len())
}

pub(super) fn seek(fd: i32, offset: i64, whence: i32) -> Result<u64, Errno> {
    world(|world| {
        let file = *world.file(fd)?;
        let from = match whence {
            libc::SEEK_SET => 0,
            libc::SEEK_CUR => file.position,
            _ => world.disk(file.disk).files.attr(file.ino)?.size,
        };
        world.file(fd)?.position = from.checked_add_signed(offset).ok_or(libc::EINVAL)?;
        Ok(world.file(fd)?.position)
    })
}

pub(super) fn truncate(fd: i32, size: u64) -> Result<(), Errno> {
    let change = NewAttr { size: Some(size), ..NewAttr::default() };
    on_file(fd, false, |disk, file| disk.files.set_attr(file.ino, change).map(drop))
}

pub(super) fn flush(fd: i32) -> Result<(), Errno> {
    write_back(fd)?;
    let journal_wait = |now| on_device(fd, |device, limits, ino| device.wait_for_journal(ino, limits, now));
    while let Some(time) = journal_wait(Instant::now())?.flatten() {
        threads::sleep(time.as_nanos() as Nanos);
    }
    on_file(fd, true, |disk, file| match disk.files.attr(file.ino)?.directory {
        true => disk.files.flush_dir(file.ino),
        false => disk.files.flush(file.ino, file.handle),
    })
}
