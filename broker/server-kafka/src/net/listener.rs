//! Accepts connections within the configured limits, closes idle ones, and stops all of them at shutdown.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use chronik_base_logging::LineLimit;
use chronik_base_threads::{BoxFuture, lock};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::settings;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};

use super::activity::{Activity, CloseReason};
use super::budget::{Budget, HOLD_LIMIT};
use super::creation_rate::CreationRateLimiter;
use super::{connection, socket};
use crate::broker::{Broker, ConnectionInfo};

const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The pause after a failed accept, for example when the process has no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// All open connections of all listeners.
pub struct Connections {
    broker: Arc<Broker>,
    budget: Arc<Budget>,
    /// One permit for each file descriptor that clients may have.
    descriptors: Arc<Semaphore>,
    open: Mutex<Open>,
    started: Instant,
}

#[derive(Default)]
struct Open {
    next: u64,
    activities: HashMap<u64, (Arc<Activity>, Arc<ConnectionInfo>, AbortHandle)>,
    /// The number of open connections by client address.
    by_address: HashMap<IpAddr, usize>,
    tasks: JoinSet<()>,
    stopping: bool,
}

impl Connections {
    /// Clients never get more than `descriptors` file descriptors, whatever `max.connections` is.
    pub fn new(broker: Arc<Broker>, descriptors: usize) -> Arc<Connections> {
        let config = &broker.config;
        let request_bytes = config.request_memory_bytes - broker.response_memory.limit();
        let budget = Arc::new(Budget::new(config.requests_max, request_bytes, &broker.metrics.network));
        let descriptors = Arc::new(Semaphore::new(descriptors.min(Semaphore::MAX_PERMITS)));
        let connections = Arc::new(Connections {
            broker,
            budget,
            descriptors,
            open: Mutex::default(),
            started: Instant::now(),
        });

        // At once, because the user may be created again with another password.
        let weak = Arc::downgrade(&connections);
        connections.broker.metadata.subscribe(Box::new(move |image, changes| {
            if changes.users_changed
                && let Some(connections) = weak.upgrade()
            {
                connections.close_deleted_users(image);
            }
        }));
        connections
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        lock(&self.open)
    }

    /// Accepts until the task is dropped.
    pub fn accept(self: Arc<Self>, listener: TcpListener, name: Arc<str>) -> BoxFuture<'static, ()> {
        // Boxed, so that the connections are compiled in this crate, with its optimisation level.
        Box::pin(self.accept_all(listener, name))
    }

    async fn accept_all(self: Arc<Self>, listener: TcpListener, name: Arc<str>) {
        let limiter = CreationRateLimiter::new();
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(e) => {
                    tracing::warn!(listener = &*name, "cannot accept a connection: {e}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
            let Ok(descriptor) = self.descriptors.clone().try_acquire_owned() else {
                self.broker.metrics.network.connections_refused.inc();
                tracing::warn!(
                    "connection refused: no file descriptors are left for clients; \
                     raise the hard limit of open files (ulimit -Hn, LimitNOFILE)"
                );
                continue;
            };
            if let Some(accepted) = limiter.pass(&self.broker, (stream, descriptor), peer.ip()).await {
                self.open_connection(accepted, peer, &name);
            }
        }
    }

    /// The current limits on connections, in total and per address. Lowering a limit does not close
    /// connections.
    fn limits(&self) -> (usize, usize) {
        let image = self.broker.metadata.image();
        (settings::MAX_CONNECTIONS.get(&image), settings::MAX_CONNECTIONS_PER_IP.get(&image))
    }

    /// Starts the task of a connection, unless a limit is reached or the broker is stopping.
    fn open_connection(
        self: &Arc<Self>,
        (stream, descriptor): (TcpStream, OwnedSemaphorePermit),
        peer: SocketAddr,
        name: &Arc<str>,
    ) {
        let network = &self.broker.metrics.network;
        let (max, max_per_address) = self.limits();
        // An IPv4 address that is mapped into IPv6 counts as that IPv4 address.
        let address = peer.ip().to_canonical();

        let mut open = self.open();
        // The set keeps tasks that have ended until they are joined.
        while open.tasks.try_join_next().is_some() {}

        let from_address = open.by_address.get(&address).copied().unwrap_or(0);
        let is_full = open.activities.len() >= max;
        if open.stopping || is_full || from_address >= max_per_address {
            drop(open);
            network.connections_refused.inc();
            if is_full {
                log_refusal("max.connections", max);
            } else if from_address >= max_per_address {
                log_refusal("max.connections.per.ip", max_per_address);
            }
            return; // Dropping the stream closes it.
        }

        open.by_address.insert(address, from_address + 1);
        network.connections_accepted.inc();
        network.connections.inc();
        if let Err(e) = socket::configure_client(&stream) {
            tracing::debug!(%peer, "cannot set the options of a socket: {e}");
        }

        let activity = Arc::new(Activity::new(self.started));
        let id = open.next;
        open.next += 1;
        let conn = Arc::new(ConnectionInfo::new(peer, name.clone()));
        let listed = (activity.clone(), conn.clone());

        let this = self.clone();
        let task = open.tasks.spawn(async move {
            let _guard = ConnectionGuard { connections: this.clone(), id, address };
            connection::serve(stream, conn, this.broker.clone(), this.budget.clone(), activity).await;
            // The connection's place among the process's file descriptors is free only now that its socket is closed.
            drop(descriptor);
        });
        open.activities.insert(id, (listed.0, listed.1, task));
    }

    /// Closes connections that are idle, or that do not complete a request in time. Runs until dropped.
    pub async fn sweep(self: Arc<Self>) {
        let config = &self.broker.config;
        let idle = config.connection_idle_ms.map_or(Duration::MAX, Duration::from_millis);
        let partial_limit = Duration::from_millis(config.partial_frame_timeout_ms);
        let mut tick = tokio::time::interval(SWEEP_EVERY);
        loop {
            tick.tick().await;
            self.update_gauges();

            // An incomplete request may hold memory, so it gets less time while others wait for that.
            let stalled =
                if self.budget.has_waiters() { partial_limit.min(HOLD_LIMIT) } else { partial_limit };
            for (activity, conn, _) in self.open().activities.values() {
                let (time, partial) = activity.idle_time();
                // The time for which a connection was muted does not count as idle.
                let unmuted = self.broker.throttler.muted_until(conn).map_or(time, |end| end.elapsed());
                match (time.min(unmuted), partial) {
                    (time, true) if time > stalled => activity.request_close(CloseReason::Stalled),
                    (time, false) if time > idle => activity.request_close(CloseReason::Idle),
                    _ => {}
                }
            }
        }
    }

    fn close_deleted_users(&self, image: &MetadataImage) {
        let is_closed = |(_, conn, _): &&(_, Arc<ConnectionInfo>, _)| conn.is_user_deleted(image);
        let closed: Vec<_> = self.open().activities.values().filter(is_closed).cloned().collect();
        // A request to close is only noticed by a connection that waits, and a client could keep it busy.
        for (_, conn, task) in closed {
            tracing::info!(peer = %conn.peer, "connection closed: its user {:?} was deleted", conn.user());
            task.abort();
        }
    }

    fn update_gauges(&self) {
        let network = &self.broker.metrics.network;
        network.requests_in_work.set(self.budget.requests() as i64);
        network
            .request_memory_bytes
            .set((self.budget.used_bytes() + self.broker.response_memory.used()) as i64);
        network.fetch_memory_bytes.set(self.broker.fetch_memory.used() as i64);
    }

    /// Closes the open connections without answering their requests. New ones are still accepted.
    pub fn close_all(&self) {
        self.open().tasks.abort_all();
    }

    /// Stops reading requests, lets those being processed finish, and returns when all connections are
    /// closed, or after `limit`.
    pub async fn stop(&self, limit: Duration) {
        let mut tasks = {
            let mut open = self.open();
            open.stopping = true;
            for (activity, ..) in open.activities.values() {
                activity.request_close(CloseReason::Stopping);
            }
            std::mem::take(&mut open.tasks)
        };
        let all = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(limit, all).await.is_err() {
            tracing::warn!("some connections were not closed within chronik.shutdown.timeout.ms");
        }
    }
}

/// The client sees only a closed connection, and retries.
fn log_refusal(setting: &str, max: usize) {
    static LIMIT: LineLimit = LineLimit::new();
    if let Some(line) = LIMIT.admit(|| format!("connection refused: {setting}={max} is reached")) {
        tracing::warn!("{line}");
    }
}

/// Removes a connection from the list and the counts when its task ends or is aborted.
struct ConnectionGuard {
    connections: Arc<Connections>,
    id: u64,
    address: IpAddr,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let mut open = self.connections.open();
        let closed = open.activities.remove(&self.id);
        if let Some(count) = open.by_address.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                open.by_address.remove(&self.address);
            }
        }
        drop(open);

        if let Some((_, conn, _)) = &closed {
            self.connections.broker.shares.disconnected(conn.id);
        }
        self.connections.broker.metrics.network.connections.dec();
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::config_op::{AlterOp, ConfigOp};
    use chronik_logic_controller::{Intent, incremental_alter_configs};
    use chronik_logic_data::metadata::ConfigResource;

    use super::*;
    use crate::api::testing::Fixture;

    async fn limit(fixture: &Fixture, name: &str, value: Option<&str>) {
        let op = if value.is_some() { AlterOp::Set } else { AlterOp::Delete };
        let op = ConfigOp { name: name.to_string(), op, value: value.map(str::to_string) };
        let change = [(ConfigResource::BrokerDefault, vec![op])];
        let store = &fixture.broker.metadata;
        let decided =
            store.change(|image| Ok(incremental_alter_configs(image, &change, Intent::Apply))).await;
        assert_eq!(decided.unwrap()[0].1, Ok(()));
    }

    async fn wait_until(condition: impl Fn() -> bool) {
        let met = async {
            while !condition() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), met).await.unwrap();
    }

    /// Connects, and returns whether the broker accepted the connection.
    async fn is_accepted(connections: &Connections, address: SocketAddr, open: &mut Vec<TcpStream>) -> bool {
        let network = &connections.broker.metrics.network;
        let (accepted, refused) = (network.connections_accepted.get(), network.connections_refused.get());
        open.push(TcpStream::connect(address).await.unwrap());
        wait_until(|| {
            network.connections_accepted.get() + network.connections_refused.get() > accepted + refused
        })
        .await;
        network.connections_accepted.get() > accepted
    }

    #[tokio::test]
    async fn changed_limits_apply_to_new_connections() {
        let fixture = Fixture::new().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Connections::new(fixture.broker.clone(), 100);
        tokio::spawn(connections.clone().accept(listener, "PLAINTEXT".into()));
        let mut open = Vec::new();
        for _ in 0..2 {
            assert!(is_accepted(&connections, address, &mut open).await);
        }
        for name in ["max.connections", "max.connections.per.ip"] {
            limit(&fixture, name, Some("2")).await;
            assert!(!is_accepted(&connections, address, &mut open).await, "{name}");
            limit(&fixture, name, None).await;
        }
        assert!(is_accepted(&connections, address, &mut open).await);
        // Closed connections no longer count.
        limit(&fixture, "max.connections.per.ip", Some("1")).await;
        open.clear();
        wait_until(|| connections.open().by_address.is_empty()).await;
        assert!(is_accepted(&connections, address, &mut open).await);
    }
}
