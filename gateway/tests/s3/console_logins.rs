//! The time limits of logins to the console.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::Clock as _;
use cairn_core::clock::{ManualClock, SystemClock};
use cairn_core::entropy::SystemEntropy;
use cairn_identity::Directory;
use cairn_identity::login::{IDLE_TIMEOUT, LINK_LIFETIME, LOGIN_LIFETIME, Login, LoginError, Logins};

use crate::support::{ACCESS_KEY, CLUSTER_SECRET, SECRET_KEY, Server};

const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const SECOND: Duration = Duration::from_secs(1);

struct LoggedIn {
    _server: Server,
    clock: Arc<ManualClock>,
    directory: Arc<Directory>,
    logins: Logins,
    login: Login,
}

impl LoggedIn {
    async fn new() -> Self {
        // Start the manual clock at the real time, because the state machine compares a link's expiry with the log's time.
        let (server, clock) = (Server::start().await, ManualClock::at(SystemClock::start().wall()));
        let (client, entropy, meter) =
            (server.metadata.clone(), SystemEntropy::shared(), cairn_objects::transfer::charge);
        let directory = Arc::new(Directory::new(client, &CLUSTER_SECRET, clock.clone(), entropy, meter));
        let logins = Logins::new(directory.clone());
        let login = logins.with_key(SOURCE, ACCESS_KEY, SECRET_KEY).await.unwrap();
        Self { _server: server, clock, directory, logins, login }
    }

    fn resume(&self, cookie: &str) -> Result<Login, LoginError> {
        self.logins.resume(self.logins.open_cookie(cookie)?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn login_ends_after_the_idle_timeout() {
    let user = LoggedIn::new().await;
    let cookie = user.logins.cookie(&user.login);
    user.clock.advance(IDLE_TIMEOUT - SECOND);
    user.resume(&cookie).unwrap();
    user.clock.advance(SECOND);
    assert!(matches!(user.resume(&cookie), Err(LoginError::Expired)));
}

#[tokio::test(flavor = "multi_thread")]
async fn renewing_the_cookie_does_not_extend_the_lifetime() {
    let user = LoggedIn::new().await;
    let (mut cookie, step) = (user.logins.cookie(&user.login), IDLE_TIMEOUT / 2);
    for _ in 1..LOGIN_LIFETIME.as_secs() / step.as_secs() {
        user.clock.advance(step);
        cookie = user.logins.cookie(&user.resume(&cookie).unwrap());
    }
    user.clock.advance(step);
    assert!(matches!(user.resume(&cookie), Err(LoginError::Expired)));
}

#[tokio::test(flavor = "multi_thread")]
async fn link_expires_but_its_login_continues() {
    let user = LoggedIn::new().await;
    let [early, late] = [(); 2].map(|()| user.directory.login_link(&user.login.principal).unwrap().0);
    user.clock.advance(LINK_LIFETIME - SECOND);
    let cookie = user.logins.cookie(&user.logins.with_link(SOURCE, &early).await.unwrap());
    user.clock.advance(SECOND);
    assert!(matches!(user.logins.with_link(SOURCE, &late).await, Err(LoginError::InvalidLink)));
    user.resume(&cookie).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn links_and_cookies_are_not_interchangeable() {
    let user = LoggedIn::new().await;
    let (link, cookie) = (user.directory.login_link(&user.login.principal).unwrap().0, user.logins.cookie(&user.login));
    assert!(matches!(user.resume(&link), Err(LoginError::Expired)));
    assert!(matches!(user.logins.with_link(SOURCE, &cookie).await, Err(LoginError::InvalidLink)));
}
