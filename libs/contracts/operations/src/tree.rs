//! The reads and writes of trees. They stay encoded until they reach their replica.
//!
//! The released functions of `trees` take released operations, so this file builds those for them.

use proto::{Code, Error, FormatLevel};
use trees::layout::TreeRoot;
use trees::{OrderedRecords, TreeCommand};

/// A read of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedTreeQuery<'a> {
    /// The prefix of the tree's records.
    pub root: &'a [u8],
    /// An encoded [`trees::TreeQuery`].
    pub bytes: &'a [u8],
    /// The size of the page.
    pub bytes_max: u32,
}

impl EncodedTreeQuery<'_> {
    /// Answers it from a tree's records and state.
    ///
    /// # Errors
    /// As [`trees::answer`].
    pub fn answer<'r, R: OrderedRecords>(
        self,
        tree: (Option<&'r R>, Option<&'r [u8]>),
        read_value: impl FnMut(R::Handle<'r>, usize) -> &'r [u8],
    ) -> proto::OperationResult<'r> {
        let Self { root, bytes, bytes_max } = self;
        let released = proto::Operation::Last { prefix: root, before: Some(bytes), limit: 0, bytes_max };
        trees::answer(&released, tree, read_value)
    }
}

/// A write to a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedTreeCommand<'a> {
    /// The prefix of the tree's records.
    pub root: &'a [u8],
    /// Whether it can increase the stored data. Decoding checks this claim.
    pub adds_data: bool,
    /// The result of [`TreeCommand::encode`].
    pub bytes: &'a [u8],
}

impl<'a> EncodedTreeCommand<'a> {
    /// Gives a client's command the form that a cluster at `level` logs.
    pub fn adapt_to_level(&mut self, level: FormatLevel) {
        let mut released = self.to_released();
        TreeCommand::adapt_to_level(&mut released, level);
        if let proto::Operation::Transact { step, .. } = released {
            self.bytes = step;
        }
    }

    /// See [`TreeCommand::level`]. It decodes the command, and leaves a malformed one to the leader.
    pub fn level(self) -> FormatLevel {
        self.decode().map_or(FormatLevel::TREES, |(_, command)| command.level())
    }

    pub(crate) fn decode(self) -> Result<(TreeRoot<'a>, TreeCommand<'a>), Error> {
        TreeCommand::decode(&self.to_released()).map_err(|why| Error::new(Code::BadRequest, why))
    }

    fn to_released(self) -> proto::Operation<'a> {
        proto::Operation::Transact { key: self.root, adds_data: self.adds_data, step: self.bytes }
    }
}
