//! Access control lists. Tokens decide who may do what, so every bucket and object has the same private list.
//!
//! Clients such as s3cmd read a list and write it back. That succeeds; a list that would grant anything else is refused.

use crate::buckets::read_bucket;
use crate::error::S3Error;
use crate::owner::{OWNER, write_owner};
use crate::request::S3Request;
use crate::xml::{Element, XmlWriter};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use service_host::Right;

const GRANTEE_START_TAG: &str =
    "<Grantee xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type=\"CanonicalUser\">";

pub(crate) async fn get_acl(request: &S3Request) -> Result<Response, S3Error> {
    check_target(request, Right::Read).await?;
    let mut xml = XmlWriter::new("AccessControlPolicy");
    xml.element("Owner", write_owner).element("AccessControlList", |xml| {
        xml.element("Grant", |xml| {
            write_owner(xml.markup(GRANTEE_START_TAG)).markup("</Grantee>").text("Permission", "FULL_CONTROL")
        })
    });
    Ok(xml.into_response())
}

/// A canned list in `x-amz-acl` has been checked with the other headers.
pub(crate) async fn put_acl(request: &S3Request, body: Body) -> Result<Response, S3Error> {
    check_target(request, Right::Write).await?;
    let document = request.read_document(body).await?;
    let is_canned = document.is_empty() && request.header("x-amz-acl")?.is_some();
    if !is_canned && !is_private(&Element::parse(&document, "AccessControlPolicy")?)? {
        return Err(S3Error::not_implemented("ACLs other than private; use tokens or presigned URLs"));
    }
    Ok(().into_response())
}

fn is_private(policy: &Element) -> Result<bool, S3Error> {
    let is_owner = |party: &Element| party.children("ID").map(Element::text).eq([OWNER]);
    let [grant] = policy.required("AccessControlList")?.all_children() else { return Ok(false) };
    Ok(policy.optional("Owner")?.is_none_or(is_owner)
        && is_owner(grant.required("Grantee")?)
        && grant.required("Permission")?.text() == "FULL_CONTROL")
}

/// Checks that the bucket or object exists, and that the caller has the right.
async fn check_target(request: &S3Request, needs: Right) -> Result<(), S3Error> {
    if request.target.key.is_empty() {
        request.authorized_bucket(needs, "")?;
        read_bucket(request).await?;
    } else {
        request.objects.get(&request.authorized_path(needs)?).await?;
    }
    Ok(())
}
