//! Checks that the broker or the operator exports every metric that the charts and the documents refer to.
//!
//! Names and types come from the tables in the documents, which are compared with the string literals in the source. If
//! the `/metrics` of a running program is given, it must contain all metrics that the charts use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::{Live, text_of};

/// Where the metrics of a program are documented and registered.
struct Program {
    prefix: &'static str,
    document: &'static str,
    sources: &'static [&'static str],
}

const PROGRAMS: [Program; 2] = [
    Program {
        prefix: "chronik_",
        document: "docs/reference/metrics.md",
        sources: &[
            "broker/cluster-monitoring/src/metrics",
            "broker/cluster-peer/src/metrics.rs",
            "broker/store-disk/src/metrics",
        ],
    },
    Program {
        prefix: "chronik_operator_",
        document: "docs/kubernetes/clusters.md",
        sources: &["operator/src/metrics.rs"],
    },
];

const RULES: &str = "charts/chronik-operator/templates/prometheusrule.yaml";
const DASHBOARD: &str = "charts/chronik-operator/files/dashboards/chronik.json";
/// A broker has these only with TLS or OAuth, while it coordinates a group, or with a link. The operator has the last one
/// only while a topic is not ready.
const OCCASIONAL: [&str; 8] = [
    "chronik_oauth_signing_keys_age_seconds",
    "chronik_oauth_signing_keys_failing",
    "chronik_tls_certificate_expiry_timestamp_seconds",
    "chronik_consumer_group_lag_seconds",
    "chronik_link_lag_seconds",
    "chronik_link_problems",
    "chronik_link_warnings",
    "chronik_operator_topic_not_ready",
];

/// Returns the number of checked metrics, and all problems.
pub fn check(root: &Path, live: &Live) -> Result<(usize, Vec<String>)> {
    let mut wrong = Vec::new();
    let mut series = BTreeSet::new();
    let mut families = BTreeSet::new();
    for program in &PROGRAMS {
        let documented = documented(&text_of(&root.join(program.document))?);
        ensure!(!documented.is_empty(), "{} has no table of metrics", program.document);
        let found: Result<Vec<_>> =
            program.sources.iter().map(|source| literals(&root.join(source))).collect();
        let literals: BTreeSet<String> = found?.into_iter().flatten().collect();
        for (name, kind) in documented {
            let registered = match kind.as_str() {
                "counter" => name.strip_suffix("_total"),
                "info" => name.strip_suffix("_info"),
                _ => Some(name.as_str()),
            };
            let full = registered.map(|registered| format!("{}{registered}", program.prefix));
            if !registered.is_some_and(|name| literals.contains(name))
                && !full.is_some_and(|n| literals.contains(&n))
            {
                wrong.push(format!(
                    "{}: {name}, a {kind}, is not registered in {}",
                    program.document,
                    program.sources.join(" or ")
                ));
            }
            // These have the names that other programs give them.
            let is_common = name.starts_with("process_") || name.starts_with("kafka_");
            let prefix = if is_common { "" } else { program.prefix };
            let name = format!("{prefix}{name}");
            if kind == "histogram" {
                series.extend(["bucket", "sum", "count"].map(|part| format!("{name}_{part}")));
            } else {
                series.insert(name.clone());
            }
            families.insert(name);
        }
    }

    let mut queried = BTreeSet::new();
    for (file, expressions) in [
        (RULES, rule_expressions(&text_of(&root.join(RULES))?)),
        (DASHBOARD, dashboard_expressions(&text_of(&root.join(DASHBOARD))?)?),
    ] {
        ensure!(!expressions.is_empty(), "{file} has no expressions");
        for expression in expressions {
            let names = queried_by(&expression);
            if names.is_empty() {
                wrong.push(format!("{file}: an expression without a metric: {expression}"));
            }
            for name in names {
                if !series.contains(&name) {
                    wrong.push(format!("{file}: no program exports {name}"));
                }
                queried.insert(name);
            }
        }
    }
    let mut files = Vec::new();
    for directory in ["charts", "docs"] {
        files_below(&root.join(directory), &mut files)?;
    }
    files.retain(|file| file.extension().is_none_or(|extension| extension != "png"));
    files.push(root.join("README.md"));
    for file in files {
        let shown = file.strip_prefix(root).unwrap_or(&file).display().to_string();
        for name in mentioned(&text_of(&file)?) {
            if !series.contains(&name) && !families.contains(&name) {
                wrong.push(format!("{shown}: no program exports {name}"));
            }
        }
    }
    for (program, text) in PROGRAMS.iter().zip([&live.broker, &live.operator]) {
        let Some(text) = text else { continue };
        let mut exported = exported(text);
        exported.extend(OCCASIONAL);
        let of_program = |name: &&String| {
            name.starts_with(program.prefix)
                && (program.prefix != "chronik_" || !name.starts_with("chronik_operator_"))
        };
        for name in queried.iter().filter(of_program).filter(|name| !exported.contains(name.as_str())) {
            wrong.push(format!("{name} is used by the charts, but missing in /metrics"));
        }
    }
    Ok((queried.len(), wrong))
}

/// The names and types of all metrics in the tables of a document: the rows whose second column is a type of metric.
fn documented(text: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for line in text.lines().filter(|line| line.starts_with('|')) {
        let mut cells = line.trim_matches('|').split('|').map(str::trim);
        let (Some(names), Some(kind)) = (cells.next(), cells.next()) else { continue };
        if ["counter", "gauge", "histogram", "info"].contains(&kind) {
            for name in names.split(',').map(|name| name.trim().trim_matches('`')) {
                found.insert(name.to_owned(), kind.to_owned());
            }
        }
    }
    found
}

/// The string literals in a source file, or in all files of a directory, that could be names of metrics. Tests are
/// ignored.
fn literals(path: &Path) -> Result<BTreeSet<String>> {
    let mut files = Vec::new();
    if path.is_dir() {
        files_below(path, &mut files)?;
    } else {
        files.push(path.to_owned());
    }
    let mut found = BTreeSet::new();
    for file in files {
        let text = text_of(&file)?;
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        let code: String = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        found.extend(code.split('"').skip(1).step_by(2).filter(|text| is_name(text)).map(str::to_owned));
    }
    Ok(found)
}

fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_lowercase()) && text.chars().all(is_part)
}

fn is_part(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_'
}

fn files_below(directory: &Path, found: &mut Vec<std::path::PathBuf>) -> Result<()> {
    let entries =
        std::fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() { files_below(&path, found)? } else { found.push(path) }
    }
    found.sort();
    Ok(())
}

/// The expressions in the template of the alert rules.
fn rule_expressions(text: &str) -> Vec<String> {
    text.lines().filter_map(|line| line.trim().strip_prefix("expr: ")).map(str::to_owned).collect()
}

/// The expressions of a dashboard: the value of every `expr`.
fn dashboard_expressions(text: &str) -> Result<Vec<String>> {
    fn walk(value: &serde_json::Value, found: &mut Vec<String>) {
        match value {
            serde_json::Value::Object(map) => {
                found.extend(map.get("expr").and_then(|expr| expr.as_str()).map(str::to_owned));
                map.values().for_each(|inner| walk(inner, found));
            }
            serde_json::Value::Array(list) => list.iter().for_each(|inner| walk(inner, found)),
            _ => {}
        }
    }
    let mut found = Vec::new();
    walk(&serde_json::from_str(text).context(DASHBOARD)?, &mut found);
    Ok(found)
}

/// The metrics in a PromQL expression: its identifiers, without functions, keywords and labels.
fn queried_by(expression: &str) -> Vec<String> {
    const GROUPING: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];
    const KEYWORDS: [&str; 5] = ["and", "or", "unless", "bool", "offset"];
    // Braces and brackets contain labels and durations; Helm's template expressions are skipped in the same way.
    let mut plain = String::new();
    let mut depth = 0_usize;
    for c in expression.chars() {
        match c {
            '{' | '[' => depth += 1,
            '}' | ']' => depth = depth.saturating_sub(1),
            _ if depth == 0 => plain.push(c),
            _ => {}
        }
    }
    let mut found = Vec::new();
    let mut rest = plain.as_str();
    while let Some(start) = rest.find(|c: char| c.is_ascii_alphabetic() || c == '_' || c.is_ascii_digit()) {
        let word = &rest[start..];
        let end = word.find(|c: char| !c.is_ascii_alphanumeric() && !"_:.".contains(c)).unwrap_or(word.len());
        let (word, after) = word.split_at(end);
        rest = after;
        let called = after.trim_start().starts_with('(');
        if GROUPING.contains(&word) && called {
            rest = after.split_once(')').map_or("", |(_, after)| after);
        } else if !called && !KEYWORDS.contains(&word) && !word.starts_with(|c: char| c.is_ascii_digit()) {
            // The name of an aggregation may be followed by its grouping: `sum by (le) (…)`.
            let grouped = GROUPING.iter().any(|by| after.trim_start().starts_with(&format!("{by} (")));
            if !grouped {
                found.push(word.to_owned());
            }
        }
    }
    found
}

/// The names in a text that look like Chronik metrics. Rust modules (followed by `::`, `=` or `.name`) and prefixes
/// (ending in `_`) are ignored.
fn mentioned(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (at, _) in text.match_indices("chronik_") {
        let before = text[..at].chars().next_back();
        let rest = &text[at..];
        let end = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
        let (name, after) = rest.split_at(end);
        let dotted = after.strip_prefix('.').is_some_and(|next| next.starts_with(is_part));
        let module = after.starts_with("::") || after.starts_with('=') || dotted;
        if before.is_none_or(|c| !c.is_ascii_alphanumeric() && c != '_') && !module && !name.ends_with('_') {
            found.insert(name.to_owned());
        }
    }
    found
}

/// The names of the samples in the response of `/metrics`.
fn exported(text: &str) -> BTreeSet<&str> {
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    samples.filter_map(|line| line.split(['{', ' ']).next()).filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_found_in_expressions() {
        for (expression, names) in [
            ("sum by (namespace, kind) (rate(a_total{result=\"x\"}[10m])) > 0.05", vec!["a_total"]),
            ("absent(b == 1)", vec!["b"]),
            (
                "histogram_quantile(0.99, sum by (le) (rate(c_bucket{a=~\"$x\"}[$__rate_interval]))) > {{ .Values.d }}",
                vec!["c_bucket"],
            ),
            ("a / on (pod) group_left (x) b unless c > 1e3", vec!["a", "b", "c"]),
            ("max(d) by (pod) > 3", vec!["d"]),
            ("vector(1)", vec![]),
        ] {
            assert_eq!(queried_by(expression), names, "{expression}");
        }
    }

    #[test]
    fn metrics_are_found_in_tables_and_texts() {
        let table = "| name | type |\n|---|---|\n| `a_total`, `b_total` | counter | | x |\n| `c` | gauge |\n| `d` | string |\n";
        let found = documented(table);
        assert_eq!(found.keys().collect::<Vec<_>>(), ["a_total", "b_total", "c"]);
        let text = "`chronik_x_total` chronik_broker::net=debug chronik_broker.net chronik_operator=debug my_chronik_y `chronik_operator_` chronik_z.";
        assert_eq!(mentioned(text).into_iter().collect::<Vec<_>>(), ["chronik_x_total", "chronik_z"]);
        let live = "# TYPE a counter\na_total{x=\"y\"} 1\nb 2\n# EOF\n";
        assert_eq!(exported(live).into_iter().collect::<Vec<_>>(), ["a_total", "b"]);
    }

    fn write(root: &Path, file: &str, text: &str) {
        let path = root.join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Starts with a small consistent project, and introduces one inconsistency after the other.
    #[test]
    fn missing_metrics_are_found() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let source = "//! \"not_this\"\nregister(\"requests\", \"Requests\"); register(\"wal\", x);\n#[cfg(test)]\n\"late\"";
        write(root, "broker/cluster-monitoring/src/metrics/mod.rs", source);
        write(root, "broker/cluster-peer/src/metrics.rs", "");
        write(root, "broker/store-disk/src/metrics/mod.rs", "");
        write(root, "operator/src/metrics.rs", "register(\"leader\", \"Whether\")");
        write(root, "docs/reference/metrics.md", "| `requests_total` | counter |\n| `wal_info` | info |\n");
        write(root, "docs/kubernetes/clusters.md", "| `leader` | gauge |\nSee `chronik_requests_total`.\n");
        write(root, "README.md", "");
        write(root, RULES, "  expr: rate(chronik_requests_total[5m]) > 1\n");
        write(root, DASHBOARD, r#"{"panels":[{"targets":[{"expr":"chronik_operator_leader"}]}]}"#);
        let found = |live: &Live| check(root, live).unwrap().1.join("; ");
        assert_eq!(found(&Live::default()), "");
        let live = |broker: &str| Live { broker: Some(broker.to_owned()), operator: None };
        assert_eq!(found(&live("chronik_requests_total{api=\"x\"} 1\n")), "");
        assert!(found(&live("chronik_other 1\n")).contains("chronik_requests_total is used"));

        write(root, RULES, "  expr: up == 0\n");
        assert!(found(&Live::default()).contains("no program exports up"));
        write(root, RULES, "  expr: chronik_requests > 0\n");
        assert!(found(&Live::default()).contains("no program exports chronik_requests"));
        write(root, RULES, "  expr: chronik_wal_info > 0\n");
        write(root, "README.md", "chronik_gone_total");
        assert!(found(&Live::default()).contains("README.md: no program exports chronik_gone_total"));
        write(root, "README.md", "");
        write(
            root,
            "docs/reference/metrics.md",
            "| `requests_total` | counter |\n| `wal_info` | info |\n| `late` | gauge |\n",
        );
        assert!(found(&Live::default()).contains("late, a gauge, is not registered"));
    }
}
