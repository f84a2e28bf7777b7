//! The S3 operations. Each takes an authorized request, calls the object store or the metadata service, and builds the response.

pub mod acl;
pub mod atomic;
pub mod bucket;
pub mod control;
pub mod multipart;
pub mod object;
pub mod post_object;
pub mod sse;
