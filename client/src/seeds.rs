//! The forms in which a program names the nodes that it connects to.

use std::net::SocketAddr;

/// One address or a list of addresses, each as `host:port`, `http://host:port` or `https://host:port`.
///
/// | Form | Examples |
/// |---|---|
/// | one string, which may hold several addresses separated by commas | `"a:7101"`, `"a:7101,b:7101"`, `String`, `&String` |
/// | a list or iterator of strings | `["a:7101", "b:7101"]`, `&["a:7101"]`, `Vec<String>`, `&Vec<String>`, `text.split(' ')` |
/// | socket addresses | `SocketAddr`, `Vec<SocketAddr>`, `&[SocketAddr]` |
///
/// The compiler infers `Form`. It only keeps the implementations apart.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an address or a list of addresses",
    note = "pass \"host:port\", or a list such as [\"a:7101\", \"b:7101\"]"
)]
pub trait IntoSeeds<Form> {
    /// The addresses as text.
    fn into_seeds(self) -> Vec<String>;
}

/// The `Form` of one address.
#[derive(Debug)]
pub enum SingleSeedMarker {}

/// The `Form` of a list that yields `&&str`.
#[derive(Debug)]
pub enum StrRefListMarker {}

/// The `Form` of a list that yields `SocketAddr`.
#[derive(Debug)]
pub enum SocketListMarker {}

/// The `Form` of a list that yields `&SocketAddr`.
#[derive(Debug)]
pub enum SocketRefListMarker {}

// `Form` is the item type here, because programs name it: `Client::connect::<String>([])`.
impl<S: Into<String>, I: IntoIterator<Item = S>> IntoSeeds<S> for I {
    fn into_seeds(self) -> Vec<String> {
        self.into_iter().map(Into::into).collect()
    }
}

impl<'a, 'b: 'a, I: IntoIterator<Item = &'a &'b str>> IntoSeeds<StrRefListMarker> for I {
    fn into_seeds(self) -> Vec<String> {
        to_strings(self)
    }
}

impl<I: IntoIterator<Item = SocketAddr>> IntoSeeds<SocketListMarker> for I {
    fn into_seeds(self) -> Vec<String> {
        to_strings(self)
    }
}

impl<'a, I: IntoIterator<Item = &'a SocketAddr>> IntoSeeds<SocketRefListMarker> for I {
    fn into_seeds(self) -> Vec<String> {
        to_strings(self)
    }
}

impl IntoSeeds<SingleSeedMarker> for &str {
    fn into_seeds(self) -> Vec<String> {
        to_strings(self.split(',').map(str::trim).filter(|address| !address.is_empty()))
    }
}

impl IntoSeeds<SingleSeedMarker> for &String {
    fn into_seeds(self) -> Vec<String> {
        self.as_str().into_seeds()
    }
}

impl IntoSeeds<SingleSeedMarker> for String {
    fn into_seeds(self) -> Vec<String> {
        self.as_str().into_seeds()
    }
}

impl IntoSeeds<SingleSeedMarker> for SocketAddr {
    fn into_seeds(self) -> Vec<String> {
        vec![self.to_string()]
    }
}

fn to_strings(items: impl IntoIterator<Item: ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
