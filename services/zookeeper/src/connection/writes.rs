//! Sends a run of writes as one command, in which each is a revision of its own. The outcome says only which succeeded, so
//! sequence numbers and most `Stat`s are read afterwards, at the position of their operation.

use super::{ClientConnection, QueuedRequest};
use crate::operations::{CompiledWrite, is_write};
use crate::znode_reader::{StoredZnode, ZnodeLookup, read_znodes};
use client::tree::{TreeCommand, TreeError, TreeRefusal};
use proto::ErrorClass;
use service_host::{Failure, PermissionTarget, Right};
use std::cmp::Ordering;
use trees::INSTRUCTIONS_MAX;
use trees::znodes::{
    BATCH_REQUESTS_MAX, ZnodeBatchOutcome, ZnodeCommand, ZnodeError, ZnodeKind, ZnodeOperation, parent_path,
    sequential_path,
};
use zookeeper_wire::{ErrorCode, Request, Response, Stat};

/// The size of a command, unless it has one request.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// The opcodes that mark a creation's result in a `multi`, without and with a `Stat`.
const CREATE_OPCODE: i32 = 1;
const CREATE2_OPCODE: i32 = 15;

/// Builds the responses of a command's successful requests.
struct ResponseBuilder {
    /// What [`result_lookup`] named, in order.
    znodes: std::vec::IntoIter<Option<StoredZnode>>,
    session: i64,
    now_ms: i64,
}

impl ClientConnection<'_> {
    /// Answers the first writes of the queue. It may answer none, and take fewer the next time.
    pub(super) async fn answer_writes(&mut self, queue: &[QueuedRequest]) -> Result<(), Failure> {
        let now_ms = self.endpoint.host.cluster_time().await?.agreed_unix_ms().cast_signed();
        let (ticket, credentials, requests) =
            (self.link.session.ticket(), self.credentials.clone(), self.compile(queue));
        let count = requests.len();
        let command = TreeCommand::Znodes(ZnodeCommand::Write { ticket, credentials, now_ms, requests });
        let outcome = match self.endpoint.tree.execute(&command).await {
            // Some of them may be deletions, which make room.
            Err(error) if is_out_of_room(&error) && count > 1 => {
                self.write_batch_max = 1;
                return Ok(());
            }
            Err(error) if is_out_of_room(&error) => {
                return self.reply(&queue[0], self.link.session.floor, Err(ErrorCode::QUOTA_EXCEEDED)).await;
            }
            outcome => ZnodeBatchOutcome::decode(outcome?),
        };
        // The requests that did not run are sent again, so a run of them must not be sent whole each time.
        let base = if outcome.answered() < count { outcome.answered() } else { self.write_batch_max };
        self.write_batch_max = BATCH_REQUESTS_MAX.min(2 * base);
        let TreeCommand::Znodes(ZnodeCommand::Write { requests, .. }) = &command else {
            unreachable!("it is a write")
        };
        let answered = &requests[..outcome.answered()];
        let znodes = self.read_results(answered, &outcome).await?.into_iter();
        let mut builder = ResponseBuilder { znodes, session: ticket.session, now_ms };
        for (index, (queued, operations)) in queue.iter().zip(answered).enumerate() {
            let request = queued.request.as_ref().expect("it is a write");
            let revision = outcome.position(index, 0).revision;
            let result = match outcome.failure(index) {
                Some((failed, error)) => failure_result(request, failed, error),
                None => Ok(builder
                    .build(request, operations, revision)
                    .ok_or("a znode is missing right after its write")?),
            };
            self.reply(queued, revision, result).await?;
        }
        Ok(())
    }

    fn compile<'q>(&self, queue: &'q [QueuedRequest]) -> Vec<Vec<ZnodeOperation<'q>>> {
        let target = PermissionTarget::Service(self.endpoint.host.name());
        let may_write = self.auth.caller().may(Right::Write, target).is_ok();
        let (mut requests, mut bytes, mut operations) = (Vec::new(), 0, 0);
        for queued in queue.iter().take(self.write_batch_max) {
            let Some(request) = queued.request.as_ref().filter(|request| is_write(request)) else { break };
            let write = CompiledWrite::new(request, &self.credentials, may_write);
            bytes += queued.frame_bytes + write.growth_bytes;
            operations += write.operations.len();
            if !requests.is_empty() && (bytes > BATCH_BYTES_MAX || operations > INSTRUCTIONS_MAX) {
                break;
            }
            requests.push(write.operations);
        }
        requests
    }

    async fn read_results(
        &mut self,
        requests: &[Vec<ZnodeOperation<'_>>],
        outcome: &ZnodeBatchOutcome,
    ) -> Result<Vec<Option<StoredZnode>>, Failure> {
        let mut lookups = Vec::new();
        for (request, operations) in
            requests.iter().enumerate().filter(|(index, _)| outcome.failure(*index).is_none())
        {
            lookups.extend(operations.iter().enumerate().filter_map(|(index, operation)| {
                let at = Some(outcome.position(request, index));
                Some(ZnodeLookup { path: result_lookup(operation)?, at, has_data: false })
            }));
        }
        if lookups.is_empty() {
            return Ok(Vec::new());
        }
        let (state, znodes) =
            Box::pin(read_znodes(&self.endpoint.stale_tree, &lookups, lookups.len())).await?;
        if state.incarnation == self.link.session.incarnation {
            Ok(znodes)
        } else {
            Err("the tree was restored or imported".into())
        }
    }
}

impl ResponseBuilder {
    fn build(
        &mut self,
        request: &Request,
        operations: &[ZnodeOperation<'_>],
        revision: u64,
    ) -> Option<Response> {
        let mut parts =
            request.operations().iter().zip(operations).map(|(part, it)| self.build_part(part, it, revision));
        match request {
            Request::Multi { .. } => {
                parts.map(|part| part.map(Ok)).collect::<Option<_>>().map(Response::Multi)
            }
            _ => parts.next()?.map(|(_, response)| response),
        }
    }

    /// With the opcode that it has in a `multi`.
    fn build_part(
        &mut self,
        request: &Request,
        operation: &ZnodeOperation<'_>,
        revision: u64,
    ) -> Option<(i32, Response)> {
        let stored = match result_lookup(operation) {
            Some(_) => Some(self.znodes.next()??),
            None => None,
        };
        let &ZnodeOperation::Create { path, data, kind, .. } = operation else {
            return Some((request.opcode(), stored.map_or(Response::Empty, |it| Response::Stat(it.stat()))));
        };
        let path = match stored {
            Some(parent) => sequential_path(path, parent.znode.directory.sequence.wrapping_sub(1)),
            None => path.to_owned(),
        };
        let zxid = revision.cast_signed();
        let stat = Stat {
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime: self.now_ms,
            mtime: self.now_ms,
            ephemeral_owner: if kind == ZnodeKind::Ephemeral { self.session } else { 0 },
            data_length: data.map_or(0, |data| data.len() as i32),
            ..Stat::default()
        };
        Some(match request {
            Request::Create { .. } => (CREATE_OPCODE, Response::Path(path)),
            _ => (CREATE2_OPCODE, Response::Created(path, stat)),
        })
    }
}

/// The znode that must be read for an operation's result.
fn result_lookup<'a>(operation: &ZnodeOperation<'a>) -> Option<&'a str> {
    match *operation {
        ZnodeOperation::Create { path, is_sequential: true, .. } => parent_path(path),
        ZnodeOperation::SetData { path, .. } | ZnodeOperation::SetAcl { path, .. } => Some(path),
        _ => None,
    }
}

/// A `multi` that fails has a result for each operation, and no error of its own.
fn failure_result(request: &Request, failed: usize, error: ZnodeError) -> Result<Response, ErrorCode> {
    let Request::Multi { operations } = request else { return Err(ErrorCode::of(error)) };
    let codes = (0..operations.0.len()).map(|index| match index.cmp(&failed) {
        Ordering::Less => Err(ErrorCode::ROLLED_BACK),
        Ordering::Equal => Err(ErrorCode::of(error)),
        Ordering::Greater => Err(ErrorCode::RUNTIME_INCONSISTENCY),
    });
    Ok(Response::Multi(codes.collect()))
}

fn is_out_of_room(error: &TreeError) -> bool {
    match error {
        TreeError::Refused(refusal) => matches!(refusal, TreeRefusal::WritesBlocked),
        TreeError::Call(error) => error.class() == ErrorClass::StorageFull,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a lack of storage counts as an exceeded quota.
    #[test]
    fn errors_of_codes() {
        let convert =
            |code| is_out_of_room(&TreeError::Call(client::Error::Rejected { code, message: String::new() }));
        let rows = [("insufficient_storage", true)];
        test_support::assert_code_table(convert, &rows, false);
    }
}
