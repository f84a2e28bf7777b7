//! Downloads the file that `cairn export` writes.

use cairn_gateway::frontend::Body;
use http::{Response, StatusCode, header};

use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;

pub async fn download(cx: &Context<'_>) -> Result<Reply> {
    let file = Box::pin(cairn_apply::export(cx)).await.map_err(|error| {
        let status = error.status().and_then(|status| StatusCode::from_u16(status).ok());
        Error::new(status.unwrap_or(StatusCode::BAD_GATEWAY), error)
    })?;
    let response = Response::builder()
        .header(header::CONTENT_TYPE, "application/toml")
        .header(header::CONTENT_DISPOSITION, "attachment; filename=\"setup.toml\"");
    Ok(Reply::Raw(Box::new(response.body(Body::from(file)).map_err(Error::internal)?)))
}
