//! Reads metrics in the format of OpenTelemetry (OTLP, `MetricsData` in Protocol Buffers), and gives them Prometheus'
//! names.
//!
//! The input comes from clients that are not trusted. It is read in place: libraries first decode all of it into
//! structures that can be thirty times as large. Gauges and sums are read, which is what Kafka's clients send.

use std::collections::BTreeMap;

use thiserror::Error;

/// The maximum number of labels that a metric gets from its client.
const LABELS_MAX: usize = 24;
/// The number of bytes that a series takes besides its texts, and a label.
const SERIES_BYTES: usize = 96;
const LABEL_BYTES: usize = 48;

/// A time series of one client: its name and its labels, which are sorted and unique. Both consist of the characters
/// that Prometheus allows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    /// Ends in `_total` if it is a counter.
    pub name: String,
    pub labels: Vec<(String, String)>,
}

impl Series {
    /// The memory that it takes.
    fn bytes(&self) -> usize {
        let labels = self.labels.iter().map(|(name, value)| LABEL_BYTES + name.len() + value.len());
        SERIES_BYTES + self.name.len() + labels.sum::<usize>()
    }
}

/// What a client has measured.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Readings {
    pub values: BTreeMap<Series, f64>,
    /// The memory that they take at most.
    pub bytes: usize,
    /// How many values were left out: of an unsupported kind, or beyond the limit.
    pub dropped: u64,
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("the metrics are not in the format of OpenTelemetry")]
pub struct Malformed;

/// The value of a field.
#[derive(Clone, Copy)]
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    fn bytes(self) -> Result<&'a [u8], Malformed> {
        match self {
            Value::Bytes(bytes) => Ok(bytes),
            Value::Number(_) => Err(Malformed),
        }
    }

    fn text(self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.bytes()?).map_err(|_| Malformed)
    }

    fn number(self) -> Result<u64, Malformed> {
        match self {
            Value::Number(number) => Ok(number),
            Value::Bytes(_) => Err(Malformed),
        }
    }
}

/// The fields of a message in Protocol Buffers' encoding. After an error, there are no more.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    fn varint(&mut self) -> Result<u64, Malformed> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    fn field(&mut self) -> Result<(u64, Value<'a>), Malformed> {
        let key = self.varint()?;
        let value = match key & 7 {
            0 => Value::Number(self.varint()?),
            1 => Value::Number(u64::from_le_bytes(*self.take(8)?.first_chunk().ok_or(Malformed)?)),
            2 => {
                let length = usize::try_from(self.varint()?).map_err(|_| Malformed)?;
                Value::Bytes(self.take(length)?)
            }
            5 => Value::Number(u32::from_le_bytes(*self.take(4)?.first_chunk().ok_or(Malformed)?).into()),
            _ => return Err(Malformed),
        };
        Ok((key >> 3, value))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u64, Value<'a>), Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.field();
        if field.is_err() {
            self.0 = &[];
        }
        Some(field)
    }
}

/// Calls `each` for every submessage in the field with this number.
fn submessages<'a>(
    message: &'a [u8],
    number: u64,
    mut each: impl FnMut(&'a [u8]) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    for field in Fields(message) {
        match field? {
            (found, value) if found == number => each(value.bytes()?)?,
            _ => {}
        }
    }
    Ok(())
}

/// Reads a `MetricsData`. What would take more than `bytes_max` of memory is left out.
pub fn read(data: &[u8], bytes_max: usize) -> Result<Readings, Malformed> {
    let mut reader = Reader { bytes_max, full: false, readings: Readings::default() };
    submessages(data, 1, |resource_metrics| {
        let mut labels = Labels::default();
        submessages(resource_metrics, 1, |resource| {
            submessages(resource, 1, |attribute| labels.add(attribute))
        })?;
        submessages(resource_metrics, 2, |scope_metrics| {
            submessages(scope_metrics, 2, |metric| reader.metric(metric, &labels))
        })
    })?;
    Ok(reader.readings)
}

struct Reader {
    bytes_max: usize,
    /// Set by the first series that does not fit. Later ones are not tried: building them would be wasted work.
    full: bool,
    readings: Readings,
}

impl Reader {
    /// Reads an OTLP `Metric`, by the numbers of its fields. Only gauges and sums are kept.
    fn metric(&mut self, metric: &[u8], labels: &Labels) -> Result<(), Malformed> {
        let mut name = "";
        let mut gauge = None;
        let mut sum = None;
        for field in Fields(metric) {
            match field? {
                (1, value) => name = value.text()?,
                (5, value) => gauge = Some(value.bytes()?),
                (7, value) => sum = Some(value.bytes()?),
                // Histograms and summaries.
                (9..=11, _) => self.readings.dropped += 1,
                _ => {}
            }
        }

        // A client must not add series to the broker's own metrics.
        let name = name_of(name);
        if name.is_empty() || ["chronik_", "kafka_consumergroup_"].iter().any(|own| name.starts_with(own)) {
            self.readings.dropped += 1;
            return Ok(());
        }

        if let Some(gauge) = gauge {
            submessages(gauge, 1, |point| self.point(&name, point, labels))?;
        }
        if let Some(sum) = sum {
            self.sum(name, sum, labels)?;
        }
        Ok(())
    }

    /// Reads the `Sum` of the metric with this name.
    fn sum(&mut self, name: String, sum: &[u8], labels: &Labels) -> Result<(), Malformed> {
        let mut temporality = CUMULATIVE;
        let mut monotonic = false;
        for field in Fields(sum) {
            match field? {
                (2, value) => temporality = value.number()?,
                (3, value) => monotonic = value.number()? != 0,
                _ => {}
            }
        }
        if temporality != CUMULATIVE {
            // Clients are asked for cumulative sums: a delta is useless if the one before was lost.
            self.readings.dropped += 1;
            return Ok(());
        }

        // Prometheus recognises a counter by its suffix.
        let name = if monotonic && !name.ends_with(TOTAL) { name + TOTAL } else { name };
        submessages(sum, 1, |point| self.point(&name, point, labels))
    }

    /// Reads a `NumberDataPoint`, whose value is a double or an integer, and keeps it if there is room.
    fn point(&mut self, name: &str, point: &[u8], of_resource: &Labels) -> Result<(), Malformed> {
        let mut measured = None;
        for field in Fields(point) {
            match field? {
                (4, value) => measured = Some(f64::from_bits(value.number()?)),
                (6, value) => measured = Some(value.number()?.cast_signed() as f64),
                _ => {}
            }
        }

        // Java's clients send NaN for what has not been measured yet.
        let Some(measured) = measured.filter(|value| value.is_finite()) else { return Ok(()) };
        if self.full {
            self.readings.dropped += 1;
            return Ok(());
        }

        let mut labels = of_resource.clone();
        submessages(point, 7, |attribute| labels.add(attribute))?;
        let series = Series { name: name.to_string(), labels: labels.0.into_iter().collect() };

        let bytes = self.readings.bytes + series.bytes();
        if bytes > self.bytes_max {
            self.full = true;
            self.readings.dropped += 1;
            return Ok(());
        }
        self.readings.bytes = bytes;
        self.readings.values.insert(series, measured);
        Ok(())
    }
}

/// `AGGREGATION_TEMPORALITY_CUMULATIVE`.
const CUMULATIVE: u64 = 2;
/// The end of a counter's name.
pub const TOTAL: &str = "_total";

#[derive(Clone, Default)]
struct Labels(BTreeMap<String, String>);

impl Labels {
    /// Adds a `KeyValue`. Lists, maps and bytes are no labels.
    fn add(&mut self, attribute: &[u8]) -> Result<(), Malformed> {
        let mut key = "";
        let mut text = None;
        for field in Fields(attribute) {
            match field? {
                (1, value) => key = value.text()?,
                (2, any) => {
                    for field in Fields(any.bytes()?) {
                        // The kinds of an `AnyValue`: string, boolean, integer and double.
                        text = match field? {
                            (1, value) => Some(value.text()?.to_string()),
                            (2, value) => Some((value.number()? != 0).to_string()),
                            (3, value) => Some(value.number()?.cast_signed().to_string()),
                            (4, value) => Some(f64::from_bits(value.number()?).to_string()),
                            _ => None,
                        };
                    }
                }
                _ => {}
            }
        }

        let name = name_of(key);
        if let Some(text) = text
            && !name.is_empty()
            && (self.0.len() < LABELS_MAX || self.0.contains_key(&name))
        {
            self.0.insert(name, text);
        }
        Ok(())
    }
}

/// A name in the characters that Prometheus allows. Those that begin with two underscores are reserved.
fn name_of(name: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    let name: String =
        name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric()).chars().map(allowed).collect();
    if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A field with a text, a submessage or a number of 64 bits.
    pub fn bytes(number: u8, value: &[u8]) -> Vec<u8> {
        let mut field = vec![number << 3 | 2];
        let mut length = value.len();
        while length >= 0x80 {
            field.push(length as u8 | 0x80);
            length >>= 7;
        }
        field.push(length as u8);
        [&field, value].concat()
    }

    fn fixed(number: u8, value: u64) -> Vec<u8> {
        [&[number << 3 | 1], &value.to_le_bytes()[..]].concat()
    }

    fn attribute(key: &str, value: &str) -> Vec<u8> {
        [bytes(1, key.as_bytes()), bytes(2, &bytes(1, value.as_bytes()))].concat()
    }

    /// Metrics of one resource, which has the attribute `client_rack`.
    fn data(metrics: &[Vec<u8>]) -> Vec<u8> {
        let resource = bytes(1, &bytes(1, &attribute("client_rack", "r1")));
        let metrics: Vec<u8> = metrics.iter().flat_map(|metric| bytes(2, metric)).collect();
        bytes(1, &[resource, bytes(2, &metrics)].concat())
    }

    fn metric(name: &str, kind: u8, data: &[Vec<u8>]) -> Vec<u8> {
        [bytes(1, name.as_bytes()), bytes(kind, &data.concat())].concat()
    }

    /// A gauge as Java's client sends it.
    pub fn gauge(name: &str, value: f64) -> Vec<u8> {
        let point = [fixed(3, 7), fixed(4, value.to_bits()), bytes(7, &attribute("node-id", "1"))].concat();
        data(&[metric(name, 5, &[bytes(1, &point)])])
    }

    fn shown(readings: &Readings) -> Vec<String> {
        let series = readings.values.iter().map(|(series, value)| {
            let labels = series.labels.iter().map(|(name, value)| format!("{name}={value}"));
            format!("{}{{{}}} {value}", series.name, labels.collect::<Vec<_>>().join(","))
        });
        series.collect()
    }

    #[test]
    fn gauges_and_sums_are_read() {
        let point = |value: u64| bytes(1, &fixed(6, value));
        let counter = [point(5), vec![2 << 3, 2], vec![3 << 3, 1]];
        let up_and_down = [point(-3_i64 as u64), vec![2 << 3, 2]];
        let delta = [point(5), vec![2 << 3, 1], vec![3 << 3, 1]];
        let sums = data(&[
            metric("sends", 7, &counter),
            metric("a.total", 7, &counter),
            metric("open", 7, &up_and_down),
            metric("delta", 7, &delta),
            metric("histogram", 9, &[]),
            metric("chronik.topics", 5, &[point(1)]),
            metric("kafka.consumergroup.lag", 5, &[point(1)]),
            metric("nan", 5, &[bytes(1, &fixed(4, f64::NAN.to_bits()))]),
        ]);
        let readings = read(&[gauge("org.apache.kafka.a-b", 0.5), sums].concat(), 10_000).unwrap();
        assert_eq!(
            shown(&readings),
            [
                "a_total{client_rack=r1} 5",
                "open{client_rack=r1} -3",
                "org_apache_kafka_a_b{client_rack=r1,node_id=1} 0.5",
                "sends_total{client_rack=r1} 5",
            ]
        );
        assert_eq!(readings.dropped, 4, "a delta, a histogram and two names of the broker");
    }

    #[test]
    fn names_are_those_of_prometheus() {
        let names = [("a.b-c", "a_b_c"), ("__name__", "name__"), ("1st", "_1st"), ("é", ""), ("", "")];
        for (name, expected) in names {
            assert_eq!(name_of(name), expected);
        }
    }

    #[test]
    fn memory_is_limited() {
        let many: Vec<u8> = (0..100).flat_map(|n| gauge(&format!("m{n}"), 1.0)).collect();
        let all = read(&many, usize::MAX).unwrap();
        assert_eq!((all.values.len(), all.dropped), (100, 0));
        let half = read(&many, all.bytes / 2).unwrap();
        assert!(half.bytes <= all.bytes / 2 && half.values.len() >= 49);
        assert_eq!(half.dropped, 100 - half.values.len() as u64);
    }

    #[test]
    fn malformed_input_is_rejected() {
        let whole = gauge("m", 1.0);
        assert!(read(&whole, 1000).is_ok() && read(&[], 1000) == Ok(Readings::default()));
        for end in 1..whole.len() {
            assert_eq!(read(&whole[..end], 1000), Err(Malformed), "cut at {end}");
        }
        for wrong in [
            &[0xff; 20][..],
            &[1 << 3, 5],
            &[1 << 3 | 3],
            &bytes(1, &bytes(2, &bytes(2, &bytes(1, b"\xff")))),
        ] {
            assert_eq!(read(wrong, 1000), Err(Malformed), "{wrong:?}");
        }
    }
}
