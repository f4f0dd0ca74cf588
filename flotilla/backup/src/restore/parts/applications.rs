//! An application's token is not among its data: the backup may hold one that was revoked for a reason.

use crate::datasets::kinds::REDIS_DATABASE;
use crate::datasets::ownership::ApplicationRecords;
use crate::datasets::selector::Selector;
use crate::error::Result;
use crate::observer::Observer;
use crate::restore::options::RestoreOptions;
use service_host::dataset::{DataView, ItemFilter};

/// Says what to do about each selected application that was deleted or created since the backup, and whose database `--as` names.
pub(super) async fn warn_of_changed_applications(
    options: &RestoreOptions,
    backup: &dyn DataView,
    cluster: &dyn DataView,
    observer: &dyn Observer,
) -> Result<()> {
    let set = &options.selectors;
    let (before, after) = (ApplicationRecords::read(backup).await?, ApplicationRecords::read(cluster).await?);
    if let ([Selector::Dataset { kind, selection }], Some(database)) = (&set.selectors[..], &set.new_name)
        && *kind == REDIS_DATABASE
        && selection.items == ItemFilter::All
        && let Some(owner) = after.owner_of_database(database)
    {
        observer.warn(&format!("redis-db {database} belongs to the application {owner}"));
    }
    let is_whole = set.selectors.is_empty();
    for name in before.names() {
        let new_name = set.new_name.as_ref().unwrap_or(&name);
        let is_selected = (is_whole && before.is_live(&name))
            || set.selectors.contains(&Selector::Application(name.clone()));
        if is_selected && !after.is_live(new_name) {
            observer.warn(&format!(
                "the cluster has no application {new_name}, and a restore brings back only its data: `{}` gives it a new token",
                before.creation_command(&name, new_name)
            ));
        }
    }
    let deletes_later = is_whole && options.replaces;
    for name in
        after.names().iter().filter(|name| deletes_later && after.is_live(name) && !before.is_live(name))
    {
        observer.warn(&format!(
            "the application {name} is newer than the backup, so it loses its data but keeps its token: to spare it, select the \
             others with --app"
        ));
    }
    Ok(())
}
