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

/// The address of a Unix socket that has no file. The portable fallback fails with `Unsupported`.
pub fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    Err(io::ErrorKind::Unsupported.into())
}
