//! Aliases: read-only bucket names that stand for a bucket as it was at a given moment.
//!
//! No real bucket name ends with `-s3alias`. A moment contains no `--`, so the last `--` in an alias ends the bucket's name.

use core::fmt;
use core::str::FromStr;

use cairn_core::{BucketId, BucketName};
use cairn_metadata::query::Moment;
use http::Method;
use s3s::path::check_bucket_name;
use s3s::validation::NameValidation;
use s3s::{S3Error, S3Result, s3_error};

const SUFFIX: &str = "-s3alias";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alias {
    pub bucket: AliasBucket,
    pub moment: Moment,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AliasBucket {
    /// `NAME--MOMENT-s3alias`: the bucket that has this name now.
    Name(BucketName),
    /// `bID-MOMENT-s3alias`: a bucket that exists, or was deleted and still has history.
    Id(BucketId),
}

impl Alias {
    /// `None` if `name` is not meant as an alias.
    pub(crate) fn from_name(name: &str) -> S3Result<Option<Self>> {
        name.ends_with(SUFFIX).then(|| name.parse()).transpose()
    }
}

impl FromStr for Alias {
    type Err = S3Error;

    fn from_str(name: &str) -> S3Result<Self> {
        let split = |text| match str::rsplit_once(text, "--") {
            Some((name, moment)) => Some((AliasBucket::Name(BucketName::new(name).ok()?), moment)),
            None => {
                let (id, moment) = text.strip_prefix('b')?.split_once('-')?;
                Some((AliasBucket::Id(id.parse().ok()?), moment))
            }
        };
        let (bucket, moment) = name.strip_suffix(SUFFIX).and_then(split).ok_or_else(|| {
            s3_error!(InvalidBucketName, "The suffix {SUFFIX} is reserved for aliases, such as BUCKET--MOMENT{SUFFIX}.")
        })?;
        let moment = moment.parse().map_err(|error| s3_error!(InvalidBucketName, "The alias is invalid: {error}."))?;
        Ok(Self { bucket, moment })
    }
}

impl fmt::Display for Alias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.bucket {
            AliasBucket::Name(name) => write!(f, "{name}--{}{SUFFIX}", self.moment),
            AliasBucket::Id(id) => write!(f, "b{id}-{}{SUFFIX}", self.moment),
        }
    }
}

/// If `bucket` is an alias, rejects the operations that it does not serve.
pub fn check_operation(bucket: &str, method: &Method, operation: &str, serves_alias: bool) -> S3Result<()> {
    if Alias::from_name(bucket)?.is_none() || serves_alias {
        Ok(())
    } else if matches!(*method, Method::GET | Method::HEAD) {
        Err(s3_error!(NotImplemented, "{operation} is not implemented for an alias. Send it to the bucket."))
    } else {
        Err(s3_error!(MethodNotAllowed, "An alias is read-only. To restore an object, copy it to the bucket."))
    }
}

/// Lets s3s accept aliases that are longer than a bucket name may be.
#[derive(Debug)]
pub struct BucketOrAlias;

impl NameValidation for BucketOrAlias {
    fn validate_bucket_name(&self, name: &str) -> bool {
        check_bucket_name(name) || name.parse::<Alias>().is_ok()
    }
}

/// s3s refuses a copy source whose bucket name is too long, regardless of [`BucketOrAlias`]. If `source` starts with such a long
/// alias, returns the alias, and a copy of `source` in which a short placeholder replaces it, for s3s to parse.
pub fn split_long_copy_source(source: &str) -> Option<(&str, String)> {
    let (alias, rest) = source.strip_prefix('/').unwrap_or(source).split_once('/')?;
    (!check_bucket_name(alias) && alias.parse::<Alias>().is_ok()).then(|| (alias, format!("long{SUFFIX}/{rest}")))
}
