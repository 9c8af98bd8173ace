//! Gives settings their types. The metadata stores text.
//!
//! Values are checked before they are stored, but a newer broker may allow more. So a value that cannot be parsed counts as
//! not set, and the next source applies, down to the default in the table.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use chronik_base_protocol::ids::BrokerId;

use super::table::{BrokerSetting, Check, broker_setting, topic_setting};
use super::{ConfigSource, broker_value, broker_values, topic_fallbacks};
use crate::flow::bypass::BypassMode;
use crate::metadata::image::{ConfigMap, MetadataImage};
use crate::metadata::record::ConfigResource;

/// A row of the table, whose values have the type `T`. See [`settings`](super::settings).
pub struct Setting<T: ?Sized> {
    row: &'static BrokerSetting,
    value: PhantomData<T>,
}

/// A type of settings.
pub trait Value: Sized {
    /// The lowest and the highest number that it holds; `None` if it is no whole number.
    const RANGE: Option<(i128, i128)> = None;

    fn parse(text: &str) -> Option<Self>;
}

impl<T: ?Sized> Setting<T> {
    pub const fn name(&self) -> &'static str {
        self.row.name
    }
}

impl<T: Value> Setting<T> {
    /// As a constant, it does not compile if the table lacks the name, or allows a number that `T` cannot hold.
    pub(super) const fn new(name: &str) -> Self {
        let row = BrokerSetting::named(name);
        let fits = match (row.check, T::RANGE) {
            (Check::Number { min, max }, Some((lowest, highest))) => {
                lowest <= min as i128 && max as i128 <= highest
            }
            (Check::Number { .. }, None) | (_, Some(_)) => false,
            (_, None) => true,
        };
        assert!(fits, "the type does not fit the setting's values");
        Setting { row, value: PhantomData }
    }

    /// The value in effect on the broker that holds the image.
    pub fn get(&self, image: &MetadataImage) -> T {
        self.get_from(image, |_| true).0
    }

    /// The value in effect on any broker. Its configuration file is not known here, so this broker's stands in for it.
    pub fn get_for(&self, image: &MetadataImage, broker: BrokerId) -> T {
        let shared = || self.get_from(image, |source| source != ConfigSource::DynamicBroker).0;
        parse_entry(image.config(&ConfigResource::Broker(broker)), self.name()).unwrap_or_else(shared)
    }

    /// The value that would be in effect with only the included sources and the default, and where it comes from.
    pub fn get_from(
        &self,
        image: &MetadataImage,
        is_included: impl Fn(ConfigSource) -> bool,
    ) -> (T, ConfigSource) {
        broker_values(image, self.row)
            .filter(|(_, source)| *source == ConfigSource::Default || is_included(*source))
            .find_map(|(text, source)| Some((T::parse(text)?, source)))
            .expect("a default passes the check of its setting")
    }
}

impl Setting<str> {
    pub(super) const fn text(name: &str) -> Self {
        Setting { row: BrokerSetting::named(name), value: PhantomData }
    }

    /// The value in effect on the broker that holds the image.
    pub fn get<'a>(&self, image: &'a MetadataImage) -> &'a str {
        broker_value(image, self.row).0
    }
}

/// The value of a broker setting whose name comes from another table. For a known one, use [`settings`](super::settings).
pub fn broker_value_of<T: Value>(image: &MetadataImage, name: &str) -> T {
    let row = broker_setting(name).expect("the tables name only settings that exist");
    Setting::<T> { row, value: PhantomData }.get(image)
}

/// The settings in effect for a topic. Handlers read them from its [`TopicConfig`](super::TopicConfig).
#[derive(Clone, Copy)]
pub struct TopicValues<'a> {
    pub image: &'a MetadataImage,
    /// What is set on the topic itself.
    pub own: Option<&'a ConfigMap>,
}

impl TopicValues<'_> {
    /// The value that is set on the topic itself.
    pub fn own<T: Value>(self, name: &str) -> Option<T> {
        parse_entry(self.own, name)
    }

    /// The topic's own value, or else the one that it inherits. The table must have a default for `name`.
    pub fn get<T: Value>(self, name: &str) -> T {
        let inherited =
            || topic_fallbacks(self.image, topic_setting(name)?).find_map(|(_, text, _)| T::parse(text));
        self.own(name).or_else(inherited).expect("a default passes the check of its setting")
    }
}

/// The value of `name` among the settings of one resource.
pub(super) fn parse_entry<T: Value>(settings: Option<&ConfigMap>, name: &str) -> Option<T> {
    T::parse(settings?.get(name)?)
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Value for $number {
            const RANGE: Option<(i128, i128)> = Some((<$number>::MIN as i128, <$number>::MAX as i128));

            fn parse(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )*};
}
numbers!(i16, i32, i64, u32, u64, usize);

impl Value for bool {
    fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            word if word.eq_ignore_ascii_case("true") => Some(true),
            word if word.eq_ignore_ascii_case("false") => Some(false),
            _ => None,
        }
    }
}

impl Value for f64 {
    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl Value for String {
    fn parse(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

/// From milliseconds.
impl Value for Duration {
    const RANGE: Option<(i128, i128)> = u64::RANGE;

    fn parse(text: &str) -> Option<Self> {
        u64::parse(text).map(Duration::from_millis)
    }
}

/// What the active controller does with its plans for balancing (`chronik.balance`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalanceMode {
    Off,
    Advise,
    Auto,
}

impl BalanceMode {
    fn name(self) -> &'static str {
        match self {
            BalanceMode::Off => "off",
            BalanceMode::Advise => "advise",
            BalanceMode::Auto => "auto",
        }
    }
}

impl Value for BalanceMode {
    fn parse(text: &str) -> Option<Self> {
        [BalanceMode::Off, BalanceMode::Advise, BalanceMode::Auto]
            .into_iter()
            .find(|mode| mode.name() == text)
    }
}

impl fmt::Display for BalanceMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Value for BypassMode {
    fn parse(text: &str) -> Option<Self> {
        [BypassMode::Auto, BypassMode::Always, BypassMode::Never]
            .into_iter()
            .find(|mode| mode.to_string() == text)
    }
}

impl fmt::Display for BypassMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            BypassMode::Auto => "auto",
            BypassMode::Always => "always",
            BypassMode::Never => "never",
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{BROKER_SETTINGS, LocalConfig, Resolver, settings};
    use super::*;

    fn image(name: &str, value: &str) -> MetadataImage {
        let settings = [(name.to_string(), value.to_string())].into();
        MetadataImage::empty(Arc::new(LocalConfig { settings, ..LocalConfig::default() }))
    }

    #[test]
    fn a_setting_has_its_type_and_the_default_of_the_table() {
        let image = image("offsets.commit.timeout.ms", "250");
        assert_eq!(settings::OFFSETS_COMMIT_TIMEOUT.get(&image), Duration::from_millis(250));
        assert_eq!(settings::BALANCE.get(&image), BalanceMode::Advise);
        assert_eq!(settings::BALANCE_INTERVAL_MS.get(&image), 30_000);

        let without_file =
            settings::OFFSETS_COMMIT_TIMEOUT.get_from(&image, |source| source != ConfigSource::StaticBroker);
        assert_eq!(without_file, (Duration::from_secs(5), ConfigSource::Default));
    }

    #[test]
    fn a_topics_value_that_cannot_be_parsed_counts_as_not_set() {
        let image = image("log.retention.ms", "5000");
        let own =
            ["retention.ms", "retention.bytes"].map(|name| (name.to_string(), "many".to_string())).into();

        let config = Resolver::new(&image).resolve(Some(&own));
        assert_eq!((config.retention_ms, config.retention_bytes), (5000, -1));
    }

    #[test]
    fn defaults_of_numbers_and_choices_pass_their_checks() {
        let parsed = BROKER_SETTINGS
            .iter()
            .filter(|row| matches!(row.check, Check::Number { .. } | Check::Bool | Check::OneOf(_)));
        for row in parsed {
            assert_eq!(row.check.check(row.name, row.default).as_deref(), Ok(row.default), "{}", row.name);
        }
    }
}
