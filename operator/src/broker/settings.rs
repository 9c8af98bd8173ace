//! Compares the values of settings as the brokers store them. Another spelling would otherwise be altered again and again.

use chronik_logic_data::metadata::config::table::{broker_setting, topic_setting};

/// Whether two values of a setting of topics or brokers mean the same.
pub fn same_value(name: &str, one: &str, other: &str) -> bool {
    stored(name, one) == stored(name, other)
}

fn stored(name: &str, value: &str) -> String {
    let check = topic_setting(name)
        .map(|setting| setting.check)
        .or_else(|| broker_setting(name).map(|setting| setting.check));
    // Newer brokers may have settings or values that this table lacks.
    let guess = || value.split(',').map(stored_item).collect::<Vec<_>>().join(",");
    check.and_then(|check| check.check(name, value).ok()).unwrap_or_else(guess)
}

fn stored_item(item: &str) -> String {
    let item = item.trim();
    let number = item.parse::<i64>().map(|number| number.to_string());
    let boolean = item.to_ascii_lowercase().parse::<bool>().map(|is| is.to_string());
    number.ok().or(boolean.ok()).unwrap_or_else(|| item.to_string())
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::config::{BROKER_SETTINGS, TOPIC_SETTINGS};

    use super::*;

    #[test]
    fn every_accepted_value_equals_what_the_brokers_store() {
        let values =
            [" TRUE", "False ", "+07", "-01", "02097152", "0.50", "compact, delete", "a, b,", "0:1, 0:2", ""];
        let of_topics = TOPIC_SETTINGS.iter().map(|it| (it.name, it.check));
        for (name, check) in of_topics.chain(BROKER_SETTINGS.iter().map(|it| (it.name, it.check))) {
            for value in values {
                let Ok(stored) = check.check(name, value) else { continue };
                assert!(same_value(name, value, &stored), "{name}={value:?} is stored as {stored:?}");
            }
        }
    }

    #[test]
    fn different_values_stay_different() {
        assert!(!same_value("cleanup.policy", "compact, delete", "compact"));
        assert!(
            !same_value("message.timestamp.type", "createtime", "CreateTime"),
            "the brokers must refuse it"
        );
        assert!(same_value("unknown", "a, TRUE, 01", "a,true,1") && !same_value("unknown", "A", "a"));
    }
}
