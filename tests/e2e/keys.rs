//! Keys, spaces, transactions and recipes.

mod bad_input;
mod commands;
mod curl;
mod import;
mod lock_waiters;
mod recipes;
mod rust_transactions;
mod space_removal;
mod spaces;
