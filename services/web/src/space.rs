//! The space of sites, their versions and their contents.

/// The service's name, and the space that stores sites.
pub const SPACE: &str = "web";
