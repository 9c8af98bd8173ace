//! The stores of released versions are restored, and their clusters continue with them.
//!
//! `released/VERSION.tar.zst` has a store and the disk of its broker. [`write_archive`] adds one, with the variables of `../released.rs`,
//! and `VERSION-adopting.tar.zst`, whose broker was restored from the first and has begun to adopt it.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use chronik_rig::server::Server;

use super::backups::{await_backups, commit};
use super::restores::restored_with;
use super::{
    await_recovery_point, expect_records, now_text, objects, of_store, recovery_point, settings,
    write_to_tier,
};
use crate::common;
use crate::common::cluster::{copy_dir, eventually};
use crate::logs::{client, produce, topic};
use crate::tools::Shell;

const SETTINGS: &str =
    "chronik.tier.all.topics: true\nlog.retention.ms: -1\noffsets.retention.minutes: 2147483647";
const ADOPTING: &str = "-adopting.tar.zst";
/// One for each object, and enough for a page.
const RECORDS: i64 = 35;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program of a released version"]
async fn write_archive() -> Result<()> {
    let variable = |name: &'static str| std::env::var_os(name).map(PathBuf::from).context(name);
    let store = tempfile::tempdir()?;
    let dir = tempfile::tempdir()?;
    let (program, path) = (variable("CHRONIK_RELEASED_PROGRAM")?, variable("CHRONIK_RELEASED_ARCHIVE")?);
    let mut broker = common::start_program(&program, dir.path(), &settings(store.path(), SETTINGS))?;
    broker.wait_ready()?;
    let mut client = client(&broker).await?;
    topic(&mut client, "t", &[("local.retention.ms", "0")]).await?;
    topic(&mut client, "keys", &[("cleanup.policy", "compact")]).await?;
    for offset in 0..RECORDS {
        let value = offset.to_string().into_bytes();
        produce(&mut client, "keys", &[(1000, &value, Some(&value))]).await?;
        write_to_tier(&mut client, offset..offset + 1, 1000).await?;
    }
    client.delete_records("t", 0, 1).await?;
    commit(&mut client, "t", 7).await?;
    let id = await_recovery_point(&store).await?;
    broker.kill()?;
    pack(dir.path(), store.path(), &path)?;

    let (dir, more) = (tempfile::tempdir()?, format!("{SETTINGS}\nchronik.restore.from: \"{id}\""));
    let mut adopter = common::start_program(&program, dir.path(), &settings(store.path(), &more))?;
    adopter.wait_ready()?;
    let adopt = format!("configs alter --cluster --config chronik.tier.adopted.clusters={id}");
    Shell { server: adopter.bootstrap.clone() }.output(&adopt, b"")?;
    await_backups(&store, &await_recovery_point(&store).await?, 5).await?;
    adopter.kill()?;
    pack(dir.path(), store.path(), path.to_string_lossy().replace(".tar.zst", ADOPTING).as_ref())
}

fn pack(broker_dir: &Path, store: &Path, path: &Path) -> Result<()> {
    let mut archive = tar::Builder::new(zstd::Encoder::new(File::create(path)?, 19)?.auto_finish());
    archive.append_dir_all("data", broker_dir.join("data"))?;
    archive.append_dir_all("store", store)?;
    Ok(archive.finish()?)
}

/// Reads all, and writes one more record.
async fn check(broker: &Server, end: i64) -> Result<()> {
    let mut client = client(broker).await?;
    write_to_tier(&mut client, end..end + 1, 1000).await?;
    expect_records(&mut client, "t", 1..end + 1).await?;
    expect_records(&mut client, "keys", 0..RECORDS).await?;
    ensure!(eventually(async || Ok(client.committed("g").await?)).await?.iter().map(|it| it.offset).eq([7]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn stores_of_released_versions_are_restored_and_continue() -> Result<()> {
    for archive in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tier/released"))? {
        let path = archive?.path();
        let (dir, store) = (tempfile::tempdir()?, tempfile::tempdir()?);
        tar::Archive::new(zstd::Decoder::new(File::open(&path)?)?).unpack(dir.path())?;
        std::fs::rename(dir.path().join("store"), store.path())?;
        let (id, _) = recovery_point(&store)?;
        for more in [String::new(), format!("chronik.restore.at: {}", now_text())] {
            // In the same store, this cluster's backups would keep the adopted objects.
            let copy = tempfile::tempdir()?;
            copy_dir(store.path(), copy.path())?;
            check(&restored_with(&copy, &id, &format!("{SETTINGS}\n{more}"))?.running[&1], RECORDS).await?;
        }

        let mut of_source = objects(store.path());
        of_source.retain(|object| !object.starts_with(store.path().join(&id)));
        let mut broker = common::start(
            dir.path(),
            &settings(store.path(), &format!("{SETTINGS}\nchronik.tier.grace.period.ms: 0")),
        )?;
        broker.wait_ready()?;
        check(&broker, RECORDS).await?;
        if path.to_string_lossy().ends_with(ADOPTING) {
            // The source has a backup of each compacted topic, which the adopter has replaced.
            let is_swept = || of_source.iter().any(|object| !object.exists());
            eventually(async || is_swept().then_some(()).context("the adoption does not continue")).await?;
        }
        await_recovery_point(&store).await?;
        Shell { server: broker.bootstrap.clone() }.output("cluster upgrade", b"")?;
        check(&broker, RECORDS + 1).await?;
        await_recovery_point(&store).await?;
        broker.kill()?;
        ensure!(of_store(&store, &format!("verify {id}"))?.contains("All objects are intact"));
        check(&restored_with(&store, &id, SETTINGS)?.running[&1], RECORDS + 2).await?;
    }
    Ok(())
}
