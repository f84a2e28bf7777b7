//! Reports the state of the server to systemd, with the protocol of sd_notify(3): one datagram to `NOTIFY_SOCKET`.
//!
//! Without that variable, nothing is sent.

use std::ffi::OsStr;
use std::fmt::Display;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use cairn_platform::network::abstract_address;

/// Sending blocks while the service manager's queue is full, as it can be at boot. A lost `READY=1` would leave
/// `systemctl start` waiting forever, so the send waits, but a hung service manager must not stop the server.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// systemd discards a message of more than 4096 bytes, and a character has up to four.
const STATUS_CHARS_MAX: usize = 1000;

/// Sets the line that `systemctl status` shows. Every local user can read it.
pub fn status(text: impl Display) {
    notify(&status_line(text));
}

/// Reports that the server serves requests, which completes `systemctl start`.
pub fn ready(text: impl Display) {
    notify(&format!("READY=1\n{}", status_line(text)));
}

/// Reports that the process is about to exit. Not for an in-process restart: systemd would wait for the exit.
pub fn stopping() {
    notify("STOPPING=1\nSTATUS=Waiting for running requests to finish");
}

/// Replaces control characters, because systemd would read the text after a line break as another assignment.
fn status_line(text: impl Display) -> String {
    let text: String = text.to_string().chars().take(STATUS_CHARS_MAX).collect();
    format!("STATUS={}", text.replace(char::is_control, " "))
}

fn notify(message: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send(&socket, message) {
        tracing::warn!(%error, ?socket, "cannot notify the service manager");
    }
}

/// `socket` is a path, or an abstract name after an `@`.
fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => abstract_address(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_reaches_a_path_and_an_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify").display().to_string();
        let addresses = [SocketAddr::from_pathname(&path), abstract_address(path.as_bytes())];
        for (socket, address) in [path.clone(), format!("@{path}")].iter().zip(addresses) {
            let receiver = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
            send(socket.as_ref(), "READY=1").unwrap();
            let mut buffer = [0; 16];
            let length = receiver.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"READY=1");
        }
    }

    #[test]
    fn status_is_one_line_of_bounded_length() {
        assert_eq!(status_line("waiting\nREADY=1"), "STATUS=waiting READY=1");
        assert!(status_line("\u{10000}".repeat(5000)).len() < 4080);
    }
}
