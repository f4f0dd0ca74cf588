//! Wrong clocks: alone under the key/value workload, and together with pauses under all services.

use crate::{passes, turn};
use faults::{Kind, run_services};
use service_model::Plan;
use std::time::Duration;

/// How long faults are injected; up to three are active at once.
const LENGTH: Duration = Duration::from_secs(20);

/// While wall clocks are set ten seconds or five hours ahead or back and processes run whose clocks are a hundredth fast or
/// slow, five clients see nothing that a correct store could not have shown, and nothing acknowledged is
/// lost.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_clocks_break_nothing() {
    let report = passes(&[Kind::ClockJump, Kind::ClockDrift], LENGTH).await;
    assert_eq!(report.faults().1, 2, "clocks jumped and drifted; for that a C compiler named cc is needed");
}

/// How long the services run. The first length is the shortest that holds a pause of 13 s, which outlasts the leases of nodes. The
/// second is for a machine so busy that the first run finds nothing wrong and checks too little.
const SERVICES_LENGTHS: [Duration; 2] = [Duration::from_secs(26), Duration::from_secs(120)];

/// While wall clocks jump by seconds to years and nodes are paused, nothing expires early, nothing that was renewed in time is
/// removed, each lock has one holder, and each message is delivered as promised.
#[tokio::test(flavor = "multi_thread")]
async fn services_survive_wrong_clocks_and_pauses() {
    let (_turn, folder) = turn().await;
    let seed = tests::printed_seed("services");
    for length in SERVICES_LENGTHS {
        let plan = Plan::generate(seed, 3, length);
        println!("{plan}");
        let own_folder = folder.path().join(format!("{length:?}"));
        let report = run_services(&plan, tests::binary(), &own_folder).await.expect("the harness works");
        println!("{report}");
        if report.passed() {
            return;
        }
        if !report.is_inconclusive() {
            break;
        }
    }
    panic!("logs and data are in {}", folder.keep().display());
}
