//! Serves metrics in the format that a collector asks for.

use std::collections::HashMap;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The response to a request with these headers. `text` is in OpenMetrics, which parsers of Prometheus' text format reject.
pub fn response(request: &HeaderMap, text: String) -> Response {
    let mut accepted = request.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let (format, text) = if accepted.any(|types| types.contains("application/openmetrics-text")) {
        (OPEN_METRICS, text)
    } else {
        (PROMETHEUS_TEXT, to_prometheus_text(&text))
    };
    ([(header::CONTENT_TYPE, format), (header::VARY, "Accept")], text).into_response()
}

/// Samples are the same in both formats. Comments differ: here, they have the samples' full names, and fewer types.
fn to_prometheus_text(text: &str) -> String {
    let types: HashMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let mut converted = String::with_capacity(text.len());
    for line in text.lines() {
        let Some(comment) = line.strip_prefix("# ") else {
            converted.extend([line, "\n"]);
            continue;
        };
        let mut words = comment.splitn(3, ' ');
        let (Some(keyword @ ("HELP" | "TYPE")), Some(name)) = (words.next(), words.next()) else { continue };
        let (suffix, kind) = match types.get(name).copied() {
            Some("counter") => ("_total", "counter"),
            Some("info") => ("_info", "gauge"),
            Some(kind @ ("gauge" | "histogram" | "summary")) => ("", kind),
            _ => ("", "untyped"),
        };
        let rest = if keyword == "TYPE" { kind } else { words.next().unwrap_or_default() };
        converted.extend(["# ", keyword, " ", name, suffix, " ", rest, "\n"]);
    }
    converted
}
