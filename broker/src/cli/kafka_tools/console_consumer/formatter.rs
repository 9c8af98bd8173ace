//! Prints records as Kafka's `DefaultMessageFormatter` does.

use std::io::{self, Write};

use anyhow::Result;
use bytes::Bytes;
use chronik_client::{Batch, Record};

use crate::cli::consume::poll::Printer;
use crate::cli::kafka_tools::properties::Properties;

/// The attribute of a batch whose timestamps are the broker's.
const LOG_APPEND_TIME: i16 = 0x08;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Timestamp,
    Partition,
    Offset,
    Headers,
    Key,
    Value,
}

/// In the order in which they are printed.
const FIELDS: [(Field, &str); 6] = [
    (Field::Timestamp, "print.timestamp"),
    (Field::Partition, "print.partition"),
    (Field::Offset, "print.offset"),
    (Field::Headers, "print.headers"),
    (Field::Key, "print.key"),
    (Field::Value, "print.value"),
];

pub struct Formatter {
    fields: Vec<Field>,
    field_separator: String,
    line_separator: String,
    headers_separator: String,
    null_literal: String,
}

impl Formatter {
    pub fn new(mut properties: Properties) -> Result<Self> {
        let mut fields = Vec::new();
        for (field, name) in FIELDS {
            if properties.take_flag(name)?.unwrap_or(field == Field::Value) {
                fields.push(field);
            }
        }

        let mut text =
            |name: &str, default: &str| properties.take(name).unwrap_or_else(|| default.to_owned());
        let formatter = Formatter {
            fields,
            field_separator: text("key.separator", "\t"),
            line_separator: text("line.separator", "\n"),
            headers_separator: text("headers.separator", ","),
            null_literal: text("null.literal", "null"),
        };
        properties.refuse_the_rest()?;
        Ok(formatter)
    }

    fn write_nullable(&self, out: &mut Vec<u8>, bytes: Option<&Bytes>) -> io::Result<()> {
        out.write_all(bytes.map_or(self.null_literal.as_bytes(), |bytes| bytes))
    }

    fn write_headers(&self, out: &mut Vec<u8>, record: &Record) -> io::Result<()> {
        if record.headers.is_empty() {
            return out.write_all(b"NO_HEADERS");
        }
        for (index, (name, value)) in record.headers.iter().enumerate() {
            if index > 0 {
                out.write_all(self.headers_separator.as_bytes())?;
            }
            out.write_all(name)?;
            out.write_all(b":")?;
            self.write_nullable(out, value.as_ref())?;
        }
        Ok(())
    }
}

impl Printer for Formatter {
    fn print(
        &self,
        out: &mut Vec<u8>,
        (_, partition): (&str, i32),
        batch: &Batch,
        record: &Record,
    ) -> io::Result<()> {
        for (index, field) in self.fields.iter().enumerate() {
            if index > 0 {
                out.write_all(self.field_separator.as_bytes())?;
            }
            match field {
                Field::Timestamp if batch.attributes & LOG_APPEND_TIME != 0 => {
                    write!(out, "LogAppendTime:{}", record.timestamp)?;
                }
                Field::Timestamp => write!(out, "CreateTime:{}", record.timestamp)?,
                Field::Partition => write!(out, "Partition:{partition}")?,
                Field::Offset => write!(out, "Offset:{}", record.offset)?,
                Field::Headers => self.write_headers(out, record)?,
                Field::Key => self.write_nullable(out, record.key.as_ref())?,
                Field::Value => self.write_nullable(out, record.value.as_ref())?,
            }
        }
        out.write_all(self.line_separator.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use chronik_client::{BatchBuilder, NewRecord, batches};

    use super::*;

    #[test]
    fn fields_are_printed_in_kafkas_order() {
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord {
            timestamp: 7,
            key: None,
            value: Some(b"v"),
            headers: &[("h", Some(b"1")), ("i", None)],
        });
        let batch = batches(batch.build()).next().unwrap().unwrap();

        let all = FIELDS.map(|(_, name)| (name.to_owned(), "TRUE".to_owned()));
        let formatter = Formatter::new(Properties::new(all)).unwrap();
        let mut out = Vec::new();
        formatter.print(&mut out, ("t", 3), &batch, &batch.records().unwrap()[0]).unwrap();
        let printed = String::from_utf8(out).unwrap();
        assert_eq!(printed, "CreateTime:7\tPartition:3\tOffset:0\th:1,i:null\tnull\tv\n");
    }
}
