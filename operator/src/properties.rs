//! Writes the settings of a client in Java's formats.

/// The value of `sasl.jaas.config`.
pub fn jaas(user: &str, password: &str) -> String {
    let [user, password] = [user, password].map(|text| on_one_line(text).replace('"', "\\\""));
    format!(
        "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{user}\" password=\"{password}\";"
    )
}

/// A properties file. It is ASCII, because Java reads it as Latin-1 and others as UTF-8.
pub fn file(settings: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (key, value) in settings {
        for unit in format!("{key}={}", on_one_line(value)).encode_utf16() {
            match u8::try_from(unit) {
                Ok(byte @ b' '..=b'~') => text.push(byte.into()),
                _ => text.push_str(&format!("\\u{unit:04x}")),
            }
        }
        text.push('\n');
    }
    text
}

fn on_one_line(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n").replace('\r', "\\r")
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::security::users::jaas::options;

    use super::*;

    proptest::proptest! {
        #[test]
        fn any_password_is_read_back(password in "([\"\\\\\n\r\t;=n ]|.){1,20}") {
            assert_eq!(options(&jaas("app", &password)).unwrap()["password"], password);
        }
    }

    #[test]
    fn a_password_in_a_file_is_escaped_twice() {
        let text = file(&[("a", &jaas("app", "\"\\\nü😀"))]);
        assert!(text.trim_end().ends_with(r#"password="\\"\\\\\\n\u00fc\ud83d\ude00";"#), "{text}");
    }
}
