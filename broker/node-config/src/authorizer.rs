//! The values of the authorizer's keys. The class is applied first: without it, the others have no effect.

use chronik_logic_data::security::acl::Policy;

use super::Config;

/// Kafka's authorizer, and its name with ZooKeeper. They judge alike.
const CLASSES: [&str; 2] =
    ["org.apache.kafka.metadata.authorizer.StandardAuthorizer", "kafka.security.authorizer.AclAuthorizer"];

pub(super) const CLASS_RULE: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer, or empty";
pub(super) const USERS_RULE: &str = "User:NAME, several separated by semicolons";
pub(super) const OPEN_RULE: &str = "true or false";

pub(super) fn set_class(config: &mut Config, value: &str) -> Result<(), String> {
    config.authorizer = CLASSES.contains(&value).then(Policy::default);
    if value.is_empty() || config.authorizer.is_some() { Ok(()) } else { Err(CLASS_RULE.to_string()) }
}

pub(super) fn set_super_users(config: &mut Config, value: &str) -> Result<(), String> {
    let Some(policy) = &mut config.authorizer else {
        if !value.is_empty() {
            let warning =
                "super.users has no effect without authorizer.class.name: every client may do everything";
            config.warnings.push(warning.to_string());
        }
        return Ok(());
    };
    for principal in value.split(';').map(str::trim).filter(|principal| !principal.is_empty()) {
        // Names from certificates contain commas, but a list with commas is a mistake.
        let is_name = |name: &&str| !name.is_empty() && !name.replace(' ', "").contains(",User:");
        policy
            .super_users
            .insert(principal.strip_prefix("User:").filter(is_name).ok_or(USERS_RULE)?.to_string());
    }
    Ok(())
}

pub(super) fn set_open(config: &mut Config, value: &str) -> Result<(), String> {
    if let Some(policy) = &mut config.authorizer {
        policy.open_without_rules = value.to_ascii_lowercase().parse().map_err(|_| OPEN_RULE)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_a_policy_and_mistakes_are_refused() {
        for class in CLASSES {
            let policy = |key, value| {
                Config::of(&[("authorizer.class.name", class), (key, value)])
                    .ok()
                    .map(|c| c.authorizer.unwrap())
            };
            let users = policy("super.users", "User:a; User:CN=b,O=c;").unwrap();
            assert!(users.super_users.iter().eq(["CN=b,O=c", "a"]) && !users.open_without_rules);
            assert!(policy("allow.everyone.if.no.acl.found", "TRUE").unwrap().open_without_rules);
            assert_eq!(policy("allow.everyone.if.no.acl.found", "yes"), None);
            for wrong in ["a", "user:a", "User:", "User:a, User:b"] {
                assert_eq!(policy("super.users", wrong), None, "{wrong}");
            }
        }
        let without = Config::of(&[("super.users", "a")]).unwrap();
        assert!(without.authorizer.is_none() && without.warnings.concat().contains("no effect"));
    }
}
