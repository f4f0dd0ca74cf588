//! People at all nodes compete for the same few names in the chat. One who gets a name speaks for a while and leaves.

use crate::cluster::Port;
use crate::context::Context;
use crate::model::Span;
use crate::model::locks::{self, Hold};
use crate::protocol::{Connection, unexpected};
use crate::report::Report;
use futures_util::future::join_all;
use std::io;
use tokio::time::timeout_at;

/// Each name, with the most messages that a person sends under it. Short visits make many changes of holder; a long one lasts until
/// the previous holder's node resumes.
const NAMES: [(&str, u32); 2] = [("ann", 2), ("bob", 14)];

pub(super) async fn run(context: &Context) -> Report {
    let people = NAMES.iter().flat_map(|name| (0..context.node_count).map(move |node| (*name, node)));
    let people: Vec<_> = people.map(|(name, node)| contend(context, name, node)).collect();
    let (holds, refusals): (Vec<_>, Vec<usize>) = join_all(people).await.into_iter().unzip();
    // A paused node keeps its names for 10 s, so a short run may see none change hands.
    let verdict = locks::check(&holds.concat(), (context.duration.as_secs() / 60) as usize);
    Report::of("chat names", verdict.with_count("refused claims", refusals.iter().sum(), 1))
}

/// Returns the holds of one node's people, and how often the chat refused them the name.
async fn contend(context: &Context, (name, messages_max): (&str, u32), node: usize) -> (Vec<Hold>, usize) {
    let (mut holds, mut visits, mut refusals) = (Vec::new(), 0, 0);
    while context.is_running() {
        context.sleep_ms(500..=3_000).await;
        visits += 1;
        let (person, mut accepted) = (format!("n{}-visit-{visits}", node + 1), Vec::new());
        let messages = context.random(messages_max.div_ceil(2).max(2)..=messages_max);
        // Requests have no timeout of their own: a person at a paused node stays connected, and continues after the pause.
        let visit = visit(context, node, (name, &person), messages, &mut accepted);
        if let Ok(ended) = timeout_at(context.origin + context.duration, visit).await {
            refusals += usize::from(context.ok(node, ended) == Some(false));
        }
        holds.extend(Hold::of_messages(name, &person, &accepted));
    }
    (holds, refusals)
}

/// Claims the name, and records each message that the room accepts under it; false if another person has the name.
async fn visit(
    context: &Context,
    node: usize,
    (name, person): (&str, &str),
    messages: u32,
    accepted: &mut Vec<Span>,
) -> io::Result<bool> {
    let mut connection = context.connect(node, Port::Chat).await?;
    connection.read_line().await?;
    connection.write_line(name).await?;
    match connection.read_line().await? {
        line if line.starts_with("! bad_request") => return Ok(false),
        line if line.starts_with('!') => return Err(unexpected(line)),
        _ => {}
    }
    // One room for each name: writers at several nodes slow each other down in a shared one.
    connection.write_line(&format!("/join room-{name}")).await?;
    for number in 0..messages {
        if number > 0 {
            // The chat allows two messages a second.
            context.sleep_ms(550..=800).await;
        }
        let (text, sent) = (format!("{person}-{number}"), context.now());
        connection.write_line(&text).await?;
        await_echo(&mut connection, &format!("<{name}> {text}")).await?;
        accepted.push(Span { sent, received: context.now() });
    }
    Ok(true)
}

async fn await_echo(connection: &mut Connection, echo: &str) -> io::Result<()> {
    loop {
        match connection.read_line().await? {
            line if line.ends_with(echo) => return Ok(()),
            line if line.starts_with('!') => return Err(unexpected(line)),
            _ => {}
        }
    }
}
