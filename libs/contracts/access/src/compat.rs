//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `PermissionTarget`"]
pub use crate::PermissionTarget as What;
#[deprecated = "use `TokenMode`"]
pub use crate::TokenMode as Mode;

#[deprecated = "use `AdminAuditEvent`"]
pub type Deed = crate::AdminAuditEvent;
#[deprecated = "use `AuditGuard`"]
pub type Witness<'a> = crate::AuditGuard<'a>;
#[deprecated = "use `KeyScope`"]
pub type Keys = crate::KeyScope;
#[deprecated = "use `StoredSecret`"]
pub type Secret = crate::StoredSecret;
#[deprecated = "use `TokenHolder`"]
pub type Holder = crate::TokenHolder;
#[deprecated = "use `TokenRecord`"]
pub type Record = crate::TokenRecord;

#[deprecated = "use `token_from_headers`"]
pub fn token_in<'a>(header: impl Fn(&'static str) -> Option<&'a [u8]>) -> Option<&'a str> {
    crate::token_from_headers(header)
}
