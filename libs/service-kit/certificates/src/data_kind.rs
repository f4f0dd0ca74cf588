//! What `doctor`, restore and the other procedures need to know about certificates.

use crate::api::{CertificateState, CertificateStatus, format_time};
use crate::loader::CertificateMirror;
use crate::record::CertificateRecord;
use crate::store::RECORDS;
use access::CERTIFICATES_SPACE;
use futures_util::future::BoxFuture;
use proto::{Error, IntoError};
use service_host::{Automation, CentralKey, DataFinding, DataKind, DataSpace, Host};
use service_recipes::from_json;

pub(crate) const RENEWAL: Automation = Automation::new("certificate-renewal", CERTIFICATES_SPACE, RECORDS)
    .described_by(|name, value| {
        Some(format!("{name} from {}", from_json::<CertificateRecord>(value)?.renewal?.authority.directory))
    });

/// The certificates for visitors, as a kind of stored data.
pub struct CertificateData;

impl DataKind for CertificateData {
    fn name(&self) -> &'static str {
        "certificates"
    }

    fn spaces(&self) -> Vec<DataSpace> {
        vec![
            DataSpace::new(CERTIFICATES_SPACE)
                .required("it holds the certificates for visitors: use `flotilla cert delete`"),
        ]
    }

    fn automations(&self) -> Vec<Automation> {
        vec![RENEWAL]
    }

    fn central_keys(&self) -> Vec<CentralKey> {
        vec![CentralKey::new(CERTIFICATES_SPACE, "{certificates}", "the certificates for visitors")]
    }

    fn describe_lost_value(&self, space: &str, key: &[u8]) -> Option<String> {
        (space == CERTIFICATES_SPACE)
            .then(|| key.strip_prefix(RECORDS.as_bytes()).unwrap_or(key).escape_ascii().to_string())
    }

    fn findings<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Result<Vec<DataFinding>, Error>> {
        Box::pin(async move {
            let statuses =
                host.shared::<CertificateMirror>().statuses(host).await.map_err(IntoError::into_error)?;
            Ok(statuses.iter().flat_map(certificate_findings).collect())
        })
    }
}

fn certificate_findings(status: &CertificateStatus) -> Vec<DataFinding> {
    let (name, expires) = (&status.name, format_time(status.expires_ms));
    let replace = match status.directory {
        Some(_) => format!("run `flotilla cert renew {name}`"),
        None => format!("replace it with `flotilla cert add FILE... --name '{name}'`"),
    };
    let failure = status.last_error.as_ref().map(|error| {
        DataFinding::warning(
            format!("the order of the certificate {name} failed: {error}"),
            format!(
                "the cluster tries again at {}; to try at once, {replace}",
                format_time(status.next_attempt_ms)
            ),
        )
    });
    let state = match status.state {
        CertificateState::Pending | CertificateState::Valid => None,
        CertificateState::Expiring => {
            Some(DataFinding::warning(format!("the certificate {name} expires at {expires}"), replace))
        }
        CertificateState::Expired => {
            Some(DataFinding::outage(format!("the certificate {name} expired at {expires}"), replace))
        }
        CertificateState::Locked => Some(DataFinding::warning(
            format!(
                "the certificate {name} is not served, because it was restored without its cluster's signing key"
            ),
            format!(
                "run `flotilla restore BACKUP --space flotilla-signing --recovery-key FILE`, or else {replace}"
            ),
        )),
    };
    state.into_iter().chain(failure).collect()
}
