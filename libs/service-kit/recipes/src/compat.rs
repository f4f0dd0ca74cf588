//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `ClaimedItem`"]
pub type Taken = crate::ClaimedItem;
#[deprecated = "use `HeldClaimInfo`"]
pub type Claim = crate::HeldClaimInfo;
#[deprecated = "use `HolderInfo`"]
pub type Holder = crate::HolderInfo;
#[deprecated = "use `MirrorEntry`"]
pub type Mirrored<T> = crate::MirrorEntry<T>;
#[deprecated = "use `SingletonClaim`"]
pub type OnDuty = crate::SingletonClaim;
#[deprecated = "use `SingletonTask`"]
pub type Duty = crate::SingletonTask;
#[deprecated = "use `flotilla_client::files::FileUrl`"]
pub type FileUrl = client::files::FileUrl;

#[deprecated = "use `default_holder_name`"]
pub fn whoami() -> String {
    crate::default_holder_name()
}

#[deprecated = "use `Client::get_from_any_node`"]
pub async fn look_anywhere(client: &client::Client, path: &str) -> Result<Vec<u8>, client::Error> {
    Ok(client.get_from_any_node(path).await?.into())
}

#[deprecated = "use `Client::get_from_any_node`"]
pub async fn get_from_any_node(client: &client::Client, path: &str) -> Result<Vec<u8>, client::Error> {
    Ok(client.get_from_any_node(path).await?.into())
}

#[deprecated = "use `stable_hash`"]
pub fn draw(key: &[u8], of: u64) -> u64 {
    crate::stable_hash(key, of)
}

#[deprecated = "use `flotilla_common::hex::encode`"]
pub fn to_hex(bytes: &[u8]) -> String {
    common::hex::encode(bytes)
}
