//! The `-D` settings of a streaming job. Each of Hadoop's own is applied, noted as having no effect, or rejected by name. All others
//! belong to the job's programs.

use common::btree::CollectBTree;
use std::collections::BTreeMap;

pub(super) const REDUCES: &str = "mapreduce.job.reduces";
pub(super) const JOB_NAME: &str = "mapreduce.job.name";
pub(super) const PARTITIONER: &str = "mapred.partitioner.class";
pub(super) const INPUT_FORMAT: &str = "mapred.input.format.class";
pub(super) const OUTPUT_FORMAT: &str = "mapred.output.format.class";
const COMPARATOR: &str = "mapreduce.job.output.key.comparator.class";
const COMPARATOR_OPTIONS: &str = "mapreduce.partition.keycomparator.options";
const PARTITIONER_OPTIONS: &str = "mapreduce.partition.keypartitioner.options";
const PARTITION_FIELDS: &str = "num.key.fields.for.partition";
const FIELD_SEPARATOR: &str = "mapreduce.map.output.key.field.separator";
const OUTPUT_SEPARATOR: &str = "mapreduce.output.textoutputformat.separator";
const SPLIT_MIN: &str = "mapreduce.input.fileinputformat.split.minsize";
const SPLIT_MAX: &str = "mapreduce.input.fileinputformat.split.maxsize";
const COMPRESS: &str = "mapreduce.output.fileoutputformat.compress";

/// Other names of settings, mostly Hadoop 1's, with the name that is used here.
const ALIASES: [(&str, &str); 13] = [
    ("mapred.reduce.tasks", REDUCES),
    ("mapred.job.name", JOB_NAME),
    ("mapreduce.job.partitioner.class", PARTITIONER),
    ("mapred.output.key.comparator.class", COMPARATOR),
    ("mapred.text.key.comparator.options", COMPARATOR_OPTIONS),
    ("mapred.text.key.partitioner.options", PARTITIONER_OPTIONS),
    ("map.output.key.field.separator", FIELD_SEPARATOR),
    ("mapred.textoutputformat.separator", OUTPUT_SEPARATOR),
    ("mapreduce.textoutputformat.separator", OUTPUT_SEPARATOR),
    ("mapred.min.split.size", SPLIT_MIN),
    ("mapred.max.split.size", SPLIT_MAX),
    ("mapred.output.compress", COMPRESS),
    ("mapred.input.dir.recursive", "mapreduce.input.fileinputformat.input.dir.recursive"),
];

/// The settings that workers apply to keys, with their defaults.
const KEY_SETTINGS: [(&str, &str); 9] = [
    ("stream.map.output.field.separator", "\t"),
    ("stream.num.map.output.key.fields", "1"),
    ("stream.reduce.input.field.separator", "\t"),
    ("stream.reduce.output.field.separator", "\t"),
    ("stream.num.reduce.output.key.fields", "1"),
    (FIELD_SEPARATOR, "\t"),
    (OUTPUT_SEPARATOR, "\t"),
    (COMPARATOR_OPTIONS, ""),
    (PARTITIONER_OPTIONS, ""),
];

/// Settings of which only some values are supported. Classes are listed without their package.
const CHOICES: [(&str, &[&str]); 11] = [
    (COMPARATOR, &["KeyFieldBasedComparator", ""]),
    (PARTITIONER, &["KeyFieldBasedPartitioner", "HashPartitioner", ""]),
    (INPUT_FORMAT, &["TextInputFormat", "KeyValueTextInputFormat"]),
    (OUTPUT_FORMAT, &["TextOutputFormat"]),
    (COMPRESS, &["false"]),
    ("mapreduce.input.fileinputformat.input.dir.recursive", &["true"]),
    ("stream.non.zero.exit.is.failure", &["true"]),
    ("stream.map.input", &["text"]),
    ("stream.map.output", &["text"]),
    ("stream.reduce.input", &["text"]),
    ("stream.reduce.output", &["text"]),
];

/// Space-separated prefixes of Hadoop's own setting names.
const NAMESPACES: &str = "mapreduce. mapred. stream. yarn. hadoop. dfs. fs. io. ipc. map.output. reduce.output. num.key. \
    key.value. textinputformat. total.order. aggregate. aggregator. xmlinput. avro. parquet. tmpfiles tmpjars tmparchives";

/// Parts of the names of Hadoop's settings that cannot change a result: resources, scheduling, retries, logs and temporary data.
const TUNING: &str = "yarn. memory java.opts ulimit vcores queue priority speculative maxattempts max.attempts timeout slowstart jvm ubertask \
    io.sort. io.file.buffer shuffle. parallel.copies buffer.percent merge. map.output.compress compress.map.output \
    fileoutputformat.compress. output.compression. job.maps map.tasks running.map.limit running.reduce.limit job.tags job.acl \
    user.name framework.name job.tracker jobtracker. jobhistory. log.level userlog counters.max counters.limit fileoutputcommitter.algorithm \
    dfs.replication dfs.block tmp.dir tmpdir temp.dir local.dir create.symlink jobconf.truncate.limit";

/// The parsed `-D` settings.
#[derive(Debug, Default, PartialEq)]
pub(super) struct HadoopSettings {
    /// Keyed by both the canonical name and the name as given. The last value wins.
    values: BTreeMap<String, String>,
    /// Notes for the user about accepted settings.
    pub(super) notes: Vec<String>,
}

impl HadoopSettings {
    /// # Errors
    /// If the setting or its value is not supported.
    pub(super) fn set(&mut self, given: &str, value: &str) -> Result<(), String> {
        let name = ALIASES.iter().find(|(alias, _)| *alias == given).map_or(given, |(_, name)| name);
        let mut value = value;
        if let Some((_, choices)) = CHOICES.iter().find(|(setting, _)| *setting == name) {
            if !choices.iter().any(|choice| choice.eq_ignore_ascii_case(class_name(value))) {
                let supported = choices.join(" ");
                return Err(format!(
                    "this Hadoop setting is not supported: {given}={value}; supported: {}",
                    supported.trim()
                ));
            }
        } else if KEY_SETTINGS.iter().any(|(setting, _)| *setting == name) {
            if value == r"\t" {
                self.notes.push(format!(r"{given}: \t is read as a tab"));
                value = "\t";
            }
        } else if [REDUCES, PARTITION_FIELDS, SPLIT_MIN, SPLIT_MAX].contains(&name) {
            value.trim().parse::<u64>().map_err(|_| format!("{given} must be a number: {value}"))?;
        } else if name != JOB_NAME && NAMESPACES.split(' ').any(|namespace| name.starts_with(namespace)) {
            // A mapper gets no key from text input, so this separator is never written.
            let is_unused = name == "stream.map.input.field.separator";
            if !is_unused && !TUNING.split(' ').any(|part| name.contains(part)) {
                return Err(format!("this Hadoop setting is not supported: {given}={value}"));
            }
            self.notes.push(format!("{given} has no effect here, and cannot change the result"));
        }
        self.values.extend([name, given].map(|name| (name.to_owned(), value.to_owned())));
        Ok(())
    }

    /// Checks the settings that depend on each other, once all are set.
    pub(super) fn validate(&mut self) -> Result<(), String> {
        let is_by_fields = self.has_class(PARTITIONER, "KeyFieldBasedPartitioner");
        if let Some(count) = self.get_number(PARTITION_FIELDS).filter(|count| *count > 0) {
            self.values.insert(PARTITIONER_OPTIONS.to_owned(), format!("-k1,{count}"));
        }
        // With the default key, its first field is the key.
        let is_default =
            |(name, default): &(&str, &str)| self.get(name).is_none_or(|value| value == *default);
        let mut others = KEY_SETTINGS.iter().filter(|(name, _)| *name != PARTITIONER_OPTIONS);
        let is_whole_key = self.get(PARTITIONER_OPTIONS) == Some("-k1,1") && others.all(is_default);
        if self.is_set(PARTITIONER_OPTIONS) && !is_by_fields && !is_whole_key {
            let name = if self.is_set(PARTITION_FIELDS) { PARTITION_FIELDS } else { PARTITIONER_OPTIONS };
            return Err(format!(
                "{name} needs -partitioner org.apache.hadoop.mapred.lib.KeyFieldBasedPartitioner"
            ));
        }
        if self.has_comparator() && !self.has_class(COMPARATOR, "KeyFieldBasedComparator") {
            let class = "org.apache.hadoop.mapreduce.lib.partition.KeyFieldBasedComparator";
            return Err(format!("{COMPARATOR_OPTIONS} needs -D {COMPARATOR}={class}"));
        }
        let separator = "stream.map.input.field.separator";
        if self.has_class(INPUT_FORMAT, "KeyValueTextInputFormat") && !is_default(&(separator, "\t")) {
            return Err(format!("{separator} is not supported with KeyValueTextInputFormat"));
        }
        Ok(())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// A setting that [`set`](Self::set) has checked to be a number.
    pub(super) fn get_number(&self, name: &str) -> Option<u64> {
        self.get(name)?.trim().parse().ok()
    }

    /// Whether keys are split, partitioned, sorted or written other than by default.
    pub(super) fn has_key_fields(&self) -> bool {
        KEY_SETTINGS.iter().any(|(name, default)| self.get(name).is_some_and(|value| value != *default))
    }

    pub(super) fn has_comparator(&self) -> bool {
        self.is_set(COMPARATOR_OPTIONS)
    }

    /// The input split size of a map task.
    pub(super) fn split_bytes(&self, default: u64) -> u64 {
        default
            .min(self.get_number(SPLIT_MAX).unwrap_or(u64::MAX))
            .max(self.get_number(SPLIT_MIN).unwrap_or(1))
            .max(1)
    }

    /// All settings under names that a shell accepts.
    pub(super) fn to_env_variables(&self) -> BTreeMap<String, String> {
        let variable = |name: &str| name.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
        self.values.iter().map(|(name, value)| (variable(name), value.clone())).collect_map()
    }

    fn is_set(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !value.is_empty())
    }

    fn has_class(&self, name: &str, class: &str) -> bool {
        self.get(name).is_some_and(|value| class_name(value).eq_ignore_ascii_case(class))
    }
}

/// One of Hadoop's classes without its package; any other value as it is.
pub(super) fn class_name(value: &str) -> &str {
    value.strip_prefix("org.apache.hadoop.").and_then(|class| class.rsplit('.').next()).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(all: &str) -> Result<HadoopSettings, String> {
        let mut settings = HadoopSettings::default();
        for (name, value) in all.split(' ').filter_map(|setting| setting.split_once('=')) {
            settings.set(name, value)?;
        }
        settings.validate().map(|()| settings)
    }

    /// A setting that could change the result and is not applied is rejected by its name.
    #[test]
    fn unsupported_settings_are_rejected() {
        for name_and_value in [
            "mapreduce.output.fileoutputformat.compress=true",
            "mapred.output.compress=true",
            "textinputformat.record.delimiter=;",
            "mapreduce.input.lineinputformat.linespermap=1",
            "mapreduce.job.output.group.comparator.class=X",
            "mapred.output.key.comparator.class=com.example.KeyFieldBasedComparator",
            "mapreduce.map.failures.maxpercent=5",
            "mapreduce.map.skip.maxrecords=1",
            "mapreduce.task.skip.start.attempts=1",
            "mapreduce.job.reducers=2",
            "mapreduce.job.reduces=many",
            "stream.non.zero.exit.is.failure=false",
            "stream.map.output=typedbytes",
            "fs.defaultFS=hdfs://other",
            "mapreduce.partition.keycomparator.options=-n",
            "num.key.fields.for.partition=2",
        ] {
            let (name, _) = name_and_value.split_once('=').unwrap();
            assert!(settings(name_and_value).unwrap_err().contains(name), "{name}");
        }
    }

    /// Tuning gets a note, a program's own setting gets none, and programs see both. Old names set the current ones.
    #[test]
    fn other_settings_are_accepted() {
        let tuned =
            settings("mapreduce.map.memory.mb=512 mapred.job.queue.name=q mapred.map.tasks=4 my.limit=3")
                .unwrap();
        assert_eq!((tuned.notes.len(), tuned.has_key_fields()), (3, false));
        assert_eq!(
            (&*tuned.to_env_variables()["my_limit"], &*tuned.to_env_variables()["mapred_map_tasks"]),
            ("3", "4")
        );
        let old = "mapreduce.job.reduces=1 mapred.reduce.tasks=2 map.output.key.field.separator=. \
            num.key.fields.for.partition=2 mapred.partitioner.class=KeyFieldBasedPartitioner";
        let old = settings(old).unwrap();
        assert_eq!((old.get_number(REDUCES), old.get(FIELD_SEPARATOR)), (Some(2), Some(".")));
        assert_eq!(old.get(PARTITIONER_OPTIONS), Some("-k1,2"));
    }
}
