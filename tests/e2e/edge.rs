//! Discovery, the balancer and the web server.

mod balancer;
mod consul;
mod consul_agent;
mod consul_client;
mod consul_dns;
mod consul_keys;
mod framing;
mod protocols;
mod proxying;
mod registry;
mod web;
