//! `cargo xtask kernel`: tests the broker in a virtual machine with Debian 12's Linux 6.1, cgroups v2 and XFS on an NVMe disk.
//!
//! The machine is emulated, so it needs neither root nor KVM, and its times mean nothing. This program runs in it, too ([`guest`]).

mod download;
mod guest;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::Run;
use chronik_rig::system::{DOWNLOADS, Missing, Program, on_path, skip};
use chronik_rig::workspace::{build, succeed, target_dir};

use self::download::Kernel;
use crate::images::rootfs::RootFs;
use crate::images::strip;

const QEMU: Program = ("qemu-system-x86_64", "qemu-system-x86");
const BUSYBOX: Program = ("busybox", "busybox-static");
const MKFS_XFS: Program = ("mkfs.xfs", "xfsprogs");
const MKFS_BTRFS: Program = ("mkfs.btrfs", "btrfs-progs");
/// With these options, a new `mkfs.xfs` uses no feature that Linux 6.1 lacks.
const XFS_OPTIONS: &str = "-coptions=/usr/share/xfsprogs/mkfs/lts_6.1.conf";
const DISK_BYTES: u64 = 8 << 30;
const LIMIT: Duration = Duration::from_secs(900);

/// The guest's first process. Its last line is the verdict.
const INIT: &str = r#"#!/bin/sh
export PATH=/usr/bin:/bin
mkdir -p /proc /sys /dev /data /btrfs
mount -t proc none /proc; mount -t sysfs none /sys; mount -t devtmpfs none /dev; mount -t cgroup2 none /sys/fs/cgroup
ip link set lo up
for module in /modules/*; do insmod "$module"; done
until [ -e /dev/nvme0n1 ] && [ -e /dev/vda ]; do sleep 0.1; done
mount -t xfs /dev/nvme0n1 /data && mount -t btrfs /dev/vda /btrfs && xtask kernel --inside
echo "status $?"
poweroff -f
"#;

/// Test the broker on Linux 6.1 with cgroups v2, in a virtual machine.
#[derive(clap::Args)]
pub struct Args {
    /// Test this `chronik` instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// This process is in the virtual machine
    #[arg(long, hide = true)]
    inside: bool,
}

/// What it needs from the machine.
pub fn programs() -> Vec<Program> {
    [&DOWNLOADS[..], &[QEMU, BUSYBOX, MKFS_XFS, MKFS_BTRFS]].concat()
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    if args.inside {
        return guest::run();
    }
    if !cfg!(target_arch = "x86_64") {
        return skip("the virtual machine runs programs for x86-64");
    }
    if let Some(missing) = Missing::of(&programs()) {
        return skip(missing);
    }

    let program = args.program.clone().map_or_else(|| build(root, "chronik"), Ok)?;
    let kernel = Kernel::install(root)?;
    let work = tempfile::tempdir_in(std::path::absolute(target_dir(root))?)?;
    let initrd = write_initrd(&program, &kernel, work.path())?;
    // An older `mkfs.xfs` lacks or refuses the options, and does not need them.
    let xfs = format_disk(work.path(), MKFS_XFS, Some(XFS_OPTIONS))
        .or_else(|_| format_disk(work.path(), MKFS_XFS, None))?;
    let btrfs = format_disk(work.path(), MKFS_BTRFS, None)?;

    let options =
        "-accel tcg -cpu max -smp 3 -m 2G -nic none -nographic -no-reboot -device nvme,serial=1,drive=xfs";
    let machine = Run::new(QEMU.0)
        .args(options.split(' '))
        .args(["-append", "console=ttyS0 quiet panic=-1", "-drive", &format!("{xfs},if=none,id=xfs")])
        .args(["-drive", &format!("{btrfs},if=virtio")])
        .args([Path::new("-kernel"), &kernel.image, Path::new("-initrd"), &initrd]);
    let console = machine.limit(LIMIT).output()?.text().replace('\r', "");

    // What comes before is the firmware's, which clears the terminal.
    let printed = console.find(guest::FIRST_WORD).map_or(&console[..], |at| &console[at..]);
    print!("{printed}");
    ensure!(printed.lines().any(|line| line == "status 0"), "the test in the virtual machine has failed");
    Ok(())
}

/// The guest's root file system: a shell, the broker, this program, and the kernel's modules.
fn write_initrd(program: &Path, kernel: &Kernel, work: &Path) -> Result<PathBuf> {
    let busybox = on_path(BUSYBOX.0).context("busybox is not installed")?;
    let mut rootfs = RootFs::with_basics();
    ensure!(rootfs.add_shell(&busybox)?, "{} is not static: install {}", busybox.display(), BUSYBOX.1);
    for (name, program) in [("chronik", program), ("xtask", &std::env::current_exe()?)] {
        let stripped = work.join(name);
        rootfs.add_program(name, if strip(program, &stripped) { &stripped } else { program })?;
    }
    rootfs.add_script("init", INIT);
    for (order, module) in kernel.modules.iter().enumerate() {
        rootfs.add_file(&format!("modules/{order:02}.ko"), module);
    }

    let (tree, initrd) = (work.join("root"), work.join("initrd"));
    rootfs.unpack(&tree)?;
    let mut pack = Command::new(&busybox);
    pack.args(["sh", "-c", r#""$0" find . | "$0" cpio -o -H newc"#]).arg(&busybox);
    succeed(pack.current_dir(&tree).stdout(File::create(&initrd)?))?;
    fs::remove_dir_all(tree)?;
    Ok(initrd)
}

/// Returns the disk as an argument of QEMU's `-drive`.
fn format_disk(work: &Path, (mkfs, _): Program, option: Option<&str>) -> Result<String> {
    let disk = work.join(mkfs);
    File::create(&disk)?.set_len(DISK_BYTES)?;
    Run::new(on_path(mkfs).with_context(|| format!("{mkfs} is not installed"))?)
        .args(option)
        .args([&disk])
        .output()?;
    Ok(format!("file={},format=raw", disk.display().to_string().replace(',', ",,")))
}
