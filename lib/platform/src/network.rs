//! Socket options and addresses, and the name of the machine.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::SocketAddr;

use socket2::{Domain, Socket, Type};

pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Whether this machine has IPv6 sockets, and they accept IPv4 too by default.
pub fn is_dual_stack() -> bool {
    let Ok(socket) = Socket::new(Domain::IPV6, Type::DGRAM, None) else { return false };
    let any = std::net::SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, 0));
    matches!(socket.only_v6(), Ok(false)) && socket.bind(&any.into()).is_ok()
}

/// Sets `TCP_NOTSENT_LOWAT`. With the portable fallback, only the socket's send buffer limits the unsent data.
pub fn limit_unsent_bytes(stream: &impl AsFd, bytes: u32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        return socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes);
    }
    Ok(())
}

/// Sets `SO_SNDBUF`, which bounds the bytes that are unsent or unacknowledged. The kernel no longer adjusts that buffer afterwards.
///
/// Returns false, and changes nothing, if the buffer would hold fewer than four segments, as on loopback. The receiver delays the
/// acknowledgement of a single segment by 40 ms, so such a connection would nearly stop.
pub fn limit_send_buffer(stream: &impl AsFd, bytes: usize) -> io::Result<bool> {
    let socket = socket2::SockRef::from(stream);
    if bytes < 4 * socket.tcp_mss()? as usize {
        return Ok(false);
    }
    // Linux doubles the value, to allow for its bookkeeping.
    socket.set_send_buffer_size(if cfg!(target_os = "linux") { bytes / 2 } else { bytes })?;
    Ok(true)
}

/// The address of a Unix socket that has no file. The portable fallback fails with `Unsupported`.
pub fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn send_buffer_is_limited_only_if_it_holds_several_segments() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = socket2::SockRef::from(&stream);
        let segment = socket.tcp_mss().unwrap() as usize;
        assert!(!limit_send_buffer(&stream, 2 * segment).unwrap());
        assert!(limit_send_buffer(&stream, 4 * segment).unwrap());
        assert_eq!(socket.send_buffer_size().unwrap(), 4 * segment);
    }
}
