//! `kafka-console-producer`.

use std::time::Duration;

use anyhow::Result;
use chronik_base_protocol::compression::Codec;
use chronik_client::Acks;
use clap::Args;

use super::CommandLine;
use super::connection::{ConnectionOptions, DEFAULT_TIMEOUT, MissingTopic, await_topic};
use super::properties::Properties;
use crate::cli::produce::{Format, ProduceOptions, codec, produce};
use crate::cli::{key_value, runtime};

/// Write the lines of standard input to a topic, with the usual options of Kafka's tool
#[derive(Debug, Args)]
struct Options {
    /// Topic to produce to; the broker creates a missing one if auto.create.topics.enable allows it
    #[arg(long)]
    topic: String,
    /// parse.key, key.separator or null.marker; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = key_value, visible_alias = "property")]
    reader_property: Vec<(String, String)>,
    /// none, gzip, snappy, lz4 or zstd; without a value, gzip
    #[arg(long, value_name = "CODEC", value_parser = codec, num_args = 0..=1, default_missing_value = "gzip")]
    compression_codec: Option<Codec>,
    /// 0, 1 or all [default: all]
    #[arg(long, value_name = "ACKS", allow_negative_numbers = true)]
    request_required_acks: Option<Acks>,
    /// Wait for each acknowledgement, as this tool always does
    #[arg(long = "sync")]
    _sync: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

pub fn run(line: CommandLine) -> Result<()> {
    let options: Options = line.parse()?;

    let mut reader = Properties::new(options.reader_property);
    let has_keys = reader.take_flag("parse.key")?.unwrap_or(false);
    let separator = reader.take("key.separator").unwrap_or_else(|| "\t".to_owned());
    let null_marker = reader.take("null.marker");
    reader.refuse_the_rest()?;

    let mut connector = options.connection.read()?;
    let acks = connector.properties.take_parsed("acks", str::parse::<Acks>)?;
    let compression = connector.properties.take_parsed("compression.type", codec)?;
    let max_block_ms = connector.properties.take_parsed("max.block.ms", str::parse::<u64>)?;
    connector.note_unused_properties();

    let records = ProduceOptions {
        partition: None,
        format: Some(Format::Value),
        key_separator: has_keys.then_some(separator),
        key: None,
        null_marker,
        header: Vec::new(),
        compression: options.compression_codec.or(compression).unwrap_or(Codec::None),
        acks: options.request_required_acks.or(acks).unwrap_or(Acks::All),
        whole: false,
    };
    runtime()?.block_on(async {
        let mut client = connector.connect().await?;
        let limit = max_block_ms.map_or(DEFAULT_TIMEOUT, Duration::from_millis);
        await_topic(&mut client, &options.topic, MissingTopic::Create, limit).await?;
        produce(&mut client, &options.topic, &records).await
    })
}
