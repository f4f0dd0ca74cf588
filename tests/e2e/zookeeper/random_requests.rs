//! Seeded requests on a few znodes, valid and invalid, for the comparison with ZooKeeper 3.8.0.
//!
//! Later releases hide unreadable znodes from `exists` and from watches, as flotilla does. So only the znodes called `secret` become
//! unreadable, and those get neither request. `checkWatches` is left out: that release finds the watches of other sessions too.

use crate::support::zookeeper::{data, multi_read, sync};
use tests::Dice;
use zookeeper_wire::{AclEntry, MultiOperations, Permissions, Request, create_mode};

const INVALID_PATHS: [&str; 11] =
    ["", "a", "a/b", "//", "//a", "/a/", "/a//b", "/.", "/a/..", "/a\0", "/\u{1f600}"];

pub struct RequestGenerator {
    pub dice: Dice,
    /// Recent sequential znodes.
    pub sequential: Vec<String>,
}

impl RequestGenerator {
    pub fn next_request(&mut self) -> Request {
        let path = self.path();
        let (is_secret, watch) = (path.contains("secret"), self.dice.within(0..2) == 0);
        let watch = watch && !is_secret && !path.is_empty();
        match self.dice.within(0..24) {
            0..9 => self.write(false),
            9..12 => Request::Multi {
                operations: MultiOperations((0..self.dice.within(0..5)).map(|_| self.write(true)).collect()),
            },
            12 | 13 if !is_secret && !path.contains('\0') => Request::Exists { path, watch },
            12..15 => Request::GetData { path, watch },
            15 => Request::GetChildren { path, watch },
            16 => Request::GetChildren2 { path, watch },
            17 => Request::GetAcl { path },
            18 => Request::SetAcl { acl: self.acl(&path), path, version: self.version() },
            19 => {
                let (data, children) = (self.path(), self.path());
                let reads = vec![
                    Request::GetData { path: data, watch: false },
                    Request::GetChildren { path: children, watch: false },
                ];
                multi_read(reads)
            }
            20 if !path.is_empty() => Request::GetAllChildrenNumber { path },
            21 => Request::GetEphemerals { prefix: path },
            22 if !path.is_empty() => Request::RemoveWatches { path, kind: self.pick([1, 2, 3]) },
            _ => Request::WhoAmI {},
        }
    }

    /// It may have more failures than a command's outcome can report.
    pub fn next_pipeline(&mut self) -> Vec<Request> {
        let length = self.dice.within(6..80);
        let next = |_| match self.dice.within(0..12) {
            0 => sync(),
            1 => Request::Ping {},
            2..6 => self.write(false),
            _ => self.next_request(),
        };
        (0..length).map(next).collect()
    }

    /// ZooKeeper 3.8 keeps one mode for each path of a connection, so a session uses either this or one-shot watches.
    pub fn next_persistent_watch(&mut self, mode: i32) -> Request {
        let path = self.pick(["/", "/a", "/b", "/a/a", "/a/b"]).to_owned();
        if self.dice.within(0..2) == 0 {
            Request::AddWatch { path, mode }
        } else {
            Request::RemoveWatches { path, kind: 3 }
        }
    }

    fn write(&mut self, is_in_multi: bool) -> Request {
        let (path, version) = (self.path(), self.version());
        let data = self.pick([None, Some(""), Some("one"), Some("three")]).and_then(data);
        let (acl, flags) = (self.acl(&path), self.pick([0, 0, 0, 0, 0, 1, 2, 3]));
        // A child of the root whose name is only a number would never be deleted.
        let flags = if path.ends_with('/') { flags & 1 } else { flags };
        match self.dice.within(0..13) {
            0 if !is_in_multi => Request::Create2 { path, data, acl, flags },
            1 if !is_in_multi => Request::Create { path, data, acl, flags: self.pick([flags, 5, 7, -1]) },
            0..4 => Request::Create { path, data, acl, flags },
            4 => Request::CreateContainer { path, data, acl, flags: create_mode::CONTAINER },
            5 => {
                let ttl_ms = if is_in_multi { 1 << 30 } else { self.pick([1 << 30, 1 << 30, 0, 1 << 40]) };
                Request::CreateTtl { path, data, acl, flags: create_mode::TTL, ttl_ms }
            }
            6 if is_in_multi => Request::Check { path, version },
            6..9 => Request::SetData { path, data, version },
            _ => Request::Delete { path, version },
        }
    }

    fn path(&mut self) -> String {
        match self.dice.within(0..40) {
            0 | 1 => self.pick(INVALID_PATHS).into(),
            2 => "/".into(),
            3..10 if !self.sequential.is_empty() => {
                self.sequential[self.dice.within(0..self.sequential.len() as u64) as usize].clone()
            }
            _ => [
                self.pick(["", "", "", "/a", "/a", "/b", "/a/b"]),
                self.pick(["/a", "/a", "/b", "/b", "/secret"]),
            ]
            .concat(),
        }
    }

    /// The user `ada` keeps all permissions, so that no znode becomes useless.
    fn acl(&mut self, path: &str) -> Vec<AclEntry> {
        let entry = |permissions, scheme: &str, id: &str| AclEntry {
            permissions: Permissions(permissions),
            scheme: scheme.into(),
            id: id.into(),
        };
        let world =
            entry(self.dice.within(0..32) as i32 | i32::from(!path.contains("secret")), "world", "anyone");
        match self.dice.within(0..16) {
            0 => self.pick([
                vec![],
                vec![entry(31, "world", "ada")],
                vec![entry(31, "digest", "ada")],
                vec![entry(31, "other", "")],
            ]),
            1..4 => vec![world.clone(), entry(31, "auth", ""), world],
            _ => vec![AclEntry::open()],
        }
    }

    fn version(&mut self) -> i32 {
        self.pick([-1, -1, -1, 0, 1])
    }

    fn pick<T: Clone, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.dice.within(0..N as u64) as usize].clone()
    }
}
