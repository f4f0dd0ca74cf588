//! Adds, updates and drops spaces. The controller only keeps the list: nodes enforce it, and group leaders pass it to their
//! state machines, which free dropped spaces.

use super::bootstrap::invalid_error;
use crate::bounds::{SPACE_NAME_BYTES_MAX, SPACES_MAX};
use proto::{
    ControllerError, DEFAULT_SPACE, FormatLevel, Space, SpaceChange, SpaceId, Spaces, USER_SPACES_MAX,
    is_own_space, is_space_name,
};

pub(super) fn add_space(
    spaces: &mut Spaces,
    space: &Space,
    level: FormatLevel,
) -> Result<(), ControllerError> {
    validate_space_name(&space.name).map_err(invalid_error)?;
    if spaces.named(&space.name).is_some() {
        return Err(ControllerError::SpaceNameUsed { name: space.name.clone() });
    }
    // Services and restores create their spaces at first use, which must work in a cluster that users have filled.
    let counts = |name: &str| level < FormatLevel::OWN_SPACES || !is_own_space(name);
    let counted = spaces.live.values().filter(|other| counts(&other.name)).count();
    if (counts(&space.name) && counted >= USER_SPACES_MAX) || spaces.live.len() >= SPACES_MAX {
        return Err(invalid_error(format!("there are as many spaces as there can be: {USER_SPACES_MAX}")));
    }
    let last =
        spaces.last.0.checked_add(1).ok_or_else(|| invalid_error("ids of spaces are used up".into()))?;
    spaces.last = SpaceId(last);
    spaces.live.insert(spaces.last, space.clone());
    Ok(())
}

pub(super) fn update_space(
    spaces: &mut Spaces,
    id: SpaceId,
    change: &SpaceChange,
) -> Result<(), ControllerError> {
    let space = spaces.live.get_mut(&id).ok_or(ControllerError::UnknownSpace { space: id })?;
    change.apply(space);
    Ok(())
}

pub(super) fn drop_space(spaces: &mut Spaces, id: SpaceId) -> Result<(), ControllerError> {
    let dropped = spaces.live.remove(&id);
    dropped.map(|_| ()).ok_or(ControllerError::UnknownSpace { space: id })
}

/// Checks the list's invariants.
pub(super) fn check_spaces(spaces: &Spaces) -> Result<(), String> {
    if spaces.live.len() > SPACES_MAX {
        return Err(format!("{} spaces", spaces.live.len()));
    }
    for (id, space) in &spaces.live {
        validate_space_name(&space.name)?;
        if *id == SpaceId::DEFAULT || *id > spaces.last {
            return Err(format!("{id} was never added"));
        }
        if spaces.named(&space.name).is_some_and(|(first, _)| first != *id) {
            return Err(format!("{id} has the name of another: {}", space.name));
        }
    }
    Ok(())
}

fn validate_space_name(name: &str) -> Result<(), String> {
    if name == DEFAULT_SPACE {
        return Err(format!("the space {DEFAULT_SPACE} is always there"));
    }
    if !is_space_name(name) {
        return Err(format!(
            "name of a space must be up to {SPACE_NAME_BYTES_MAX} lowercase letters, digits, dashes, dots and \
             underscores, and begin with a letter or digit: {name:?}"
        ));
    }
    Ok(())
}
