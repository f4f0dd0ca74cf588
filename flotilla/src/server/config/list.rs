//! The type of a setting with several values.

/// Addresses or names, in the order in which they were written.
pub(super) type List = Vec<String>;
