//! Refuses a change that would discard something which its request does not name, until the request confirms that loss.
//!
//! A route describes the loss from the state that it has read, passes it to [`Confirmation::check`], and commits only if that state
//! is unchanged. The refusal carries an id that derives from the description. A caller who sends that id back confirms only the
//! loss that it was shown; `confirm=true` confirms any. So a description must not contain figures that change with every write.

use crate::doc::{ParameterDoc, ResponseDoc};
use crate::problem::{Problem, UnconfirmedLoss};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

/// The query parameter, for a route that declares its parameters.
pub const CONFIRM: ParameterDoc = ParameterDoc::optional_query(
    "confirm",
    "Accepts what the change discards: the `confirmation` of an earlier refusal, or `true` for any loss.",
    || json!({"type": "string"}),
);

/// The refusal, for a route that has no other 409.
pub const CONFIRMATION_REQUIRED: ResponseDoc = ResponseDoc::problem(
    409,
    "The change would discard what `loss` describes (`confirmation_required`). Nothing has changed.",
);

/// The value of a request's parameter `confirm`. The default confirms nothing.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Confirmation(String);

/// The query of a route that has no other parameter.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmQuery {
    /// Accepts what the change discards: the `confirmation` of an earlier refusal, or `true` for any loss.
    #[serde(default)]
    pub confirm: Confirmation,
}

impl Confirmation {
    /// From the decoded value of the parameter.
    pub fn new(value: impl Into<String>) -> Self {
        Self(value.into())
    }

    /// Lets a change proceed if it loses nothing, or if the request confirms `loss`: a lowercase sentence such as "this deletes …".
    ///
    /// # Errors
    /// `confirmation_required`, with status 409.
    pub fn check(&self, loss: Option<String>) -> Result<(), Problem> {
        let Some(description) = loss else { return Ok(()) };
        let id = format!("{:08x}", crc32fast::hash(description.as_bytes()));
        if self.0 == "true" || self.0 == id {
            return Ok(());
        }
        Err(Problem::confirmation_required(UnconfirmedLoss { description, id }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn check(confirm: &str, loss: &str) -> Result<(), Value> {
        let checked = Confirmation::new(confirm).check(Some(loss.to_owned()));
        checked.map_err(|problem| serde_json::from_slice(&problem.to_json("")).unwrap())
    }

    /// An id confirms only the loss that was shown with it, and `true` confirms any.
    #[test]
    fn a_confirmation_covers_the_loss_that_was_shown() {
        assert_eq!(Confirmation::default().check(None), Ok(()));
        let refusal = check("", "this deletes a").unwrap_err();
        assert_eq!(refusal["status"], 409);
        assert_eq!(refusal["code"], "confirmation_required");
        assert_eq!(refusal["outcome"], "none");
        assert_eq!(refusal["loss"], "this deletes a");

        let id = refusal["confirmation"].as_str().unwrap();
        assert_eq!(check(id, "this deletes a"), Ok(()));
        assert!(check(id, "this deletes a and b").is_err());
        assert!(check("false", "this deletes a").is_err());
        assert_eq!(check("true", "this deletes a and b"), Ok(()));
    }
}
