//! Parses `/metrics`.

/// The response of `/metrics`.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    pub text: String,
}

impl Metrics {
    /// The sum of all samples with this name and these labels.
    pub fn sum(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        self.samples(name, labels).sum()
    }

    /// The same; `None` if there is no such sample.
    pub fn value(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        self.samples(name, labels).reduce(|sum, value| sum + value)
    }

    /// The labels of the first sample with this name, as text.
    pub fn labels(&self, name: &str) -> Option<String> {
        let labels = self.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('{'))?;
        Some(labels.rsplit_once('}')?.0.replace("\",", "\", "))
    }

    /// Whether there is a sample with this name and these labels.
    pub fn has(&self, name: &str, labels: &[(&str, &str)]) -> bool {
        self.samples(name, labels).next().is_some()
    }

    fn samples(&self, name: &str, labels: &[(&str, &str)]) -> impl Iterator<Item = f64> {
        let labels: Vec<String> =
            labels.iter().map(|(label, value)| format!("{label}=\"{value}\"")).collect();
        self.text.lines().filter_map(move |line| {
            let rest = line.strip_prefix(name)?;
            let (of_labels, value) = match rest.strip_prefix('{') {
                Some(rest) => rest.rsplit_once("} ")?,
                None => ("", rest.strip_prefix(' ')?),
            };
            if !labels.iter().all(|label| of_labels.split(',').any(|other| other == label)) {
                return None;
            }
            value.split(' ').next()?.parse().ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"# HELP chronik_wal_appended_records Records appended, by profile.
# TYPE chronik_wal_appended_records counter
chronik_wal_appended_records_total{profile="low"} 12
chronik_wal_appended_records_total{profile="high"} 30
chronik_produce_stage_seconds_sum{stage="queue",profile="low"} 0.5
chronik_wal_engine_info{engine="pwrite",reason="a seccomp profile, or a sysctl, forbids it"} 1
chronik_metadata_offset 7
"#;

    #[test]
    fn samples_are_found_by_name_and_labels() {
        let metrics = Metrics { text: TEXT.to_owned() };
        assert_eq!(metrics.sum("chronik_wal_appended_records_total", &[]), 42.0);
        assert_eq!(metrics.sum("chronik_wal_appended_records_total", &[("profile", "low")]), 12.0);
        assert_eq!(
            metrics.sum("chronik_produce_stage_seconds_sum", &[("profile", "low"), ("stage", "queue")]),
            0.5
        );
        assert_eq!(metrics.sum("chronik_metadata_offset", &[]), 7.0);
        assert!(metrics.has("chronik_wal_engine_info", &[("engine", "pwrite")]));
        assert!(!metrics.has("chronik_wal_engine_info", &[("engine", "io_uring")]));
        assert_eq!(metrics.value("chronik_metadata", &[]), None);
    }
}
