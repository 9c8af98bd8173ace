//! Refuses a kernel that is too old for the promise that an acknowledged record is on the disk.

/// Before it, a flush could succeed although an earlier write had failed.
const DURABLE_FROM: (u32, u32) = (4, 17);

pub(super) fn check() -> anyhow::Result<()> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    refusal(release.trim()).map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
}

/// `release` is such as `6.1.0-28-cloud-amd64`.
fn refusal(release: &str) -> Option<String> {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit()).map(str::parse::<u32>);
    let version = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    let (major, minor) = DURABLE_FROM;
    (version < DURABLE_FROM).then(|| {
        format!(
            "Linux {release} can report a flush as successful after a write has failed, so acknowledged records may be \
             lost unnoticed: use {major}.{minor} or newer"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kernels_before_4_17_are_refused() {
        for release in ["3.10.0-1160.el7.x86_64", "4.9.337", "4.16-rc1"] {
            assert!(refusal(release).is_some_and(|text| text.contains(release)));
        }
        assert_eq!(["4.17.0", "4.18.0-553.el8", "5.4.0", "10.1", ""].map(refusal), [const { None }; 5]);
    }
}
