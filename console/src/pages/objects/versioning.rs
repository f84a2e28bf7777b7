//! The versioning state of a bucket, which decides what a deletion or a restore destroys.

use http::Method;

use crate::context::Context;
use crate::error::Result;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Versioning {
    Off,
    Enabled,
    Suspended,
    /// The user may not read the state.
    Unknown,
}

impl Versioning {
    pub async fn of(cx: &Context<'_>, bucket: &str) -> Result<Self> {
        match cx.bucket(Method::GET, bucket).query("versioning", "").xml().await {
            Ok(configuration) => Ok(match configuration.text("Status") {
                Some("Enabled") => Self::Enabled,
                Some(_) => Self::Suspended,
                None => Self::Off,
            }),
            Err(error) if error.is_denied() => Ok(Self::Unknown),
            Err(error) => Err(error),
        }
    }
}
