//! Warns if the figures of a benchmark come from an unoptimised load generator or broker.

use std::time::Duration;

use chronik_client::ClientError;
use chronik_server_kafka::build_info::{IS_UNOPTIMISED, UNOPTIMISED_KEY, unoptimised_warning};

use crate::cli::{Server, note};

/// A broker that does not respond must not delay the benchmark for longer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub fn warn_about_this_program() {
    if IS_UNOPTIMISED {
        note(format_args!("Warning: {}.", unoptimised_warning("this load generator")));
    }
}

/// Says nothing if the brokers cannot be asked, for example because the user may not read their settings.
pub async fn warn_about_brokers(server: &Server) {
    if let Ok(Ok(Some(id))) = tokio::time::timeout(CHECK_TIMEOUT, first_unoptimised_broker(server)).await {
        note(format_args!("Warning: {}.", unoptimised_warning(&format!("broker {id}"))));
    }
}

async fn first_unoptimised_broker(server: &Server) -> Result<Option<i32>, ClientError> {
    // A client of its own, since the timeout may interrupt it in the middle of a request.
    let mut client = server.connect().await?;
    let cluster = client.cluster(Some(&[])).await?;

    for id in cluster.brokers.into_keys() {
        if client.broker_setting(id, UNOPTIMISED_KEY).await?.as_deref() == Some("true") {
            return Ok(Some(id));
        }
    }
    Ok(None)
}
