//! Kubernetes' quantities, such as `10Gi` and `500m`.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::Value;

/// The value of a quantity in thousandths. `None` if it cannot be parsed.
pub fn millis(quantity: &Quantity) -> Option<i128> {
    let text = quantity.0.trim();
    let digits = text.find(|c: char| !matches!(c, '0'..='9' | '.' | '+' | '-')).unwrap_or(text.len());
    let (number, suffix) = text.split_at(digits);

    let scale: i128 = match suffix {
        "m" => 1,
        "" => 1_000,
        "k" => 1_000_000,
        "M" => 1_000_000_000,
        "G" => 1_000_000_000_000,
        "T" => 1_000_000_000_000_000,
        "P" => 1_000_000_000_000_000_000,
        "E" => 1_000_000_000_000_000_000_000,
        "Ki" => 1_000 << 10,
        "Mi" => 1_000 << 20,
        "Gi" => 1_000 << 30,
        "Ti" => 1_000 << 40,
        "Pi" => 1_000 << 50,
        "Ei" => 1_000 << 60,
        // An exponent such as `e3` or `E3`. `E` alone means exa.
        exponent => 10i128.checked_pow(exponent.get(1..)?.parse::<u32>().ok()?.checked_add(3)?)?,
    };

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: i128 = whole.parse().ok()?;
    let mut total = whole.checked_mul(scale)?;
    if !fraction.is_empty() {
        // Further digits are ignored, so that a long fraction does not overflow.
        let fraction = fraction.get(..fraction.len().min(9))?;
        let unit = 10i128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
        total = total.checked_add(fraction.parse::<i128>().ok()?.checked_mul(scale)? / unit)?;
    }
    Some(total)
}

/// Whether resources have the same amounts. Kubernetes stores `0.5` as `500m`.
pub fn same_quantities(live: &Value, wanted: &Value) -> bool {
    let amount = |value: &Value| millis(&Quantity(value.as_str()?.to_string()));
    let (Some(live), Some(wanted)) = (live.as_object(), wanted.as_object()) else { return live == wanted };
    wanted.iter().all(|(name, wanted)| {
        live.get(name)
            .is_some_and(|live| live == wanted || amount(live).is_some_and(|n| amount(wanted) == Some(n)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quantities_are_compared_by_value() {
        let of = |text: &str| millis(&Quantity(text.into()));
        assert_eq!(of("1Gi"), Some(1000 << 30));
        assert_eq!(of("1.5Gi"), Some(1500 << 30));
        assert_eq!(of("1024Mi"), of("1Gi"));
        assert_eq!(of("1e3"), of("1k"));
        assert_eq!(of("2E"), of("2000P"));
        assert_eq!(of("100m"), Some(100));
        for bad in ["", "Gi", "x", "1Zi", "1e", "--1", "1e99", "9999999999999999999999999999Ei"] {
            assert_eq!(of(bad), None, "{bad}");
        }
    }

    #[test]
    fn resources_are_compared_by_the_wanted_amounts() {
        let live = json!({"cpu": "500m", "memory": "1Gi"});
        assert!(same_quantities(&live, &json!({"cpu": "0.5", "memory": "1024Mi"})));
        assert!(same_quantities(&live, &json!({"cpu": "0.5"})));
        assert!(!same_quantities(&live, &json!({"cpu": "0.6"})));
        assert!(!same_quantities(&live, &json!({"ephemeral-storage": "1Gi"})));
    }
}
