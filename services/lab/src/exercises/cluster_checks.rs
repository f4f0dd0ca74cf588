//! Exercises that are solved in the learner's own cluster. The checks only read, with two exceptions: `rpc` repeats
//! the learner's append, and `two-phase-commit` resets two keys under `lab/`.

use super::learner_cluster::{LearnerCluster, problem_detail};
use super::verdict::ExerciseVerdict::{self, Solved, Unsolved};
use futures_util::future::LocalBoxFuture;
use reqwest::StatusCode;
use serde_json::{Value, json};
use service_cli::credentials::load_credentials;
use service_cli::escape::escape_line;
use service_cli::{Failure, GlobalFlagsAndEnv, block_on};
use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

const CHUNK_BYTES: u64 = 4 << 20;

/// Far more than the two lines of a right answer.
const JOB_OUTPUT_BYTES_MAX: u64 = 4_096;

type CheckResult = Result<ExerciseVerdict, Failure>;

pub(super) struct ClusterExercise {
    pub(super) name: &'static str,
    pub(super) task: &'static str,
    /// The placeholder of its one argument; empty if it takes none.
    argument: &'static str,
    judge: for<'a> fn(&'a LearnerCluster, &'a str) -> LocalBoxFuture<'a, CheckResult>,
}

pub(super) const CLUSTER_EXERCISES: &[ClusterExercise] = &[
    ClusterExercise {
        name: "leader",
        task: "Write the key survivor while a node is down.",
        argument: "",
        judge: |cluster, _| Box::pin(check_survivor(cluster)),
    },
    ClusterExercise {
        name: "rpc",
        task: "Append apple to the key basket, so that a retry does no harm.",
        argument: "IDEMPOTENCY-KEY",
        judge: |cluster, key| Box::pin(check_retry(cluster, key)),
    },
    ClusterExercise {
        name: "cap",
        task: "Make one node hold an outdated value of the key weather.",
        argument: "",
        judge: |cluster, _| Box::pin(check_stale_node(cluster)),
    },
    ClusterExercise {
        name: "sharding",
        task: "With two groups, bring the keys salt and pepper into one.",
        argument: "",
        judge: |cluster, _| Box::pin(check_shared_group(cluster)),
    },
    ClusterExercise {
        name: "two-phase-commit",
        task: "Write a transaction that sets lab/seat and lab/ticket to ada, unless either exists.",
        argument: "JSON",
        judge: |cluster, transaction| Box::pin(check_booking(cluster, transaction)),
    },
    ClusterExercise {
        name: "locks",
        task: "Show a valid fencing token of the lock printer.",
        argument: "TOKEN",
        judge: |cluster, token| Box::pin(check_fencing_token(cluster, token)),
    },
    ClusterExercise {
        name: "discovery",
        task: "Have the balancer send requests to two instances of shop.",
        argument: "",
        judge: |cluster, _| Box::pin(check_balancing(cluster)),
    },
    ClusterExercise {
        name: "messaging",
        task: "Let the group shipping read all of the topic orders, while billing stays behind.",
        argument: "",
        judge: |cluster, _| Box::pin(check_offsets(cluster)),
    },
    ClusterExercise {
        name: "mapreduce",
        task: "Count the words of \"to be or not to be\" by length.",
        argument: "OUTPUT-FOLDER",
        judge: |_, folder| Box::pin(async move { Ok(check_word_lengths(Path::new(folder))) }),
    },
    ClusterExercise {
        name: "streams",
        task: "Run a job named shops that totals the sales of each shop.",
        argument: "",
        judge: |cluster, _| Box::pin(check_totals(cluster)),
    },
    ClusterExercise {
        name: "files",
        task: "Store a file course/three that takes exactly three chunks.",
        argument: "",
        judge: |cluster, _| Box::pin(check_chunks(cluster)),
    },
    ClusterExercise {
        name: "logs",
        task: "Let a third host report an error about order 7.",
        argument: "",
        judge: |cluster, _| Box::pin(check_error_line(cluster)),
    },
    ClusterExercise {
        name: "cron",
        task: "Run a schedule flaky that fails at first and succeeds when retried.",
        argument: "",
        judge: |cluster, _| Box::pin(check_retried_run(cluster)),
    },
];

impl ClusterExercise {
    pub(super) fn usage(&self) -> String {
        format!("{} {}", self.name, self.argument).trim_end().to_owned()
    }

    pub(super) fn check(
        &self,
        words: &[String],
        timeout: Duration,
        invocation: &GlobalFlagsAndEnv,
    ) -> CheckResult {
        let answer = match (words, self.argument.is_empty()) {
            ([], true) => "",
            ([answer], false) => answer,
            _ => return Err(Failure::Usage(format!("usage: flotilla lab exercise {}", self.usage()))),
        };
        load_credentials(invocation)?;
        block_on(1, async { (self.judge)(&LearnerCluster::connect(timeout).await?, answer).await })?
    }
}

fn unsolved(hint: impl Into<String>) -> CheckResult {
    Ok(Unsolved(hint.into()))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

async fn check_survivor(cluster: &LearnerCluster) -> CheckResult {
    if cluster.text("survivor").await?.is_none() {
        return unsolved(
            "The key survivor does not exist. `flotilla kv put` needs only two of the three nodes.",
        );
    }
    let is_one_down = cluster.ask_each_node("/healthz").await.contains(&None);
    Ok(ExerciseVerdict::solved_if(
        is_one_down,
        "All nodes answer. Pause one in the console, and write again.",
    ))
}

async fn check_retry(cluster: &LearnerCluster, key: &str) -> CheckResult {
    let again = "Delete basket with `flotilla kv delete`, and append apple with a new Idempotency-Key.";
    match cluster.text("basket").await?.as_deref() {
        None => {
            return unsolved(
                "The key basket does not exist. Append apple to it with curl, as the page does.",
            );
        }
        Some("apple") => {}
        Some(_) => return unsolved(format!("basket holds something other than one apple. {again}")),
    }
    let (status, body) = cluster.post("/v1/kv/basket", ("Idempotency-Key", key), "apple").await?;
    if !status.is_success() {
        return unsolved(format!("The node refused the retry: {}. {again}", problem_detail(&body)));
    }
    let is_once = cluster.text("basket").await?.as_deref() == Some("apple");
    Ok(ExerciseVerdict::solved_if(is_once, format!("The retry added a second apple. {again}")))
}

async fn check_stale_node(cluster: &LearnerCluster) -> CheckResult {
    let Some(current) = cluster.text("weather").await? else {
        return unsolved("The key weather does not exist. Write it while all nodes are connected.");
    };
    let answers = cluster.ask_each_node("/v1/kv/weather?consistency=stale").await;
    let is_stale = answers.iter().flatten().any(|(status, value)| status.is_success() && *value != current);
    let hint = "No node holds an older value. Cut off a node that has the key, then write a new value.";
    Ok(ExerciseVerdict::solved_if(is_stale, hint))
}

async fn check_shared_group(cluster: &LearnerCluster) -> CheckResult {
    let topology = cluster.client.cluster().await?;
    if topology.groups.len() < 2 {
        return unsolved("The cluster has one group. Add another with `flotilla group create`.");
    }
    let [salt, pepper] = ["salt", "pepper"].map(|key| topology.shard_of(key));
    let hint = format!(
        "salt is in shard {salt} and pepper in {pepper}. `flotilla shard map` shows their groups, and \
         `flotilla shard wait` waits for a move."
    );
    Ok(ExerciseVerdict::solved_if(topology.group_of(salt) == topology.group_of(pepper), hint))
}

async fn check_booking(cluster: &LearnerCluster, transaction: &str) -> CheckResult {
    const KEYS: [&str; 2] = ["lab/seat", "lab/ticket"];
    let cases = [
        ("both keys were free", [None, None], [Some("ada"), Some("ada")]),
        ("ben had the seat", [Some("ben"), None], [Some("ben"), None]),
        ("ben had the ticket", [None, Some("ben")], [None, Some("ben")]),
    ];
    for (case, before, expected) in cases {
        let mut reset = cluster.client.transaction();
        for (key, value) in KEYS.into_iter().zip(before) {
            reset = match value {
                Some(value) => reset.put(key, value),
                None => reset.delete(key),
            };
        }
        reset.commit().await?;
        let (status, body) =
            cluster.post("/v1/txn", ("Content-Type", "application/json"), transaction).await?;
        if status != StatusCode::OK {
            return unsolved(format!("The node refused the transaction: {}", problem_detail(&body)));
        }
        let after = [cluster.text(KEYS[0]).await?, cluster.text(KEYS[1]).await?];
        if after.each_ref().map(Option::as_deref) != expected {
            let [seat, ticket] = after.map(|value| escape_line(value.as_deref().unwrap_or("nobody")));
            return unsolved(format!("When {case}, the seat went to {seat} and the ticket to {ticket}."));
        }
    }
    Ok(Solved)
}

async fn check_fencing_token(cluster: &LearnerCluster, token: &str) -> CheckResult {
    let Some(holder) = cluster.client.lock("printer").holder().await? else {
        return unsolved(
            "Nobody holds the lock printer, so no token is valid. Run this check under the lock, inside sh -c '…'.",
        );
    };
    let hint = "That is not the current holder's token. The holder finds it in $FLOTILLA_FENCING_TOKEN.";
    Ok(ExerciseVerdict::solved_if(token.parse() == Ok(holder.token), hint))
}

async fn check_balancing(cluster: &LearnerCluster) -> CheckResult {
    let mut used = BTreeSet::new();
    for (_, body) in cluster.ask_each_node("/v1/balancer/status").await.into_iter().flatten() {
        let status: Value = serde_json::from_str(&body).unwrap_or_default();
        let upstreams = items(&status["pools"]["shop"]);
        let working = upstreams.filter(|it| it["requests"].as_u64() > it["failures"].as_u64());
        used.extend(working.map(|it| it["backend"].to_string()));
    }
    let hint = format!(
        "{} of 2 instances have answered. Another node can play the second, under a name other than a.",
        used.len()
    );
    Ok(ExerciseVerdict::solved_if(used.len() >= 2, hint))
}

async fn check_offsets(cluster: &LearnerCluster) -> CheckResult {
    let topic = cluster.json("/v1/topics/orders").await?;
    let lag = |name| items(&topic["details"]["groups"]).find(|it| it["group"] == name)?["lag"].as_u64();
    match (lag("billing"), lag("shipping")) {
        (None, _) => {
            unsolved("The group billing has not read the topic orders. Run the page's commands first.")
        }
        (_, None) => {
            unsolved("The group shipping has read nothing. A new group starts at the oldest message.")
        }
        (_, Some(unread @ 1..)) => unsolved(format!("Orders that shipping has not read: {unread}.")),
        (Some(0), _) => unsolved("billing has read everything too. Produce another order."),
        _ => Ok(Solved),
    }
}

/// Accepts the two columns in either order, as a reducer of the learner's own may print them.
fn check_word_lengths(folder: &Path) -> ExerciseVerdict {
    let mut output = String::new();
    let part = std::fs::File::open(folder.join("part-00000"));
    let read = part.and_then(|part| part.take(JOB_OUTPUT_BYTES_MAX).read_to_string(&mut output));
    if read.is_err() || !folder.join("_SUCCESS").exists() {
        return Unsolved(
            "That folder does not hold a finished job's text. Name the job's --output.".to_owned(),
        );
    }
    let numbers = Vec::from_iter(output.split_whitespace());
    let hint = "Five words have 2 letters and one has 3, but the output says otherwise. In awk, length($1) is the \
                length of the first word, and NF the number of words.";
    ExerciseVerdict::solved_if(numbers == ["5", "2", "1", "3"] || numbers == ["2", "5", "3", "1"], hint)
}

async fn check_totals(cluster: &LearnerCluster) -> CheckResult {
    let job = cluster.json("/v1/stream/jobs/shops").await?;
    if job.is_null() {
        return unsolved("There is no job shops. Copy sales.toml, change its name, and run it.");
    }
    let expected = [json!({"shop": "north", "total": 12}), json!({"shop": "south", "total": 30})];
    let is_solved = expected.iter().all(|row| items(&job["results"]).any(|result| result == row));
    let hint =
        "The totals should be 12 for north and 30 for south. The setting `key` names the field to group by.";
    Ok(ExerciseVerdict::solved_if(is_solved, hint))
}

async fn check_chunks(cluster: &LearnerCluster) -> CheckResult {
    let listing = cluster.json("/v1/files/course?prefix=three").await?;
    let file = items(&listing["files"]).find(|file| file["path"] == "course/three");
    let Some(bytes) = file.and_then(|file| file["size"].as_u64()) else {
        return unsolved("There is no file course/three. `flotilla file put` stores one.");
    };
    let chunks = bytes.div_ceil(CHUNK_BYTES);
    let hint = format!("A chunk holds {CHUNK_BYTES} bytes, so the file's {bytes} bytes need {chunks}.");
    Ok(ExerciseVerdict::solved_if(chunks == 3, hint))
}

async fn check_error_line(cluster: &LearnerCluster) -> CheckResult {
    let found = cluster.json("/v1/logs?q=order+7&severity=error").await?;
    let is_solved = items(&found["lines"]).any(|line| line["host"] != "web-1" && line["host"] != "depot");
    let hint = "No other host has an error with the words order and 7. A line may be JSON with \"level\" and \"msg\".";
    Ok(ExerciseVerdict::solved_if(is_solved, hint))
}

async fn check_retried_run(cluster: &LearnerCluster) -> CheckResult {
    let runs = cluster.json("/v1/schedule/flaky/runs").await?;
    let is_solved = items(&runs).any(|run| run["outcome"] == "done" && run["attempts"].as_u64() > Some(1));
    let hint = "No run of flaky has succeeded in a retry. Allow --retries; the program finds its attempt's number in \
                $FLOTILLA_ATTEMPT. `flotilla schedule history flaky` shows the runs.";
    Ok(ExerciseVerdict::solved_if(is_solved, hint))
}
