//! Property tests with corrupted messages.

use proptest::prelude::*;
use service_http1::fuzzing;

const REQUEST: &[u8] = b"POST /a?b HTTP/1.1\r\nHost: a:80\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n5;x=y\r\nhello\r\n0\r\nt: u\r\n\r\n";
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    /// A good message in which some bytes are others, are missing, or stand twice.
    #[test]
    fn damaged_messages(
        is_request: bool,
        damages in prop::collection::vec((any::<prop::sample::Index>(), 0..3_u8, any::<u8>()), 0..6),
    ) {
        let mut bytes = if is_request { REQUEST } else { RESPONSE }.to_vec();
        for (at, damage, byte) in damages {
            let at = at.index(bytes.len());
            match damage {
                0 => bytes[at] = byte,
                1 if bytes.len() > 1 => drop(bytes.remove(at)),
                _ => bytes.insert(at, bytes[at]),
            }
        }
        fuzzing::read(&bytes);
    }
}
