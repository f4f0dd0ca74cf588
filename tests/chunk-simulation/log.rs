//! The partitioned log under races, crashes and lost replies. Every scenario ends by deleting its topics, after which no entry,
//! blob record or chunk may remain.

mod appends;
mod compaction;
mod consumers;
mod damage;
mod faults;
mod groups;
mod history;
mod nodes;
mod paging;
mod producers;
mod retention;
