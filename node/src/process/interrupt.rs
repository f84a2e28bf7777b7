//! Requests to shut down: SIGINT, SIGTERM and, if they are enabled, the exit of the parent and the end of standard input.

use std::io;
use std::os::fd::AsFd as _;

use anyhow::Context as _;
use futures::future::OptionFuture;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::process::temporary::Parent;

pub(super) struct Interrupt {
    sigint: Signal,
    sigterm: Signal,
    /// Whether to stop when standard input closes. It must be a pipe: a blocking read on a thread would delay the exit.
    pub on_stdin_close: bool,
    /// If set, the exit of this parent process is treated like a signal.
    pub parent: Option<Parent>,
}

impl Interrupt {
    /// Installs the signal handlers. From then on a signal no longer kills the process, but is kept until it is awaited.
    pub fn install() -> io::Result<Self> {
        Ok(Self {
            sigint: signal(SignalKind::interrupt())?,
            sigterm: signal(SignalKind::terminate())?,
            on_stdin_close: false,
            parent: None,
        })
    }

    pub async fn signal(&mut self) {
        tokio::select! {
            _ = self.sigint.recv() => {}
            _ = self.sigterm.recv() => {}
            Some(()) = OptionFuture::from(self.parent.as_ref().map(Parent::exited)) => {}
        }
    }

    /// Waits for a signal or, with `on_stdin_close`, for the end of standard input.
    pub async fn received(&mut self) -> anyhow::Result<()> {
        let on_stdin_close = self.on_stdin_close;
        tokio::select! {
            () = self.signal() => Ok(()),
            result = stdin_closed(), if on_stdin_close => result.context("standard input"),
        }
    }
}

async fn stdin_closed() -> io::Result<()> {
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    let mut input = pipe::Receiver::from_owned_fd(input)?;
    while input.read(&mut [0; 64]).await? > 0 {}
    Ok(())
}
