//! Starts and ends the tasks of links as the metadata changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_threads::lock;
use chronik_logic_data::link::status::State;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::copier::Copier;
use super::{LinkService, controller};

/// The minimum pause between two updates of the copiers.
const PAUSE: Duration = Duration::from_millis(20);
/// How often to check whether this broker is the active controller, since that is no change of the metadata.
const CONTROLLER_POLL: Duration = Duration::from_millis(200);

/// Keeps a [`Copier`] for each link, with the partitions that this broker leads. Runs until it is aborted.
pub(super) async fn run_copiers(service: Arc<LinkService>, mut changed: watch::Receiver<()>) {
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<String, (Arc<Copier>, AbortHandle)> = BTreeMap::new();
    loop {
        let image = service.metadata.image();
        // The image may be ahead of the partitions.
        service.metadata.reached(image.offset()).await;

        // A copier ends with its link's promotion, and is replaced when the link's definition changes.
        let spec_of =
            |name: &str| image.link(name).filter(|link| link.state != State::Promoted).map(|link| &link.spec);
        for (_, (_, task)) in running.extract_if(.., |name, (copier, _)| spec_of(name) != Some(&copier.spec))
        {
            task.abort();
        }

        for (name, link) in image.links().links.iter().filter(|(name, _)| spec_of(name).is_some()) {
            let (copier, _) = running.entry(name.clone()).or_insert_with(|| {
                let copier =
                    Arc::new(Copier::new(service.metadata.clone(), service.memory.clone(), name, link));
                (copier.clone(), tasks.spawn(copier.run()))
            });
            copier.update(&image, &service.logs);
        }

        *lock(&service.copiers) =
            running.iter().map(|(name, (copier, _))| (name.clone(), copier.clone())).collect();
        while tasks.try_join_next().is_some() {}

        if changed.changed().await.is_err() {
            return;
        }
        sleep(PAUSE).await;
    }
}

/// Keeps a task for each link while this broker is the active controller. Runs until it is aborted.
pub(super) async fn run_controllers(service: Arc<LinkService>) {
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<String, AbortHandle> = BTreeMap::new();
    let mut changed = service.changed.subscribe();
    loop {
        let image = service.metadata.image();
        let leads = service.metadata.leads();
        let is_wanted = |name: &str| leads && image.link(name).is_some();
        for (_, task) in running.extract_if(.., |name, _| !is_wanted(name)) {
            task.abort();
        }
        lock(&service.reports).retain(|name, _| is_wanted(name));

        for name in image.links().links.keys().filter(|name| is_wanted(name)) {
            running
                .entry(name.clone())
                .or_insert_with(|| tasks.spawn(controller::run(service.clone(), name.clone())));
        }
        while tasks.try_join_next().is_some() {}

        // Neither can fail: the service has the sender.
        if image.links().links.is_empty() {
            _ = changed.changed().await;
        } else {
            _ = timeout(CONTROLLER_POLL, changed.changed()).await;
        }
    }
}
