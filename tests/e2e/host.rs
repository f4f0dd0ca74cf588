//! What all services have in common.

mod events;
pub(crate) mod listeners;
mod openapi;
mod request_input;
mod services;
