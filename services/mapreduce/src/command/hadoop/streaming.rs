//! `hadoop jar STREAMING …`: converts Hadoop Streaming options to a job.

use super::files::HdfsRoot;
use super::settings::{
    HadoopSettings, INPUT_FORMAT, JOB_NAME, OUTPUT_FORMAT, PARTITIONER, REDUCES, class_name,
};
use client::Client;
use service_cli::Failure;
use service_mapreduce_engine::{Job, Map, Reduce};
use service_work_engine::WorkClient;
use service_work_ui::{JobUploadFiles, current_folder};
use std::collections::BTreeMap;
use std::path::Path;

/// Options that stand for a setting. They override `-D`, wherever that is.
const SETTING_OPTIONS: [(&str, &str); 5] = [
    ("-numReduceTasks", REDUCES),
    ("-partitioner", PARTITIONER),
    ("-inputformat", INPUT_FORMAT),
    ("-outputformat", OUTPUT_FORMAT),
    ("-io", "stream.map.input"),
];

const SUPPORTED: &str = "-input -output -mapper -combiner -reducer -file -files -cacheFile -D -jobconf -cmdenv -numReduceTasks \
    -partitioner -inputformat -outputformat -io -verbose";

/// The parsed options of a Hadoop Streaming command.
#[derive(Debug, Default, PartialEq)]
pub(super) struct StreamingOptions {
    mapper: Option<String>,
    combiner: Option<String>,
    reducer: Option<String>,
    input: Vec<String>,
    pub(super) output: String,
    /// Paths, each with the file's name in the programs' working directory.
    files: Vec<String>,
    pub(super) settings: HadoopSettings,
    variables: BTreeMap<String, String>,
}

fn parse_name_value<'a>(option: &str, text: &'a str) -> Result<(&'a str, &'a str), String> {
    text.split_once('=').ok_or_else(|| format!("{option} takes NAME=VALUE: {text}"))
}

/// The command of `-mapper`, `-combiner` or `-reducer`; `None` for Hadoop's identity classes.
fn parse_command(option: &str, value: &str) -> Result<Option<String>, String> {
    if matches!(class_name(value), "IdentityMapper" | "IdentityReducer") {
        return Ok(None);
    }
    if value.starts_with("org.apache.") || value.eq_ignore_ascii_case("aggregate") {
        return Err(format!("Java classes are not supported, only commands: {option} {value}"));
    }
    Ok(Some(value.to_owned()))
}

/// Splits a list of input paths at its commas, unless it names a file or is a pattern with alternatives.
fn split_paths(list: &str) -> Vec<String> {
    if list.contains('{') || Path::new(list).exists() {
        return vec![list.to_owned()];
    }
    list.split(',').filter(|path| !path.is_empty()).map(str::to_owned).collect()
}

impl StreamingOptions {
    pub(super) fn parse(words: &[&str]) -> Result<Self, String> {
        let (mut job, mut overrides) = (Self::default(), Vec::new());
        let mut words = words.iter().copied().peekable();
        while let Some(word) = words.next() {
            let (option, joined) = match word.strip_prefix("-D").filter(|setting| !setting.is_empty()) {
                Some(setting) => ("-D", Some(setting)),
                None => (word.strip_prefix('-').filter(|rest| rest.starts_with('-')).unwrap_or(word), None),
            };
            if !SUPPORTED.split(' ').any(|supported| supported == option) {
                return Err(format!("this Hadoop option is not supported: {word}; supported: {SUPPORTED}"));
            }
            if option == "-verbose" {
                continue;
            }
            let value = joined.or_else(|| words.next()).ok_or_else(|| format!("{option} lacks its value"))?;
            match SETTING_OPTIONS.iter().find(|(name, _)| *name == option) {
                Some((_, setting)) => overrides.push((option, *setting, value)),
                None => job.apply_option(option, value)?,
            }
            if matches!(option, "-input" | "-file" | "-cacheFile") {
                while let Some(value) = words.next_if(|word| !word.starts_with('-')) {
                    job.apply_option(option, value)?;
                }
            }
        }
        for (option, setting, value) in overrides {
            job.settings.set(setting, value).map_err(|why| format!("{option}: {why}"))?;
        }
        job.settings.validate()?;
        if job.input.is_empty() || job.output.is_empty() {
            return Err("-input and -output are required".to_owned());
        }
        Ok(job)
    }

    fn apply_option(&mut self, option: &str, value: &str) -> Result<(), String> {
        let was_set = match option {
            "-mapper" => std::mem::replace(&mut self.mapper, parse_command(option, value)?).is_some(),
            "-combiner" => std::mem::replace(&mut self.combiner, parse_command(option, value)?).is_some(),
            "-reducer" => std::mem::replace(&mut self.reducer, parse_command(option, value)?).is_some(),
            "-output" => !std::mem::replace(&mut self.output, value.to_owned()).is_empty(),
            _ => return self.append_option(option, value),
        };
        if was_set { Err(format!("{option} is given twice")) } else { Ok(()) }
    }

    /// Applies a repeatable option.
    fn append_option(&mut self, option: &str, value: &str) -> Result<(), String> {
        match option {
            "-input" => self.input.extend(split_paths(value)),
            "-files" => self.files.extend(value.split(',').map(str::to_owned)),
            "-file" | "-cacheFile" => self.files.push(value.to_owned()),
            "-cmdenv" => {
                let (name, value) = parse_name_value(option, value)?;
                self.variables.insert(name.to_owned(), value.to_owned());
            }
            _ => {
                let (name, value) = parse_name_value(option, value)?;
                self.settings.set(name, value)?;
            }
        }
        Ok(())
    }

    /// Builds the job and uploads its files.
    pub(super) async fn build_job(&self, root: &HdfsRoot, client: &Client) -> Result<Job, Failure> {
        let folder = current_folder()?;
        let text = |name: &str| Ok::<_, Failure>(root.resolve_path(name)?.to_string_lossy().into_owned());
        let mut files = JobUploadFiles::scripts_only(&folder);
        for file in &self.files {
            let default_name = file.trim_end_matches('/').rsplit('/').next().unwrap_or(file);
            let (path, name) = file.rsplit_once('#').unwrap_or((file, default_name));
            files.add_file(&format!("{}#{name}", text(path)?))?;
        }
        let mut resolve =
            |command: &Option<String>| command.as_deref().map(|it| files.add_command_files(it)).transpose();
        let reducers =
            self.settings.get_number(REDUCES).map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let (reduce, combine) = if reducers == Some(0) || self.reducer.as_deref() == Some("NONE") {
            (None, None)
        } else {
            (Some(resolve(&self.reducer)?.map_or(Reduce::Lines, Reduce::Program)), resolve(&self.combiner)?)
        };
        let map = resolve(&self.mapper)?.map_or(Map::Lines, Map::Program);
        let mut variables = self.settings.to_env_variables();
        variables.extend(self.variables.clone());
        let input = self.input.iter().map(|name| text(name)).collect::<Result<_, _>>()?;
        let job = Job::new(map, reduce, input, root.resolve_path(&self.output)?).normalize_schemes();
        let job = Job {
            name: self.settings.get(JOB_NAME).unwrap_or_default().to_owned(),
            combine,
            // Hadoop's default is one reducer, which a job that sorts relies on.
            reducers: reducers.or(self.settings.has_comparator().then_some(1)).filter(|count| *count > 0),
            split_bytes: self.settings.split_bytes(job.split_bytes),
            files: files.upload_all(&WorkClient::new(client)).await?,
            variables,
            folder,
            ..job
        };
        Ok(if self.settings.has_key_fields() { job.with_key_fields() } else { job })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The options that mrjob passes are accepted; an unknown option that would change the result is rejected by name.
    #[test]
    fn options_are_understood() {
        let words = "-files hdfs:///f/a.py#a.py,hdfs:///f/b#b -D mapreduce.job.reduces=0 -input hdfs:///in -output hdfs:///out -mapper";
        let mut words: Vec<&str> = words.split(' ').collect();
        words.push("/bin/sh -ex setup.sh python3 a.py");
        let job = StreamingOptions::parse(&words).unwrap();
        assert_eq!(
            (job.settings.get_number(REDUCES), job.files.len(), &*job.output),
            (Some(0), 2, "hdfs:///out")
        );
        assert_eq!(job.mapper.as_deref(), Some("/bin/sh -ex setup.sh python3 a.py"));
        for bad in [
            "-inputformat X",
            "-outputformat org.apache.hadoop.mapred.SequenceFileOutputFormat",
            "-partitioner X",
            "-io typedbytes",
            "-archives a.zip",
            "-lazyOutput",
            "-reducer aggregate",
            "-mapper cat",
            "-D x",
            "-mapper",
            "-D mapreduce.partition.keypartitioner.options=-k2,2",
        ] {
            let words: Vec<&str> = words.iter().copied().chain(bad.split(' ')).collect();
            let why = StreamingOptions::parse(&words).expect_err(bad);
            assert!(bad.split([' ', '=']).any(|word| why.contains(word)), "{why}");
        }
    }

    /// Joined `-D`, lists of inputs and files, and `-numReduceTasks` before `-D` are read as Hadoop reads them.
    #[test]
    fn spellings_of_tutorials_work() {
        let words = "-numReduceTasks 2 -Dmapred.reduce.tasks=5 -input a,b c -file m.py r.py -output o \
            -reducer org.apache.hadoop.mapred.lib.IdentityReducer";
        let job = StreamingOptions::parse(&words.split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!((job.settings.get_number(REDUCES), job.reducer), (Some(2), None));
        assert_eq!((job.input.join(" "), job.files.join(" ")), ("a b c".to_owned(), "m.py r.py".to_owned()));
    }
}
