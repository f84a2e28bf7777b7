//! One simulated stream, made of a pipe for each direction.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf as _, Bytes};
use cairn_cluster::network::ByteStream;
use cairn_core::Entropy as _;
use cairn_core::lock::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::World;

/// The most bytes in flight in one direction before the writer blocks, unless it has set its own limit.
const PIPE_BYTES: usize = 256 * 1024;

/// With a limited rate, a write arrives in pieces of this size, so that the writer can continue before all of it has arrived.
const PACKET_BYTES: usize = 8 * 1024;

#[derive(Debug)]
pub(super) struct Link {
    world: Arc<World>,
    /// Index 0 is written by the connecting machine and index 1 by the accepting machine.
    pipes: [Mutex<Pipe>; 2],
    machines: [IpAddr; 2],
}

#[derive(Debug, Default)]
struct Pipe {
    /// Writes in flight, with their arrival times.
    written: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    bytes_max: Option<usize>,
    /// The bytes that may still pass before the stream is reset.
    allowance: Option<u64>,
    ended: bool,
    broken: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

impl Link {
    pub(super) fn new(world: Arc<World>, from: IpAddr, to: IpAddr, allowances: [Option<u64>; 2]) -> Arc<Self> {
        let pipes = allowances.map(|allowance| Mutex::new(Pipe { allowance, ..Pipe::default() }));
        Arc::new(Self { world, pipes, machines: [from, to] })
    }

    fn pipe(&self, index: usize) -> MutexGuard<'_, Pipe> {
        self.pipes[index].lock()
    }

    pub(super) fn touches(&self, machine: IpAddr) -> bool {
        self.machines.contains(&machine)
    }

    /// Wakes all blocked readers and writers.
    pub(super) fn wake(&self) {
        [0, 1].into_iter().for_each(|index| self.pipe(index).wake());
    }

    /// Resets both directions and discards the data in flight.
    pub(super) fn reset(&self) {
        for index in [0, 1] {
            let mut pipe = self.pipe(index);
            pipe.broken = true;
            pipe.written.clear();
            pipe.wake();
        }
    }
}

pub(super) struct End {
    link: Arc<Link>,
    /// The index of the pipe that this end writes to. It reads from the other.
    out: usize,
    arriving: Option<Pin<Box<Sleep>>>,
}

impl End {
    pub(super) fn new(link: Arc<Link>, connecting: bool) -> Self {
        Self { link, out: usize::from(!connecting), arriving: None }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        // Data already written is still delivered, but further writes by the peer fail.
        let mut out = self.link.pipe(self.out);
        out.ended = true;
        out.wake();
        drop(out);
        let mut incoming = self.link.pipe(1 - self.out);
        incoming.broken = true;
        incoming.wake();
    }
}

impl ByteStream for End {
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<bool> {
        self.link.pipe(self.out).bytes_max = Some(bytes);
        Ok(true)
    }
}

impl AsyncRead for End {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let (from, to) = (this.link.machines[1 - this.out], this.link.machines[this.out]);
        let blocked = this.link.world.is_blocked(from, to);
        let mut pipe = this.link.pipe(1 - this.out);
        if pipe.broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if blocked {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let (now, before) = (Instant::now(), buffer.filled().len());
        while buffer.remaining() > 0 {
            let Some((arrives, bytes)) = pipe.written.front_mut() else { break };
            if *arrives > now {
                break;
            }
            let taken = bytes.len().min(buffer.remaining());
            buffer.put_slice(&bytes[..taken]);
            bytes.advance(taken);
            if bytes.is_empty() {
                pipe.written.pop_front();
            }
            pipe.bytes -= taken;
        }
        if buffer.filled().len() > before {
            pipe.writer.take().into_iter().for_each(Waker::wake);
            return Poll::Ready(Ok(()));
        }
        pipe.reader = Some(context.waker().clone());
        let next = pipe.written.front().map(|(arrives, _)| *arrives);
        if next.is_none() && pipe.ended {
            return Poll::Ready(Ok(()));
        }
        drop(pipe);
        if let Some(arrives) = next {
            let mut arriving = Box::pin(sleep_until(arrives));
            if arriving.as_mut().poll(context).is_ready() {
                context.waker().wake_by_ref();
            }
            this.arriving = Some(arriving);
        }
        Poll::Pending
    }
}

impl AsyncWrite for End {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let world = &self.link.world;
        let delay = world.delay(self.link.machines[self.out], self.link.machines[1 - self.out]);
        let flips = world.state.lock().faults.flip_one_in;
        let flip = world.one_in(flips).then(|| world.entropy.next_u64());
        let mut pipe = self.link.pipe(self.out);
        if pipe.broken || pipe.ended {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let mut taken = bytes.len().min(pipe.bytes_max.unwrap_or(PIPE_BYTES).saturating_sub(pipe.bytes));
        if taken == 0 && !bytes.is_empty() {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        if world.state.lock().rates.contains_key(&self.link.machines[self.out]) {
            taken = taken.min(PACKET_BYTES);
        }
        if let Some(allowance) = &mut pipe.allowance {
            if *allowance == 0 {
                drop(pipe);
                self.link.reset();
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            taken = taken.min(usize::try_from(*allowance).unwrap_or(usize::MAX));
            *allowance -= taken as u64;
        }
        let mut written = bytes[..taken].to_vec();
        if let Some(flip) = flip
            && taken > 0
        {
            written[(flip >> 3) as usize % taken] ^= 1 << (flip & 7);
        }
        // Preserve the order of writes.
        let sent = world.transmit(self.link.machines[self.out], taken);
        let arrives = (sent + delay).max(pipe.written.back().map_or_else(Instant::now, |(last, _)| *last));
        pipe.bytes += taken;
        pipe.written.push_back((arrives, Bytes::from(written)));
        pipe.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.link.pipe(self.out);
        pipe.ended = true;
        pipe.wake();
        Poll::Ready(Ok(()))
    }
}
