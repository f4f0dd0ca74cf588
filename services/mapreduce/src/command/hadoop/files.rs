//! `hadoop fs …` on folders.

use jiff::Timestamp;
use service_cli::Failure;
use service_cli::output::{EscapingStdoutWriter, write_bytes};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

/// The folder that stands for `hdfs:///`.
pub(super) struct HdfsRoot(pub(super) PathBuf);

impl HdfsRoot {
    /// Resolves a Hadoop path: `hdfs://` paths are below the root, all others are local.
    pub(super) fn resolve_path(&self, name: &str) -> Result<PathBuf, Failure> {
        if let Some(path) = name.strip_prefix("file://") {
            return Ok(path.into());
        }
        let Some(rest) = name.strip_prefix("hdfs://") else { return Ok(name.into()) };
        // The part before the first slash is a host.
        let path = Path::new(rest.split_once('/').map_or("", |(_, path)| path));
        if path.components().any(|part| part == Component::ParentDir) {
            return Err(Failure::Usage(format!("path leads out of its folder: {name}")));
        }
        Ok(self.0.join(path.strip_prefix("/").unwrap_or(path)))
    }
}

pub(super) fn run_fs_command(root: &HdfsRoot, words: &[&str]) -> Result<(), Failure> {
    let Some((what, words)) = words.split_first() else { return Err(unknown_command_error("")) };
    let (options, names): (Vec<&str>, Vec<&str>) = words.iter().partition(|word| word.starts_with('-'));
    if let Some(option) = options.iter().find(|option| !supported_options(what).contains(option)) {
        return Err(Failure::Usage(format!("this Hadoop option is not supported: fs {what} {option}")));
    }
    let has = |option: &str| options.contains(&option);
    match (*what, names.as_slice()) {
        ("-mkdir", names) => for_each_path(root, names, "mkdir", |path| {
            if has("-p") { fs::create_dir_all(path) } else { fs::create_dir(path) }
        }),
        ("-touchz", names) => for_each_path(root, names, "touchz", |path| File::create(path).map(drop)),
        ("-put" | "-copyFromLocal", [names @ .., to]) if !names.is_empty() => {
            let to = root.resolve_path(to)?;
            for_each_path(root, names, "put", |from| copy(from, &to))
        }
        ("-get" | "-copyToLocal", [names @ .., to]) if !names.is_empty() => {
            for_each_path(root, names, "get", |from| copy(from, Path::new(to)))
        }
        ("-cat" | "-text", names) => for_each_path(root, names, "cat", |path| {
            let mut stdout = EscapingStdoutWriter::default();
            io::copy(&mut File::open(path)?, &mut stdout)?;
            stdout.flush()
        }),
        ("-rm" | "-rmr", names) => for_each_path(root, names, "rm", |path| {
            let is_recursive = has("-r") || has("-R") || *what == "-rmr";
            let removed =
                if is_recursive && path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            removed.or_else(|error| {
                if has("-f") && error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }
            })
        }),
        ("-ls" | "-lsr", names) => {
            let is_deep = has("-R") || *what == "-lsr";
            names.iter().try_for_each(|name| {
                let path = root.resolve_path(name)?;
                print_listing(&path, name.trim_end_matches('/'), is_deep, true)
                    .map_err(|error| hadoop_error("ls", name, &error))
            })
        }
        ("-du", names) => names.iter().try_for_each(|name| {
            let bytes =
                disk_usage(&root.resolve_path(name)?).map_err(|error| hadoop_error("du", name, &error))?;
            Ok(write_bytes(format!("{bytes}  {bytes}  {name}\n").as_bytes())?)
        }),
        _ => Err(unknown_command_error(what)),
    }
}

/// Copies always overwrite, there is no trash, and `-du` prints one sum for each path.
fn supported_options(command: &str) -> &'static [&'static str] {
    match command {
        "-mkdir" => &["-p"],
        "-put" | "-copyFromLocal" | "-get" | "-copyToLocal" => &["-f"],
        "-rm" | "-rmr" => &["-r", "-R", "-f", "-skipTrash"],
        "-ls" => &["-R"],
        "-du" => &["-s"],
        _ => &[],
    }
}

fn unknown_command_error(what: &str) -> Failure {
    let known = "-mkdir, -touchz, -put, -get, -cat, -rm, -ls and -du";
    Failure::Usage(format!("the supported Hadoop fs commands are {known}, not: {what}"))
}

/// Formats an error in Hadoop's wording, which callers match on.
fn hadoop_error(what: &str, name: &str, error: &io::Error) -> Failure {
    let why = match error.kind() {
        ErrorKind::NotFound => "No such file or directory".to_owned(),
        ErrorKind::AlreadyExists => "File exists".to_owned(),
        _ => error.to_string(),
    };
    Failure::Failed(format!("{what}: `{name}': {why}"))
}

fn for_each_path(
    root: &HdfsRoot,
    names: &[&str],
    what: &str,
    act: impl Fn(&Path) -> io::Result<()>,
) -> Result<(), Failure> {
    names
        .iter()
        .try_for_each(|name| act(&root.resolve_path(name)?).map_err(|error| hadoop_error(what, name, &error)))
}

/// Copies `from` into `to` if that is a folder, and otherwise to the path `to`.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let to = match from.file_name() {
        Some(name) if to.is_dir() => to.join(name),
        _ => to.to_owned(),
    };
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(&to)?;
    fs::read_dir(from)?.try_for_each(|entry| copy(&entry?.path(), &to))
}

fn disk_usage(path: &Path) -> io::Result<u64> {
    if !path.is_dir() {
        return Ok(fs::metadata(path)?.len());
    }
    fs::read_dir(path)?.map(|entry| disk_usage(&entry?.path())).sum()
}

fn print_listing(path: &Path, name: &str, is_deep: bool, is_first: bool) -> io::Result<()> {
    let about = fs::metadata(path)?;
    if !is_first || !about.is_dir() {
        write_bytes(format_ls_line(&about, name).as_bytes())?;
    }
    if about.is_dir() && (is_first || is_deep) {
        let mut names: Vec<_> =
            fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()?;
        names.sort_unstable();
        for own in names {
            print_listing(&path.join(&own), &format!("{name}/{}", own.to_string_lossy()), is_deep, false)?;
        }
    }
    Ok(())
}

fn format_ls_line(about: &Metadata, name: &str) -> String {
    let (kind, mode) = (if about.is_dir() { 'd' } else { '-' }, about.permissions().mode());
    let letters = ['r', 'w', 'x', 'r', 'w', 'x', 'r', 'w', 'x'].iter().enumerate();
    let mode: String =
        letters.map(|(at, letter)| if mode >> (8 - at) & 1 == 1 { *letter } else { '-' }).collect();
    let changed = about.modified().ok().and_then(|changed| Timestamp::try_from(changed).ok());
    let time = changed.unwrap_or_default().strftime("%Y-%m-%d %H:%M");
    format!("{kind}{mode}   1 flotilla flotilla {:>10} {time} {name}\n", about.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    /// A file is listed in Hadoop's format, with its time in UTC.
    #[test]
    fn files_are_listed() {
        let folder = tempfile::tempdir().unwrap();
        let file = File::create(folder.path().join("a")).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o640)).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(951_827_696)).unwrap();
        let wanted = "-rw-r-----   1 flotilla flotilla          0 2000-02-29 12:34 a\n";
        assert_eq!(format_ls_line(&file.metadata().unwrap(), "a"), wanted);
    }

    /// An unsupported option is rejected by its name, and `-rm` removes a folder only with `-r`.
    #[test]
    fn options_are_checked() {
        let folder = tempfile::tempdir().unwrap();
        let fs = |command: &str| {
            run_fs_command(&HdfsRoot(folder.path().into()), &command.split(' ').collect::<Vec<_>>())
        };
        fs("-mkdir -p hdfs:///a/b").unwrap();
        assert!(fs("-ls -t hdfs:///a").unwrap_err().to_string().ends_with("fs -ls -t"));
        fs("-rm hdfs:///a").unwrap_err();
        fs("-rm -R -f -skipTrash hdfs:///a").unwrap();
        assert!(!folder.path().join("a").exists());
    }

    /// An HDFS path resolves below the root, whatever its host, and cannot escape it.
    #[test]
    fn paths_stay_below() {
        let root = HdfsRoot("/r".into());
        let path = |name: &str| root.resolve_path(name).map(|path| path.display().to_string());
        assert_eq!(path("hdfs:///user/a").unwrap(), "/r/user/a");
        assert_eq!(path("hdfs://host:8020//user/a").unwrap(), "/r/user/a");
        assert_eq!(path("file:///a").unwrap(), "/a");
        assert_eq!(path("a/b").unwrap(), "a/b");
        path("hdfs:///../a").unwrap_err();
    }
}
