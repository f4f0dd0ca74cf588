//! Rates what the nodes report about each kind of stored data, and chooses its repair page.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use service_host::KindFinding;

/// The page follows from the kind, so the findings of older nodes and of other people's services have one too.
pub(crate) fn data_finding(KindFinding { kind, finding, .. }: KindFinding) -> DoctorFinding {
    let page = match kind.as_str() {
        "chunks" => RepairPage::DAMAGED_DATA,
        "certificates" => RepairPage::VISITOR_CERTIFICATE,
        "settings" => RepairPage::RETENTION,
        _ => RepairPage::SERVICE_DATA,
    };
    match finding.is_loss || finding.is_outage {
        true => DoctorFinding::new_bad("data", finding.problem, finding.advice, page),
        false => DoctorFinding::new_warning("data", finding.problem, finding.advice, page),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A kind that the doctor does not know leads to a page too, and JSON has that page as a path.
    #[test]
    fn every_kind_has_a_page() {
        for (kind, page) in
            [("chunks", "docs/repair/damaged-data.md"), ("rooms", "docs/repair/service-data.md")]
        {
            let reported = json!({"kind": kind, "is_loss": true, "problem": "lost", "advice": "restore"});
            let finding = data_finding(serde_json::from_value(reported).unwrap());
            let expected = json!({"level": "bad", "check": "data", "saw": "lost", "advice": "restore", "repair_page": page});
            assert_eq!(serde_json::to_value(finding).unwrap(), expected);
        }
    }
}
