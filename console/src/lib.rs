//! The web console: pages that are rendered on the server from the responses of the admin API and the S3 API.
//!
//! Each module may import only those below it.
//!
//! | module | responsibility |
//! |---|---|
//! | `server` | the path of a request: checks, login, routing, response |
//! | `pages` | the pages and their actions |
//! | `layout` | the frame around every page, with the menu |
//! | `reply` | what a handler returns |
//! | `zip` | the writer of ZIP archives |
//! | `ui` | components: forms, tables, commands |
//! | `assets` | style sheets, scripts and icons |
//! | `context` | what a handler receives: parameters, permissions, and clients that sign as the user |
//! | `visit` | a request before the login is known: its address, cookies and parameters |
//! | `config`, `error`, `url`, `xml` | plain types |

mod assets;
mod config;
mod context;
mod error;
mod layout;
mod pages;
mod reply;
mod server;
mod ui;
mod url;
mod visit;
mod xml;
mod zip;

pub use self::config::{ConsoleConfig, InvalidUrl, PublicUrl};
pub use self::server::Console;
