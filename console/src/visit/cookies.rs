//! Reads and sets cookies. A long value, such as the login of a user with many groups, is split over several cookies.

use cairn_identity::login::{CODE_FLOW_LIFETIME, IDLE_TIMEOUT};
use http::{HeaderMap, header};

use super::Visit;
use crate::error::{Error, Result};

/// Browsers store 4,096 bytes per cookie, including its name.
const PART_BYTES_MAX: usize = 3900;

/// Browsers send the cookies to the S3 port too, which accepts 16 KiB of headers.
const PARTS_MAX: usize = 3;

#[derive(Debug, Clone, Copy)]
pub enum CookieKind {
    Login,
    /// An OpenID Connect login in progress.
    CodeFlow,
}

impl Visit {
    /// With the `__Host-` prefix, a browser does not let other hosts or plain HTTP set the cookie.
    fn cookie_name(&self, kind: CookieKind, part: usize) -> String {
        let prefix = if self.address.secure { "__Host-" } else { "" };
        format!("{prefix}cairn-{}-{}{part}", self.site.cluster, ["login", "oidc"][kind as usize])
    }

    fn cookie_parts(&self, kind: CookieKind, part: usize) -> Vec<&[u8]> {
        let name = self.cookie_name(kind, part) + "=";
        let lines = self.head.headers.get_all(header::COOKIE).iter();
        // Parse bytes, because another application on this host may have set a cookie that is not UTF-8.
        let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        pairs.filter_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())).collect()
    }

    /// The value of the cookie, with its parts joined. It is empty if the browser sent no such cookie.
    pub fn cookie(&self, kind: CookieKind) -> Result<String> {
        let mut value = Vec::new();
        for part in 0..PARTS_MAX {
            match self.cookie_parts(kind, part)[..] {
                [] => break,
                [only] => value.extend_from_slice(only),
                // Reject duplicate cookies. An HTML object served on the S3 port can set a cookie of the same name for one path,
                // so that the user's upload or logout would use the attacker's login.
                _ => {
                    return Err(Error::invalid(
                        "another page on this host has set a login cookie; clear this site's cookies",
                    ));
                }
            }
        }
        Ok(String::from_utf8_lossy(&value).into_owned())
    }

    /// Sets a cookie to a Base64 value, or removes it if the value is empty.
    pub fn set_cookie(&self, kind: CookieKind, value: &str) -> Result<()> {
        if value.len() > PARTS_MAX * PART_BYTES_MAX {
            return Err(Error::invalid("the login does not fit in a cookie; the provider must send fewer groups"));
        }
        let (lifetime, mut rest) = ([IDLE_TIMEOUT, CODE_FLOW_LIFETIME][kind as usize], value);
        let secure = if self.address.secure { "; Secure" } else { "" };
        for part in 0..PARTS_MAX {
            let piece;
            (piece, rest) = rest.split_at(rest.len().min(PART_BYTES_MAX));
            if !piece.is_empty() || !self.cookie_parts(kind, part).is_empty() {
                let (name, age) = (self.cookie_name(kind, part), if piece.is_empty() { 0 } else { lifetime.as_secs() });
                let line = format!("{name}={piece}; Max-Age={age}; Path=/; HttpOnly; SameSite=Lax{secure}");
                let line = line.try_into().map_err(Error::internal)?;
                self.new_cookies.lock().push(line);
            }
        }
        Ok(())
    }

    /// Adds a `Set-Cookie` header for each cookie that was set while this request was handled.
    pub fn write_cookies(&self, headers: &mut HeaderMap) {
        for line in self.new_cookies.lock().drain(..) {
            headers.append(header::SET_COOKIE, line);
        }
    }
}
