//! Implements the `S3` trait of s3s with the handlers in the table of [`operations`]. The handlers are expanded here, so they use
//! this module's imports.

use std::sync::Arc;

use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use futures::future::BoxFuture;
use http::StatusCode;
use s3s::dto::*;
use s3s::{S3, S3Request, S3Response, S3Result, s3_error};

use crate::authz::Authorization::{self, Account, Read, Write};
use crate::authz::authorized_write::AuthorizedWrite;
use crate::context::Context;
use crate::operations;
use crate::protocol::error::GatewayError;
use crate::protocol::minio;
use crate::s3::bucket::{self, unsupported};
use crate::s3::object::raw_headers::NonAsciiHeaders;
use crate::s3::{acl, atomic, multipart, object};

/// Dispatches supported operations. Validation rejects all others with NotImplemented before they get here.
#[derive(Debug, Clone)]
pub struct Dispatcher(pub Arc<Context>);

/// Generates one trait method for each operation in the table, in the form that `async_trait` produces. Each handler receives the
/// request's `Authorization`, and can reach a bucket or an object only through it.
macro_rules! implement {
    ($($name:ident {
        fn $method:ident($input:ty) -> $output:ty;
        |$context:pat_param, $authorization:pat_param, $request:pat_param| $handler:expr
    })*) => { $(
        fn $method<'this, 'future>(
            &'this self,
            request: S3Request<$input>,
        ) -> BoxFuture<'future, S3Result<S3Response<$output>>>
        where
            'this: 'future,
            Self: 'future,
        {
            // The compiler does not cache proofs that were made under lifetime bounds. Without this function, it would prove
            // again for each operation that the futures of the whole gateway are `Send`, which doubles the time to check this crate.
            fn handle(
                dispatcher: &Dispatcher,
                mut request: S3Request<$input>,
            ) -> BoxFuture<'_, S3Result<S3Response<$output>>> {
                Box::pin(async move {
                    let Some($authorization) = request.extensions.remove::<Authorization>() else {
                        return Err(s3_error!(InternalError, "The request was not authorized."));
                    };
                    let $context = &dispatcher.0;
                    let $request = request;
                    $handler
                })
            }
            handle(self, request)
        }
    )* };
}

impl S3 for Dispatcher {
    operations::objects::handlers!();
    operations::buckets::handlers!();
    operations::settings::handlers!();
    operations::unsupported::handlers!();
}

fn ok<T>(output: T) -> S3Result<S3Response<T>> {
    Ok(S3Response::new(output))
}

/// The response of an operation that has no output.
fn empty<T: Default>(result: Result<(), GatewayError>) -> S3Result<S3Response<T>> {
    result?;
    ok(T::default())
}

fn no_content<T>(mut response: S3Response<T>) -> S3Response<T> {
    response.extensions.insert(StatusCode::NO_CONTENT);
    response
}

async fn remove<T: Default>(mut write: AuthorizedWrite, kind: ConfigKind) -> S3Result<S3Response<T>> {
    empty(write.remove_config(kind).await)
}

/// Handles a PUT that stores nothing. Like every PUT, it is authorized again now that its body has arrived.
async fn validate_only<T: Default>(mut write: AuthorizedWrite, validation: S3Result<()>) -> S3Result<S3Response<T>> {
    write.decide().await?;
    validation?;
    ok(T::default())
}

async fn put_object(
    context: &Arc<Context>,
    write: AuthorizedWrite,
    request: &mut S3Request<PutObjectInput>,
) -> S3Result<S3Response<PutObjectOutput>> {
    NonAsciiHeaders::restore(request);
    let S3Request { input, headers, extensions, trailing_headers, .. } = request;
    let stored = Box::pin(object::put::put(context, write, input, headers, extensions, trailing_headers.take()));
    let response_headers = stored.await?;
    Ok(S3Response::with_headers(PutObjectOutput::default(), response_headers))
}
