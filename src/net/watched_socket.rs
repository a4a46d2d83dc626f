//! A TCP stream with an [`InputWatch`], on Linux.
//!
//! tokio cannot suspend a registration. So it watches the socket's input through an epoll set of
//! its own, whose only entry can be switched off and on for the price of a cheap system call.

#![allow(unsafe_code)]

use std::io::{self, IoSlice};
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec};
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use super::transport::{InputWatch, WatchedStream};
use crate::base::close_on_fork::CloseOnFork;
use crate::base::descriptor::move_above_stdio;

struct Descriptors {
    /// Must be the first field, so that it is dropped before the socket is closed.
    _close_on_fork: CloseOnFork,
    /// Registered only for writing.
    socket: AsyncFd<TcpStream>,
    /// The epoll set. It is readable if the socket has input that is not diverted.
    input: AsyncFd<OwnedFd>,
    /// An eventfd that is readable after [`InputWatch::interrupt`].
    interruption: OwnedFd,
    /// Set when [`InputWatch::wait`] has seen input, of which tokio knows nothing.
    has_input: AtomicBool,
}

struct WatchedSocket(Arc<Descriptors>);

/// Takes over a connected socket. Must be called inside its runtime.
pub(super) fn watch(stream: tokio::net::TcpStream) -> io::Result<WatchedStream> {
    // SAFETY: a `TcpStream` owns its descriptor, and never replaces it.
    let socket =
        unsafe { AsyncFd::register_with_interest(stream.into_std()?, Interest::WRITABLE) }?;
    let input = move_above_stdio(epoll::create(epoll::CreateFlags::CLOEXEC)?)?;
    epoll::add(&input, &socket, EventData::new_u64(0), EventFlags::IN)?;
    let interruption = rustix::event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
    let descriptors = Arc::new(Descriptors {
        // SAFETY: the same holds for an `OwnedFd`.
        input: unsafe { AsyncFd::register_with_interest(input, Interest::READABLE) }?,
        interruption: move_above_stdio(interruption)?,
        has_input: AtomicBool::new(false),
        _close_on_fork: CloseOnFork::new(&socket),
        socket,
    });
    let watch = Arc::downgrade(&descriptors);
    Ok((Box::new(WatchedSocket(descriptors)), Some(watch)))
}

impl Descriptors {
    fn watch_for(&self, events: EventFlags) {
        // This fails only if the socket is gone: in a forked child, or if the host has closed it.
        _ = epoll::modify(&self.input, &self.socket, EventData::new_u64(0), events);
    }

    /// Returns `None` if there is no input.
    fn receive(&self, buffer: &mut ReadBuf<'_>) -> Option<io::Result<()>> {
        // SAFETY: the call only writes to the buffer.
        let unfilled = unsafe { buffer.unfilled_mut() };
        let count = match rustix::net::recv(&self.socket, unfilled, RecvFlags::empty()) {
            Ok((_, count)) => count,
            Err(rustix::io::Errno::AGAIN) => return None,
            Err(errno) => return Some(Err(errno.into())),
        };
        // SAFETY: the call has initialized that many bytes.
        unsafe { buffer.assume_init(count) };
        buffer.advance(count);
        Some(Ok(()))
    }

    /// Never raises `SIGPIPE`, which would end the host if its thread were the writer.
    fn poll_send(&self, cx: &mut Context<'_>, buffers: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let send = || {
            let no_control = &mut SendAncillaryBuffer::default();
            Ok(rustix::net::sendmsg(&self.socket, buffers, no_control, SendFlags::NOSIGNAL)?)
        };
        loop {
            if let Ok(result) = ready!(self.socket.poll_write_ready(cx))?.try_io(|_| send()) {
                return Poll::Ready(result);
            }
        }
    }
}

impl InputWatch for Descriptors {
    fn divert(&self) {
        self.watch_for(EventFlags::empty());
    }

    fn restore(&self) {
        self.watch_for(EventFlags::IN);
    }

    fn wait(&self, timeout: Duration) -> bool {
        let mut polled = [
            PollFd::new(&self.socket, PollFlags::IN),
            PollFd::new(&self.interruption, PollFlags::IN),
        ];
        // A signal ends the wait early, like an interruption.
        _ = rustix::event::poll(&mut polled, Timespec::try_from(timeout).ok().as_ref());
        let [has_input, is_interrupted] = polled.map(|polled| !polled.revents().is_empty());
        if is_interrupted {
            _ = rustix::io::read(&self.interruption, &mut [0; 8]);
        }
        self.has_input.store(has_input, Relaxed);
        has_input
    }

    fn interrupt(&self) {
        _ = rustix::io::write(&self.interruption, &1u64.to_ne_bytes());
    }
}

impl AsyncRead for WatchedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.has_input.swap(false, Relaxed)
            && let Some(result) = self.0.receive(buffer)
        {
            return Poll::Ready(result);
        }
        loop {
            // A short read does not clear the readiness, because the end of the stream may have
            // arrived together with the data.
            let mut readiness = ready!(self.0.input.poll_read_ready(cx))?;
            match self.0.receive(buffer) {
                Some(result) => return Poll::Ready(result),
                None => readiness.clear_ready(),
            }
        }
    }
}

impl AsyncWrite for WatchedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_send(cx, &[IoSlice::new(bytes)])
    }

    /// After a failed handshake, TLS writes only once, and its alert is not the first buffer.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_send(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.socket.get_ref().shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Write;

    use futures_util::FutureExt;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::waiting::LIMIT;

    #[tokio::test]
    async fn diverted_input_reaches_the_task_once_it_is_restored() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let dialled = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await;
        let (mut stream, input) = watch(dialled.unwrap()).unwrap();
        let (input, (mut peer, _)) =
            (input.unwrap().upgrade().unwrap(), listener.accept().unwrap());
        input.interrupt();
        assert!(!input.wait(Duration::from_secs(3_600)));
        input.divert();
        peer.write_all(b"ab").unwrap();
        assert!(input.wait(*LIMIT));
        assert_eq!(stream.read_u8().now_or_never().unwrap().unwrap(), b'a');
        drop(peer);
        let mut rest = Vec::new();
        let diverted = tokio::time::timeout(Duration::from_millis(20), stream.read_u8()).await;
        assert!(diverted.is_err());
        input.restore();
        stream.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"b");
    }
}
