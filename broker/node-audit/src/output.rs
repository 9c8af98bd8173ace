//! Where the audit log goes: to standard output, or to a limited number of files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use chronik_node_config::{AuditConfig, Destination};
use chronik_store_disk::directory::durable::create_dir;
use chronik_store_disk::directory::durable::sync_dir;

/// Writes whole lines. After an error, it is called again with the same lines.
pub(super) type Write = Box<dyn FnMut(&[u8]) -> io::Result<()> + Send>;

/// `None` if the log is turned off.
pub(super) fn open(config: &AuditConfig) -> io::Result<Option<Write>> {
    let &AuditConfig { file_bytes, files, .. } = config;
    Ok(match config.destination.clone() {
        Destination::None => None,
        Destination::Stdout => Some(Box::new(|lines: &[u8]| io::stdout().write_all(lines))),
        Destination::File(path) => {
            let named =
                |path: &Path, e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", path.display()));
            open_file(&path).map_err(|e| named(&path, e))?;
            Some(Box::new(move |lines: &[u8]| {
                append(&path, file_bytes, files, lines).map_err(|e| named(&path, e))
            }))
        }
    })
}

fn open_file(path: &Path) -> io::Result<File> {
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other(
            "this is not a regular file; to log to standard output, use the value stdout",
        ));
    }
    if let Some(dir) = std::path::absolute(path)?.parent()
        && !dir.exists()
    {
        create_dir(dir)?;
    }
    OpenOptions::new().create(true).append(true).mode(0o640).open(path)
}

/// The file is opened each time, so that another program may move it away.
fn append(path: &Path, file_bytes: u64, files: u32, lines: &[u8]) -> io::Result<()> {
    let mut file = open_file(path)?;
    let mut length = file.metadata()?.len();
    if length > 0 && length + lines.len() as u64 > file_bytes {
        rotate(path, files)?;
        file = open_file(path)?;
        length = 0;
    }

    if length == 0 {
        // Makes the name of a new file durable, and those of rotated ones. The lines are written even if this fails.
        let _ = fs::canonicalize(path).and_then(|path| path.parent().map_or(Ok(()), sync_dir));
    }

    // A full disk must not leave half a line.
    file.write_all(lines).and_then(|()| file.sync_data()).inspect_err(|_| drop(file.set_len(length)))
}

/// Renames `FILE` to `FILE.1`, that to `FILE.2`, and so on.
fn rotate(path: &Path, files: u32) -> io::Result<()> {
    let numbered = |number: u32| match number {
        0 => path.to_path_buf(),
        _ => path.with_added_extension(number.to_string()),
    };
    // Files are renamed only up to the first gap in their numbers, so that a retry deletes no further file.
    let last = (1..files).find(|number| !numbered(*number).exists()).unwrap_or_else(|| {
        tracing::info!("deleting the oldest file of the audit log, since chronik.audit.files is {files}");
        files.saturating_sub(1)
    });
    (0..last).rev().try_for_each(|number| fs::rename(numbered(number), numbered(number + 1)))
}
