//! A listener with a limited number of connections, which idle or slow clients cannot use up.
//!
//! At the limit, a new connection takes the place of the oldest one from the address that has the most. If it had to wait or
//! were refused, whoever holds the places could keep health checks and other brokers out.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

/// The pause after a failed accept, for example when the system has no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// One connection's place within the limit.
#[derive(Clone, Debug, Default)]
pub struct Place(Arc<AtomicBool>);

impl Place {
    /// From now on, the connection is not closed to make room: its client has proved who it is.
    pub fn keep(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_kept(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

struct Open {
    from: IpAddr,
    place: Place,
    task: AbortHandle,
}

/// Runs `serve` in a task for each connection, at most `max` at a time. `name` is for the log. Runs until it is dropped, which
/// closes the connections.
pub async fn accept<Serving: Future<Output = ()> + Send + 'static>(
    name: &str,
    listener: TcpListener,
    max: usize,
    mut serve: impl FnMut(TcpStream, SocketAddr, Place) -> Serving,
) {
    let mut tasks = JoinSet::new();
    // The oldest first.
    let mut open: Vec<Open> = Vec::new();
    let mut warned_at: Option<Instant> = None;

    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                tracing::warn!("{name} cannot accept a connection: {e}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        // Connections that have ended give up their places.
        while tasks.try_join_next().is_some() {}
        open.retain(|one| !one.task.is_finished());

        if tasks.len() >= max {
            if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                warned_at = Some(Instant::now());
                tracing::warn!(
                    "{name} is at its limit of {max} connections, and closes an older connection for each new one"
                );
            }

            // If all places are kept, the new connection is the one that is closed.
            let Some(surplus) = surplus(&open) else { continue };
            surplus.task.abort();
            // A file descriptor is free only when a task has ended, which the aborted one does soon.
            tasks.join_next().await;
        }

        let place = Place::default();
        let task = tasks.spawn(serve(stream, from, place.clone()));
        open.push(Open { from: from.ip().to_canonical(), place, task });
        // The connection gets its turn before a burst of others can displace it.
        tokio::task::yield_now().await;
    }
}

/// The connection to close for a new one: the oldest from the address that has the most. `None` if all are kept.
fn surplus(open: &[Open]) -> Option<&Open> {
    let candidates = || open.iter().filter(|one| !one.place.is_kept());
    let mut counts: HashMap<IpAddr, usize> = HashMap::new();
    for one in candidates() {
        *counts.entry(one.from).or_default() += 1;
    }
    let most = counts.values().max();
    candidates().find(|one| counts.get(&one.from) == most)
}
