//! The key by which a node claims a service's singleton task. The service host writes it, and a node that refuses new data must
//! still admit it. Both take its form from here, because no request has a field that marks a claim.

use proto::NodeId;

/// How the key of every claim begins.
pub const TASK_CLAIM_PREFIX: &str = "tasks/";

const NODE_ID_DIGITS_MAX: usize = 20;

/// The key in a service's space, and its value, by which `node` claims `task`.
pub fn task_claim(task: &str, node: NodeId) -> (String, String) {
    (format!("{TASK_CLAIM_PREFIX}{task}"), node.to_string())
}

/// Whether a write has the form of a [`task_claim()`]. Any writer can produce that form.
pub fn is_task_claim(key: &[u8], value: &[u8]) -> bool {
    let is_node_id =
        |id: &[u8]| (1..=NODE_ID_DIGITS_MAX).contains(&id.len()) && id.iter().all(u8::is_ascii_digit);
    key.starts_with(TASK_CLAIM_PREFIX.as_bytes()) && value.strip_prefix(b"n").is_some_and(is_node_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The claims of all nodes are recognised, and a program's own keys are not.
    #[test]
    fn only_claims_are_recognised() {
        assert_eq!(task_claim("sweep", NodeId(3)), ("tasks/sweep".to_owned(), "n3".to_owned()));
        for node in [0, 3, u64::MAX] {
            let (key, value) = task_claim("sweep", NodeId(node));
            assert!(is_task_claim(key.as_bytes(), value.as_bytes()), "{value}");
        }
        for (key, value) in [("jobs/a", "n3"), ("tasks/a", "n"), ("tasks/a", "3"), ("tasks/a", "new")] {
            assert!(!is_task_claim(key.as_bytes(), value.as_bytes()), "{key} {value}");
        }
    }
}
