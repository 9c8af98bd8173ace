//! Whether this program was compiled without optimisation, as by a plain `cargo run`. Nobody should measure or deploy
//! it unawares.

pub const IS_UNOPTIMISED: bool = matches!(env!("CHRONIK_OPT_LEVEL").as_bytes(), b"0");

/// The name under which DescribeConfigs returns [`IS_UNOPTIMISED`]. It is not a setting, and is returned only on request.
pub const UNOPTIMISED_KEY: &str = "chronik.build.unoptimised";

/// The warning about an unoptimised broker or tool, which `subject` names.
pub fn unoptimised_warning(subject: &str) -> String {
    format!(
        "{subject} is an unoptimised build, and many times slower than a release. \
         To measure or deploy, use `cargo run --release -p chronik-broker`"
    )
}
