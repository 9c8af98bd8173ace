//! The root file system of an image: files, directories and links, written as one layer.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::libraries::{self, Library};

/// The user and group id of the programs.
pub const USER: u32 = 10_001;
/// Where distributions have their certificate authorities: Debian and Arch, Fedora, older Red Hat, and SUSE. Images have them
/// at the first path.
const AUTHORITIES: [&str; 4] = [
    "etc/ssl/certs/ca-certificates.crt",
    "etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "etc/pki/tls/certs/ca-bundle.crt",
    "etc/ssl/ca-bundle.pem",
];

/// The content by path, without a leading slash. Parent directories are added automatically.
pub struct RootFs(BTreeMap<String, Node>);

struct Node {
    mode: u32,
    owner: u32,
    kind: Kind,
}

enum Kind {
    Directory,
    Text(String),
    /// A copy of a file on this machine.
    Copy(PathBuf),
    Link(String),
}

impl RootFs {
    /// Creates the files that every program may need: users, groups, the configuration of name resolution, and `/tmp`.
    pub fn with_basics() -> RootFs {
        let mut rootfs = RootFs(BTreeMap::new());
        let user = USER;
        for (path, text) in [
            (
                "etc/passwd",
                format!(
                    "root:x:0:0:root:/:/sbin/nologin\nchronik:x:{user}:{user}:chronik:/tmp:/sbin/nologin\n"
                ),
            ),
            ("etc/group", format!("root:x:0:\nchronik:x:{user}:\n")),
            ("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n".to_owned()),
        ] {
            rootfs.put(path, 0o644, 0, Kind::Text(text));
        }
        rootfs.put("tmp", 0o1777, 0, Kind::Directory);
        rootfs
    }

    fn put(&mut self, path: &str, mode: u32, owner: u32, kind: Kind) {
        for parent in Path::new(path).ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
            let directory = Node { mode: 0o755, owner: 0, kind: Kind::Directory };
            self.0.entry(parent.to_string_lossy().into_owned()).or_insert(directory);
        }
        self.0.insert(path.to_owned(), Node { mode, owner, kind });
    }

    /// Adds the certificate authorities of the machine with this root directory.
    pub fn add_authorities(&mut self, machine: &Path) -> Result<()> {
        let file = AUTHORITIES.iter().map(|path| machine.join(path)).find(|file| file.is_file());
        let missing = || {
            format!(
                "found no certificate authorities at /{}: install ca-certificates",
                AUTHORITIES.join(" or /")
            )
        };
        let file = file.with_context(missing)?;
        self.put(AUTHORITIES[0], 0o644, 0, Kind::Copy(file));
        Ok(())
    }

    /// Adds a directory that is owned by the image's user.
    pub fn add_own_directory(&mut self, path: &str) {
        self.put(path, 0o755, USER, Kind::Directory);
    }

    /// Adds all that is in the directory `path` below `root`, with its modes. The files must stay until the layer is written.
    pub fn add_tree(&mut self, root: &Path, path: &Path) -> Result<()> {
        for entry in std::fs::read_dir(root.join(path))? {
            let entry = entry?;
            let (path, metadata) = (path.join(entry.file_name()), entry.metadata()?);
            let kind = if metadata.is_symlink() {
                Kind::Link(std::fs::read_link(entry.path())?.to_string_lossy().into_owned())
            } else if metadata.is_dir() {
                self.add_tree(root, &path)?;
                Kind::Directory
            } else {
                Kind::Copy(entry.path())
            };
            self.put(&path.to_string_lossy(), metadata.permissions().mode() & 0o1777, 0, kind);
        }
        Ok(())
    }

    pub fn add_file(&mut self, path: &str, file: &Path) {
        self.put(path, 0o644, 0, Kind::Copy(file.to_owned()));
    }

    pub fn add_script(&mut self, path: &str, text: &str) {
        self.put(path, 0o755, 0, Kind::Text(text.to_owned()));
    }

    /// Adds a program to `/usr/bin`, with its shared libraries.
    pub fn add_program(&mut self, name: &str, program: &Path) -> Result<()> {
        self.add_program_with(name, program, libraries::of(program)?);
        Ok(())
    }

    fn add_program_with(&mut self, name: &str, program: &Path, libraries: Vec<Library>) {
        for Library { in_image, on_machine } in libraries {
            self.put(in_image.to_string_lossy().trim_start_matches('/'), 0o755, 0, Kind::Copy(on_machine));
        }
        self.put(&format!("usr/bin/{name}"), 0o755, 0, Kind::Copy(program.to_owned()));
    }

    /// The shared libraries and the dynamic loader, by their paths on this machine.
    pub fn libraries(&self) -> Vec<PathBuf> {
        let libraries = self.0.iter().filter(|(path, _)| path.contains(".so.") || path.ends_with(".so"));
        let source = |node: &Node| if let Kind::Copy(file) = &node.kind { Some(file.clone()) } else { None };
        libraries.filter_map(|(_, node)| source(node)).collect()
    }

    /// Adds a shell and the usual tools, if this machine has a static busybox. Returns whether it has.
    pub fn add_shell(&mut self, busybox: &Path) -> Result<bool> {
        if !busybox.is_file() || !libraries::of(busybox)?.is_empty() {
            return Ok(false);
        }
        let list = Command::new(busybox).arg("--list").output()?;
        ensure!(list.status.success(), "{} --list failed with {}", busybox.display(), list.status);
        self.put("bin/busybox", 0o755, 0, Kind::Copy(busybox.to_owned()));
        for tool in String::from_utf8_lossy(&list.stdout).lines().filter(|tool| *tool != "busybox") {
            self.put(&format!("bin/{tool}"), 0o777, 0, Kind::Link("busybox".to_owned()));
        }
        Ok(true)
    }

    /// Creates the files in a directory, as this user's.
    pub fn unpack(&self, dir: &Path) -> Result<()> {
        let layer = tempfile::NamedTempFile::new_in(dir.parent().context("a directory without a parent")?)?;
        self.write(layer.path())?;
        let mut archive = tar::Archive::new(layer.as_file());
        archive.set_preserve_permissions(true);
        archive.unpack(dir)?;
        Ok(std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755))?)
    }

    /// Writes the layer as a tar file.
    pub fn write(&self, to: &Path) -> Result<()> {
        let mut tar = tar::Builder::new(BufWriter::new(File::create(to)?));
        for (path, node) in &self.0 {
            let mut header = header(node.mode);
            header.set_uid(node.owner.into());
            header.set_gid(node.owner.into());
            match &node.kind {
                Kind::Directory => {
                    header.set_entry_type(tar::EntryType::Directory);
                    tar.append_data(&mut header, format!("{path}/"), std::io::empty())?;
                }
                Kind::Text(text) => {
                    header.set_size(text.len() as u64);
                    tar.append_data(&mut header, path, text.as_bytes())?;
                }
                Kind::Copy(from) => {
                    let file = File::open(from).with_context(|| format!("cannot read {}", from.display()))?;
                    header.set_size(file.metadata()?.len());
                    tar.append_data(&mut header, path, file)?;
                }
                Kind::Link(target) => {
                    header.set_entry_type(tar::EntryType::Symlink);
                    tar.append_link(&mut header, path, target)?;
                }
            }
        }
        tar.into_inner()?.flush()?;
        Ok(())
    }
}

/// A tar header without anything that depends on the machine or the time.
pub fn header(mode: u32) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(0);
    header
}

#[cfg(test)]
mod tests {
    use chronik_rig::process::Run;
    use chronik_rig::system::{on_path, skip};

    use super::*;

    /// What `ldd` would print for this program if its loader were a link, as on Arch, and its other libraries were found only
    /// through `LD_LIBRARY_PATH`, in `elsewhere`.
    fn unusual_listing(usual: &str, elsewhere: &Path) -> String {
        let mut listing = String::new();
        for Library { in_image, on_machine } in libraries::place(usual).unwrap() {
            let name = in_image.file_name().unwrap().to_str().unwrap();
            let copy = elsewhere.join(name);
            std::fs::copy(&on_machine, &copy).unwrap();
            listing += &match name {
                "libc.so.6" => format!("\t{name} => {} (0x01)\n", on_machine.display()),
                _ if name.starts_with("ld-") => {
                    format!("\t{} => {} (0x02)\n", in_image.display(), copy.display())
                }
                _ => format!("\t{name} => {} (0x03)\n", copy.display()),
            };
        }
        listing
    }

    #[test]
    fn a_program_starts_inside_its_root_wherever_the_machine_has_its_libraries() -> Result<()> {
        let chroot = on_path("chroot").context("no chroot")?;
        let run_in = |root: &Path, line: &[&str]| {
            let prefix: &[&str] =
                if rustix::process::geteuid().is_root() { &[] } else { &["unshare", "--map-root-user"] };
            Run::new("env")
                .args(["-u", "LD_LIBRARY_PATH"])
                .args(prefix)
                .args([&chroot, root])
                .args(line)
                .output()
        };
        if let Err(why) = run_in(Path::new("/"), &["true"]) {
            return skip(format!("cannot change the root directory: {why}"));
        }

        let (work, program) = (tempfile::tempdir()?, std::env::current_exe()?);
        let usual = libraries::ldd(&program)?;
        for (layout, listing) in [("unusual", unusual_listing(&usual, work.path())), ("usual", usual)] {
            let mut rootfs = RootFs::with_basics();
            rootfs.add_program_with("test", &program, libraries::place(&listing)?);
            rootfs.unpack(&work.path().join(layout))?;
            run_in(&work.path().join(layout), &["/usr/bin/test", "--list"]).context(layout)?;
        }
        Ok(())
    }

    #[test]
    fn the_authorities_of_fedora_are_found() {
        let machine = tempfile::tempdir().unwrap();
        let mut rootfs = RootFs::with_basics();
        assert!(rootfs.add_authorities(machine.path()).is_err());

        let dir = machine.path().join("etc/pki/ca-trust/extracted/pem");
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("tls-ca-bundle.pem"), "").unwrap();
        rootfs.add_authorities(machine.path()).unwrap();
        assert!(rootfs.0.contains_key("etc/ssl/certs/ca-certificates.crt"));
    }

    #[test]
    fn directories_come_before_their_content() {
        let mut rootfs = RootFs::with_basics();
        rootfs.add_own_directory("var/lib/chronik");
        let names: Vec<_> = rootfs.0.keys().map(String::as_str).collect();
        assert_eq!(
            names,
            [
                "etc",
                "etc/group",
                "etc/nsswitch.conf",
                "etc/passwd",
                "tmp",
                "var",
                "var/lib",
                "var/lib/chronik"
            ]
        );
        assert_eq!((rootfs.0["var/lib"].owner, rootfs.0["var/lib/chronik"].owner), (0, USER));
    }
}
