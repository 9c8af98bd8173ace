//! What has come of the settings that need no restart.

/// The reason of the condition ConfigApplied while the brokers have retention settings that the spec lacks.
pub const RETENTION_KEPT: &str = "RetentionKept";

/// Whether the brokers' live settings match the spec.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// No broker is ready.
    #[default]
    NotAttempted,
    Applied {
        /// The settings that have just been changed.
        altered: Vec<String>,
        /// The retention settings that stay although the spec lacks them.
        kept: Vec<String>,
    },
    /// The errors for what the brokers rejected; the rest is applied.
    Refused {
        settings: Vec<String>,
        removals: Vec<String>,
        altered: Vec<String>,
    },
    Unreachable(String),
}

impl Outcome {
    pub fn altered(&self) -> &[String] {
        match self {
            Outcome::Applied { altered, .. } | Outcome::Refused { altered, .. } => altered,
            Outcome::NotAttempted | Outcome::Unreachable(_) => &[],
        }
    }
}

/// Says which retention settings were kept, and how to change them.
pub fn describe_kept(kept: &[String]) -> String {
    format!(
        "the brokers keep {}, which spec.config lacks, because removing a retention setting could delete records. To change \
         one, give it a value in spec.config",
        kept.join(", ")
    )
}
