//! The functions of the C library that the simulation replaces. The linker prefers these definitions to the library's. On a
//! thread that is not simulated, or for a real file descriptor, each calls the library's function of the same name.
//!
//! A function that is missing here gets a descriptor or path that does not exist, and so fails.

// SAFETY, for the whole file: callers keep the contract of the C function of the same name, so that pointers are valid for what
// that function does with them. Variadic arguments are integers, which Linux passes in the same registers as fixed ones.
#![allow(unsafe_code)]

use std::ffi::{CStr, OsStr, OsString, c_char, c_int, c_long, c_uint, c_ulong, c_void};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use std::{mem, ptr, slice};

use chronik_faultfs::state::{BLOCK_BYTES, Ino};
use libc::{AT_FDCWD, DIR, epoll_event, pthread_attr_t, pthread_t, sockaddr_in, socklen_t, timespec};

use super::files::{self, Place};
use super::threads;
use super::turn::Turn;
use super::{Errno, FIRST_FD, IS_SIMULATED, Nanos, Object, outside, poll, world};

/// What a function returns when it sets `errno`.
trait Failure {
    const FAILURE: Self;
}

macro_rules! minus_one {
    ($($type:ty),*) => {$(impl Failure for $type { const FAILURE: Self = -1; })*};
}
minus_one!(i32, i64, isize);

impl<T> Failure for *mut T {
    const FAILURE: Self = ptr::null_mut();
}

/// Defines C functions. A body returns a `Result` with an `errno`; it runs if the thread is simulated and the condition holds.
macro_rules! replace {
    ($(fn $name:ident($($arg:ident: $type:ty),* $(,)?) -> $result:ty $(where $condition:expr)? => $body:expr;)*) => {$(
        #[unsafe(no_mangle)]
        #[allow(unused_unsafe, unused_variables, clippy::redundant_closure_call)]
        unsafe extern "C" fn $name($($arg: $type),*) -> $result {
            if IS_SIMULATED.get() $(&& $condition)? {
                let result: Result<$result, Errno> = (|| unsafe { $body })();
                return result.unwrap_or_else(|errno| {
                    unsafe { *libc::__errno_location() = errno };
                    Failure::FAILURE
                });
            }
            static REAL: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
            if REAL.load(Ordering::Relaxed).is_null() {
                let name = concat!(stringify!($name), "\0");
                REAL.store(unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast()) }, Ordering::Relaxed);
            }
            type Real = unsafe extern "C" fn($($type),*) -> $result;
            unsafe { mem::transmute::<*mut c_void, Real>(REAL.load(Ordering::Relaxed))($($arg),*) }
        }
    )*};
}

type Routine = extern "C" fn(*mut c_void) -> *mut c_void;

// Threads, time and randomness.
replace! {
    fn pthread_create(handle: *mut pthread_t, attr: *const pthread_attr_t, routine: Routine, arg: *mut c_void) -> c_int => {
        threads::add(|turn| {
            let start = Box::into_raw(Box::new((turn, routine, arg)));
            assert_eq!(pthread_create(handle, attr, start_thread, start.cast()), 0, "cannot start a thread");
            *handle
        });
        Ok(0)
    };
    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int => {
        threads::join(handle);
        Ok(outside(|| pthread_join(handle, result)))
    };
    fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long => match number {
        libc::SYS_futex => futex(a as *const AtomicU32, b as c_int, c as u32, (d as *const timespec).as_ref()),
        libc::SYS_getrandom => Ok(getrandom(a as *mut u8, b, 0) as c_long),
        _ => Err(libc::ENOSYS),
    };
    fn sched_yield() -> c_int => {
        threads::yield_now();
        Ok(0)
    };
    fn setpriority(which: c_uint, who: c_uint, priority: c_int) -> c_int => Ok(0);
    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int => Ok(clock_nanosleep(0, 0, time, left));
    fn clock_nanosleep(clock: c_int, flags: c_int, time: *const timespec, left: *mut timespec) -> c_int => {
        let passed = if flags & libc::TIMER_ABSTIME != 0 { world(|world| world.now) } else { 0 };
        threads::sleep(nanos(&*time).saturating_sub(passed));
        Ok(0)
    };
    fn clock_gettime(clock: c_int, time: *mut timespec) -> c_int => {
        let now = world(|world| world.read_clock(clock == libc::CLOCK_REALTIME));
        time.write(timespec { tv_sec: now.as_secs() as i64, tv_nsec: now.subsec_nanos().into() });
        Ok(0)
    };
    fn getrandom(buffer: *mut u8, len: usize, flags: c_uint) -> isize => {
        if len > 0 {
            world(|world| world.random.fill(slice::from_raw_parts_mut(buffer, len)));
        }
        Ok(len as isize)
    };
}

// All kinds of descriptors.
replace! {
    fn close(fd: c_int) -> c_int where fd >= FIRST_FD => world(|world| world.close(fd)).map(zero);
    fn read(fd: c_int, buffer: *mut c_void, len: usize) -> isize where fd >= FIRST_FD => {
        let buffer = slice::from_raw_parts_mut(buffer.cast::<u8>(), len);
        let read = match world(|world| world.object(fd))? {
            Object::Socket(socket) => world(|world| world.receive(socket, buffer, false))?,
            Object::Counter(counter) => {
                buffer[..8].copy_from_slice(&world(|world| world.take_count(counter))?.to_ne_bytes());
                8
            }
            _ => files::read(fd, buffer, None)?,
        };
        Ok(read as isize)
    };
    fn write(fd: c_int, bytes: *const c_void, len: usize) -> isize where fd >= FIRST_FD => {
        write_parts(fd, &[slice::from_raw_parts(bytes.cast(), len)])
    };
    fn writev(fd: c_int, parts: *const libc::iovec, count: c_int) -> isize where fd >= FIRST_FD => {
        write_parts(fd, &slices_of(parts, count))
    };
    fn fcntl(fd: c_int, command: c_int, arg: usize) -> c_int where fd >= FIRST_FD => {
        world(|world| match (command, world.object(fd)?) {
            (libc::F_DUPFD_CLOEXEC, epoll @ Object::Epoll(_)) => Ok(world.add_descriptor(epoll)),
            (libc::F_GETFL, Object::File(file)) => Ok(file.flags),
            (libc::F_GETFL, _) => Ok(libc::O_NONBLOCK),
            (libc::F_SETFL, Object::File(_)) => world.set_direct(fd, arg as c_int & libc::O_DIRECT != 0).map(zero),
            (libc::F_GETFD | libc::F_SETFD | libc::F_SETFL, _) => Ok(0),
            _ => Err(libc::EINVAL),
        })
    };
    fn ioctl(fd: c_int, request: c_ulong, arg: usize) -> c_int where fd >= FIRST_FD => {
        if request == libc::FIONBIO { Ok(0) } else { Err(libc::ENOTTY) }
    };
}

// Waiting for descriptors. Real ones, such as the pipe for signals, never become ready.
replace! {
    fn epoll_create1(flags: c_int) -> c_int => Ok(world(|world| world.add_epoll()));
    fn epoll_ctl(epoll: c_int, operation: c_int, fd: c_int, event: *const epoll_event) -> c_int => {
        let token = (operation != libc::EPOLL_CTL_DEL).then(|| event.read().u64);
        if fd < FIRST_FD { Ok(0) } else { world(|world| world.watch(epoll, fd, token)).map(zero) }
    };
    fn epoll_wait(epoll: c_int, events: *mut epoll_event, max: c_int, timeout_ms: c_int) -> c_int => {
        let ready = poll::wait(epoll, max as usize, u64::try_from(timeout_ms).ok().map(|ms| ms * 1_000_000))?;
        for (index, (token, flags)) in ready.iter().enumerate() {
            events.add(index).write(epoll_event { events: *flags, u64: *token });
        }
        Ok(ready.len() as c_int)
    };
    fn eventfd(count: c_uint, flags: c_int) -> c_int => Ok(world(|world| world.add_counter()));
    fn timerfd_create(clock: c_int, flags: c_int) -> c_int => Ok(world(|world| world.add_counter()));
    fn timerfd_settime(fd: c_int, flags: c_int, new: *const libc::itimerspec, old: *mut libc::itimerspec) -> c_int => {
        if !old.is_null() {
            old.write(mem::zeroed());
        }
        world(|world| world.set_timer(fd, nanos(&(*new).it_value))).map(zero)
    };
}

// Sockets. All are TCP over IPv4, and none blocks.
replace! {
    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int => match domain {
        libc::AF_INET => Ok(world(|world| world.add_socket())),
        _ => Err(libc::EAFNOSUPPORT),
    };
    fn bind(fd: c_int, address: *const sockaddr_in, len: socklen_t) -> c_int => {
        world(|world| world.socket(fd).map(|socket| world.bind(socket, read_address(&*address).port()))).map(zero)
    };
    fn listen(fd: c_int, backlog: c_int) -> c_int => Ok(0);
    fn connect(fd: c_int, address: *const sockaddr_in, len: socklen_t) -> c_int => {
        world(|world| world.socket(fd).map(|socket| world.connect(socket, read_address(&*address))))?;
        Err(libc::EINPROGRESS)
    };
    fn accept4(fd: c_int, address: *mut sockaddr_in, len: *mut socklen_t, flags: c_int) -> c_int => {
        let accepted = world(|world| world.accept(world.socket(fd)?))?;
        getpeername(accepted, address, len);
        Ok(accepted)
    };
    fn getsockname(fd: c_int, address: *mut sockaddr_in, len: *mut socklen_t) -> c_int => {
        let local = world(|world| world.socket(fd).map(|socket| world.local_address(socket)))?;
        Ok(write_address(local, address, len))
    };
    fn getpeername(fd: c_int, address: *mut sockaddr_in, len: *mut socklen_t) -> c_int => {
        Ok(write_address(world(|world| world.remote_address(world.socket(fd)?))?, address, len))
    };
    fn setsockopt(fd: c_int, level: c_int, name: c_int, value: *const c_void, len: socklen_t) -> c_int => Ok(0);
    fn getsockopt(fd: c_int, level: c_int, name: c_int, value: *mut c_int, len: *mut socklen_t) -> c_int => {
        let error = world(|world| world.socket(fd).map(|socket| world.socket_error(socket)))?;
        value.write(error.filter(|_| (level, name) == (libc::SOL_SOCKET, libc::SO_ERROR)).unwrap_or(0));
        Ok(0)
    };
    fn send(fd: c_int, bytes: *const u8, len: usize, flags: c_int) -> isize where fd >= FIRST_FD => {
        write_parts(fd, &[slice::from_raw_parts(bytes, len)])
    };
    fn recv(fd: c_int, buffer: *mut u8, len: usize, flags: c_int) -> isize where fd >= FIRST_FD => {
        let (buffer, peek) = (slice::from_raw_parts_mut(buffer, len), flags & libc::MSG_PEEK != 0);
        world(|world| world.receive(world.socket(fd)?, buffer, peek)).map(|len| len as isize)
    };
    fn shutdown(fd: c_int, how: c_int) -> c_int => {
        world(|world| world.socket(fd).map(|socket| world.shut_down(socket))).map(zero)
    };
}

// Files. Locks and permissions have no effect.
replace! {
    fn open64(path: *const c_char, flags: c_int, mode: c_uint) -> c_int => files::open(&find(AT_FDCWD, path)?, flags);
    fn openat64(at: c_int, path: *const c_char, flags: c_int, mode: c_uint) -> c_int => files::open(&find(at, path)?, flags);
    fn pread64(fd: c_int, buffer: *mut u8, len: usize, at: i64) -> isize => {
        files::read(fd, slice::from_raw_parts_mut(buffer, len), Some(at as u64)).map(|len| len as isize)
    };
    fn pwrite64(fd: c_int, bytes: *const u8, len: usize, at: i64) -> isize => {
        files::write(fd, &[slice::from_raw_parts(bytes, len)], Some(at as u64)).map(|len| len as isize)
    };
    fn pwritev64(fd: c_int, parts: *const libc::iovec, count: c_int, at: i64) -> isize => {
        files::write(fd, &slices_of(parts, count), Some(at as u64)).map(|len| len as isize)
    };
    fn lseek64(fd: c_int, offset: i64, whence: c_int) -> i64 => files::seek(fd, offset, whence).map(|at| at as i64);
    fn ftruncate64(fd: c_int, size: i64) -> c_int => files::truncate(fd, size as u64).map(zero);
    fn fsync(fd: c_int) -> c_int => files::flush(fd).map(zero);
    fn fdatasync(fd: c_int) -> c_int => files::flush(fd).map(zero);
    fn sync_file_range(fd: c_int, at: i64, len: i64, flags: c_uint) -> c_int => files::write_back(fd).map(zero);
    fn flock(fd: c_int, operation: c_int) -> c_int => Ok(0);
    fn chmod(path: *const c_char, mode: c_uint) -> c_int => Ok(0);
    fn fchmod(fd: c_int, mode: c_uint) -> c_int => Ok(0);
    fn copy_file_range(from: c_int, from_at: *mut i64, to: c_int, to_at: *mut i64, len: usize, flags: c_uint) -> isize => Err(libc::ENOSYS);
    fn sendfile64(to: c_int, from: c_int, at: *mut i64, len: usize) -> isize => Err(libc::ENOSYS);
    fn mkdir(path: *const c_char, mode: c_uint) -> c_int => files::create(&find(AT_FDCWD, path)?, true).map(zero);
    fn rmdir(path: *const c_char) -> c_int => files::remove(&find(AT_FDCWD, path)?, true).map(zero);
    fn unlink(path: *const c_char) -> c_int => files::remove(&find(AT_FDCWD, path)?, false).map(zero);
    fn unlinkat(at: c_int, path: *const c_char, flags: c_int) -> c_int => {
        files::remove(&find(at, path)?, flags & libc::AT_REMOVEDIR != 0).map(zero)
    };
    fn rename(from: *const c_char, to: *const c_char) -> c_int => {
        files::rename(&find(AT_FDCWD, from)?, &find(AT_FDCWD, to)?).map(zero)
    };
    fn renameat2(from_at: c_int, from: *const c_char, to_at: c_int, to: *const c_char, flags: c_uint) -> c_int => match flags {
        libc::RENAME_EXCHANGE => files::exchange(&find(from_at, from)?, &find(to_at, to)?).map(zero),
        _ => Err(libc::EINVAL),
    };
    fn statx(at: c_int, path: *const c_char, flags: c_int, mask: c_uint, out: *mut libc::statx) -> c_int => {
        // The standard library checks whether the call exists with a null pointer.
        let (disk, attr) = files::attr(&find(at, path.as_ref().ok_or(libc::EFAULT)?)?)?;
        let mut found: libc::statx = mem::zeroed();
        found.stx_mode = (attr.mode | if attr.directory { libc::S_IFDIR } else { libc::S_IFREG }) as u16;
        (found.stx_ino, found.stx_size, found.stx_blocks) = (attr.ino, attr.size, attr.sectors);
        (found.stx_mask, found.stx_dev_minor, found.stx_nlink) = (libc::STATX_BASIC_STATS, disk as u32, 1);
        out.write(found);
        Ok(0)
    };
    fn realpath(path: *const c_char, resolved: *mut c_char) -> *mut c_char where resolved.is_null() => {
        // There are no links, and all paths are absolute.
        files::attr(&find(AT_FDCWD, path)?).map(|_| libc::strdup(path))
    };
    fn statvfs64(path: *const c_char, out: *mut libc::statvfs64) -> c_int => {
        let (size, free) = files::space(&find(AT_FDCWD, path)?);
        let mut found: libc::statvfs64 = mem::zeroed();
        (found.f_bsize, found.f_frsize) = (BLOCK_BYTES as u64, BLOCK_BYTES as u64);
        (found.f_blocks, found.f_bfree, found.f_bavail) = (size, free, free);
        out.write(found);
        Ok(0)
    };
    fn fstatfs64(fd: c_int, out: *mut libc::statfs64) -> c_int => {
        out.write(mem::zeroed());
        Ok(0)
    };
    fn opendir(path: *const c_char) -> *mut DIR => Ok(fdopendir(files::open(&find(AT_FDCWD, path)?, libc::O_DIRECTORY)?));
    fn fdopendir(fd: c_int) -> *mut DIR => {
        let listing = Listing { fd, entries: files::list(fd)?.into_iter(), current: mem::zeroed() };
        Ok(Box::into_raw(Box::new(listing)).cast())
    };
    fn dirfd(dir: *mut DIR) -> c_int => Ok((*dir.cast::<Listing>()).fd);
    fn readdir64(dir: *mut DIR) -> *mut libc::dirent64 => {
        let Listing { entries, current, .. } = &mut *dir.cast::<Listing>();
        let (ino, is_dir, name) = entries.next().ok_or(0)?;
        (current.d_ino, current.d_type) = (ino, if is_dir { libc::DT_DIR } else { libc::DT_REG });
        current.d_name.fill(0);
        current.d_name.iter_mut().zip(name.as_bytes()).for_each(|(to, from)| *to = *from as c_char);
        Ok(ptr::from_mut(current))
    };
    fn closedir(dir: *mut DIR) -> c_int => Ok(close(Box::from_raw(dir.cast::<Listing>()).fd));
}

/// What a `DIR` points to.
struct Listing {
    fd: c_int,
    entries: std::vec::IntoIter<(Ino, bool, OsString)>,
    current: libc::dirent64,
}

fn zero<T>(_: T) -> c_int {
    0
}

fn nanos(time: &timespec) -> Nanos {
    (time.tv_sec as u64).saturating_mul(1_000_000_000).saturating_add(time.tv_nsec as u64)
}

unsafe fn find(at: c_int, path: *const c_char) -> Result<Place, Errno> {
    files::find(at, Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes())))
}

unsafe fn slices_of<'a>(parts: *const libc::iovec, count: c_int) -> Vec<&'a [u8]> {
    let parts = unsafe { slice::from_raw_parts(parts, count as usize) }.iter();
    parts.map(|part| unsafe { slice::from_raw_parts(part.iov_base.cast(), part.iov_len) }).collect()
}

extern "C" fn start_thread(start: *mut c_void) -> *mut c_void {
    let (turn, routine, arg) = *unsafe { Box::from_raw(start.cast::<(Turn, Routine, *mut c_void)>()) };
    threads::begin(&turn);
    routine(arg)
}

unsafe fn futex(
    word: *const AtomicU32,
    operation: c_int,
    value: u32,
    time: Option<&timespec>,
) -> Result<c_long, Errno> {
    let until = match operation & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAKE => return Ok(threads::futex_wake(word as usize, value as usize) as c_long),
        libc::FUTEX_WAIT => time.map(|time| world(|world| world.now).saturating_add(nanos(time))),
        libc::FUTEX_WAIT_BITSET => time.map(nanos),
        _ => return Err(libc::ENOSYS),
    };
    if unsafe { &*word }.load(Ordering::SeqCst) != value {
        return Err(libc::EAGAIN);
    }
    if threads::futex_wait(word as usize, until) { Ok(0) } else { Err(libc::ETIMEDOUT) }
}

fn write_parts(fd: c_int, parts: &[&[u8]]) -> Result<isize, Errno> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    match world(|world| world.object(fd))? {
        Object::Socket(socket) => world(|world| world.send(socket, parts.concat()))?,
        Object::Counter(counter) => {
            world(|world| world.expire(counter));
            threads::maybe_preempt();
            len
        }
        _ => files::write(fd, parts, None)?,
    };
    Ok(len as isize)
}

fn read_address(address: &sockaddr_in) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr)), u16::from_be(address.sin_port))
}

unsafe fn write_address(address: SocketAddrV4, out: *mut sockaddr_in, len: *mut socklen_t) -> c_int {
    let sin_addr = libc::in_addr { s_addr: address.ip().to_bits().to_be() };
    let address = sockaddr_in {
        sin_family: libc::AF_INET as u16,
        sin_port: address.port().to_be(),
        sin_addr,
        sin_zero: [0; 8],
    };
    unsafe {
        out.write(address);
        len.write(size_of::<sockaddr_in>() as socklen_t);
    }
    0
}
