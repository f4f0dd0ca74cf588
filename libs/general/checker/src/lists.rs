//! Could transactions over several keys have come one after the other, each at one moment between its beginning and its end?
//!
//! Each transaction reads lists and appends a value to some of them, and no value is appended to a list twice. So a list's
//! contents give the order of its writers, and a read places its reader between two of them. These orders and real-time order
//! form a graph; if it has a cycle, no serial order explains the reads (Kingsbury and Alvaro, *Elle*, 2020). Time and memory are
//! proportional to the history.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// What a transaction saw and did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// When it began, by a counter that no two beginnings or ends share.
    pub began: u64,
    /// How it ended.
    pub end: End,
    /// The lists that it read, as they were before it added anything.
    pub reads: BTreeMap<String, Vec<u64>>,
    /// What it added to lists.
    pub adds: BTreeMap<String, u64>,
}

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It took effect before this moment.
    Committed(u64),
    /// It may take effect at any time after its beginning, or never.
    Unknown,
    /// It had no effect and never will.
    Failed,
}

/// Why no order of the transactions explains what they saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// A transaction read a value that was never appended, or whose transaction failed.
    FromNowhere {
        /// The list.
        list: String,
        /// The value.
        value: u64,
    },
    /// Two readers saw values in different orders, or one of them twice.
    Torn {
        /// The list.
        list: String,
        /// What each saw.
        seen: [Vec<u64>; 2],
    },
    /// Each of these transactions came before the next, and the last before the first.
    Circle(Vec<Step>),
}

/// That one transaction came before another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The earlier one, by its place in the history.
    pub earlier: usize,
    /// The later one.
    pub later: usize,
    /// The reason for this order.
    pub why: Why,
}

/// What says that a transaction came before another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Why {
    /// The later one read what the earlier one had added to this list.
    Read(String),
    /// The later one's value stands behind the earlier one's in this list.
    Behind(String),
    /// The earlier one read this list without the later one's value.
    Without(String),
    /// The earlier one had ended when the later one began.
    Time,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FromNowhere { list, value } => write!(f, "{value} was read in {list}, and never added"),
            Self::Torn { list, seen: [one, other] } => {
                write!(f, "{list} was read as {one:?} and as {other:?}")
            }
            Self::Circle(steps) => {
                write!(f, "no order explains it:")?;
                steps.iter().try_for_each(|step| write!(f, " {step};"))
            }
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { earlier, later, why } = self;
        match why {
            Why::Read(list) => write!(f, "{later} read in {list} what {earlier} added"),
            Why::Behind(list) => write!(f, "{later} added to {list} behind {earlier}"),
            Why::Without(list) => write!(f, "{earlier} read {list} before {later} added to it"),
            Why::Time => write!(f, "{earlier} had ended when {later} began"),
        }
    }
}

/// Holds a history against what strictly serializable transactions show.
///
/// # Errors
/// What contradicts that.
///
/// # Panics
/// Where two transactions add the same value to a list.
pub fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let lists = Lists::of(history)?;
    let graph = Graph::of(history, &lists);
    graph.circle().map_or(Ok(()), |steps| Err(Anomaly::Circle(steps)))
}

/// The lists as far as anybody has seen them.
struct Lists<'a> {
    /// The most that was seen of each.
    seen: BTreeMap<&'a str, &'a [u64]>,
    /// Who added which value to which list.
    writers: BTreeMap<(&'a str, u64), usize>,
}

impl<'a> Lists<'a> {
    fn of(history: &'a [Transaction]) -> Result<Self, Anomaly> {
        let mut lists = Self { seen: BTreeMap::new(), writers: BTreeMap::new() };
        for (number, transaction) in history.iter().enumerate() {
            for (list, value) in &transaction.adds {
                let other = lists.writers.insert((list, *value), number);
                assert!(other.is_none(), "{value} is added to {list} twice");
            }
        }
        let reads = history.iter().filter(|transaction| matches!(transaction.end, End::Committed(_)));
        for (list, values) in reads.flat_map(|transaction| &transaction.reads) {
            let longest = lists.seen.entry(list).or_default();
            let (short, long) = if values.len() > longest.len() {
                (std::mem::replace(longest, &values[..]), &values[..])
            } else {
                (&values[..], *longest)
            };
            if !long.starts_with(short) {
                return Err(Anomaly::Torn { list: list.clone(), seen: [short.to_vec(), long.to_vec()] });
            }
        }
        for (list, values) in &lists.seen {
            let added = |value: &u64| {
                let writer = lists.writers.get(&(*list, *value));
                writer.is_some_and(|writer| history[*writer].end != End::Failed)
            };
            if let Some(value) = values.iter().find(|value| !added(value)) {
                return Err(Anomaly::FromNowhere { list: (*list).to_owned(), value: *value });
            }
            if values.iter().collect::<BTreeSet<_>>().len() < values.len() {
                return Err(Anomaly::Torn {
                    list: (*list).to_owned(),
                    seen: [values.to_vec(), values.to_vec()],
                });
            }
        }
        Ok(lists)
    }

    fn writer(&self, list: &str, value: u64) -> usize {
        self.writers[&(list, value)]
    }
}

/// Who came before whom. Behind the transactions stand the moments of time: one for each that has ended, in their order.
struct Graph {
    transactions: usize,
    later: Vec<Vec<(usize, Why)>>,
}

impl Graph {
    fn of(history: &[Transaction], lists: &Lists<'_>) -> Self {
        let mut graph = Self { transactions: history.len(), later: vec![Vec::new(); history.len()] };
        graph.add_time(history);
        for (&list, &values) in &lists.seen {
            let writers: Vec<usize> = values.iter().map(|value| lists.writer(list, *value)).collect();
            for pair in writers.windows(2) {
                graph.add(pair[0], pair[1], Why::Behind(list.to_owned()));
            }
            // What was added for certain and never seen comes behind all that was.
            let unseen = history.iter().enumerate().filter(|(_, transaction)| {
                let is_seen = |value: &u64| values.contains(value);
                matches!(transaction.end, End::Committed(_))
                    && transaction.adds.get(list).is_some_and(|value| !is_seen(value))
            });
            let unseen: Vec<usize> = unseen.map(|(number, _)| number).collect();
            for (number, transaction) in history.iter().enumerate() {
                let Some(read) = transaction.reads.get(list) else { continue };
                if !matches!(transaction.end, End::Committed(_)) {
                    continue;
                }
                if let Some(last) = read.last() {
                    graph.add(lists.writer(list, *last), number, Why::Read(list.to_owned()));
                }
                let next = writers.get(read.len()).map_or(&unseen[..], std::slice::from_ref);
                next.iter().for_each(|next| graph.add(number, *next, Why::Without(list.to_owned())));
            }
            if let Some(last) = writers.last() {
                unseen.iter().for_each(|next| graph.add(*last, *next, Why::Behind(list.to_owned())));
            }
        }
        graph
    }

    fn add(&mut self, earlier: usize, later: usize, why: Why) {
        if earlier != later {
            self.later[earlier].push((later, why));
        }
    }

    fn add_time(&mut self, history: &[Transaction]) {
        let began = history.iter().enumerate().map(|(number, it)| (it.began, number, false));
        let ended = history.iter().enumerate().filter_map(|(number, it)| match it.end {
            End::Committed(at) => Some((at, number, true)),
            End::Unknown | End::Failed => None,
        });
        let moments: BTreeSet<(u64, usize, bool)> = began.chain(ended).collect();
        let mut now = None;
        for (_, number, has_ended) in moments {
            if has_ended {
                let moment = self.later.len();
                self.later.push(Vec::new());
                self.add(number, moment, Why::Time);
                if let Some(before) = now.replace(moment) {
                    self.add(before, moment, Why::Time);
                }
            } else if let Some(now) = now {
                self.add(now, number, Why::Time);
            }
        }
    }

    /// A circle, where there is one; of those through its first transaction the shortest.
    fn circle(&self) -> Option<Vec<Step>> {
        let mut earlier = vec![0_usize; self.later.len()];
        self.later.iter().flatten().for_each(|(later, _)| earlier[*later] += 1);
        let mut free: Vec<usize> = (0..earlier.len()).filter(|node| earlier[*node] == 0).collect();
        let mut left = earlier.len();
        while let Some(node) = free.pop() {
            left -= 1;
            for (later, _) in &self.later[node] {
                earlier[*later] -= 1;
                if earlier[*later] == 0 {
                    free.push(*later);
                }
            }
        }
        if left == 0 {
            return None;
        }
        // What is left is in a circle, or comes after one.
        let mut stuck = (0..self.transactions).filter(|node| earlier[*node] > 0);
        stuck.find_map(|node| self.way_back(node))
    }

    /// The shortest way from a transaction to itself.
    fn way_back(&self, start: usize) -> Option<Vec<Step>> {
        let mut came: BTreeMap<usize, (usize, &Why)> = BTreeMap::new();
        let mut next = VecDeque::from([start]);
        while let Some(node) = next.pop_front() {
            for (later, why) in &self.later[node] {
                if let Entry::Vacant(place) = came.entry(*later) {
                    place.insert((node, why));
                    next.push_back(*later);
                }
            }
            if came.contains_key(&start) {
                return Some(self.steps(start, &came));
            }
        }
        None
    }

    /// The steps of a way from `start` to itself, without the moments of time.
    fn steps(&self, start: usize, came: &BTreeMap<usize, (usize, &Why)>) -> Vec<Step> {
        let (mut steps, mut later, mut at) = (Vec::new(), start, start);
        loop {
            let (before, why) = came[&at];
            if before < self.transactions {
                steps.push(Step { earlier: before, later, why: why.clone() });
                later = before;
            }
            at = before;
            if at == start {
                steps.reverse();
                return steps;
            }
        }
    }
}
