//! Kubernetes' rules for node selectors and tolerations.

use k8s_openapi::api::core::v1::{Node, NodeSelector, NodeSelectorRequirement, Taint, Toleration};
use kube::ResourceExt;
use kube::core::{Expression, Selector};

use crate::crd::cluster::Pool;

/// Whether a node matches the `nodeSelector` and the required node affinity of a pool.
pub fn is_selected(node: &Node, pool: &Pool) -> bool {
    pool.node_selector.iter().all(|(key, value)| node.labels().get(key) == Some(value))
        && required_affinity(pool).is_none_or(|selector| selects(selector, node))
}

/// As much of [`is_selected`] as the API server can filter by.
pub fn label_selector(pool: &Pool) -> Selector {
    let mut labels: Vec<Expression> =
        pool.node_selector.iter().map(|(key, value)| Expression::Equal(key.clone(), value.clone())).collect();

    // Several terms are alternatives, which a label selector cannot express.
    if let Some([term]) = required_affinity(pool).map(|selector| &selector.node_selector_terms[..]) {
        labels.extend(term.match_expressions.iter().flatten().filter_map(to_expression));
    }
    labels.into_iter().collect()
}

fn to_expression(rule: &NodeSelectorRequirement) -> Option<Expression> {
    let key = rule.key.clone();
    let values = || rule.values.clone().filter(|values| !values.is_empty());
    match rule.operator.as_str() {
        "In" => Some(Expression::In(key, values()?.into_iter().collect())),
        "NotIn" => Some(Expression::NotIn(key, values()?.into_iter().collect())),
        "Exists" => Some(Expression::Exists(key)),
        "DoesNotExist" => Some(Expression::DoesNotExist(key)),
        _ => None,
    }
}

fn required_affinity(pool: &Pool) -> Option<&NodeSelector> {
    pool.affinity
        .as_ref()?
        .node_affinity
        .as_ref()?
        .required_during_scheduling_ignored_during_execution
        .as_ref()
}

/// The key of a taint that keeps new pods of a pool from a node.
pub fn untolerated_taint(node: &Node, pool: &Pool) -> Option<String> {
    let spec = node.spec.as_ref()?;
    // The scheduler does not wait until a cordoned node has got this taint.
    let cordon = (spec.unschedulable == Some(true)).then(|| Taint {
        key: "node.kubernetes.io/unschedulable".to_string(),
        effect: "NoSchedule".to_string(),
        ..Taint::default()
    });

    let is_tolerated = |taint: &Taint| {
        taint.effect == "PreferNoSchedule" || pool.tolerations.iter().any(|one| tolerates(one, taint))
    };
    let mut taints = cordon.iter().chain(spec.taints.iter().flatten());
    taints.find(|taint| !is_tolerated(taint)).map(|taint| taint.key.clone())
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let covers = |named: &Option<String>, actual: &str| {
        named.as_deref().is_none_or(|named| named.is_empty() || named == actual)
    };
    let same_value =
        toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default();
    covers(&toleration.key, &taint.key)
        && covers(&toleration.effect, &taint.effect)
        && (same_value || toleration.operator.as_deref() == Some("Exists"))
}

pub fn selects(selector: &NodeSelector, node: &Node) -> bool {
    selector.node_selector_terms.iter().any(|term| {
        term.match_expressions.iter().flatten().all(|rule| holds(rule, node.labels().get(&rule.key)))
            && term.match_fields.iter().flatten().all(|rule| holds(rule, node.metadata.name.as_ref()))
    })
}

fn holds(rule: &NodeSelectorRequirement, value: Option<&String>) -> bool {
    let values = rule.values.as_deref().unwrap_or_default();
    let number = |text: Option<&String>| text?.parse::<i64>().ok();
    let numbers = number(value).zip(number(values.first()));
    match rule.operator.as_str() {
        "In" => value.is_some_and(|value| values.contains(value)),
        "NotIn" => value.is_none_or(|value| !values.contains(value)),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => numbers.is_some_and(|(value, limit)| value > limit),
        "Lt" => numbers.is_some_and(|(value, limit)| value < limit),
        _ => false,
    }
}
