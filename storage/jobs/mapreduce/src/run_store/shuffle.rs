//! The shuffle, which transfers runs between machines: `GET /JOB/ATTEMPT/RUN/PARTITION` with the job's secret returns the
//! partition's bytes, and their checksum in a header.

use crate::engine::error::Error;
use crate::engine::merge::RunPartitionLocation;
use crate::engine::run::{PartitionExtent, read_index};
use crate::record::MapOutputLocation;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::io::{self, SeekFrom};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The header that carries a partition's checksum, as a number.
const CRC_HEADER: &str = "flotilla-crc";

/// How much is read from the disk at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// The maximum number of concurrent connections; others wait.
const CONNECTIONS_MAX: usize = 64;

/// The timeout for a request's headers, and for connecting to and reading from a server.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type Body = StreamBody<Pin<Box<dyn Stream<Item = io::Result<Frame<Bytes>>> + Send>>>;

/// Serves runs over HTTP until it is dropped.
pub(crate) struct ShuffleServer {
    address: String,
    serving: JoinHandle<()>,
}

impl ShuffleServer {
    /// Serves the runs in `root` at an address that other machines can reach.
    pub(crate) async fn start(listen: &str, root: PathBuf) -> io::Result<Self> {
        let listener = TcpListener::bind(listen).await?;
        let address = listener.local_addr()?.to_string();
        Ok(Self { address, serving: common::task::spawn(serve_runs(listener, root.into())) })
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Whether the server still runs: it stops with the runtime that started it.
    pub(crate) fn is_running(&self) -> bool {
        !self.serving.is_finished()
    }
}

impl Drop for ShuffleServer {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn serve_runs(listener: TcpListener, root: Arc<Path>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { return };
        let (stream, _) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a shuffle connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let root = root.clone();
        common::task::spawn(async move {
            let answer = service_fn(|request: Request<Incoming>| {
                let root = root.clone();
                async move {
                    let answered = serve_partition(&root, &request).await;
                    Ok::<_, io::Error>(answered.unwrap_or_else(|status| {
                        let mut response = Response::new(stream_body(stream::empty()));
                        *response.status_mut() = status;
                        response
                    }))
                }
            });
            let mut server = http1::Builder::new();
            server.timer(TokioTimer::new()).header_read_timeout(IO_TIMEOUT);
            if let Err(error) = server.serve_connection(TokioIo::new(stream), answer).await {
                tracing::debug!(%error, "a shuffle connection closed early");
            }
            drop(place);
        });
    }
}

fn stream_body(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Body {
    StreamBody::new(Box::pin(chunks.map(|chunk| chunk.map(Frame::data))))
}

async fn serve_partition(root: &Path, request: &Request<Incoming>) -> Result<Response<Body>, StatusCode> {
    let names: Vec<&str> = request.uri().path().trim_start_matches('/').split('/').collect();
    let [job, runs, run, partition] = names[..] else { return Err(StatusCode::NOT_FOUND) };
    // Accept only names that this service generates, to prevent path traversal.
    let is_own = |name: &&str| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_plain)
    };
    let partition: usize = partition.parse().map_err(|_| StatusCode::NOT_FOUND)?;
    if ![job, runs, run].iter().all(is_own) {
        return Err(StatusCode::NOT_FOUND);
    }
    let secret = tokio::fs::read_to_string(root.join(job).join("secret")).await;
    let secret = secret.map_err(|_| StatusCode::NOT_FOUND)?;
    let authorization =
        request.headers().get(AUTHORIZATION).map_or(&b""[..], |authorization| authorization.as_bytes());
    if !constant_time_eq(authorization, format!("Bearer {secret}").as_bytes()) {
        return Err(StatusCode::FORBIDDEN);
    }
    let path = root.join(job).join(runs).join(run);
    let (file, PartitionExtent { begin, end, crc }) =
        open_partition(path, partition).await.map_err(|error| {
            tracing::debug!(%error, "cannot serve a run");
            StatusCode::NOT_FOUND
        })?;
    let mut file = File::from_std(file);
    file.seek(SeekFrom::Start(begin)).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    let chunks = stream::try_unfold((file, end - begin), async |(mut file, left)| {
        if left == 0 {
            return Ok(None);
        }
        let mut chunk = vec![0; CHUNK_BYTES.min(usize::try_from(left).unwrap_or(CHUNK_BYTES))];
        file.read_exact(&mut chunk).await?;
        let left = left - chunk.len() as u64;
        Ok(Some((Bytes::from(chunk), (file, left))))
    });
    let response = Response::builder().header(CONTENT_LENGTH, end - begin).header(CRC_HEADER, crc);
    response.body(stream_body(chunks)).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

/// Compares in constant time.
fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    let differs = left.iter().zip(right).fold(0, |differs, (left, right)| differs | (left ^ right));
    left.len() == right.len() && differs == 0
}

async fn open_partition(path: PathBuf, partition: usize) -> io::Result<(std::fs::File, PartitionExtent)> {
    let find = move || {
        let mut file = std::fs::File::open(path)?;
        let extent = read_index(&mut file)?.get(partition).copied();
        extent.map(|extent| (file, extent)).ok_or_else(|| io::ErrorKind::NotFound.into())
    };
    common::task::spawn_blocking(find).await?
}

/// Locates a reducer's partition of a map task's runs on the local disk, or downloads it into `folder`. Returns `None` if
/// the runs are lost.
pub(crate) async fn fetch_partition(
    runs: &MapOutputLocation,
    partition: u32,
    secret: &str,
    folder: &Path,
) -> Result<Option<Vec<RunPartitionLocation>>, Error> {
    let mut pieces = Vec::new();
    for run in 0..runs.count {
        let path = runs.folder.join(format!("run-{run}"));
        // The folder's name is random, so no other machine has the same path.
        let piece = match open_partition(path.clone(), partition as usize).await {
            Ok((_, extent)) => RunPartitionLocation { path, extent },
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "a run is damaged: {}", path.display());
                return Ok(None);
            }
            Err(_) if is_remote_loopback(runs) => {
                let why = "a worker serves its map output only on the loopback address of its host";
                return Err(Error::Permanent(format!("{why}: {}", runs.host)));
            }
            Err(_) => match download_partition(runs, run, partition, secret, folder).await {
                Ok(piece) => piece,
                Err(DownloadError::Gone(why)) => {
                    tracing::info!(why, "runs are gone from {}", runs.address);
                    return Ok(None);
                }
                Err(DownloadError::Disk(error)) => return Err(error),
            },
        };
        pieces.push(piece);
    }
    Ok(Some(pieces))
}

/// This machine's host name.
pub(crate) fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname")
        .map_or_else(|_| String::new(), |name| name.trim().to_owned())
}

/// Whether the runs are on another machine that listens only on loopback: they are not lost, but can never be fetched.
fn is_remote_loopback(runs: &MapOutputLocation) -> bool {
    let address = runs.address.parse::<SocketAddr>();
    address.is_ok_and(|address| address.ip().is_loopback()) && runs.host != host_name()
}

/// Why a download failed.
enum DownloadError {
    /// The other machine lacks the run or is unreachable.
    Gone(String),
    /// The write to the local disk failed.
    Disk(Error),
}

async fn download_partition(
    runs: &MapOutputLocation,
    run: u32,
    partition: u32,
    secret: &str,
    folder: &Path,
) -> Result<RunPartitionLocation, DownloadError> {
    let gone = |error: reqwest::Error| DownloadError::Gone(error.to_string());
    let job = runs.folder.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    let url = format!("http://{}/{job}/{}/run-{run}/{partition}", runs.address, runs.name);
    let client = service_host::external_http_client().connect_timeout(IO_TIMEOUT).read_timeout(IO_TIMEOUT);
    let request = client.build().map_err(gone)?.get(url).bearer_auth(secret);
    let answer = request.send().await.and_then(reqwest::Response::error_for_status).map_err(gone)?;
    let crc = answer.headers().get(CRC_HEADER).and_then(|crc| crc.to_str().ok()?.parse().ok());
    let crc =
        crc.ok_or_else(|| DownloadError::Gone("the response is not from a shuffle server".to_owned()))?;
    let path = folder.join(format!("borrowed-{}-{run}", runs.name));
    let disk = |error| DownloadError::Disk(Error::with_path(&path)(error));
    let mut file = File::create(&path).await.map_err(disk)?;
    let (mut end, mut chunks) = (0, answer.bytes_stream());
    while let Some(chunk) = timeout(IO_TIMEOUT, chunks.next())
        .await
        .map_err(|_| DownloadError::Gone("read timed out".to_owned()))?
    {
        let chunk = chunk.map_err(gone)?;
        file.write_all(&chunk).await.map_err(disk)?;
        end += chunk.len() as u64;
    }
    file.flush().await.map_err(disk)?;
    Ok(RunPartitionLocation { path, extent: PartitionExtent { begin: 0, end, crc } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::cancel::CancelToken;
    use crate::engine::merge::RunMerger;
    use crate::engine::run::RunWriter;
    use crate::record::Counters;

    /// A client with the secret fetches remote runs unchanged; missing or unreachable runs are reported as lost.
    #[tokio::test]
    async fn runs_are_fetched_from_other_machines() {
        let folder = tempfile::tempdir().unwrap();
        let runs = folder.path().join("there/job-7-ab/00001-1-cd");
        std::fs::create_dir_all(&runs).unwrap();
        std::fs::write(runs.with_file_name("secret"), "s3").unwrap();
        let mut run = RunWriter::create(&runs.join("run-0")).unwrap();
        run.end_partition();
        run.add_counted_line(b"the", 7).unwrap();
        run.add_counted_line(&vec![b'x'; 3 * CHUNK_BYTES], 1).unwrap();
        run.end_partition();
        run.finish().unwrap();
        let lender = ShuffleServer::start("127.0.0.1:0", folder.path().join("there")).await.unwrap();
        let elsewhere = MapOutputLocation {
            name: "00001-1-cd".to_owned(),
            folder: "/not/here/job-7-ab/00001-1-cd".into(),
            host: host_name(),
            address: lender.address().to_owned(),
            count: 1,
            counters: Counters::new(),
        };
        let here = MapOutputLocation { folder: runs, ..elsewhere.clone() };
        for runs in [&here, &elsewhere] {
            let pieces =
                fetch_partition(runs, 1, "s3", folder.path()).await.unwrap().expect("they are there");
            let mut merge = RunMerger::new(pieces, 0, folder.path(), &CancelToken::default()).unwrap();
            assert_eq!(merge.next().unwrap(), Some((&b"the"[..], 7)));
            assert_eq!(merge.next().unwrap().map(|(line, _)| line.len()), Some(3 * CHUNK_BYTES));
            assert_eq!(merge.next().unwrap(), None);
        }
        let gone = async |runs: &MapOutputLocation, partition, secret: &str| {
            fetch_partition(runs, partition, secret, folder.path()).await.unwrap().is_none()
        };
        assert!(gone(&elsewhere, 1, "guessed").await);
        assert!(gone(&elsewhere, 2, "s3").await);
        assert!(gone(&MapOutputLocation { count: 2, ..elsewhere.clone() }, 1, "s3").await);
        assert!(
            gone(&MapOutputLocation { folder: "/not/../secret/x".into(), ..elsewhere.clone() }, 1, "s3")
                .await
        );
        let closed = MapOutputLocation { host: "another".to_owned(), ..elsewhere.clone() };
        assert!(
            matches!(fetch_partition(&closed, 1, "s3", folder.path()).await, Err(Error::Permanent(why)) if why.ends_with("another"))
        );
        drop(lender);
        assert!(gone(&elsewhere, 1, "s3").await);
    }
}
