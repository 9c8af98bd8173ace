//! Settings of individual groups, which override the broker's (config resource GROUP).

use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::groups;

use super::GroupConfig;

pub(super) fn session_timeout_ms(image: &MetadataImage, config: &GroupConfig, group_id: &str) -> i32 {
    groups::dynamic_value_ms(image, group_id, groups::SESSION_TIMEOUT)
        .unwrap_or(config.consumer_session_timeout_ms)
}

pub(super) fn heartbeat_interval_ms(image: &MetadataImage, config: &GroupConfig, group_id: &str) -> i32 {
    groups::dynamic_value_ms(image, group_id, groups::HEARTBEAT_INTERVAL)
        .unwrap_or(config.consumer_heartbeat_interval_ms)
}

pub(super) fn assignment_interval_ms(image: &MetadataImage, config: &GroupConfig, group_id: &str) -> i32 {
    groups::dynamic_value_ms(image, group_id, groups::ASSIGNMENT_INTERVAL)
        .unwrap_or(config.consumer_assignment_interval_ms)
}
