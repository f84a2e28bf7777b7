//! Streams the file of a POST form, up to the next multipart delimiter.
//!
//! If a frame ends with what may be the start of a delimiter, those bytes are held back until the next frame arrives. Fields
//! after the file are ignored, as in S3, but a limited amount of them is read so that the connection can be reused.

use core::ops::RangeInclusive;
use core::pin::Pin;
use core::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame};
use memchr::memmem::Finder;

use crate::http::body::BodyError;
use crate::protocol::form;

/// How much is read after the file. If the client sends more, its connection is closed.
const TAIL_BYTES_MAX: usize = 64 * 1024;

struct DelimiterScanner {
    delimiter: Finder<'static>,
    carry: Bytes,
}

enum Scanned {
    More(Bytes),
    /// The last file data, and the bytes after the delimiter.
    End(Bytes, Bytes),
}

impl DelimiterScanner {
    fn scan(&mut self, data: Bytes) -> Scanned {
        let mut data = if self.carry.is_empty() {
            data
        } else {
            let mut joined = BytesMut::with_capacity(self.carry.len() + data.len());
            joined.extend_from_slice(&std::mem::take(&mut self.carry));
            joined.extend_from_slice(&data);
            joined.freeze()
        };
        let delimiter = self.delimiter.needle();
        if let Some(at) = self.delimiter.find(&data) {
            let after = data.split_off(at + delimiter.len());
            data.truncate(at);
            return Scanned::End(data, after);
        }
        let longest = data.len().min(delimiter.len() - 1);
        let carry = (1..=longest).rev().find(|&length| data.ends_with(&delimiter[..length])).unwrap_or(0);
        self.carry = data.split_off(data.len() - carry);
        Scanned::More(data)
    }
}

enum State {
    /// Reading the file, starting with these bytes that arrived with the fields.
    File(Option<Bytes>),
    /// Reading the bytes after the delimiter.
    Tail(BytesMut),
    Done,
}

/// The file of a form as a request body. Fails if the form is truncated or the file's length is out of range.
pub struct FileBody<B> {
    inner: B,
    scanner: DelimiterScanner,
    state: State,
    length: u64,
    range: RangeInclusive<u64>,
}

impl<B> core::fmt::Debug for FileBody<B> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "FileBody({} bytes so far)", self.length)
    }
}

impl<B> FileBody<B> {
    /// `rest` is the part of the file that has already been read. The file's length must be within `range`.
    pub fn new(inner: B, rest: Bytes, boundary: &str, range: RangeInclusive<u64>) -> Self {
        let delimiter = Finder::new(&form::delimiter(boundary)).into_owned();
        let scanner = DelimiterScanner { delimiter, carry: Bytes::new() };
        Self { inner, scanner, state: State::File(Some(rest)), length: 0, range }
    }

    fn count(&mut self, data: &Bytes) -> Result<(), BodyError> {
        self.length += data.len() as u64;
        if self.length > *self.range.end() { Err(BodyError::TooLarge) } else { Ok(()) }
    }

    fn on_data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        match self.scanner.scan(data) {
            Scanned::More(data) => {
                self.count(&data)?;
                Ok(data)
            }
            Scanned::End(data, after) => {
                self.count(&data)?;
                if self.length < *self.range.start() {
                    return Err(BodyError::TooSmall);
                }
                self.state = State::Tail(BytesMut::from(&after[..after.len().min(TAIL_BYTES_MAX)]));
                Ok(data)
            }
        }
    }
}

impl<B> FileBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        loop {
            match ready!(Pin::new(&mut self.inner).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        return Poll::Ready(Some(Ok(data)));
                    }
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(BodyError::classify(&*error.into())))),
                None => return Poll::Ready(None),
            }
        }
    }

    fn poll_file(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        loop {
            match &mut self.state {
                State::File(rest) => {
                    let data = match rest.take() {
                        Some(rest) => rest,
                        None => match ready!(self.poll_data(cx)) {
                            Some(data) => data?,
                            None => return Poll::Ready(Some(Err(BodyError::Incomplete))),
                        },
                    };
                    let data = self.on_data(data)?;
                    if !data.is_empty() {
                        return Poll::Ready(Some(Ok(data)));
                    }
                }
                State::Tail(tail) => {
                    let ends = tail.starts_with(b"--") || tail.starts_with(b"\r\n");
                    if tail.len() >= 2 && !ends {
                        return Poll::Ready(Some(Err(BodyError::Form)));
                    }
                    if tail.len() >= TAIL_BYTES_MAX {
                        self.state = State::Done;
                        continue;
                    }
                    match ready!(self.poll_data(cx)) {
                        Some(data) => {
                            let data = data?;
                            let State::Tail(tail) = &mut self.state else {
                                unreachable!("polling does not change the state")
                            };
                            tail.extend_from_slice(&data[..data.len().min(TAIL_BYTES_MAX - tail.len())]);
                        }
                        None if ends => self.state = State::Done,
                        None => return Poll::Ready(Some(Err(BodyError::Incomplete))),
                    }
                }
                State::Done => return Poll::Ready(None),
            }
        }
    }
}

impl<B> Body for FileBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = ready!(self.poll_file(cx));
        if matches!(polled, Some(Err(_))) {
            self.state = State::Done;
        }
        Poll::Ready(polled.map(|data| data.map(Frame::data)))
    }
}
