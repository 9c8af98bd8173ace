//! A client of the source or the target of a link, which does not give up.

use std::time::Duration;

use chronik_client::{Client, ClientError};

use crate::random::pause;

pub struct Session {
    addresses: Vec<String>,
    client: Option<Client>,
}

impl Session {
    pub fn new(addresses: &str) -> Session {
        Session { addresses: addresses.split(',').map(str::to_owned).collect(), client: None }
    }

    /// Repeats the work with a new connection until it succeeds.
    pub async fn retry<T>(&mut self, mut work: impl AsyncFnMut(&mut Client) -> Result<T, ClientError>) -> T {
        loop {
            if self.client.is_none() {
                self.client = Client::connect(&self.addresses[0], Duration::from_secs(3)).await.ok();
            }
            if let Some(client) = &mut self.client
                && let Ok(result) = work(client).await
            {
                return result;
            }
            self.move_on().await;
        }
    }

    /// Uses the next broker.
    pub async fn move_on(&mut self) {
        self.client = None;
        self.addresses.rotate_left(1);
        pause(50..=300).await;
    }
}
