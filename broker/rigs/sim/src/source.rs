//! The source of a link: a cluster of one broker, on a machine of its own.

use chronik_node_config::Config;
use chronik_server_startup::{run_until, runtime};

use crate::cluster::{
    ADMIN_PORT, AUTHORIZER, CLIENT_PORT, SETTINGS, provide_token, replace_disks, wait_until_ended,
};
use crate::mix::BROKERS_MAX;
use crate::os::{self, HostId, address_of};
use crate::random::pause;

pub const HOST: HostId = BROKERS_MAX + 1;

pub fn address() -> String {
    format!("{}:{CLIENT_PORT}", address_of(HOST))
}

fn config() -> Config {
    let listener = format!("PLAINTEXT://{}", address());
    let admin = format!("{}:{ADMIN_PORT}", address_of(HOST));
    let own = [
        ("listeners", listener.as_str()),
        ("chronik.admin.listen", admin.as_str()),
        ("chronik.data.dir", "/0/data"),
        ("chronik.wal.flush.mode", "fdatasync"),
        ("chronik.wal.in.flight", "1"),
    ];
    let mut config = Config::of(&[SETTINGS, &AUTHORIZER, &own].concat()).expect("valid settings");
    (config.wal_file_bytes, config.wal_size_bytes) = (1 << 20, 4 << 20);
    config
}

/// Keeps it running. Never returns.
pub async fn supervise() {
    replace_disks(HOST);
    loop {
        let config = config();
        os::spawn_process(HOST, move || {
            provide_token();
            let (runtime, workers) = runtime(&config).expect("a runtime");
            runtime
                .block_on(run_until(config, workers, Box::pin(std::future::pending())))
                .expect("a source without faulty disks");
        });
        wait_until_ended(HOST).await;
        pause(0..=2000).await;
    }
}
