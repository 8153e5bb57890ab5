//! Sends and receives the messages of a hand-off.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, sockopt,
};

use crate::message::{Acceptance, Offer};

const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(1));

/// Sends `offer` on a new connection to a server, with the `client`'s socket if it is to have that.
pub fn send(server: impl AsFd, offer: &Offer, client: Option<BorrowedFd<'_>>) -> io::Result<()> {
    send_bytes(server, &offer.encode(), client)
}

pub(crate) fn send_bytes(
    socket: impl AsFd,
    bytes: &[u8],
    descriptor: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if descriptor.is_some() {
        control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
    }
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    rustix::net::sendmsg(socket, &[IoSlice::new(bytes)], &mut control, flags)?;
    Ok(())
}

/// Receives what [`send`] has sent, without waiting.
pub fn receive(endpoint: impl AsFd) -> io::Result<(Offer, Option<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut bytes = [0; Offer::BYTES];
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let received =
        rustix::net::recvmsg(endpoint, &mut [IoSliceMut::new(&mut bytes)], &mut control, flags)?;
    let client = control.drain().find_map(|message| {
        let RecvAncillaryMessage::ScmRights(mut descriptors) = message else { return None };
        descriptors.next()
    });
    // The kernel drops a descriptor that this process has no room for.
    let is_whole = !received.flags.contains(rustix::net::ReturnFlags::CTRUNC);
    let offer = bytes.get(..received.bytes).filter(|_| is_whole).and_then(Offer::decode);
    Ok((offer.ok_or(ErrorKind::InvalidData)?, client))
}

/// Applies a server's TCP settings. As in PostgreSQL, a value that the kernel rejects is ignored.
pub fn configure(client: BorrowedFd<'_>, settings: &Acceptance) {
    let seconds = |count: u32| Duration::from_secs(count.into());
    if settings.idle_seconds > 0 {
        let _ = sockopt::set_tcp_keepidle(client, seconds(settings.idle_seconds));
    }
    if settings.interval_seconds > 0 {
        let _ = sockopt::set_tcp_keepintvl(client, seconds(settings.interval_seconds));
    }
    if settings.count > 0 {
        let _ = sockopt::set_tcp_keepcnt(client, settings.count);
    }
    if settings.user_timeout_milliseconds > 0 {
        let _ = sockopt::set_tcp_user_timeout(client, settings.user_timeout_milliseconds);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::net::TcpListener;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_received_socket_is_the_one_that_was_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let offer = Offer { client: address, endpoint: address };
        let (endpoint, server) = UnixStream::pair().unwrap();
        send(&endpoint, &offer, None).unwrap();
        assert!(matches!(receive(&server).unwrap(), (received, None) if received == offer));
        send(&endpoint, &offer, Some(listener.as_fd())).unwrap();
        let settings = Acceptance {
            idle_seconds: 41,
            interval_seconds: 7,
            count: 3,
            user_timeout_milliseconds: 9000,
        };
        configure(receive(&server).unwrap().1.unwrap().as_fd(), &settings);
        assert_eq!(sockopt::tcp_keepidle(&listener).unwrap().as_secs(), 41);
        assert_eq!(sockopt::tcp_keepintvl(&listener).unwrap().as_secs(), 7);
        assert_eq!(sockopt::tcp_keepcnt(&listener).unwrap(), 3);
        assert_eq!(sockopt::tcp_user_timeout(&listener).unwrap(), 9000);
    }
}
