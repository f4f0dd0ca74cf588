//! Why a request to a node failed, as people read it, and what helps where that shows. Owns the words alone: what becomes
//! of the request is for its command to say.

use crate::credentials;
use crate::remedy::Remedy;
use client::Misfit;
use reqwest::StatusCode;
use serde::Serialize;
use std::error::Error as _;
use std::fmt;

/// Why a node has not answered as it was asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Cause {
    /// The reason, for people.
    pub why: String,
    /// What helps, if a retry does not.
    #[serde(skip)]
    pub remedy: Option<Remedy>,
}

impl Cause {
    /// Why a request that `http` sent to the node at `address` has failed, in few words.
    pub async fn of(http: &reqwest::Client, address: &str, error: reqwest::Error) -> Self {
        let misfit = Self::misfit(http, address, &error).await;
        misfit.unwrap_or_else(|| innermost(error).into())
    }

    /// The same where the two do not encrypt alike, or not to each other's liking.
    pub async fn misfit(http: &reqwest::Client, address: &str, error: &reqwest::Error) -> Option<Self> {
        credentials::own().misfit(http, address, error).await.map(Self::from)
    }

    /// The cause, if the response is that of a TLS port to plain HTTP.
    pub fn https_required(status: StatusCode, body: &[u8]) -> Option<Self> {
        Misfit::of_response(status.as_u16(), body).map(Self::from)
    }

    /// With what helps, where that is known.
    pub fn advised(&self) -> String {
        match self.remedy {
            Some(remedy) => format!("{}; {}", self.why, remedy.advice()),
            None => self.why.clone(),
        }
    }
}

impl From<Misfit> for Cause {
    fn from(misfit: Misfit) -> Self {
        Self { why: misfit.to_string(), remedy: Remedy::of_setting(misfit.setting()) }
    }
}

impl From<String> for Cause {
    fn from(why: String) -> Self {
        Self { why, remedy: None }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

/// The causes from the outermost in, without the URL, which the caller names anyway.
pub fn chain(error: reqwest::Error) -> String {
    let connects = error.is_connect();
    let timed_out = error.is_timeout();
    let causes = causes(error.without_url());
    match causes.last() {
        // What lies between says in other words that there was no connection.
        Some(innermost) if connects => format!("cannot connect: {innermost}"),
        _ if timed_out => "no answer in time".into(),
        _ => causes.join(": "),
    }
}

/// The cause at the end of the chain: "connection refused" rather than "error sending request".
fn innermost(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return "no answer in time".into();
    }
    causes(error).pop().unwrap_or_default()
}

fn causes(error: reqwest::Error) -> Vec<String> {
    let mut causes = vec![error.to_string()];
    let mut source = error.source();
    while let Some(cause) = source {
        causes.push(cause.to_string());
        source = cause.source();
    }
    causes
}
