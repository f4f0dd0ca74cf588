//! A rule's summary, with the two placeholders of Prometheus' templates that most rules use.

use std::collections::BTreeMap;

/// A longer result is cut, because each placeholder may stand for a long label.
const EXPANDED_BYTES_MAX: usize = 2 << 10;

/// Replaces `{{ $value }}` and `{{ $labels.NAME }}`. A missing label is empty, as in Prometheus.
pub(crate) fn expand_summary(
    template: &str,
    labels: &BTreeMap<String, String>,
    value: &str,
) -> Result<String, String> {
    let (mut text, mut rest) = (String::new(), template);
    while let Some((before, after)) = rest.split_once("{{") {
        let (placeholder, after) = after.split_once("}}").ok_or("{{ is not closed")?;
        text += before;
        text += match (placeholder.trim(), placeholder.trim().strip_prefix("$labels.")) {
            ("$value", _) => value,
            (_, Some(name)) if !name.is_empty() && !name.contains([' ', '|']) => {
                labels.get(name).map_or("", String::as_str)
            }
            (other, _) => return Err(format!("a placeholder is $value or $labels.NAME: {other}")),
        };
        rest = after;
    }
    text += rest;
    text.truncate(text.floor_char_boundary(EXPANDED_BYTES_MAX));
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// Placeholders are replaced once, and other template syntax is refused.
    #[test]
    fn placeholders_are_expanded() {
        let labels = BTreeMap::from([("host".to_owned(), "{{ $value }}".to_owned())]);
        let expand = |template| expand_summary(template, &labels, "7");
        assert_eq!(expand("{{$labels.host}} at {{ $value }}{{ $labels.x }}!").unwrap(), "{{ $value }} at 7!");
        for refused in
            ["{{ $value", "{{ $value | humanize }}", "{{ $labels.host | title }}", "{{ $labels. }}"]
        {
            expand(refused).expect_err(refused);
        }
    }

    /// No template panics or yields more than the limit.
    #[test]
    fn any_template_is_bounded() {
        let labels = BTreeMap::from([("é".to_owned(), "€".repeat(1_000))]);
        let pieces = ["{{", "}}", "{", "$labels.", "$value", "é", " ", "{{$labels.é}}"];
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let template: String = (0..6).map(|_| pieces[random.random_range(0..pieces.len())]).collect();
            assert!(expand_summary(&template, &labels, "1").unwrap_or_default().len() <= EXPANDED_BYTES_MAX);
        }
    }
}
