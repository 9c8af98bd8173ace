//! The subscriptions that match a client, merged into one.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{Uuid, kafka_text};
use regex::Regex;

use crate::metadata::MetadataImage;
use crate::metadata::config::client_metrics::{
    Attribute, INTERVAL, MATCH, METRICS, items, patterns, subscription_setting,
};
use crate::metadata::image::ConfigMap;

/// In a subscription: all metrics.
const ALL: &str = "*";

/// A client, as the broker sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// Given to the client by the broker that it asks first.
    pub instance_id: Uuid,
    pub client_id: Option<String>,
    /// The name and version of its library, if it has sent them.
    pub software: Option<(String, String)>,
    /// Where it is connected from.
    pub address: String,
    pub port: u16,
}

impl Client {
    fn attribute(&self, attribute: Attribute) -> Option<String> {
        match attribute {
            Attribute::InstanceId => Some(kafka_text(self.instance_id)),
            Attribute::ClientId => self.client_id.clone(),
            Attribute::SoftwareName => self.software.as_ref().map(|(name, _)| name.clone()),
            Attribute::SoftwareVersion => self.software.as_ref().map(|(_, version)| version.clone()),
            Attribute::SourceAddress => Some(self.address.clone()),
            Attribute::SourcePort => Some(self.port.to_string()),
        }
    }
}

/// What a client is to push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Changes whenever the interval or the metrics change.
    pub subscription_id: i32,
    pub interval_ms: i32,
    /// Prefixes of names; empty if nobody wants metrics of this client.
    pub metrics: Vec<String>,
}

/// One subscription, ready to be matched.
#[derive(Debug)]
struct Subscription {
    settings: ConfigMap,
    clients: BTreeMap<Attribute, Regex>,
}

impl Subscription {
    fn new(settings: &ConfigMap) -> Subscription {
        // The values were checked when they were set.
        let clients = settings.get(MATCH).and_then(|value| patterns(value).ok()).unwrap_or_default();
        Subscription { settings: settings.clone(), clients }
    }

    fn matches(&self, client: &Client) -> bool {
        let matches = |(attribute, regex): (&Attribute, &Regex)| {
            client.attribute(*attribute).is_some_and(|value| regex.is_match(&value))
        };
        self.clients.iter().all(matches)
    }

    fn interval_ms(&self) -> i32 {
        let interval = self.settings.get(INTERVAL).and_then(|value| value.parse().ok());
        interval.unwrap_or_else(default_interval_ms)
    }
}

fn default_interval_ms() -> i32 {
    subscription_setting(INTERVAL).and_then(|s| s.default.parse().ok()).unwrap_or(i32::MAX)
}

/// All subscriptions. Regular expressions are compiled only when a subscription has changed.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// The metadata offset they were read at.
    offset: Option<u64>,
    all: Vec<Subscription>,
}

impl Subscriptions {
    pub fn follow(&mut self, image: &MetadataImage) {
        if self.offset == Some(image.offset()) {
            return;
        }
        self.offset = Some(image.offset());
        let known = self.all.iter().map(|subscription| &subscription.settings);
        if !known.eq(image.subscriptions().map(|(_, settings)| settings)) {
            self.all = image.subscriptions().map(|(_, settings)| Subscription::new(settings)).collect();
        }
    }

    /// The metrics of all subscriptions that match, at the shortest of their intervals.
    pub fn of(&self, client: &Client) -> Assignment {
        let matching: Vec<&Subscription> = self.all.iter().filter(|s| s.matches(client)).collect();
        let interval_ms = matching.iter().map(|s| s.interval_ms()).min().unwrap_or_else(default_interval_ms);
        let wanted = matching.iter().filter_map(|s| s.settings.get(METRICS)).flat_map(|list| items(list));
        let mut metrics: BTreeSet<&str> = wanted.collect();
        if metrics.contains(ALL) {
            metrics = BTreeSet::from([ALL]);
        }
        let metrics: Vec<String> = metrics.into_iter().map(str::to_string).collect();
        let subscription_id = subscription_id(client.instance_id, interval_ms, &metrics);
        Assignment { subscription_id, interval_ms, metrics }
    }
}

/// Computed as in Kafka, from the checksum of the metrics (in Java's notation) with the interval, and the hash of the
/// client's id.
fn subscription_id(instance_id: Uuid, interval_ms: i32, metrics: &[String]) -> i32 {
    let checksum = crc32c::crc32c(format!("[{}]{interval_ms}", metrics.join(", ")).as_bytes());
    let (high, low) = instance_id.as_u64_pair();
    let folded = high ^ low;
    (checksum ^ (folded >> 32) as u32 ^ folded as u32).cast_signed()
}
