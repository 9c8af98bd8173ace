//! Manages a link as the manual says.

use chronik_logic_data::link::status::{LinkStatus, State};
use reqwest::Method;
use serde_json::{Value, json};

use crate::clients::operator::Operator;
use crate::os::now;
use crate::random::pause;
use crate::report::ensure;
use crate::run::PATIENCE;

const LINK: &str = "links/simulated";

/// The second field says whether a warning about deleted keys was dismissed for a promotion.
pub struct LinkAdmin<'a>(pub Operator<'a>, pub std::cell::Cell<bool>);

impl LinkAdmin<'_> {
    /// Returns whether the action was accepted. Otherwise it may still arrive.
    pub async fn attempt(&self, action: &str) -> bool {
        self.0
            .attempt(Method::POST, &format!("{LINK}/{action}"), &json!({}))
            .await
            .is_some_and(|(status, _)| status.is_success())
    }

    /// Repeats a call until it is accepted. `None` if it is refused because the topic has failed.
    pub async fn call(&self, method: Method, action: &str, body: Value) -> Option<LinkStatus> {
        loop {
            match self.0.attempt(method.clone(), &format!("{LINK}{action}"), &body).await {
                Some((status, Some(link))) if status.is_success() => {
                    return Some(serde_json::from_value(link).expect("a status"));
                }
                Some((_, Some(refusal))) if refusal.to_string().contains("has failed") => return None,
                // A paused link does not create its topic again.
                Some((_, Some(refusal))) if refusal.to_string().contains("has no topics") => {
                    _ = self.attempt("resume").await
                }
                _ => {}
            }
            pause(50..=500).await;
        }
    }

    pub async fn status(&self) -> LinkStatus {
        self.call(Method::GET, "", Value::Null).await.expect("a status")
    }

    /// Returns false if the topic has failed.
    pub async fn promote(&self, force: bool) -> bool {
        // Repeated, since an earlier request to pause may arrive late.
        while let Some(status) = self.call(Method::POST, "/promote", json!({ "force": force })).await {
            tracing::debug!("the link is {:?}: {:?}", status.state, status.waiting_for);
            if status.state == State::Promoted {
                return true;
            }
            if status.waiting_for.iter().any(|why| why.contains("chronik link dismiss")) {
                self.1.update(|known| known || status.waiting_for.concat().contains("it may have keys"));
                self.attempt("dismiss").await;
            }
            pause(200..=1000).await;
        }
        false
    }

    pub async fn warns_of_late_records(&self) -> bool {
        self.status().await.warnings().any(|text| text.contains("uncopied records"))
    }

    /// Waits until a metric of the chart's alerts is above zero, and the status has one of these texts.
    pub async fn expect_alert(&self, metric: &str, words: &[&str]) {
        let deadline = now() + PATIENCE;
        let fires =
            |page: &String| page.lines().any(|line| line.starts_with(metric) && !line.ends_with(" 0"));
        loop {
            let status = self.status().await;
            if status
                .all_problems()
                .chain(status.warnings())
                .any(|text| words.iter().any(|it| text.contains(it)))
                && self.0.metrics().await.iter().any(fires)
            {
                return;
            }
            ensure!(now() < deadline, "no silent failure", "{metric} or {words:?} is missing: {status:?}");
            pause(1000..=2000).await;
        }
    }
}
