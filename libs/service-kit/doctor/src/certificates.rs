//! Checks for certificates that are about to expire.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use service_cli::terminal::format_duration_ms;

/// Seconds before expiry at which to warn, and to report as bad; the same as the alerts in `deploy/`.
const SOON: f64 = 14.0 * 24.0 * 3_600.0;
const VERY_SOON: f64 = 3.0 * 24.0 * 3_600.0;

/// The thresholds are capped at these fractions of the lifetime, since short-lived certificates are renewed automatically.
const SOON_PART: f64 = 0.25;
const VERY_SOON_PART: f64 = 0.1;

const ADVICE: &str = "make new ones, for example with flotilla init CLUSTER --renew or flotilla cert, and replace the old files: they take effect within seconds, without a restart";

/// The finding for `subject`'s first certificate to expire, with `left` seconds of its `lifetime` (infinite if unknown).
pub fn certificate_expiry_finding(subject: &str, left: f64, lifetime: f64) -> DoctorFinding {
    let time = format_duration_ms((left.abs() * 1e3) as u64);
    let saw = match left > 0.0 {
        true => format!("{subject} shows a certificate that is good for {time}"),
        false => format!("{subject} shows a certificate that ended {time} ago"),
    };
    match left {
        _ if left < VERY_SOON.min(lifetime * VERY_SOON_PART) => {
            DoctorFinding::new_bad("certificates", saw, ADVICE, RepairPage::CERTIFICATE_EXPIRY)
        }
        _ if left < SOON.min(lifetime * SOON_PART) => {
            DoctorFinding::new_warning("certificates", saw, ADVICE, RepairPage::CERTIFICATE_EXPIRY)
        }
        _ => DoctorFinding::ok("certificates", saw),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::FindingSeverity;

    /// Severity rises towards expiry, by days and by the fraction of the lifetime left.
    #[test]
    fn severity_rises_towards_expiry() {
        let of =
            |days: f64, lifetime: f64| certificate_expiry_finding("n1", days * 86_400.0, lifetime * 86_400.0);
        let judged = |days: f64| of(days, f64::INFINITY);
        let levels = [90.0, 13.0, 2.0, -2.0].map(|days| judged(days).level);
        assert_eq!(
            levels,
            [FindingSeverity::Ok, FindingSeverity::Warning, FindingSeverity::Bad, FindingSeverity::Bad]
        );
        let levels = [0.9, 0.2, 0.05, -0.1].map(|days| of(days, 1.0).level);
        assert_eq!(
            levels,
            [FindingSeverity::Ok, FindingSeverity::Warning, FindingSeverity::Bad, FindingSeverity::Bad]
        );
        let levels = [15.0, 13.0, 2.0].map(|days| of(days, 90.0).level);
        assert_eq!(levels, [FindingSeverity::Ok, FindingSeverity::Warning, FindingSeverity::Bad]);
        assert_eq!(judged(90.0).saw, "n1 shows a certificate that is good for 90d0h");
        assert_eq!(judged(-2.0).saw, "n1 shows a certificate that ended 2d0h ago");
    }
}
