//! Validates a bucket configuration without a request, so that `cairn apply` can check a whole file before it changes anything.

use s3s::{S3Error, S3Result, s3_error, xml};

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidBucketConfiguration(String);

impl From<S3Error> for InvalidBucketConfiguration {
    fn from(error: S3Error) -> Self {
        Self(error.message().unwrap_or("a value is missing or invalid, or two values exclude each other").to_owned())
    }
}

pub(super) fn convert<T>(document: &str, normalize: impl FnOnce(T) -> S3Result<T>) -> S3Result<Vec<u8>>
where
    T: for<'xml> xml::Deserialize<'xml> + xml::Serialize,
{
    let sent = T::deserialize(&mut xml::Deserializer::new(document.as_bytes())).map_err(|error| match error {
        xml::DeError::MissingField => s3_error!(MalformedXML, "a required value is missing"),
        _ => s3_error!(MalformedXML, "a value has the wrong type or format"),
    })?;
    let mut normalized = Vec::new();
    let written = normalize(sent)?.serialize(&mut xml::Serializer::new(&mut normalized));
    written.map_err(|error| s3_error!(InternalError, "{error}"))?;
    Ok(normalized)
}
