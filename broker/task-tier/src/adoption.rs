//! The active controller carries out [adoptions](chronik_store_tier::Adoptions), and reports how far they are.

use chronik_base_clock::steady_ms;
use chronik_client::readable;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::config::tier::ADOPTED;
use chronik_logic_data::metadata::tier::Restore;
use chronik_node_config::time::show;
use chronik_store_disk::handle::Logs;
use chronik_store_tier::{Adopter, Adoption, Adoptions};
use tokio::time::sleep;

use super::{FAILURE_SHOWN, Failure, Retry, Tier, lock};

impl Tier {
    /// Runs until it is dropped.
    pub(super) async fn clean_up_adopted(&self) {
        let mut retry = Retry::new();
        let mut adoptions = Adoptions::default();
        loop {
            self.wait_until_active().await;
            let result = self.advance_adoptions(&mut adoptions).await;
            self.report_adoptions(&adoptions);
            retry.check(self, "clean up an adopted cluster", result).await;
            sleep(self.upload_interval().min(FAILURE_SHOWN / 2)).await;
        }
    }

    async fn advance_adoptions(&self, adoptions: &mut Adoptions) -> Result<(), Failure> {
        if !adoptions.is_due(&self.adopter()) || self.own_backups().await?.is_empty() {
            return Ok(());
        }
        // A deposed controller must not act on an old setting.
        self.current_image().await?;
        self.store.expect_cluster(&self.cluster_id);
        adoptions.step(&self.adopter()).await?;

        match adoptions.states.iter().find(|(_, state)| **state == Adoption::Running) {
            Some((cluster, _)) => Err(Failure::Other(format!(
                "it is still running, so this cluster deletes none of its objects. Stop cluster \
                 {cluster}, or remove it from {ADOPTED}"
            ))),
            None => Ok(()),
        }
    }

    fn adopter(&self) -> Adopter {
        let image = self.metadata.image();
        let logs = self.logs.clone();
        let ids = settings::TIER_ADOPTED.get(&image).split(',');
        Adopter {
            reader: self.reader.clone(),
            id: self.cluster_id.to_string(),
            name: self.name(),
            ancestors: image.tier().restore.iter().flat_map(Restore::ancestors).cloned().collect(),
            adopted: ids
                .filter(|id| !id.is_empty() && **id != *self.cluster_id)
                .map(str::to_string)
                .collect(),
            steady_ms: steady_ms(),
            age_ms: Box::new(move |taken_ms| logs.clock().now().age_ms(taken_ms)),
            grace_ms: settings::TIER_GRACE_PERIOD_MS.get(&image),
            upload_interval_ms: settings::TIER_UPLOAD_INTERVAL_MS.get(&image),
        }
    }

    /// Keeps the sentences for `chronik tier status`, and logs the new ones.
    fn report_adoptions(&self, adoptions: &Adoptions) {
        let states = adoptions.states.iter().filter_map(|(cluster, state)| describe(cluster, state));
        let kept = adoptions.kept_bytes.iter().map(|(cluster, bytes)| {
            format!("{} of adopted objects stay only for the backups of cluster {cluster}", readable(*bytes))
        });
        let sentences: Vec<String> = states.chain(kept).collect();

        let before = std::mem::replace(&mut *lock(&self.adoptions), sentences.clone());
        for sentence in sentences.iter().filter(|sentence| !before.contains(sentence)) {
            tracing::info!("tier: {sentence}");
        }
    }
}

/// `None` for a state that is reported as a failure.
fn describe(cluster: &str, state: &Adoption) -> Option<String> {
    Some(match state {
        Adoption::Unrelated => {
            format!("{ADOPTED} has no effect for {cluster}: this cluster was not restored from it")
        }
        Adoption::LeftTo(other) => {
            format!("{ADOPTED} has no effect for {cluster}: cluster {other} is responsible for it")
        }
        Adoption::Running => return None,
        Adoption::Pending { until_ms } => format!(
            "Cluster {cluster} will be adopted after {}, unless it writes another backup",
            show(*until_ms)
        ),
        Adoption::Waiting { until_ms } => {
            format!("Cluster {cluster} is adopted. It can be restored until {}", show(*until_ms))
        }
        Adoption::Retired => {
            format!("Cluster {cluster} is adopted. Its objects are deleted when they are no longer needed")
        }
    })
}
