//! Information about the machine of a benchmark, and the counters of its disk.

use std::collections::BTreeMap;
use std::fs;
use std::os::linux::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

/// Ticks per second in `/proc/PID/stat` (`USER_HZ`): 100 on all common architectures.
const TICKS: f64 = 100.0;

/// Description of the machine, to print above the table.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// Kernel release.
    pub kernel: String,
    /// CPU model.
    pub cpu: String,
    /// Number of usable CPUs.
    pub cpus: usize,
    /// Memory, in MiB.
    pub memory_mib: u64,
    /// The block device of the data directory.
    pub disk: String,
    /// The device's write cache, according to the kernel. Flushes are only sent to the device if it is `write back`.
    pub write_cache: String,
    /// The file system of the data directory.
    pub file_system: String,
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { cpu, cpus, memory_mib, kernel, file_system, disk, write_cache } = self;
        writeln!(f, "{cpu}, {cpus} processors, {memory_mib} MiB, Linux {kernel}")?;
        write!(f, "{file_system} on {disk}, write cache: {write_cache}")
    }
}

/// The block device of a directory.
#[derive(Debug, Clone)]
pub struct Disk {
    sys: Option<PathBuf>,
    file_system: String,
}

impl Disk {
    /// Finds the block device of `dir`.
    ///
    /// # Errors
    /// When the file system of the directory is in memory, where flushes have no effect.
    pub fn below(dir: &Path) -> Result<Self> {
        let dir = dir.canonicalize().with_context(|| format!("cannot resolve {}", dir.display()))?;
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let file_system = file_system_of(&dir, &mounts).unwrap_or_else(|| "unknown".to_owned());
        ensure!(
            !matches!(file_system.as_str(), "tmpfs" | "ramfs" | "devtmpfs"),
            "{} is in memory ({file_system}), where flushes have no effect: use --dir with a directory on a disk",
            dir.display()
        );
        let device = fs::metadata(&dir)?.st_dev();
        // Decode the device number like gnu_dev_major and gnu_dev_minor of glibc.
        let major = (device >> 8 & 0xfff) | (device >> 32 & 0xffff_f000);
        let minor = (device & 0xff) | (device >> 12 & 0xffff_ff00);
        let sys = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok();
        Ok(Self { sys, file_system })
    }

    /// Number of flush requests that the device has completed since boot. `None` if this is not available (before Linux
    /// 5.5, or for a file system without a device of its own).
    pub fn flushes(&self) -> Option<u64> {
        self.stat(15)
    }

    /// Number of bytes written to the device since boot.
    pub fn written_bytes(&self) -> Option<u64> {
        // The unit is always 512 bytes, whatever the sector size of the device.
        Some(self.stat(6)? * 512)
    }

    /// A field of the device's statistics, counted from 0 (`Documentation/block/stat.rst`).
    fn stat(&self, field: usize) -> Option<u64> {
        let stat = fs::read_to_string(self.sys.as_ref()?.join("stat")).ok()?;
        stat.split_ascii_whitespace().nth(field)?.parse().ok()
    }

    fn attribute(&self, name: &str) -> Option<String> {
        let sys = self.sys.as_ref()?;
        // For a partition, the attributes of the queue are in the directory of its disk, one level up.
        let paths = [sys.join(name), sys.parent()?.join(name)];
        paths.iter().find_map(|path| fs::read_to_string(path).ok()).map(|text| text.trim().to_owned())
    }
}

/// Collects the description of this machine.
pub fn machine(disk: &Disk) -> Machine {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let field = |text: &str, name: &str| {
        let line = text.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let memory = field(&read("/proc/meminfo"), "MemTotal").unwrap_or_default();
    let kib: u64 = memory.split(' ').next().and_then(|kib| kib.parse().ok()).unwrap_or(0);
    let name = disk.sys.as_ref().and_then(|sys| Some(sys.file_name()?.to_string_lossy().into_owned()));
    let fua = match disk.attribute("queue/fua").as_deref() {
        Some("1") => ", FUA",
        _ => ", no FUA",
    };
    // Hypervisors give one name to processors of several generations, which only these numbers tell apart.
    let processors = read("/proc/cpuinfo");
    let mut cpu = field(&processors, "model name").unwrap_or_else(|| "unknown".to_owned());
    if let Some((family, model)) = field(&processors, "cpu family").zip(field(&processors, "model\t")) {
        cpu += &format!(" (family {family}, model {model})");
    }
    Machine {
        kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        cpu,
        cpus: std::thread::available_parallelism().map_or(1, usize::from),
        memory_mib: kib / 1024,
        disk: name.unwrap_or_else(|| "unknown".to_owned()),
        write_cache: disk.attribute("queue/write_cache").map_or("unknown".to_owned(), |cache| cache + fua),
        file_system: disk.file_system.clone(),
    }
}

/// The file system of the longest mount point above `dir`.
fn file_system_of(dir: &Path, mounts: &str) -> Option<String> {
    let entry = |line: &str| {
        let mut fields = line.split(' ').skip(1);
        let (point, kind) = (fields.next()?, fields.next()?);
        dir.starts_with(point).then(|| (point.len(), kind.to_owned()))
    };
    // Of several mounts with the same path, the last one hides the others.
    mounts.lines().filter_map(entry).max_by_key(|(length, _)| *length).map(|(_, kind)| kind)
}

/// Resident memory of a process, in MiB.
///
/// # Errors
/// When the process does not exist.
pub fn resident_mib(pid: u32) -> Result<f64> {
    Ok(chronik_rig::process::resident_bytes(pid)? as f64 / f64::from(1 << 20))
}

/// The user and system time that a process has used, in seconds.
pub fn processor_s(pid: u32) -> f64 {
    let CpuTime { user_us, kernel_us } = CpuTime::of(&PathBuf::from(format!("/proc/{pid}")));
    (user_us + kernel_us) / 1e6
}

/// One of the counters in `/proc/PID/io`.
///
/// # Errors
/// If the process has ended.
pub fn io_counter(pid: u32, name: &str) -> Result<f64> {
    let counters = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let value = counters.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    Ok(value.with_context(|| format!("no counter {name}"))?.parse()?)
}

/// CPU time in microseconds.
#[derive(Clone, Copy, Default, Serialize)]
pub struct CpuTime {
    /// In the program itself.
    pub user_us: f64,
    /// In the kernel.
    pub kernel_us: f64,
}

impl CpuTime {
    /// Of the process or thread with this directory in `/proc`.
    fn of(dir: &Path) -> CpuTime {
        let stat = fs::read_to_string(dir.join("stat")).unwrap_or_default();
        // The second field is the name of the program in brackets, which may contain spaces.
        let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
        let mut times = rest.split_ascii_whitespace().skip(11).filter_map(|ticks| ticks.parse::<f64>().ok());
        let [user_us, kernel_us] = [(); 2].map(|()| times.next().unwrap_or(0.0) / TICKS * 1e6);
        CpuTime { user_us, kernel_us }
    }
}

/// The CPU time of a process since its start, by the names of its threads. That of threads that have ended is under `ended`.
pub fn thread_times(pid: u32) -> BTreeMap<String, CpuTime> {
    let dir = PathBuf::from(format!("/proc/{pid}"));
    let (mut all, mut ended) = (BTreeMap::<String, CpuTime>::new(), CpuTime::of(&dir));
    for task in fs::read_dir(dir.join("task")).into_iter().flatten().flatten() {
        let name = fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        let sum = all.entry(name.trim_end_matches(|c: char| !c.is_alphabetic()).to_owned()).or_default();
        let CpuTime { user_us, kernel_us } = CpuTime::of(&task.path());
        (sum.user_us, sum.kernel_us) = (sum.user_us + user_us, sum.kernel_us + kernel_us);
        ended.user_us = (ended.user_us - user_us).max(0.0);
        ended.kernel_us = (ended.kernel_us - kernel_us).max(0.0);
    }
    all.insert("ended".to_owned(), ended);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_and_last_mount_point_counts() {
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/b /tmp/deep xfs rw 0 0\n";
        for (dir, kind) in
            [("/home/me", "ext4"), ("/tmp/x", "tmpfs"), ("/tmp/deep/x", "xfs"), ("/tmpx", "ext4")]
        {
            assert_eq!(file_system_of(Path::new(dir), mounts).as_deref(), Some(kind), "{dir}");
        }
        let over = "/dev/a /tmp ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n";
        assert_eq!(file_system_of(Path::new("/tmp"), over).as_deref(), Some("tmpfs"));
    }

    #[test]
    fn file_systems_in_memory_are_rejected() {
        if Path::new("/dev/shm").is_dir() {
            assert!(Disk::below(Path::new("/dev/shm")).is_err());
        }
        assert!(resident_mib(std::process::id()).unwrap() > 0.5);
    }
}
