//! Integration tests of the core's public API. They share one binary because linking one per file takes longer than
//! running them.

mod claims;
mod explain;
mod gateways;
mod holds;
mod interest_query;
mod interest_steps;
mod leafnodes;
mod publish_batch;
mod queue_rerouting;
mod rate_limits;
mod role_link;
mod route_pool;
mod route_reload;
mod routes;
mod runs;
mod s2;
mod sites;
mod slow_consumers;
mod violations;
mod websocket;
