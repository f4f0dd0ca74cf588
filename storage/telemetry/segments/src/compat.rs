//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `service_host::BoundedCache`"]
pub type BoundedCache<K, V> = service_host::BoundedCache<K, V>;
