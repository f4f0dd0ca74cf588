//! What a client asks within its session.

use crate::jute::{Jute, MalformedMessage, read_multi_header, write_frame, write_multi_header};
use bytes::{Bytes, BytesMut};
use trees::znodes::AclEntry;

/// The opcodes that may be part of a `multi` or a `multiRead`.
const MULTI_OPCODES: [i32; 9] = [1, 2, 4, 5, 8, 13, 15, 19, 21];

macro_rules! requests {
    ($($opcode:literal $name:literal $variant:ident { $($field:ident: $type:ty),* })*) => {
        /// A request. A `version` of -1 matches any.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Request {
            $(
                #[doc = concat!("`", $name, "`, opcode ", $opcode, ".")]
                $variant { $(#[doc = concat!("Its `", stringify!($field), "`.")] $field: $type),* },
            )*
            /// Any other opcode.
            Unknown(i32),
        }

        impl Request {
            /// Each known opcode, with ZooKeeper's name for it.
            pub const NAMES: &[(i32, &str)] = &[$(($opcode, $name)),*];

            /// Its opcode.
            pub fn opcode(&self) -> i32 {
                match self {
                    $(Self::$variant { .. } => $opcode,)*
                    Self::Unknown(opcode) => *opcode,
                }
            }

            fn write_body(&self, output: &mut BytesMut) {
                match self {
                    $(Self::$variant { $($field),* } => { $($field.write(output);)* })*
                    Self::Unknown(_) => {}
                }
            }

            fn read_body(opcode: i32, input: &mut Bytes) -> Result<Self, MalformedMessage> {
                Ok(match opcode {
                    $($opcode => Self::$variant { $($field: Jute::read(input)?),* },)*
                    _ => Self::Unknown(opcode),
                })
            }
        }
    };
}

requests! {
    1 "create" Create { path: String, data: Option<Bytes>, acl: Vec<AclEntry>, flags: i32 }
    2 "delete" Delete { path: String, version: i32 }
    3 "exists" Exists { path: String, watch: bool }
    4 "getData" GetData { path: String, watch: bool }
    5 "setData" SetData { path: String, data: Option<Bytes>, version: i32 }
    6 "getACL" GetAcl { path: String }
    7 "setACL" SetAcl { path: String, acl: Vec<AclEntry>, version: i32 }
    8 "getChildren" GetChildren { path: String, watch: bool }
    9 "sync" Sync { path: String }
    11 "ping" Ping {}
    12 "getChildren2" GetChildren2 { path: String, watch: bool }
    13 "check" Check { path: String, version: i32 }
    14 "multi" Multi { operations: MultiOperations }
    15 "create2" Create2 { path: String, data: Option<Bytes>, acl: Vec<AclEntry>, flags: i32 }
    16 "reconfig" Reconfig { joining: String, leaving: String, members: String, config_id: i64 }
    17 "checkWatches" CheckWatches { path: String, kind: i32 }
    18 "removeWatches" RemoveWatches { path: String, kind: i32 }
    19 "createContainer" CreateContainer { path: String, data: Option<Bytes>, acl: Vec<AclEntry>, flags: i32 }
    21 "createTTL" CreateTtl { path: String, data: Option<Bytes>, acl: Vec<AclEntry>, flags: i32, ttl_ms: i64 }
    22 "multiRead" MultiRead { operations: MultiOperations }
    100 "auth" Auth { kind: i32, scheme: String, credential: Option<Bytes> }
    101 "setWatches" SetWatches { relative_zxid: i64, data: Vec<String>, exist: Vec<String>, child: Vec<String> }
    103 "getEphemerals" GetEphemerals { prefix: String }
    104 "getAllChildrenNumber" GetAllChildrenNumber { path: String }
    105 "setWatches2" SetWatches2 {
        relative_zxid: i64, data: Vec<String>, exist: Vec<String>, child: Vec<String>, persistent: Vec<String>, recursive: Vec<String>
    }
    106 "addWatch" AddWatch { path: String, mode: i32 }
    107 "whoAmI" WhoAmI {}
    -11 "closeSession" CloseSession {}
}

/// The parts of a `multi` or a `multiRead`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MultiOperations(pub Vec<Request>);

impl Request {
    /// Appends its frame.
    pub fn encode(&self, xid: i32, output: &mut BytesMut) {
        write_frame(output, |output| {
            (xid, self.opcode()).write(output);
            self.write_body(output);
        });
    }

    /// The xid in the contents of a frame, and the request if that is well-formed. Bytes behind it are ignored, as by ZooKeeper.
    ///
    /// # Errors
    /// If the frame has no header.
    pub fn decode(mut frame: Bytes) -> Result<(i32, Result<Self, MalformedMessage>), MalformedMessage> {
        let (xid, opcode) = Jute::read(&mut frame)?;
        Ok((xid, Self::read_body(opcode, &mut frame)))
    }

    /// The parts of a `multi` or a `multiRead`, or else the request itself.
    pub fn operations(&self) -> &[Self] {
        match self {
            Self::Multi { operations } | Self::MultiRead { operations } => &operations.0,
            _ => std::slice::from_ref(self),
        }
    }
}

impl Jute for MultiOperations {
    fn write(&self, output: &mut BytesMut) {
        for operation in &self.0 {
            write_multi_header(output, Some((operation.opcode(), -1)));
            operation.write_body(output);
        }
        write_multi_header(output, None);
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        let mut operations = Vec::new();
        while let Some(opcode) = read_multi_header(input)? {
            if !MULTI_OPCODES.contains(&opcode) {
                return Err(MalformedMessage);
            }
            operations.push(Request::read_body(opcode, input)?);
        }
        Ok(Self(operations))
    }
}
