//! The setting `client_authority` of the services whose clients may log in with certificates.

use crate::host::Host;
use crate::settings::CustomSetting;
use std::str::FromStr;
use tls::ClientAuthority;

/// Validates the setting.
struct ClientAuthorityFile;

impl CustomSetting {
    /// The setting `client_authority`: the PEM file of the CAs that sign clients' certificates, or empty.
    pub const fn client_authority(description: &'static str) -> Self {
        Self::new::<ClientAuthorityFile>("client_authority", "", description)
    }
}

impl Host {
    /// The CAs of a [`CustomSetting::client_authority`]. The node reloads their file with its own certificates.
    pub fn client_authority(&self, declared: &CustomSetting) -> Option<ClientAuthority> {
        let path: String = self.custom_setting(declared);
        (!path.is_empty()).then(|| self.tls().client_authority(path.as_ref()))
    }
}

impl FromStr for ClientAuthorityFile {
    type Err = String;

    fn from_str(path: &str) -> Result<Self, String> {
        if !path.is_empty() {
            ClientAuthority::load(path.as_ref())
                .map_err(|error| format!("must name a file of certificates: {error}"))?;
        }
        Ok(Self)
    }
}
