//! The files of the status page. They are the same on every broker and reveal nothing about it, so they need no token.
//! The page asks for the token if `/v1/status` needs one.

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use axum::routing::get;

use super::Admin;

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const FILES: [(&str, &str, &str); 9] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/page/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/page/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/page/main.js", JAVASCRIPT, include_str!("page/main.js")),
    ("/page/plots.js", JAVASCRIPT, include_str!("page/plots.js")),
    ("/page/elements.js", JAVASCRIPT, include_str!("page/elements.js")),
    ("/page/overview.js", JAVASCRIPT, include_str!("page/overview.js")),
    ("/page/topics.js", JAVASCRIPT, include_str!("page/topics.js")),
    ("/page/groups.js", JAVASCRIPT, include_str!("page/groups.js")),
];

/// Clients choose the names that the page shows. With Trusted Types, a browser refuses to parse any string as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

pub fn routes() -> Router<Arc<Admin>> {
    FILES.into_iter().fold(Router::new(), |routes, (path, content_type, text)| {
        let headers = [
            (header::CONTENT_TYPE, content_type),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            // The files change with the broker's version.
            (header::CACHE_CONTROL, "no-cache"),
        ];
        routes.route(path, get(move || std::future::ready((headers.clone(), text))))
    })
}
