//! `flotilla topic produce`. It sends the lines that have arrived as one batch, and waits for each batch before the next, so
//! that a partition's records keep the order of the input.

use clap::Args;
use client::Client;
use client::log::{Record, Topic};
use serde_json::json;
use service_cli::Failure;
use service_cli::output::{OutputFormat, write_line};
use std::io::{BufRead, BufReader, Read, stdin};

/// The most input that one batch holds, unless a single line is longer.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// More than a record's framing, and its batch's header, add to a line.
const LINE_OVERHEAD_BYTES: usize = 100;

#[derive(Debug, Args)]
pub(super) struct ProduceArgs {
    /// The topic's name
    topic: String,
    /// The record's value [default: each line of the standard input]
    value: Option<String>,
    /// The key of every record, which selects its partition
    #[arg(long)]
    key: Option<String>,
    /// Split each value at the first occurrence of this text, and use what precedes it as the key
    #[arg(long, value_name = "TEXT", conflicts_with = "key", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// The partition, whatever the key
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
}

impl ProduceArgs {
    fn to_record(&self, line: &[u8]) -> Result<Record, Failure> {
        let mut record = match (&self.key, &self.key_separator) {
            (Some(key), _) => Record::new(line).with_key(key),
            (None, None) => Record::new(line),
            (None, Some(separator)) => {
                let at = line.windows(separator.len()).position(|part| part == separator.as_bytes());
                let at = at.ok_or_else(|| {
                    Failure::from_error(format!("a line lacks the key separator {separator}"))
                })?;
                Record::new(&line[at + separator.len()..]).with_key(&line[..at])
            }
        };
        record.partition = self.partition;
        Ok(record)
    }
}

pub(super) async fn produce(client: &Client, args: ProduceArgs, output: OutputFormat) -> Result<(), Failure> {
    let topic = client.describe_topic(&args.topic).await?;
    let mut sender = BatchSender { client, topic: &topic, output, records: Vec::new(), bytes: 0, sent: 0 };
    if let Some(value) = &args.value {
        sender.records.push(args.to_record(value.as_bytes())?);
        return sender.flush().await;
    }
    let result = produce_lines(&mut sender, &args).await;
    if result.is_err() && sender.sent > 0 {
        service_cli::terminal::print_note(&format!("the first {} lines were appended", sender.sent));
    }
    result
}

async fn produce_lines(sender: &mut BatchSender<'_>, args: &ProduceArgs) -> Result<(), Failure> {
    let (mut input, line_bytes_max) =
        (BufReader::with_capacity(BATCH_BYTES_MAX, stdin()), sender.topic.message_bytes_max);
    loop {
        // The next read may wait.
        if !input.buffer().contains(&b'\n') {
            sender.flush().await?;
        }
        let mut line = Vec::new();
        let read = input.by_ref().take(line_bytes_max as u64 + 1).read_until(b'\n', &mut line);
        if read.map_err(|error| Failure::Failed(format!("cannot read the standard input: {error}")))? == 0 {
            return Ok(());
        }
        if line.len() > line_bytes_max {
            return Err(Failure::Failed(format!(
                "a line is longer than the topic's max.message.bytes: {line_bytes_max}"
            )));
        }
        let bytes = line.len() + args.key.as_ref().map_or(0, String::len) + LINE_OVERHEAD_BYTES;
        if sender.bytes + bytes > BATCH_BYTES_MAX.min(line_bytes_max) {
            sender.flush().await?;
        }
        sender.records.push(args.to_record(line.strip_suffix(b"\n").unwrap_or(&line))?);
        sender.bytes += bytes;
    }
}

struct BatchSender<'a> {
    client: &'a Client,
    topic: &'a Topic,
    output: OutputFormat,
    /// The next batch, and its size.
    records: Vec<Record>,
    bytes: usize,
    /// How many records were acknowledged.
    sent: usize,
}

impl BatchSender<'_> {
    async fn flush(&mut self) -> Result<(), Failure> {
        let locations = self.client.produce(self.topic, std::mem::take(&mut self.records)).await?;
        (self.bytes, self.sent) = (0, self.sent + locations.len());
        for location in locations.iter().filter(|_| self.output == OutputFormat::Json) {
            write_line(&json!({"partition": location.partition, "offset": location.offset}).to_string())?;
        }
        Ok(())
    }
}
