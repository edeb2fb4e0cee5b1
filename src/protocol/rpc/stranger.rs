//! What is read of a caller before it is known who it is, and of one without a certificate.
//!
//! Whatever such a caller sends costs a node little: its first frame is a short hello, and of all frames behind it only
//! those that ask to join are read at all.
use std::sync::LazyLock;

use serde::Deserialize;

use crate::codec::{self, CodecError};
use crate::decode::Decoder;
use crate::request::{Request, RequestFrame};

/// Longest hello: three versions, two ids and the name of a program. Unit: bytes.
pub const HELLO_BYTES_MAX: usize = 4 << 10;
/// Longest frame of a caller without a certificate: a signing request is under 2 KiB, a token under 1 KiB. Unit: bytes.
pub const STRANGER_FRAME_BYTES_MAX: usize = 64 << 10;
/// Frames that such a caller may send on one connection; a host that joins sends one. Unit: frames.
pub const STRANGER_FRAMES_MAX: u32 = 16;

/// How a `Join` begins, behind tag and time limit. It has the same bytes in the previous release.
static JOIN: LazyLock<u32> = LazyLock::new(|| {
    let join = Request::Join {
        token: String::new(),
        csr_pem: String::new(),
        name: String::new(),
        address: String::new(),
        zone: String::new(),
    };
    u32::deserialize(&mut Decoder::new(&codec::encode(&join))).expect("an enum begins with its variant")
});

/// A request of a caller without a certificate. One that is not `Join` is not read: `Request::Status` stands for it, with
/// its tag, so that the caller is told what it may not do.
pub fn read(frame: &[u8]) -> Result<RequestFrame, CodecError> {
    let mut decoder = Decoder::new(frame);
    let (tag, timeout_ms, variant) = <(u64, u32, u32)>::deserialize(&mut decoder)?;
    match variant == *JOIN {
        true => codec::decode(frame),
        false => Ok(RequestFrame {
            tag,
            timeout_ms,
            request: Request::Status,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::walk;

    #[test]
    fn of_all_requests_only_a_join_is_read() {
        let mut joins = 0;
        for sample in walk::walk::<RequestFrame>().samples {
            let frame: RequestFrame = codec::decode(&sample.bytes).expect("made from the type");
            let read = read(&sample.bytes).expect("it has a tag and a variant");
            if let Request::Join { .. } = frame.request {
                joins += 1;
                assert_eq!(read, frame);
                continue;
            }
            assert_eq!((read.tag, &read.request), (frame.tag, &Request::Status), "{frame:?}");
            // Nothing behind the variant is looked at.
            let head = sample.bytes.len().min(3);
            let junk = [&sample.bytes[..head], &[0xff; 100]].concat();
            assert!(super::read(&junk).is_ok_and(|read| read.request == Request::Status));
        }
        assert!(joins > 0);
    }
}
