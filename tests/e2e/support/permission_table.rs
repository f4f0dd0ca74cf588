//! Reads `permissions.txt`, whose first lines describe its format.

use std::collections::BTreeMap;

const TABLE: &str = include_str!("../security/permissions.txt");

/// Something that a node serves.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// The service; `node` for the node's own API.
    pub service: String,
    /// The HTTP listener that serves it; `None` for the node's own port.
    pub door: Option<String>,
    /// An HTTP method, `ANY`, `PAGE` or `DOOR`.
    pub method: String,
    /// The path pattern, or the name of a listener.
    pub pattern: String,
}

/// One request, and its expected result for each caller.
#[derive(Debug)]
pub struct Case {
    pub endpoint: Endpoint,
    /// The path and query to request; for a `DOOR`, its protocol.
    pub target: String,
    pub body: Option<&'static str>,
    /// Caller and result.
    pub expected: Vec<(&'static str, &'static str)>,
}

impl Endpoint {
    pub fn new(service: &str, door: Option<&str>, method: &str, pattern: &str) -> Self {
        let (service, door) = (service.to_owned(), door.map(str::to_owned));
        Self { service, door, method: method.to_uppercase(), pattern: pattern.to_owned() }
    }
}

/// All cases of the table.
pub fn cases() -> Vec<Case> {
    let (mut callers, mut policies, mut cases) = (Vec::new(), BTreeMap::new(), Vec::new());
    let (mut service, mut listener) = ("", None);
    for line in TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["callers", ..] => callers = words[1..].to_vec(),
            ["policy", name, ref results @ ..] => {
                assert_eq!(results.len(), callers.len(), "a policy decides for every caller: {line}");
                policies
                    .insert(name, callers.iter().copied().zip(results.iter().copied()).collect::<Vec<_>>());
            }
            [first, ref rest @ ..] if first.starts_with('[') => {
                service = first.trim_matches(['[', ']']);
                listener = rest.first().map(|listener| listener.trim_end_matches(']'));
            }
            [methods, pattern, policy, ref rest @ ..] if rest.len() <= 2 => {
                let expected = policies.get(policy).unwrap_or_else(|| panic!("unknown policy: {line}"));
                let target = rest.first().filter(|target| **target != "-");
                cases.extend(methods.split(',').map(|method| Case {
                    endpoint: Endpoint::new(service, listener, method, pattern),
                    target: target.map_or_else(|| example_path(pattern), |target| (*target).to_owned()),
                    body: rest.get(1).copied(),
                    expected: expected.clone(),
                }));
            }
            _ => panic!("not a line of the table: {line}"),
        }
    }
    cases
}

/// A path that matches `pattern`.
pub fn example_path(pattern: &str) -> String {
    let example = |segment| match segment {
        "{space}" => "app",
        "{key}" => "app/k",
        parameter if parameter.starts_with('{') => "99",
        literal => literal,
    };
    pattern.split('/').map(example).collect::<Vec<_>>().join("/")
}
