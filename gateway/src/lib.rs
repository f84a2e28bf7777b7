//! The only room that knows S3.
//!
//! ```text
//! connection (server) -> request (service) -> how is it signed (entrance)
//!     -> s3s: signature (auth, host), or ours for the usual ones (signature_v4), for version 2 (signature_v2) and for forms (form)
//!     -> access: who asks, and is every part of the question one that is built (guard)
//!     -> body, watched and counted (body, digest)
//!     -> operation (front) -> bucket:: or object:: -> erasure and metadata
//!     -> answer: names, XML errors (answer, fault)
//! ```
//!
//! Behind [`front`] nobody speaks S3's protocol: the object layer knows streams, extents, stripes and operations. What goes
//! wrong is a [`fault::Fault`], and becomes an S3 code in one place.
//!
//! - [`gateway`]: all of it put together, and what can be configured
//! - [`server`], [`tls`], [`transfer`], [`throttle`], `turns`, [`leaving`], [`service`], `sent`, [`request_id`], [`answer`], [`cors`]: HTTP
//! - [`entrance`], [`signature_v2`], [`signature_v4`], [`form`], [`mended`], [`query_string`]: what s3s must not see, or not as it was sent
//! - [`shortcut`]: plain reads and writes, which s3s need not see
//! - [`host`], [`auth`], [`seal`], [`access`], [`authority`]: which bucket, whose key, may it
//! - [`guard`]: nothing that a client asks for is silently ignored, one file for each kind of asking
//! - [`body`], [`digest`]: bytes on their way in, and whether they are what was promised
//! - [`website`]: buckets for browsers
//! - [`budget`]: memory, reserved whole before it is used
//! - [`object`], [`bucket`], [`acl`]: the operations; [`tags`] belong to both
//! - [`encryption`]: whose key an object is encrypted with
//! - [`outcome`]: one operation, proposed and answered; `finishing`: work that is finished though its client has gone
//! - [`traffic`]: what passes through, counted
//! - [`names`]: between S3's words and ours
//! - [`admin`]: the way to the administration, behind the same signatures
//! - [`control`]: as much of S3 Control as Terraform needs
//!
//! What is deliberately not here: session tokens. What is built of S3 and what
//! is not stands in `docs/s3-compatibility.md`.

pub mod access;
pub mod acl;
pub mod admin;
pub mod answer;
pub mod auth;
pub mod authority;
pub mod body;
pub mod bucket;
pub mod budget;
mod buffered;
pub mod control;
pub mod cors;
pub mod digest;
pub mod encryption;
pub mod entrance;
pub mod fault;
mod finishing;
pub mod form;
pub mod front;
pub mod gateway;
pub mod guard;
pub mod host;
pub mod leaving;
pub mod mended;
pub mod multipart;
pub mod names;
pub mod object;
pub mod outcome;
pub mod query_string;
pub mod request_id;
pub mod seal;
mod sent;
pub mod server;
pub mod service;
pub mod shortcut;
pub mod signature_v2;
pub mod signature_v4;
pub mod tags;
pub mod throttle;
pub mod tls;
pub mod traffic;
pub mod transfer;
mod turns;
pub mod website;

pub use admin::{ADMIN_PREFIX, AdminApi};
pub use encryption::keys::{MasterKeys, MasterKeysError};
pub use gateway::{ConfigError, Gateway, GatewayConfig, Surroundings};
pub use seal::SecretSealer;
