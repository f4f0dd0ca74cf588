//! Decodes one DNS query and builds its response.

use crate::answer::{RecordResolver, ResponseRecords, soa_record};
use crate::query_name::ParsedQueryName;
use crate::zone::ZoneRegistryCache;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::rr::{DNSClass, RecordType};

/// The largest UDP response, in bytes, for a client that advertises as much. HAProxy learns only of the instances in one
/// datagram, so its operators raise the size far above the MTU.
const DATAGRAM_BYTES_MAX: u16 = 65_000;

/// The size that every client accepts, in bytes.
const DATAGRAM_BYTES_MIN: u16 = 512;

/// The query size that responses advertise; it avoids fragmentation on any link.
const ADVERTISED_BYTES: u16 = 1_232;

/// The length of a message's header, and the bit in its third byte that marks a response.
const HEADER_BYTES: usize = 12;
const RESPONSE_BIT: u8 = 0x80;

/// The size limit of a response, by transport.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResponseSizeLimit {
    /// The size that the client advertises, within bounds.
    Datagram,
    Frame,
}

/// The response to `question`; `None` if it is not a query.
pub(crate) async fn handle_message(
    zone: &ZoneRegistryCache,
    question: &[u8],
    limit: ResponseSizeLimit,
) -> Option<Vec<u8>> {
    let Ok(question) = Message::from_vec(question) else {
        // Respond with `FORMERR` if the message has a header with an ID.
        let header = question.first_chunk::<HEADER_BYTES>().filter(|header| header[2] & RESPONSE_BIT == 0)?;
        let id = u16::from_be_bytes([header[0], header[1]]);
        return encode_message(&Message::error_msg(id, OpCode::Query, ResponseCode::FormErr));
    };
    // Responding to a response could loop forever.
    if question.metadata.message_type != MessageType::Query {
        return None;
    }
    let mut answer = Message::response(question.metadata.id, question.metadata.op_code);
    answer.metadata.recursion_desired = question.metadata.recursion_desired;
    answer.add_queries(question.queries.iter().cloned());
    let mut bytes_max = DATAGRAM_BYTES_MIN;
    if let Some(edns) = &question.edns {
        bytes_max = edns.max_payload().clamp(DATAGRAM_BYTES_MIN, DATAGRAM_BYTES_MAX);
        answer.set_edns(response_edns(edns));
    }
    if matches!(limit, ResponseSizeLimit::Frame) {
        bytes_max = u16::MAX;
    }
    answer.metadata.response_code = match (question.metadata.op_code, question.queries.as_slice()) {
        _ if question.edns.as_ref().is_some_and(|edns| edns.version() > 0) => ResponseCode::BADVERS,
        (OpCode::Query, [query]) if matches!(query.query_class(), DNSClass::IN | DNSClass::ANY) => {
            resolve_query(zone, query, &mut answer).await
        }
        (OpCode::Query, [_]) => ResponseCode::Refused,
        (OpCode::Query, _) => ResponseCode::FormErr,
        _ => ResponseCode::NotImp,
    };
    encode_truncated(answer, bytes_max.into())
}

fn response_edns(query: &Edns) -> Edns {
    let mut own = Edns::new();
    own.set_max_payload(ADVERTISED_BYTES).set_dnssec_ok(query.flags().dnssec_ok);
    if let Some(EdnsOption::Subnet(subnet)) = query.option(EdnsCode::Subnet) {
        // Scope 0: the answer is the same for all clients (RFC 7871).
        own.options_mut().insert(EdnsOption::Subnet(ClientSubnet::new(
            subnet.addr(),
            subnet.source_prefix(),
            0,
        )));
    }
    own
}

/// Resolves `query` from the registry and adds the records to `answer`.
async fn resolve_query(zone: &ZoneRegistryCache, query: &Query, answer: &mut Message) -> ResponseCode {
    let (name, kind) = (query.name(), query.query_type());
    let parsed_name = ParsedQueryName::parse(name, kind);
    match parsed_name {
        ParsedQueryName::OutOfZone => return ResponseCode::Refused,
        _ if matches!(kind, RecordType::AXFR | RecordType::IXFR) => return ResponseCode::NotImp,
        ParsedQueryName::Service { .. } | ParsedQueryName::Node(_) | ParsedQueryName::Reverse(_)
            if !zone.wait_until_listed().await =>
        {
            return ResponseCode::ServFail;
        }
        _ => {}
    }
    // Query IDs are random, so they serve as the round-robin offset.
    let records = RecordResolver::new(zone, answer.metadata.id.into()).resolve_records(name, kind);
    let code = if records.is_some() { ResponseCode::NoError } else { ResponseCode::NXDomain };
    let ResponseRecords { answers, additionals: beside } = records.unwrap_or_default();
    // A resolver rejects the domain's SOA record in an answer for a reverse name.
    if answers.is_empty() && !matches!(parsed_name, ParsedQueryName::Reverse(_)) {
        answer.add_authority(soa_record());
    }
    answer.metadata.authoritative = true;
    answer.add_answers(answers);
    answer.add_additionals(beside);
    code
}

/// Encodes `answer` in at most `bytes_max` bytes: drops the additional section first, then drops answers and sets the
/// truncation flag.
fn encode_truncated(mut answer: Message, bytes_max: usize) -> Option<Vec<u8>> {
    loop {
        let bytes = encode_message(&answer)?;
        if bytes.len() <= bytes_max {
            return Some(bytes);
        }
        if !answer.additionals.is_empty() {
            answer.additionals.clear();
            continue;
        }
        answer.metadata.truncation = true;
        let fit = answer.answers.len() * bytes_max / bytes.len();
        let fewer = answer.answers.len().checked_sub(1)?;
        answer.answers.truncate(fit.min(fewer));
    }
}

fn encode_message(answer: &Message) -> Option<Vec<u8>> {
    answer.to_vec().inspect_err(|error| tracing::debug!(%error, "an answer cannot be written")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answer::TTL;
    use hickory_proto::rr::rdata::A;
    use hickory_proto::rr::{Name, RData, Record};

    /// A node that has not listed the registry fails a query in time, and does not deny the name.
    #[tokio::test(start_paused = true)]
    async fn an_unknown_registry_is_a_server_failure() {
        let mut query = Message::new(7, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(Name::from_ascii("web.service.consul.").unwrap(), RecordType::A));
        let answer = handle_message(
            &ZoneRegistryCache::default(),
            &query.to_vec().unwrap(),
            ResponseSizeLimit::Datagram,
        )
        .await
        .unwrap();
        assert_eq!(Message::from_vec(&answer).unwrap().metadata.response_code, ResponseCode::ServFail);
    }

    /// A malformed query gets an error and a malformed response gets nothing, so two servers cannot keep each other busy.
    #[tokio::test]
    async fn only_malformed_queries_are_answered() {
        let (zone, mut bytes) = (ZoneRegistryCache::default(), [0, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
        let answer = handle_message(&zone, &bytes, ResponseSizeLimit::Datagram).await.unwrap();
        assert_eq!(Message::from_vec(&answer).unwrap().metadata.response_code, ResponseCode::FormErr);
        bytes[2] = RESPONSE_BIT;
        assert_eq!(handle_message(&zone, &bytes, ResponseSizeLimit::Datagram).await, None);
    }

    /// A response carries as many answers as fit, and the truncation flag.
    #[test]
    fn answers_are_shortened() {
        let name = Name::from_ascii("web.service.consul.").unwrap();
        let mut answer = Message::response(7, OpCode::Query);
        answer.add_query(Query::query(name.clone(), RecordType::A));
        answer.add_answers(
            (0..200).map(|n| Record::from_rdata(name.clone(), TTL, RData::A(A([10, 0, 0, n].into())))),
        );
        answer.add_additional(soa_record());
        let bytes = encode_truncated(answer.clone(), 512).unwrap();
        let short = Message::from_vec(&bytes).unwrap();
        assert!(short.metadata.truncation && short.additionals.is_empty());
        assert!((20..40).contains(&short.answers.len()), "{}", short.answers.len());
        let whole = Message::from_vec(&encode_truncated(answer, u16::MAX.into()).unwrap()).unwrap();
        assert_eq!(
            (whole.answers.len(), whole.additionals.len(), whole.metadata.truncation),
            (200, 1, false)
        );
    }
}
