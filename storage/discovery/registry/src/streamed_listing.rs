//! Lists instances a page at a time, for a response that does not fit into memory.
//!
//! As in a whole listing, each page is a linearizable read of its own: an instance that exists throughout appears exactly once.

use crate::check_id::CheckSubject;
use crate::keys::{CHECKS, MACHINES, PREFIX, REPORTS, parse_instance_key, section_prefix};
use crate::snapshot::{DecodedRegistryValue, InstanceWithHealth, RegistrySnapshot, RegistrySnapshotBuilder};
use bytes::Bytes;
use client::{Client, Error, Range, Record, meter_kept_bytes};
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, try_unfold};
use service_host::{MemoryAccount, client_rejection, count_scans};
use std::collections::BTreeSet;

const PAGE_INSTANCES_MAX: u32 = 256;

/// Encodes some instances as a compact JSON array.
pub type InstanceEncoder = Box<dyn Fn(RegistrySnapshot) -> Result<String, Error> + Send + Sync>;

/// Names the groups of an instance, given a snapshot with its machines.
pub type InstanceGrouping<'a> = &'a (dyn Fn(&InstanceWithHealth, &RegistrySnapshot) -> Vec<String> + Sync);

struct ListingState {
    client: Client,
    account: MemoryAccount,
    encode: InstanceEncoder,
    /// `None` after the last page.
    rest: Option<Range>,
    has_rows: bool,
}

/// One JSON array for the instances of `service`, or of all services. Each frame holds its memory in `account`.
pub fn stream_instances(
    client: Client,
    service: Option<&str>,
    account: MemoryAccount,
    encode: InstanceEncoder,
) -> BoxStream<'static, Result<Bytes, Error>> {
    let prefix = if service.is_some() { section_prefix(PREFIX, service) } else { PREFIX.to_owned() };
    let rest = Some(Range { page_records: PAGE_INSTANCES_MAX, ..Range::prefix(prefix) });
    try_unfold(ListingState { client, account, encode, rest, has_rows: false }, next_frame).boxed()
}

/// All machines, and the first instance of each group. Only these count in the caller's scan; each page waits for `account`.
///
/// # Errors
/// That of a scan.
pub async fn read_representatives(
    client: &Client,
    account: &MemoryAccount,
    groups_of: InstanceGrouping<'_>,
) -> Result<RegistrySnapshot, Error> {
    let mut builder = RegistrySnapshotBuilder::default();
    for section in [MACHINES, CHECKS, REPORTS] {
        let mut pages = client.scan(Range::prefix(section_prefix(section, None)));
        while let Some(page) = pages.next_page().await? {
            add_records(&page.records, &mut builder).await?;
        }
    }
    let (mut kept, mut groups) = (builder.build_snapshot(), BTreeSet::new());
    let mut range = Range { page_records: PAGE_INSTANCES_MAX, ..Range::prefix(PREFIX) };
    loop {
        let (page, _memory) = count_scans(account, read_page(client, range.clone())).await;
        let (page, after) = page?;
        for instance in page.programs {
            let known_groups = groups.len();
            groups.extend(groups_of(&instance, &kept));
            if groups.len() > known_groups {
                let bytes =
                    serde_json::to_vec(&(&instance, &instance.more)).expect("an instance is JSON").len();
                meter_kept_bytes(bytes).await?;
                kept.programs.push(instance);
            }
        }
        if after.is_none() {
            return Ok(kept);
        }
        range.after = after;
    }
}

async fn next_frame(mut state: ListingState) -> Result<Option<(Bytes, ListingState)>, Error> {
    let Some(range) = state.rest.take() else { return Ok(None) };
    let (page, mut memory) = count_scans(&state.account, read_page(&state.client, range.clone())).await;
    let (instances, after) = page?;
    state.rest = after.is_some().then_some(Range { after, ..range });
    let frame = splice_array(&(state.encode)(instances)?, &mut state.has_rows, state.rest.is_none());
    memory.shrink_to(frame.len());
    memory.grow(frame.len() - memory.units()).await.map_err(client_rejection)?;
    Ok(Some((Bytes::from_owner(memory.attach_to(frame.into_bytes())), state)))
}

/// What the array `page` adds to the whole array.
pub fn splice_array(page: &str, has_rows: &mut bool, is_last: bool) -> String {
    let rows = &page[1..page.len() - 1];
    let start = match (*has_rows, rows.is_empty()) {
        (true, false) => ",",
        (false, is_empty) if is_last || !is_empty => "[",
        _ => "",
    };
    *has_rows |= !rows.is_empty();
    [start, rows, if is_last { "]" } else { "" }].concat()
}

/// The first instances of `range` with their checks and machines, and the cursor.
async fn read_page(client: &Client, range: Range) -> Result<(RegistrySnapshot, Option<Bytes>), Error> {
    let Some(page) = client.scan(range.clone()).next_page().await? else { return Ok(Default::default()) };
    let (mut builder, mut prefixes) = (RegistrySnapshotBuilder::default(), BTreeSet::new());
    add_records(&page.records, &mut builder).await?;
    for record in &page.records {
        if let Some((service, instance)) = parse_instance_key(&record.key) {
            prefixes.extend(CheckSubject::Program(&service, &instance).check_prefixes().map(Bytes::from));
        }
    }
    let mut machines = BTreeSet::new();
    for name in builder.machines_in_use().union(&builder.catalog_nodes()) {
        machines.extend(CheckSubject::Machine(name).check_prefixes().map(Bytes::from));
        machines.insert(Bytes::from(CheckSubject::Machine(name).subject_key()));
    }
    for section in [MACHINES, CHECKS, REPORTS] {
        add_selected(client, section, &prefixes, &mut builder).await?;
        add_selected(client, section, &machines, &mut builder).await?;
    }
    if let Some(last) = page.records.last() {
        drop_removed_instances(client, range, Some(&last.key), &mut builder).await?;
    }
    Ok((builder.build_snapshot(), page.cursor))
}

/// Reads the instances in `range` again, at least up to the key `last`. It must follow the reads of their checks: an instance that
/// was removed meanwhile has lost those, and would seem to pass.
pub(crate) async fn drop_removed_instances(
    client: &Client,
    range: Range,
    last: Option<&Bytes>,
    builder: &mut RegistrySnapshotBuilder,
) -> Result<(), Error> {
    let (mut pages, mut names) = (client.scan(range), BTreeSet::new());
    while let Some(page) = pages.next_page().await? {
        names.extend(page.records.iter().filter_map(|record| parse_instance_key(&record.key)));
        if page.records.last().zip(last).is_some_and(|(end, last)| end.key >= *last) {
            break;
        }
    }
    builder.retain_instances(&names);
    Ok(())
}

/// Adds the keys of `section` that begin with one of `prefixes`, in one scan from the first of them to the last.
async fn add_selected(
    client: &Client,
    section: &str,
    prefixes: &BTreeSet<Bytes>,
    builder: &mut RegistrySnapshotBuilder,
) -> Result<(), Error> {
    let wanted = Vec::from_iter(prefixes.iter().filter(|prefix| prefix.starts_with(section.as_bytes())));
    let (Some(&first), Some(&last)) = (wanted.first(), wanted.last()) else { return Ok(()) };
    let mut pages = client.scan(Range { start: first.clone(), ..Range::prefix(section) });
    while let Some(mut page) = pages.next_page().await? {
        let is_over = page.records.last().is_some_and(|end| end.key > *last && !end.key.starts_with(last));
        page.records.retain(|record| {
            let before = &wanted[..wanted.partition_point(|prefix| **prefix <= record.key)];
            before.last().is_some_and(|prefix| record.key.starts_with(prefix))
        });
        add_records(&page.records, builder).await?;
        if is_over {
            break;
        }
    }
    Ok(())
}

async fn add_records(records: &[Record], builder: &mut RegistrySnapshotBuilder) -> Result<(), Error> {
    let bytes =
        records.iter().map(|record| size_of::<Record>() + record.key.len() + record.value.len()).sum();
    meter_kept_bytes(bytes).await?;
    for record in records {
        if let Some(item) = DecodedRegistryValue::decode_record(record) {
            builder.add_record(&record.key, &item, record.revision);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pages form one array, whichever of them are empty.
    #[test]
    fn pages_form_one_array() {
        for (pages, whole) in
            [(["[]", "[]", "[]"], "[]"), (["[]", "[1]", "[]"], "[1]"), (["[1,2]", "[]", "[3]"], "[1,2,3]")]
        {
            let mut has_rows = false;
            assert_eq!([0, 1, 2].map(|at| splice_array(pages[at], &mut has_rows, at == 2)).concat(), whole);
        }
    }
}
