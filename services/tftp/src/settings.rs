//! The service's settings.

use service_host::{CustomSetting, Settings};
use std::str::FromStr;

/// Each transfer has a socket of its own.
const TRANSFERS_MAX_DEFAULT: usize = 256;

pub(crate) const BUCKET: CustomSetting = CustomSetting::new::<BucketName>(
    "bucket",
    "tftp",
    "The bucket that clients see. They need no token to read all of it.",
);

pub(crate) const WRITABLE: CustomSetting = CustomSetting::new::<Switch>(
    "writable",
    "false",
    "Whether clients may create and replace files. Everybody who reaches the port can then change what other machines boot.",
);

/// Disabled, at an unprivileged port; clients expect port 69.
pub(crate) fn default_settings() -> Settings {
    let mut settings = Settings::listening("127.0.0.1:6969");
    if let Some(listener) = &mut settings.doors {
        listener.connections_max = TRANSFERS_MAX_DEFAULT;
    }
    settings
}

pub(crate) struct BucketName(pub(crate) String);

impl FromStr for BucketName {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        service_objects::check_bucket_name(name)
            .map_err(|why| format!("must name a bucket, not {name:?}: {why}"))?;
        Ok(Self(name.to_owned()))
    }
}

pub(crate) struct Switch(pub(crate) bool);

impl FromStr for Switch {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse().map(Self).map_err(|_| format!("must be true or false, not {text:?}"))
    }
}
