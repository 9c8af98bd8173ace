//! The keys for authentication.

use chronik_broker::config::Config;
use chronik_logic_data::security::users::jaas;
use chronik_logic_data::security::users::mapping::MappingRules;

use super::MODULE;

#[test]
fn what_cannot_be_done_is_refused_if_a_listener_would_use_it() {
    let (jaas, url) =
        ("listener.name.sasl_plaintext.plain.sasl.jaas.config", "sasl.oauthbearer.jwks.endpoint.url");
    let users = format!("{MODULE} user_a=\"secret\";");
    for (mechanisms, key, value, words) in [
        ("", jaas, users.as_str(), "set sasl.enabled.mechanisms"),
        ("PLAIN,GSSAPI", jaas, &users, "remove GSSAPI"),
        ("PLAIN", jaas, &users.replace(';', ""), "must have the form"),
        ("PLAIN", jaas, &users.replace("apache", "example"), "must name Kafka's"),
        ("PLAIN", jaas, &users.replace("secret", "${env:secret}"), "write the value itself"),
        ("SCRAM-SHA-256", "sasl.server.callback.handler.class", "org.example.Ldap", "Java classes"),
        ("SCRAM-SHA-256", "principal.builder.class", "org.example.Names", "Java classes"),
        ("SCRAM-SHA-256", "connections.max.reauth.ms", "1h", "whole number"),
        ("OAUTHBEARER", url, "", "tokens must be signed"),
        ("OAUTHBEARER", url, "file:/nonexistent", "set sasl.oauthbearer.expected.issuer"),
    ] {
        let with = |listener| {
            Config::of(&[("listeners", listener), ("sasl.enabled.mechanisms", mechanisms), (key, value)])
        };
        let why = with("SASL_PLAINTEXT://127.0.0.1:1").unwrap_err().to_string();
        assert!(why.contains(words) && !why.contains("secret"), "{why}");
        let unused = with("PLAINTEXT://127.0.0.1:1").unwrap();
        assert!(unused.without_effect.contains_key(key) && !format!("{unused:?}").contains("secret"));
    }
}

#[test]
fn a_secured_broker_leaves_its_peer_port_open_only_on_request() {
    let with = |listener, more: &[(&str, &str)]| {
        let (peer, scram) =
            (("chronik.peer.listener", "127.0.0.1:2"), ("sasl.enabled.mechanisms", "SCRAM-SHA-256"));
        Config::of(&[&[("listeners", listener), peer, scram], more].concat())
    };
    assert!(with("PLAINTEXT://127.0.0.1:1", &[]).unwrap().warnings.is_empty());
    let why = with("SASL_PLAINTEXT://127.0.0.1:1", &[]).unwrap_err().to_string();
    assert!(why.contains("127.0.0.1:2 could act as a broker") && why.contains("chronik.peer.tls"), "{why}");
    assert!(with("SASL_PLAINTEXT://127.0.0.1:1,PLAINTEXT://127.0.0.1:3", &[]).is_ok());
    assert!(with("SASL_PLAINTEXT://127.0.0.1:1,PLAINTEXT://127.0.0.2:3", &[]).is_err());
    let open = with("SASL_PLAINTEXT://127.0.0.1:1", &[("chronik.peer.tls", "disabled")]).unwrap();
    assert!(open.warnings.concat().contains("127.0.0.1:2 can act as a broker"));
}

#[test]
fn options_of_a_login_module_may_be_quoted() {
    let options = jaas::options(&format!("{MODULE}\n a = \"x; \\\"y\\\\\" b='\"'\tc=d-1 ; ")).unwrap();
    assert_eq!(Vec::from_iter(options.values()), ["x; \"y\\", "\"", "d-1"]);
    assert!(jaas::options(&format!("{MODULE}; {MODULE};")).is_err());
}

#[test]
fn a_login_module_may_have_comments() {
    let text = format!(
        "/* a; */ {MODULE} // old=\"x\";\n a /**/ = \"/* b */ //\" /* c\n d */ url=http://e/f; // end"
    );
    let options = jaas::options(&text).unwrap();
    assert!(options.values().eq(["/* b */ //", "http://e/f"]), "{options:?}");
    for unfinished in ["/* a=b;", "// a=b;", "; /*"] {
        assert!(jaas::options(&format!("{MODULE} {unfinished}")).is_err(), "{unfinished}");
    }
}

#[test]
fn the_first_rule_that_matches_names_the_user() {
    let rules = r"RULE:^CN=(.*?),OU=Apps.*$/$1/L, RULE:CN=(\w+),O=a\/(?<o>\w+)/$1_x\/${o}$10$7/U,RULE:O=(.*)/$1/,DEFAULT";
    let rules = MappingRules::parse(rules).unwrap();
    for (subject, user) in [
        ("CN=Web,OU=Apps,C=DE", "web"),
        ("CN=n,O=a/b", "N_X/BN0$7"),
        ("O=Us", "Us"),
        ("CN=x,O=y", "CN=x,O=y"),
    ] {
        assert_eq!(rules.user(subject).as_deref(), Some(user));
    }
    assert_eq!(rules.user("O="), None);
    for wrong in ["default", "RULE:a/b", "RULE:a/b/X", "RULE:(/b/"] {
        assert!(MappingRules::parse(wrong).is_err(), "{wrong}");
    }
}
