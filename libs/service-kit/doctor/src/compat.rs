//! Released names that have been replaced.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;

#[doc(hidden)]
impl DoctorFinding {
    #[deprecated = "use `new_warning`, which takes the repair page"]
    pub fn warning(check: &'static str, saw: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new_warning(check, saw, advice, RepairPage::INDEX)
    }

    #[deprecated = "use `new_bad`, which takes the repair page"]
    pub fn bad(check: &'static str, saw: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new_bad(check, saw, advice, RepairPage::INDEX)
    }
}
