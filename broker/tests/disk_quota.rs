//! A disk that a quota limits. It answers `EDQUOT` where another one answers `ENOSPC`.

use anyhow::{Result, ensure};
use chronik_faultfs::mount::{Mounted, unavailable};
use chronik_logic_data::flow::pacing::Pressure;
use chronik_store_disk::directory::durable;
use chronik_store_disk::directory::starts::Starts;
use chronik_store_disk::flow::Pacer;

#[test]
fn a_used_up_quota_prevents_neither_a_start_nor_a_checkpoint() -> Result<()> {
    if let Some(why) = unavailable() {
        return chronik_rig::system::skip(why);
    }
    let dir = tempfile::tempdir()?;
    let mounted = Mounted::new(dir.path(), false)?;
    durable::reserve_space(dir.path(), "checkpoint", 1000)?;
    mounted.state().lock().faults_mut().is_quota = true;
    mounted.state().lock().limit_free_space(0);

    ensure!(!Starts::default().store(dir.path())?, "the disk is not full");
    durable::replace_on_full_disk(
        dir.path(),
        "checkpoint",
        b"after a deletion",
        &Pacer::default(),
        Pressure::NONE,
    )?;
    ensure!(durable::read(dir.path(), "checkpoint")?.as_deref() == Some(&b"after a deletion"[..]));
    Ok(())
}
