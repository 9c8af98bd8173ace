//! Finds the shared libraries and the dynamic loader of a program, and decides where an image has them.
//!
//! An image has neither this machine's links nor its `ld.so.cache`, nor its `LD_LIBRARY_PATH`. So the loader goes to the path
//! that the program names, and all libraries go beside the C library, where every loader looks.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

const LIBC: &str = "libc.so.6";
/// Older versions of glibc load these when they resolve a host name; in newer ones they are empty.
const NAME_MODULES: [&str; 3] = ["libnss_files.so.2", "libnss_dns.so.2", "libresolv.so.2"];

#[derive(Debug, PartialEq, Eq)]
pub struct Library {
    pub in_image: PathBuf,
    pub on_machine: PathBuf,
}

/// Empty for a static program.
pub fn of(program: &Path) -> Result<Vec<Library>> {
    let listing = ldd(program)?;
    place(&listing).with_context(|| format!("the libraries of {}", program.display()))
}

pub(super) fn ldd(program: &Path) -> Result<String> {
    let output = Command::new("ldd").arg(program).env_remove("LD_PRELOAD").env("LC_ALL", "C").output();
    let output = output.context("cannot run ldd")?;
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let is_static = [&stdout, &stderr].iter().any(|text| text.contains("not a dynamic executable"));
    ensure!(
        output.status.success() || is_static,
        "ldd {} failed with {}: {}",
        program.display(),
        output.status,
        stderr.trim()
    );
    Ok(stdout.into_owned())
}

/// The libraries in the output of `ldd`.
pub(super) fn place(listing: &str) -> Result<Vec<Library>> {
    let mut found = Vec::new();
    for line in listing.lines().map(str::trim) {
        // The load address is at the end.
        let line = line.rsplit_once(" (0x").map_or(line, |(before, _)| before);
        let (name, file) = line.split_once(" => ").unwrap_or((line, line));
        if file == "not found" {
            bail!("{name} is missing on this machine");
        }
        // Entries without a path, such as the vDSO, are provided by the kernel.
        if file.starts_with('/') {
            found.push((name, for_any_processor(Path::new(file))));
        }
    }

    let Some((_, libc)) = found.iter().find(|(name, _)| *name == LIBC).cloned() else {
        ensure!(found.is_empty(), "it does not use glibc");
        return Ok(Vec::new());
    };
    let modules = NAME_MODULES.map(|name| (name, libc.with_file_name(name)));
    found.extend(modules.into_iter().filter(|(_, file)| file.is_file()));

    // The loader's name is an absolute path, which replaces the directory.
    let dir = libc.parent().unwrap_or(Path::new("/"));
    Ok(found.into_iter().map(|(name, on_machine)| Library { in_image: dir.join(name), on_machine }).collect())
}

/// `DIR/NAME` for `DIR/glibc-hwcaps/LEVEL/NAME`, which is built for processors like this machine's.
fn for_any_processor(file: &Path) -> PathBuf {
    let variants = file.ancestors().nth(2).filter(|dir| dir.ends_with("glibc-hwcaps"));
    variants.zip(file.file_name()).map_or(file.to_owned(), |(variants, name)| variants.with_file_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loader_keeps_its_name_and_libraries_go_beside_libc() {
        let listing = "\tlinux-vdso.so.1 (0x00007ffd)\n\
                     \tlibgcc_s.so.1 => /opt/gcc (new)/libgcc_s.so.1 (0x00007f01)\n\
                     \tlibc.so.6 => /arch/lib/glibc-hwcaps/x86-64-v3/libc.so.6 (0x00007f02)\n\
                     \t/lib64/ld-linux-x86-64.so.2 => /usr/lib64/ld-linux-x86-64.so.2 (0x00007f03)\n";
        let expected = [
            ("/arch/lib/libgcc_s.so.1", "/opt/gcc (new)/libgcc_s.so.1"),
            ("/arch/lib/libc.so.6", "/arch/lib/libc.so.6"),
            ("/lib64/ld-linux-x86-64.so.2", "/usr/lib64/ld-linux-x86-64.so.2"),
        ];
        let library = |(to, from): (&str, &str)| Library { in_image: to.into(), on_machine: from.into() };
        assert_eq!(place(listing).unwrap(), expected.map(library));

        assert!(place("\tstatically linked\n").unwrap().is_empty());
        assert!(place("\tlibz.so.1 => not found\n").is_err());
    }
}
