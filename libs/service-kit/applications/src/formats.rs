//! Variables as files.

use crate::variables::ApplicationVariables;
use serde_json::json;

/// For sh, systemd, Docker Compose and python-dotenv. They agree on bare words and on single quotes without escapes.
///
/// # Errors
/// If they would read a value differently.
pub fn format_dotenv(variables: &ApplicationVariables) -> Result<String, String> {
    format_assignments(variables, |value| {
        if value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%+,-./:=@_".contains(&byte)) {
            return Some("");
        }
        (!value.contains(['\'', '\\']) && !value.contains("${")).then_some("'")
    })
}

/// For `docker run --env-file`, which takes quotes as a part of the value.
///
/// # Errors
/// If a value has a control character.
pub fn format_docker_env(variables: &ApplicationVariables) -> Result<String, String> {
    format_assignments(variables, |_| Some(""))
}

/// The Secret `name` for `envFrom`, and the ConfigMap `NAME-ca` with the `authority` as `ca.crt`.
pub fn format_kubernetes(name: &str, variables: &ApplicationVariables, authority: Option<&str>) -> String {
    // A JSON string is a YAML string.
    let head = |kind: &str, name: &str| {
        format!("apiVersion: v1\nkind: {kind}\nmetadata:\n  name: {}\n", json!(name))
    };
    let mut text = head("Secret", name) + "stringData:\n";
    text.extend(variables.iter().map(|(name, value)| format!("  {name}: {}\n", json!(value))));
    if let Some(authority) = authority {
        let head = head("ConfigMap", &format!("{name}-ca"));
        text += &format!("---\n{head}data:\n  ca.crt: {}\n", json!(authority));
    }
    text
}

fn format_assignments(
    variables: &ApplicationVariables,
    quote_for: fn(&str) -> Option<&'static str>,
) -> Result<String, String> {
    let mut text = String::new();
    for (name, value) in variables {
        let quote = quote_for(value).filter(|_| !value.contains(char::is_control));
        let quote =
            quote.ok_or_else(|| format!("{name} has a character that this format cannot quote: use JSON"))?;
        text += &format!("{name}={quote}{value}{quote}\n");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A value is quoted only where a shell needs it, and refused where readers would disagree.
    #[test]
    fn values_are_quoted_for_their_readers() {
        let with = |value: &str| ApplicationVariables::from([("A", value.to_owned())]);
        assert_eq!(format_dotenv(&with("a=b%20c")).unwrap(), "A=a=b%20c\n");
        assert_eq!(format_dotenv(&with("a?b&c #d")).unwrap(), "A='a?b&c #d'\n");
        assert_eq!(format_docker_env(&with("a?b&c")).unwrap(), "A=a?b&c\n");
        assert!(
            ["it's", "a\\b", "${HOME}", "a\nB=c"].iter().all(|value| format_dotenv(&with(value)).is_err())
        );
        let manifest = format_kubernetes("123", &with("no"), Some("a\nb"));
        assert!(manifest.contains("name: \"123\"\nstringData:\n  A: \"no\"\n---\n"), "{manifest}");
        assert!(manifest.ends_with("name: \"123-ca\"\ndata:\n  ca.crt: \"a\\nb\"\n"), "{manifest}");
    }
}
