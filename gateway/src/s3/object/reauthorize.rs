//! Lets the object store authorize a write again when its guard has become stale.

use cairn_objects::{Destination, ObjectError, Reauthorize, WritePlan};
use futures::future::BoxFuture;

use crate::authz::authorized_write::AuthorizedWrite;
use crate::protocol::error::GatewayError;

impl Reauthorize for AuthorizedWrite {
    fn reauthorize<'a>(&'a mut self, plan: &'a mut WritePlan) -> BoxFuture<'a, Result<(), ObjectError>> {
        Box::pin(
            async move { renew(self, &mut plan.to).await.map_err(|error| ObjectError::Unauthorized(Box::new(error))) },
        )
    }

    fn to_boxed(&self) -> Box<dyn Reauthorize> {
        Box::new(self.clone())
    }
}

async fn renew(authorized: &mut AuthorizedWrite, to: &mut Destination) -> Result<(), GatewayError> {
    let decision = authorized.decide().await?;
    to.guard = decision.guard()?;
    if to.part.is_none() {
        to.acl = decision.new_object_acl(authorized.headers())?;
    }
    Ok(())
}
