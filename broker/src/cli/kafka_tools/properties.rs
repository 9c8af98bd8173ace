//! The `NAME=VALUE` pairs with which Kafka's tools are configured.

use std::collections::BTreeMap;
use std::fmt::Display;

use anyhow::{Result, anyhow, bail};

/// A tool takes those that it knows, so that the others can be named.
#[derive(Debug, Default)]
pub struct Properties(BTreeMap<String, String>);

impl Properties {
    pub fn new(pairs: impl IntoIterator<Item = (String, String)>) -> Properties {
        Properties(pairs.into_iter().collect())
    }

    pub fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name)
    }

    pub fn take_parsed<T, E: Display>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>> {
        let parsed =
            self.take(name).map(|value| parse(value.trim()).map_err(|why| anyhow!("{name}={value}: {why}")));
        parsed.transpose()
    }

    pub fn take_flag(&mut self, name: &str) -> Result<Option<bool>> {
        self.take_parsed(name, |value| value.to_lowercase().parse::<bool>())
    }

    /// Whether a property has the first or the second of its two values.
    pub fn take_either(&mut self, name: &str, yes: &str, no: &str) -> Result<Option<bool>> {
        self.take_parsed(name, |value| match value.to_lowercase() {
            value if value == yes => Ok(true),
            value if value == no => Ok(false),
            _ => Err(format!("only {yes} and {no} are supported")),
        })
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// For properties that change the records or the output, and so must not be ignored.
    pub fn refuse_the_rest(self) -> Result<()> {
        match self.names().next() {
            Some(name) => bail!("the property {name} is not supported"),
            None => Ok(()),
        }
    }
}
