//! What all services have in common.

mod events;

mod openapi;
mod request_input;
mod services;
