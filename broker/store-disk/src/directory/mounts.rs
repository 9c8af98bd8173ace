//! What is mounted at a directory. In a container, a volume is always a mount point, even if its disk is not mounted on the
//! node. Only the directory that the mount begins with, inside its file system, tells the two apart.

use std::path::Path;

/// One line of `/proc/self/mountinfo`.
struct Mount<'a> {
    /// The directory of the file system that is mounted: `/` for all of it.
    root: &'a str,
    point: &'a Path,
    file_system: &'a str,
}

fn read() -> String {
    std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default()
}

fn parse(mountinfo: &str) -> impl Iterator<Item = Mount<'_>> {
    mountinfo.lines().filter_map(|line| {
        let (first, second) = line.split_once(" - ")?;
        let mut fields = first.split(' ').skip(3);
        let (root, point) = (fields.next()?, Path::new(fields.next()?));
        Some(Mount { root, point, file_system: second.split(' ').next()? })
    })
}

pub fn is_mount_point(dir: &Path) -> bool {
    parse(&read()).any(|mount| mount.point == dir)
}

/// The mount that holds a directory. Of several mounts at one point, the last hides the others.
fn mount_of<'a>(mountinfo: &'a str, dir: &Path) -> Option<Mount<'a>> {
    let above = parse(mountinfo).filter(|mount| dir.starts_with(mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

/// Whether the root file system is an overlay, as that of a container is.
pub fn is_root_overlay() -> bool {
    mount_of(&read(), Path::new("/")).is_some_and(|root| root.file_system == "overlay")
}

/// Whether a directory is on a mount of its own, as opposed to the root file system or a `/tmp` in memory.
pub fn is_on_volume(dir: &Path) -> bool {
    let dir = std::path::absolute(dir).unwrap_or_default();
    let resolved = dir.ancestors().find_map(|existing| existing.canonicalize().ok()).unwrap_or_default();
    is_on_volume_in(&read(), &resolved)
}

fn is_on_volume_in(mountinfo: &str, dir: &Path) -> bool {
    mount_of(mountinfo, dir).is_some_and(|Mount { point, file_system, .. }| {
        point != Path::new("/") && (point, file_system) != (Path::new("/tmp"), "tmpfs")
    })
}

/// The mounts that hold these directories, such as `xfs:/ ext4:/wal`. The text stays the same if a new disk takes the place of
/// an old one. It is empty if a mount is not known.
pub fn describe(dirs: &[&Path]) -> String {
    describe_in(&read(), dirs).unwrap_or_default()
}

fn describe_in(mountinfo: &str, dirs: &[&Path]) -> Option<String> {
    let mut mounts = Vec::new();
    for dir in dirs {
        let mount = mount_of(mountinfo, dir)?;
        mounts.push(format!("{}:{}", mount.file_system, mount.root));
    }
    mounts.dedup();
    Some(mounts.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_root_nor_tmp_in_memory_is_a_volume() {
        let mountinfo = "1 0 0:50 / / ro - overlay overlay rw\n2 1 0:51 / /tmp rw - tmpfs tmpfs rw\n\
                         3 1 8:1 /v /data rw - xfs /dev/sda1 rw";
        let found = ["/home/u", "/tmp/k", "/data/wal"].map(|dir| is_on_volume_in(mountinfo, Path::new(dir)));
        assert_eq!(found, [false, false, true]);
    }

    #[test]
    fn a_new_disk_looks_like_the_old_one_and_a_missing_one_does_not() {
        let described = |volumes: &str| {
            let mountinfo = format!("1 0 0:50 / / ro - overlay overlay rw\n{volumes}");
            describe_in(&mountinfo, &["/var/lib/chronik/data", "/var/lib/chronik-wal/wal"].map(Path::new))
        };
        let wal = "3 1 259:9 /wal /var/lib/chronik-wal rw master:7 - ext4 /dev/nvme9n1 rw";
        let old = described(&format!("2 1 259:1 / /var/lib/chronik rw - xfs /dev/nvme1n1 rw\n{wal}"));
        let new = described(&format!("7 1 259:2 / /var/lib/chronik rw - xfs /dev/nvme2n1 rw\n{wal}"));
        let missing = described(&format!("2 1 8:1 /mnt/nvme /var/lib/chronik rw - xfs /dev/sda1 rw\n{wal}"));

        assert_eq!(old.as_deref(), Some("xfs:/ ext4:/wal"));
        assert_eq!(new, old);
        assert_eq!(missing.as_deref(), Some("xfs:/mnt/nvme ext4:/wal"));
        assert_eq!(describe_in("", &[Path::new("/data")]), None);
    }
}
