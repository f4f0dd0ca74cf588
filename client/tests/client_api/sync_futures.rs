//! Auto traits of public futures, on which callers can depend although no signature names them.

use flotilla_client::{Client, Scan};

fn is_sync<T: Sync>(_: T) {}

/// The futures of single-key operations and scans are `Sync`, as in the last release. The compiler checks this.
#[test]
fn released_futures_stay_sync() {
    is_sync(|client: &Client, scan: &mut Scan| {
        is_sync(client.get("key"));
        is_sync(client.put("key", "value"));
        is_sync(client.append("key", "value"));
        is_sync(client.delete("key"));
        is_sync(scan.next_page());
    });
}
