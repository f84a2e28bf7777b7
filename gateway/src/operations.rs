//! The table of S3 operations (`docs/design/gateway.md#routes`). An operation or a header that is not listed is rejected, and so are most parameters.
//!
//! ```text
//! Name: requires(IAM action and ACL permission).subresource(..).headers(..).body(..) => {
//!     fn method_of_s3s(Input) -> Output;
//!     |context, authorization, request| handler
//! }
//! ```
//!
//! The part before the arrow builds an [`OperationSpec`], which validation, authorization and the access log read. The part after
//! it is the handler. Handlers depend on higher layers that this module may not import, so a macro expands them in
//! `request::dispatch`, where they use that module's imports.

/// Defines one section of the table. It generates `SPECS`, and a macro `handlers!`, which passes the handler of each row to a
/// macro `implement!` that the calling module must define.
macro_rules! table {
    ($($name:ident: $spec:expr => $handler:tt)*) => {
        use $crate::operations::OperationSpec;

        pub const SPECS: &[OperationSpec] = &[$(OperationSpec { name: stringify!($name), ..$spec }),*];

        macro_rules! handlers {
            () => { implement! { $($name $handler)* } };
        }
        pub(crate) use handlers;
    };
}

pub(crate) mod buckets;
pub(crate) mod extensions;
pub(crate) mod objects;
pub mod parameters;
pub mod requirements;
pub(crate) mod settings;
mod spec;
pub(crate) mod unsupported;

use s3s::{S3Result, s3_error};

pub use self::spec::{ALL_CONDITIONS, BodyKind, ExistingObject, OperationSpec, Route};

pub fn all() -> impl Iterator<Item = &'static OperationSpec> {
    [objects::SPECS, buckets::SPECS, settings::SPECS, extensions::SPECS, unsupported::SPECS].into_iter().flatten()
}

pub fn names() -> impl Iterator<Item = &'static str> {
    all().map(|spec| spec.name)
}

/// Looks up an operation. Fails with NotImplemented if it is not supported.
pub fn find(name: &str) -> S3Result<&'static OperationSpec> {
    all()
        .find(|spec| spec.name == name)
        .ok_or_else(|| s3_error!(NotImplemented, "The operation {name} is not implemented."))
}
