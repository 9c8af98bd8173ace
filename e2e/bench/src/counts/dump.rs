//! Reads callgrind's output, as it is with `--compress-strings=no`.

pub struct Call<'a> {
    pub caller: &'a str,
    pub callee: &'a str,
    pub count: f64,
}

#[derive(Default)]
pub struct Dump<'a> {
    pub instructions: f64,
    /// Without those outside of `--toggle-collect`, which are listed without a cost.
    pub calls: Vec<Call<'a>>,
}

impl Dump<'_> {
    pub fn parse(text: &str) -> Dump<'_> {
        let (mut dump, mut caller, mut callee, mut calls) = (Dump::default(), "", "", None);
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("fn=") {
                caller = name;
            } else if let Some(name) = line.strip_prefix("cfn=") {
                callee = name;
            } else if let Some(rest) = line.strip_prefix("calls=") {
                calls = rest.split(' ').next().and_then(|count| count.parse().ok());
            } else if line.starts_with(|c: char| c.is_ascii_digit() || "+-*".contains(c)) {
                // A position, and the cost of the call before it or else of the function itself.
                let instructions = line.split(' ').nth(1).and_then(|cost| cost.parse().ok()).unwrap_or(0.0);
                if let Some(count) = calls.take() {
                    dump.calls.extend((instructions > 0.0).then_some(Call { caller, callee, count }));
                } else {
                    dump.instructions += instructions;
                }
            }
        }
        dump
    }
}
