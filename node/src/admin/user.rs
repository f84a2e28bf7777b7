//! Creates, lists and deletes users. A secret key is returned only by the request that generates it.

use core::ops::ControlFlow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use cairn_admin_api::api::user::{ListUsersRequest, User, UserCredentials, UserPage, UserRequest};
use cairn_admin_api::{ApiError, Empty, ErrorCode};
use cairn_core::{ClusterId, Entropy};
use cairn_iam::SecretCipher;
use cairn_iam::user_id;
use cairn_metadata::Client;
use cairn_state_machine::row::{Table, table_end};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::{Operation, Outcome, Rejection, Row, RowError, RowSource};
use zeroize::Zeroizing;

use super::AdminDeps;
use super::error::{AdminError, Result, commit, invalid, not_found, unavailable};

const PAGE_MAX: usize = 1000;

pub(super) struct Users {
    cluster: ClusterId,
    client: Client,
    secret_cipher: SecretCipher,
    entropy: Arc<dyn Entropy>,
}

pub(super) async fn create(users: Arc<Users>, _: Empty) -> Result<UserCredentials> {
    let mut random = [0; 10];
    users.entropy.fill(&mut random);
    users.issue(format!("CAIRN{}", hex::encode_upper(random))).await
}

/// The user id derives from the access key, so the user keeps their buckets and objects.
pub(super) async fn reissue(users: Arc<Users>, UserRequest { access_key }: UserRequest) -> Result<UserCredentials> {
    users.find(&access_key).await?.filter(|row| !row.root).ok_or_else(no_such_user)?;
    users.issue(access_key).await
}

pub(super) async fn delete(users: Arc<Users>, UserRequest { access_key }: UserRequest) -> Result<Empty> {
    users.find(&access_key).await?.and_then(|row| users.describe(&access_key, &row)).ok_or_else(no_such_user)?;
    commit(&users.client, vec![Operation::RemoveAccessKey { id: access_key }]).await?;
    Ok(Empty {})
}

pub(super) async fn list(users: Arc<Users>, request: ListUsersRequest) -> Result<UserPage> {
    let limit = request.limit.unwrap_or(PAGE_MAX);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(invalid(format_args!("limit must be between 1 and {PAGE_MAX}")));
    }
    let from = [&[Table::AccessKey as u8], request.after.unwrap_or_default().as_bytes(), &[0]].concat();
    let (mut page, mut failure) = (UserPage::default(), None::<RowError>);
    users.client.read().await?.scan(&from, Some(&table_end(Table::AccessKey)), &mut |key, value| {
        match AccessKeyRow::parse_key(key).and_then(|id| Ok(users.describe(&id, &AccessKeyRow::decode(key, value)?))) {
            Ok(Some(_)) if page.users.len() == limit => {
                page.next = page.users.last().map(|user| user.access_key.clone())
            }
            Ok(user) => page.users.extend(user),
            Err(error) => failure = Some(error),
        }
        if page.next.is_some() || failure.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    failure.map_or(Ok(page), |error| Err(error.into()))
}

fn no_such_user() -> AdminError {
    not_found("no such user")
}

impl Users {
    pub(super) fn new(deps: &AdminDeps) -> Self {
        let AdminDeps { cluster, client, secret_cipher, entropy, .. } = deps;
        Self {
            cluster: *cluster,
            client: client.clone(),
            secret_cipher: secret_cipher.clone(),
            entropy: entropy.clone(),
        }
    }

    async fn find(&self, access_key: &str) -> Result<Option<AccessKeyRow>> {
        Ok(AccessKeyRow::get(&self.client.read().await?, &access_key.to_owned())?)
    }

    /// `None` for a usable root key, which can be neither listed nor deleted.
    fn describe(&self, access_key: &str, row: &AccessKeyRow) -> Option<User> {
        let undecryptable = self.secret_cipher.decrypt(access_key, &row.encrypted_secret).is_err();
        (!row.root || undecryptable).then(|| User {
            id: user_id(self.cluster, access_key),
            access_key: access_key.to_owned(),
            undecryptable,
        })
    }

    /// Generates and stores a secret key.
    async fn issue(&self, access_key: String) -> Result<UserCredentials> {
        let mut random = Zeroizing::new([0; 30]);
        self.entropy.fill(&mut *random);
        let user = UserCredentials {
            id: user_id(self.cluster, &access_key),
            access_key,
            secret_key: BASE64.encode(&random[..]),
        };
        let encrypted =
            self.secret_cipher.encrypt(&user.access_key, &user.secret_key, &*self.entropy).map_err(unavailable)?;
        let put =
            Operation::PutAccessKey { id: user.access_key.clone(), encrypted_secret: encrypted.into(), root: false };
        match &self.client.propose(vec![put]).await?[..] {
            [Outcome::Done] => Ok(user),
            [Outcome::Rejected(full @ Rejection::InsufficientCapacity)] => {
                Err(AdminError(ApiError::new(ErrorCode::InsufficientStorage, full)))
            }
            outcomes => Err(unavailable(format_args!("the key was not stored: {outcomes:?}"))),
        }
    }
}
