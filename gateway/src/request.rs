//! The path of a request through the gateway: routing, admission, and dispatch to an S3 operation.
//!
//! Start with [`service`]. Every route to an S3 operation passes [`admission`].

pub mod admin_route;
pub mod admission;
pub mod catalog_route;
pub mod dispatch;
pub mod fast_path;
pub mod health;
pub mod normalize;
pub mod query_route;
pub mod rate_limits;
pub mod route;
pub mod service;
pub mod subresource;
pub mod validate;
