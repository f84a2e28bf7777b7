//! The S3 wire format: names, headers, documents and error codes. Authentication, authorization and the operations all use it.

pub mod alias;
pub mod anonymous_body;
pub mod checksum_headers;
pub mod error;
pub mod error_document;
pub mod form;
pub mod form_file;
pub mod grants;
pub mod minio;
pub mod names;
pub mod response;
pub mod tags;
