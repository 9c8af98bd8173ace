//! Gives a broker setting a type. The metadata stores text, and this is the one place that parses it.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use super::table::{BrokerSetting, Check};
use super::{ConfigSource, broker_value, broker_values};
use crate::metadata::image::MetadataImage;

/// A row of the table, whose values have the type `T`. See [`settings`](super::settings).
pub struct Setting<T: ?Sized> {
    row: &'static BrokerSetting,
    value: PhantomData<T>,
}

/// A type of settings.
pub trait Value: Sized {
    /// The lowest and the highest number that it holds; `None` if it is no number.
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

    /// The value that would be in effect with only some sources, and its source. The default always counts.
    pub fn get_from(
        &self,
        image: &MetadataImage,
        counts: impl Fn(ConfigSource) -> bool,
    ) -> (T, ConfigSource) {
        // Values are checked before they are stored, but a newer broker may allow more.
        broker_values(image, self.row)
            .filter(|(_, source)| *source == ConfigSource::Default || counts(*source))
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
        text.parse().ok()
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{BROKER_SETTINGS, LocalConfig, settings};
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
    fn defaults_of_numbers_and_choices_pass_their_checks() {
        let parsed = BROKER_SETTINGS
            .iter()
            .filter(|row| matches!(row.check, Check::Number { .. } | Check::Bool | Check::OneOf(_)));
        for row in parsed {
            assert_eq!(row.check.check(row.name, row.default).as_deref(), Ok(row.default), "{}", row.name);
        }
    }
}
