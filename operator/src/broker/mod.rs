//! Clients for the brokers: their admin API over HTTP, and the Kafka protocol for topics and settings.

pub mod admin;
pub mod kafka;
pub mod settings;
pub mod tls;
