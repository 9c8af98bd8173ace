//! Reads arbitrary bytes as metrics pushed by a client. Nothing may panic, the memory limit must hold, and the names must
//! be those of Prometheus.

#![no_main]

use chronik_fuzz::seeds;
use chronik_logic_data::telemetry::otlp;
use libfuzzer_sys::fuzz_target;

const BYTES_MAX: usize = 4096;

fuzz_target!(init: seeds::write_all(seeds()), |data| run(data));

/// A gauge and a counter, each with a label.
fn seeds() -> Vec<Vec<u8>> {
    let field = |number: u8, value: &[u8]| [&[number << 3 | 2, value.len() as u8], value].concat();
    let label = [field(1, b"client-rack"), field(2, &field(1, b"r1"))].concat();
    let point = [&[4 << 3 | 1], &2.5_f64.to_le_bytes()[..], &field(7, &label)].concat();
    let gauge = [field(1, b"kafka.lag"), field(5, &field(1, &point))].concat();
    let sum = [field(1, &point), vec![2 << 3, 2, 3 << 3, 1]].concat();
    let counter = [field(1, b"kafka.sent"), field(7, &sum)].concat();
    let all = |metric: &[u8]| field(1, &[field(1, &field(1, &label)), field(2, &field(2, metric))].concat());
    vec![all(&gauge), all(&counter)]
}

fn run(data: &[u8]) {
    let Ok(readings) = otlp::read(data, BYTES_MAX) else { return };
    assert!(readings.bytes <= BYTES_MAX);
    let is_name = |name: &str| {
        !name.is_empty()
            && !name.starts_with("__")
            && !name.starts_with(|c: char| c.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    for (series, value) in &readings.values {
        assert!(value.is_finite() && is_name(&series.name), "{series:?}");
        assert!(series.labels.is_sorted_by(|a, b| a.0 < b.0), "{series:?}");
        assert!(series.labels.iter().all(|(name, _)| is_name(name)), "{series:?}");
    }
}
