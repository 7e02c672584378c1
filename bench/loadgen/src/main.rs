//! The benchmark's load generator. It runs one load and prints one JSON object.
//!
//! It must be cheap enough that the server is the bottleneck. One thread publishes and receives, output is rendered
//! once, input is counted by stride, and nothing is allocated per message. It does not emulate a client library
//! or tolerate message loss.

mod args;
mod burst;
mod connection;
mod epoll;
mod failure;
mod histogram;
mod messages;
mod mqtt;
mod process;
mod report;
mod scenario;
mod socket;
mod tls;
mod wire;
mod ws;

use std::process::ExitCode;

use args::{Command, Load};
use failure::{Failure, Result};
use report::Report;
use scenario::{api, connections, deliver, flood, flow, interest, reconnect, request, sink, store, update, watch};

fn main() -> ExitCode {
    match args::parse(std::env::args().skip(1)).and_then(execute) {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(Failure::Usage(text)) => {
            eprintln!("natsfleet-loadgen: {text}");
            ExitCode::from(2)
        }
        Err(failure) => {
            let mut report = Report::new();
            report.text("error", &failure.to_string()).count("lost", failure.lost());
            println!("{}", report.to_json());
            ExitCode::FAILURE
        }
    }
}

fn execute(command: Command) -> Result<String> {
    let (endpoints, pids, load) = match command {
        Command::Help => return Ok(args::USAGE.to_string()),
        Command::Sink { port, size, lifetime } => {
            sink::run(port, size, lifetime)?;
            return Ok(String::new());
        }
        Command::Run { endpoints, pids, load } => (endpoints, pids, *load),
    };
    let report = match load {
        Load::Flow(plan) => flow::run(&endpoints, &plan, &pids)?,
        Load::Request(plan) => request::run(&endpoints, &plan, &pids)?,
        Load::Store(plan) => store::run(&endpoints.near, &plan, &pids)?,
        Load::Deliver(plan) => deliver::run(&endpoints, &plan, &pids)?,
        Load::Replay(plan) => deliver::replay(&endpoints.near, &plan, &pids)?,
        Load::Api(plan) => api::run(&endpoints.near, &plan, &pids)?,
        Load::Flood(plan) => flood::run(&endpoints.near, &plan, &pids)?,
        Load::Watch(plan) => watch::run(&endpoints.near, &plan, &pids)?,
        Load::Update(plan) => update::run(&endpoints.near, &plan, &pids)?,
        Load::Idle { connections } => connections::idle(&endpoints.near, connections, &pids)?,
        Load::Mqtt(plan) => scenario::mqtt::flow(endpoints.near.address, &plan, &pids)?,
        Load::Ingest(plan) => scenario::ingest::run(&endpoints, &plan, &pids)?,
        Load::Sessions { sessions } => scenario::mqtt::sessions(endpoints.near.address, sessions, &pids)?,
        Load::Subscribes { filters } => scenario::mqtt::subscribes(endpoints.near.address, filters, &pids)?,
        Load::Storm { duration } => connections::storm(&endpoints.near, duration, &pids)?,
        Load::Reconnect(plan) => reconnect::run(&endpoints.near, &plan, &pids)?,
        Load::Interest { subscriptions } => interest::run(&endpoints, subscriptions, &pids)?,
    };
    Ok(format!("{}\n", report.to_json()))
}
