//! Writes what each target begins with: `fuzz-seeds FOLDER` makes `FOLDER/TARGET/NUMBER` of the samples that the
//! bounded tests use.

#[expect(dead_code, reason = "only its samples are wanted")]
#[path = "../../../flotilla/src/backup/hostile.rs"]
mod entries;
#[expect(dead_code, reason = "only what samples are made of")]
#[path = "../../../flotilla/src/backup/entry.rs"]
mod entry;
#[path = "../../../flotilla/src/kv/import/samples.rs"]
mod files;
#[expect(dead_code, reason = "only its samples are wanted")]
#[path = "../../../kvserver/tests/hostile/http.rs"]
mod http;
#[path = "../../../raftstore/tests/hostile/log.rs"]
mod log;
#[expect(dead_code, reason = "only its samples are wanted")]
#[path = "../../../kvserver/tests/hostile/machine.rs"]
mod machine;
#[expect(dead_code, reason = "only its samples are wanted")]
#[path = "../../../libs/proto/tests/hostile/messages.rs"]
mod messages;
#[expect(dead_code, reason = "only its samples are wanted")]
#[path = "../../../raftstore/tests/hostile/wire.rs"]
mod wire;

// The coverage flags need its runtime.
#[cfg(feature = "libfuzzer")]
use libfuzzer_sys as _;
use std::path::PathBuf;
use test_support::panics;

/// Record batches from Kafka clients, in every codec.
fn client_batches() -> Vec<Vec<u8>> {
    let lines = include_str!("../../../storage/topics/record-batch/src/client_batches.txt").lines();
    let decode = |hex: &str| {
        (0..hex.len()).step_by(2).filter_map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok()).collect()
    };
    lines
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit(' ').next())
        .map(decode)
        .collect()
}

fn main() -> std::io::Result<()> {
    let Some(folder) = std::env::args_os().nth(1).map(PathBuf::from) else {
        return Err(std::io::Error::other("usage: seeds FOLDER"));
    };
    let all = [
        ("wire", wire::samples()),
        ("messages", messages::samples()),
        ("commands", machine::commands()),
        ("pieces", machine::pieces()),
        ("http", http::samples()),
        ("import", files::sample_files()),
        ("backup", entries::sample_entries()),
        ("chunk", vec![[&b"flchunk\x010123456789abcdef\x02\0\0\0\x04\0\0\0"[..], &[0; 268], b"data"].concat()]),
        (
            "s3",
            vec![
                b"4\r\n1234\r\n5;chunk-signature=ab\r\n56789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n".to_vec(),
                b"<?xml version=\"1.0\"?><Delete><Object><Key>a&amp;&#xA;<![CDATA[<]]></Key></Object></Delete>".to_vec(),
            ],
        ),
        ("syslog", ["5 <13>a", "<13>a\0", "<13>Dec 26 19:30:00 a\n", "1 syslog 1 a\n"].map(Vec::from).to_vec()),
        ("tftp", vec![b"\0\x01boot\0octet\0tsize\x000\0".to_vec(), b"\0\x03\0\x01data".to_vec()]),
        ("kafka", (0..3).map(|version| [&[version][..], &[1; 40]].concat()).chain([vec![0; 40]]).collect()),
        ("batch", client_batches()),
        // A byte replaced and sealed again, a value cut short, one that goes on.
        ("disk", vec![vec![0, 0x82, 9, 0, 1], vec![7, 0, 40, 0, 0], vec![5, 0x81, 0, 0, 9]]),
    ];
    for (target, samples) in all {
        let folder = folder.join(target);
        std::fs::create_dir_all(&folder)?;
        for (number, sample) in samples.into_iter().enumerate() {
            std::fs::write(folder.join(format!("sample-{number}")), sample)?;
        }
    }
    Ok(())
}
