//! Lists of any size: each page waits for memory of its own, and is read only when its predecessor has been taken.
//!
//! Pages are separate reads, so a list is no snapshot. A page that fails after the response has begun breaks the connection.

use crate::rejection::client_rejection;
use crate::scan_memory::{count_scans, count_scans_times};
use access::{MemoryAccount, Reservation};
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use client::{Client, Error, PAGE_BYTES, Range, Record, meter_kept_bytes};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http_routes::ReservedBody;
use service_recipes::missing_space_as_empty;

/// Fewer bytes belong to their connection, and wait uncounted for the next page.
const FRAME_BYTES_MIN: usize = 16 << 10;

/// The pages of a list. Polling reads one, and reports it to the task's scan meter.
pub type PageStream<T> = BoxStream<'static, Result<T, Error>>;

/// A JSON array or object, from pages of encoded elements or members.
pub struct JsonListing {
    /// `None` after the last page.
    pages: Option<PageStream<Vec<String>>>,
    unsent: String,
    end: &'static str,
    has_rows: bool,
    /// What `pages` keeps between pages.
    _memory: Option<Reservation>,
}

impl JsonListing {
    /// An array of the rows.
    pub fn array(pages: PageStream<Vec<String>>) -> Self {
        Self::between("[", pages, "]")
    }

    /// The rows, separated by commas, after `start` and before `end`.
    pub fn between(start: &str, pages: PageStream<Vec<String>>, end: &'static str) -> Self {
        Self { pages: Some(pages), unsent: start.to_owned(), end, has_rows: false, _memory: None }
    }

    /// Holds `memory` as long as the pages.
    #[must_use]
    pub fn holding(self, memory: Reservation) -> Self {
        Self { _memory: Some(memory), ..self }
    }

    /// The parts of the JSON text. Each holds its memory in `account`.
    pub fn into_frames(self, account: &MemoryAccount) -> PageStream<Bytes> {
        stream::try_unfold((self, account.clone()), |(mut listing, account)| async move {
            let frame = listing.next_frame(&account).await?;
            Ok::<_, Error>(frame.map(|frame| (frame, (listing, account))))
        })
        .boxed()
    }

    /// Reads the first frame, so that an early failure gets a status and a short list a length.
    ///
    /// # Errors
    /// That of a page in the first frame.
    pub async fn into_body(mut self, account: &MemoryAccount) -> Result<Body, Error> {
        let first = self.next_frame(account).await?.unwrap_or_default();
        Ok(match self.pages.is_some() {
            true => Body::from_stream(stream::iter([Ok(first)]).chain(self.into_frames(account))),
            false => first.into(),
        })
    }

    /// A response with that body.
    ///
    /// # Errors
    /// As [`into_body`](Self::into_body).
    pub async fn respond(self, account: &MemoryAccount) -> Result<Response, Error> {
        let body = self.into_body(account).await?;
        Ok(([(CONTENT_TYPE, "application/json")], axum::Extension(ReservedBody), body).into_response())
    }

    async fn next_frame(&mut self, account: &MemoryAccount) -> Result<Option<Bytes>, Error> {
        while let Some(pages) = &mut self.pages {
            let (page, mut memory) = count_scans(account, read_with_room(pages)).await;
            let Some(rows) = page? else {
                self.pages = None;
                return Ok(Some(Bytes::from(std::mem::take(&mut self.unsent) + self.end)));
            };
            for row in rows {
                self.unsent.extend(std::mem::replace(&mut self.has_rows, true).then_some(','));
                self.unsent.push_str(&row);
            }
            if self.unsent.len() >= FRAME_BYTES_MIN {
                let frame = std::mem::take(&mut self.unsent).into_bytes().into_boxed_slice();
                memory.shrink_to(frame.len());
                memory.grow(frame.len() - memory.units()).await.map_err(client_rejection)?;
                return Ok(Some(Bytes::from_owner(memory.attach_to(frame))));
            }
        }
        Ok(None)
    }
}

/// The records of `range`. A missing space has none.
pub fn scan_pages(client: &Client, range: Range) -> PageStream<Vec<Record>> {
    stream::try_unfold(client.scan(range), |mut scan| async move {
        let page = missing_space_as_empty(scan.next_page().await)?;
        Ok::<_, Error>(page.map(|page| (page.records, scan)))
    })
    .boxed()
}

/// Passes each page to `keep`, which returns how many bytes it has kept of it. Returns the reservation for those.
///
/// # Errors
/// That of a page or of `keep`, or if the kept bytes can never fit.
pub async fn summarize_pages<T, E: From<Error>>(
    account: &MemoryAccount,
    mut pages: PageStream<T>,
    keep: &mut (dyn FnMut(T) -> Result<usize, E> + Send),
) -> Result<Reservation, E> {
    let reading = async {
        loop {
            let (page, memory) = count_scans(account, read_with_room(&mut pages)).await;
            let Some(page) = page? else { return Ok::<_, E>(()) };
            let bytes = keep(page)?;
            drop(memory);
            meter_kept_bytes(bytes).await?;
        }
    };
    let (result, memory) = count_scans_times(1, account, reading).await;
    result.map(|()| memory)
}

/// Room for what is made of the page comes first, so that an ordinary page never waits uncounted.
async fn read_with_room<T>(pages: &mut PageStream<T>) -> Result<Option<T>, Error> {
    meter_kept_bytes(PAGE_BYTES as usize / 2).await?;
    pages.next().await.transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::{MemoryClass, RequestMemory};
    use axum::body::{HttpBody, to_bytes};
    use futures_util::TryStreamExt;

    /// Pages form one array, whichever of them are empty, and a short one has a length.
    #[tokio::test]
    async fn pages_form_one_array() {
        let account = RequestMemory::default().account("test", MemoryClass::Read);
        for (lengths, whole) in [([0, 0, 0], "[]"), ([0, 1, 0], "[7]"), ([2, 0, 1], "[7,7,7]")] {
            let pages = stream::iter(lengths.map(|length| Ok(vec!["7".to_owned(); length])));
            let body = JsonListing::array(pages.boxed()).into_body(&account).await.unwrap();
            assert_eq!(body.size_hint().exact(), Some(whole.len() as u64));
            assert_eq!(to_bytes(body, 100).await.unwrap(), whole);
        }
        let failing = JsonListing::array(stream::iter([Ok(Vec::new()), Err(Error::NotFound)]).boxed());
        assert!(failing.into_body(&account).await.is_err());
    }

    /// A list that exceeds the budget holds only its current frame, and its summary only what it keeps.
    #[tokio::test]
    async fn only_one_page_is_held() {
        let memory = RequestMemory::with_capacity(4 << 20);
        let account = memory.account("test", MemoryClass::Read);
        let read = |_: u8| async { meter_kept_bytes(100_000).await.map(|()| vec!["7".repeat(100_000)]) };
        let pages = || stream::iter(0..100_u8).then(read).boxed();
        let mut frames = JsonListing::array(pages()).into_frames(&account);
        for _ in 0..100 {
            let frame = frames.try_next().await.unwrap().unwrap();
            assert_eq!((frame.len(), memory.held_bytes()), (100_001, 100_001));
        }
        assert_eq!(frames.try_next().await.unwrap().unwrap(), "]");
        let kept = summarize_pages(&account, pages(), &mut |_| Ok::<_, Error>(10)).await.unwrap();
        assert_eq!((kept.units(), memory.held_bytes()), (1_000, 1_000));
    }
}
