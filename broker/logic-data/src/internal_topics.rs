//! The names of the topics in which the coordinators store their state.

/// The topic of the group coordinator: consumer groups and committed offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The topic of the transaction coordinator.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";
/// The topic in which the progress of share groups is stored.
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// Topics that the cluster itself uses (Kafka's `Topic.isInternal`).
pub const INTERNAL_TOPICS: [&str; 3] = [OFFSETS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC];
