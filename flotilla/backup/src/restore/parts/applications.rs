//! An application's token is not among its data: the backup may hold one that was revoked for a reason.

use crate::datasets::selector::{Selector, SelectorSet};
use crate::error::Error;
use crate::observer::Observer;
use ::applications::list_applications;
use client::Client;

/// Says how each selected application that the cluster lacks gets a token.
pub(super) async fn warn_of_missing_tokens(
    set: &SelectorSet,
    client: &Client,
    observer: &dyn Observer,
) -> Result<(), Error> {
    for selector in &set.selectors {
        let Selector::Application(name) = selector else { continue };
        let name = set.new_name.as_ref().unwrap_or(name);
        if list_applications(client).await?.iter().all(|application| application.name != *name) {
            observer.warn(&format!(
                "the cluster has no application {name}, and a restore brings back only its data: `flotilla app create {name} \
                 --adopt` gives it a new token"
            ));
        }
    }
    Ok(())
}
