//! Command line parsing: a scenario name followed by `--name value` pairs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::connection::{Endpoints, Target, Transport};
use crate::failure::{Failure, Result};
use crate::scenario::api::{ApiPlan, RequestTemplate};
use crate::scenario::deliver::{ConsumerType, DeliverPlan, ReplayPlan};
use crate::scenario::flood::FloodPlan;
use crate::scenario::flow::FlowPlan;
use crate::scenario::ingest::IngestPlan;
use crate::scenario::mqtt::MqttPlan;
use crate::scenario::reconnect::ReconnectPlan;
use crate::scenario::request::RequestPlan;
use crate::scenario::store::{StopAfter, StorePlan};
use crate::scenario::streams::StreamPlan;
use crate::scenario::topology::Shape;
use crate::scenario::update::UpdatePlan;
use crate::scenario::watch::WatchPlan;
use crate::tls;

/// Printed for `--help` and after usage errors.
pub const USAGE: &str = "\
usage: natsfleet-loadgen KIND [--name value ...]

kinds
  flow      --shape pub|fan|pairs|queue|subjects [--publishers 1] [--subscribers 1] [--window BYTES]
  request   [--connections 1] [--in-flight 1]
  store     [--in-flight 1] [--subjects 1] [--messages N] [STREAM]     JetStream publishing; --messages keeps the stream
  deliver   --way pull|push [--messages 100000] [STREAM]
  replay    [--first 1] [--messages 100000]     pulls from the stream that `store --messages` kept
  api       REQUEST [--expect TEXT] [--delete SUBJECT] [--in-flight 16] [--messages N] [--first 0] [--cycle N]
  flood     REQUEST [--burst 50000]
  watch     --bucket NAME [--keys 1000]
  update    --bucket NAME [--in-flight 1] [--watchers 4] [--size 1024]     compare-and-set updates
  idle      [--connections 5000]
  storm
  reconnect --users FILE [--at-once 5000] [--stay true]     one client per line of JWT and hexadecimal seed; needs tls
  interest  [--subscriptions 100000]    needs --far-addr
  mqtt      [--qos 0] [--pairs 1] [--in-flight 1]     publishers with one subscriber each; --addr is the MQTT port
  ingest    [--connections 1] [--in-flight 1] [STREAM]     MQTT with QoS 1 into a stream; --far-addr is the NATS port
  sessions  [--sessions 10000]     persistent MQTT sessions
  subscribes [--filters 2000]      SUBSCRIBE packets of one persistent MQTT session
  sink      [--port 0] [--size 128] [--seconds 600]    trivial server for measuring the generator's limit

STREAM: [--replicas 1] [--storage file|memory]
REQUEST: --subject SUBJECT [--body TEXT]; {n} stands for the operation's number

options (except for sink)
  --addr HOST:PORT           server IP address and port
  --far-addr HOST:PORT       server for subscribers and responders in flow, request, deliver and interest (default: --addr)
  --server-pids PID,PID      processes whose CPU time and memory are reported
  --transport tcp|tls|ws     how to connect (default tcp); tls needs --ca FILE
  --size BYTES               payload (default 128)
  --seconds S --warmup S     measurement and warm-up time (default 1 and 0.2; api has no warm-up by default)

One JSON object is printed for each run. A run that loses messages prints its error in it and exits with 1.
";

const WINDOW_BYTES: u64 = 16 * 1024 * 1024;

/// A parsed command line.
pub enum Command {
    /// Print [`USAGE`].
    Help,
    /// Run a sink server, to measure the generator itself.
    Sink {
        /// Port to listen on; 0 picks a free one.
        port: u16,
        /// Payload bytes.
        size: usize,
        /// How long to serve.
        lifetime: Duration,
    },
    /// Run against a server.
    Run {
        /// The servers to connect to.
        endpoints: Endpoints,
        /// Server process IDs.
        pids: Vec<u32>,
        /// The load to generate.
        load: Box<Load>,
    },
}

/// The kinds of load.
pub enum Load {
    /// Throughput.
    Flow(FlowPlan),
    /// Request and reply.
    Request(RequestPlan),
    /// Publishing into a stream.
    Store(StorePlan),
    /// Consuming from a stream.
    Deliver(DeliverPlan),
    /// Consuming part of an existing stream.
    Replay(ReplayPlan),
    /// JetStream requests with a fixed number in flight.
    Api(ApiPlan),
    /// Bursts of requests.
    Flood(FloodPlan),
    /// Starting KV watches.
    Watch(WatchPlan),
    /// Compare-and-set updates with watchers.
    Update(UpdatePlan),
    /// Idle connections.
    Idle {
        /// Number of connections.
        connections: usize,
    },
    /// MQTT throughput.
    Mqtt(MqttPlan),
    /// MQTT publishers whose topics a stream stores.
    Ingest(IngestPlan),
    /// Persistent MQTT sessions.
    Sessions {
        /// Number of sessions.
        sessions: usize,
    },
    /// SUBSCRIBE packets of one persistent MQTT session.
    Subscribes {
        /// Number of packets, each with a new filter.
        filters: usize,
    },
    /// Repeated connect and disconnect.
    Storm {
        /// Length of the run.
        duration: Duration,
    },
    /// Simultaneous logins with TLS and user JWTs.
    Reconnect(ReconnectPlan),
    /// Interest propagation between two servers.
    Interest {
        /// Number of subscriptions.
        subscriptions: usize,
    },
}

/// Parses the arguments that follow the program name.
pub fn parse(arguments: impl Iterator<Item = String>) -> Result<Command> {
    let mut arguments = arguments.peekable();
    let Some(kind) = arguments.next() else {
        return Err(usage("no kind of run given"));
    };
    if matches!(kind.as_str(), "-h" | "--help" | "help") {
        return Ok(Command::Help);
    }
    let mut options = Options::read(arguments)?;
    let command = match kind.as_str() {
        "sink" => Command::Sink {
            port: options.number("port", 0)?,
            size: options.number("size", 128)?,
            lifetime: options.seconds("seconds", 600.0)?,
        },
        _ => {
            let load = parse_load(&kind, &mut options)?;
            Command::Run {
                endpoints: parse_endpoints(&mut options, &load)?,
                pids: options.pids()?,
                load: Box::new(load),
            }
        }
    };
    options.finish()?;
    Ok(command)
}

fn parse_load(kind: &str, options: &mut Options) -> Result<Load> {
    let load = match kind {
        "flow" => Load::Flow(FlowPlan {
            shape: options.shape()?,
            publishers: options.positive("publishers", 1)?,
            subscribers: options.positive("subscribers", 1)?,
            size: options.number("size", 128)?,
            window: options.number("window", WINDOW_BYTES)?,
            duration: options.seconds("seconds", 1.0)?,
            warmup: options.seconds("warmup", 0.2)?,
        }),
        "request" => Load::Request(RequestPlan {
            connections: options.positive("connections", 1)?,
            in_flight: options.positive("in-flight", 1)?,
            size: options.number("size", 128)?,
            duration: options.seconds("seconds", 1.0)?,
            warmup: options.seconds("warmup", 0.2)?,
        }),
        "store" => Load::Store(StorePlan {
            stream: options.stream()?,
            in_flight: options.positive("in-flight", 1)?,
            size: options.number("size", 128)?,
            subjects: options.positive("subjects", 1)?,
            end: options.end()?,
            warmup: options.seconds("warmup", 0.2)?,
        }),
        "deliver" => Load::Deliver(DeliverPlan {
            consumer_type: options.consumer_type()?,
            stream: options.stream()?,
            messages: options.positive("messages", 100_000)? as u64,
            size: options.number("size", 128)?,
        }),
        "replay" => Load::Replay(ReplayPlan {
            first: options.positive("first", 1)? as u64,
            messages: options.positive("messages", 100_000)? as u64,
            size: options.number("size", 128)?,
        }),
        "api" => Load::Api(ApiPlan {
            request: options.request()?,
            expected: options.take("expect").unwrap_or_default(),
            delete: options.take("delete").map(|subject| RequestTemplate { subject, body: String::new() }),
            first: options.number("first", 0)?,
            cycle: options.positive("cycle", usize::MAX)? as u64,
            in_flight: options.positive("in-flight", 16)?,
            end: options.end()?,
            warmup: options.seconds("warmup", 0.0)?,
        }),
        "flood" => Load::Flood(FloodPlan {
            request: options.request()?,
            burst: options.positive("burst", 50_000)? as u64,
            duration: options.seconds("seconds", 1.0)?,
        }),
        "watch" => Load::Watch(WatchPlan {
            bucket: options.take("bucket").ok_or_else(|| usage("--bucket is missing"))?,
            keys: options.positive("keys", 1000)? as u64,
            duration: options.seconds("seconds", 1.0)?,
            warmup: options.seconds("warmup", 0.2)?,
        }),
        "update" => Load::Update(UpdatePlan {
            bucket: options.take("bucket").ok_or_else(|| usage("--bucket is missing"))?,
            writers: options.positive("in-flight", 1)?,
            watchers: options.positive("watchers", 4)? as u64,
            size: options.positive("size", 1024)?,
            duration: options.seconds("seconds", 1.0)?,
            warmup: options.seconds("warmup", 0.2)?,
        }),
        "mqtt" => Load::Mqtt(MqttPlan {
            pairs: options.positive("pairs", 1)?,
            qos: Some(options.number("qos", 0)?)
                .filter(|&qos| qos <= 1)
                .ok_or_else(|| usage("--qos: expected 0 or 1"))?,
            in_flight: options.positive("in-flight", 1)?,
            size: options.number("size", 128)?,
            duration: options.seconds("seconds", 1.0)?,
            warmup: options.seconds("warmup", 0.2)?,
        }),
        "ingest" => Load::Ingest(IngestPlan {
            stream: options.stream()?,
            connections: options.positive("connections", 1)?,
            in_flight: options.positive("in-flight", 1)? as u64,
            size: options.number("size", 128)?,
            duration: options.seconds("seconds", 1.0)?,
            warmup: options.seconds("warmup", 0.2)?,
        }),
        "sessions" => Load::Sessions { sessions: options.positive("sessions", 10_000)? },
        "subscribes" => Load::Subscribes { filters: options.positive("filters", 2_000)? },
        "idle" => Load::Idle { connections: options.positive("connections", 5000)? },
        "interest" => Load::Interest { subscriptions: options.positive("subscriptions", 100_000)? },
        "reconnect" => Load::Reconnect(ReconnectPlan {
            users: options.take("users").ok_or_else(|| usage("--users is missing"))?.into(),
            at_once: options.positive("at-once", 5000)?,
            stay: options.flag("stay", true)?,
        }),
        "storm" => Load::Storm { duration: options.seconds("seconds", 1.0)? },
        other => return Err(usage(&format!("unknown kind {other:?}"))),
    };
    Ok(load)
}

fn parse_endpoints(options: &mut Options, load: &Load) -> Result<Endpoints> {
    let address = options.address("addr")?.ok_or_else(|| usage("--addr is missing"))?;
    let far = match load {
        Load::Flow(_) | Load::Request(_) | Load::Deliver(_) => options.address("far-addr")?.unwrap_or(address),
        Load::Interest { .. } | Load::Ingest(_) => {
            options.address("far-addr")?.ok_or_else(|| usage("--far-addr is missing"))?
        }
        Load::Replay(_) | Load::Api(_) | Load::Flood(_) | Load::Watch(_) | Load::Update(_) => address,
        Load::Mqtt(_) | Load::Sessions { .. } | Load::Subscribes { .. } => address,
        Load::Store(_) | Load::Idle { .. } | Load::Storm { .. } | Load::Reconnect(_) => address,
    };
    let transport = parse_transport(options)?;
    Ok(Endpoints { near: Target { address, transport: transport.clone() }, far: Target { address: far, transport } })
}

fn parse_transport(options: &mut Options) -> Result<Transport> {
    let ca = options.take("ca").map(PathBuf::from);
    match (options.take("transport").as_deref().unwrap_or("tcp"), ca) {
        ("tcp", None) => Ok(Transport::Tcp),
        ("ws", None) => Ok(Transport::Ws),
        ("tls", Some(ca)) => Ok(Transport::Tls(tls::client_config(&ca)?)),
        ("tls", None) => Err(usage("--transport tls needs --ca FILE")),
        ("tcp" | "ws", Some(_)) => Err(usage("--ca is for --transport tls")),
        (other, _) => Err(usage(&format!("--transport {other:?}: expected tcp, tls or ws"))),
    }
}

struct Options {
    values: BTreeMap<String, String>,
}

impl Options {
    fn read(mut arguments: impl Iterator<Item = String>) -> Result<Options> {
        let mut values = BTreeMap::new();
        while let Some(argument) = arguments.next() {
            let name =
                argument.strip_prefix("--").ok_or_else(|| usage(&format!("unexpected argument {argument:?}")))?;
            let value = arguments.next().ok_or_else(|| usage(&format!("--{name} needs a value")))?;
            if values.insert(name.to_string(), value).is_some() {
                return Err(usage(&format!("--{name} given twice")));
            }
        }
        Ok(Options { values })
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.values.remove(name)
    }

    fn number<T: std::str::FromStr>(&mut self, name: &str, default: T) -> Result<T> {
        let Some(text) = self.take(name) else {
            return Ok(default);
        };
        text.parse().map_err(|_| usage(&format!("--{name} {text:?}: expected a whole number in range")))
    }

    fn flag(&mut self, name: &str, default: bool) -> Result<bool> {
        let Some(text) = self.take(name) else {
            return Ok(default);
        };
        text.parse().map_err(|_| usage(&format!("--{name} {text:?}: expected true or false")))
    }

    fn address(&mut self, name: &str) -> Result<Option<SocketAddr>> {
        let Some(text) = self.take(name) else {
            return Ok(None);
        };
        let invalid = |_| usage(&format!("--{name} {text:?}: expected an IP address and a port"));
        text.parse().map(Some).map_err(invalid)
    }

    fn positive(&mut self, name: &str, default: usize) -> Result<usize> {
        match self.number(name, default)? {
            0 => Err(usage(&format!("--{name} 0: expected at least 1"))),
            number => Ok(number),
        }
    }

    fn seconds(&mut self, name: &str, default: f64) -> Result<Duration> {
        let seconds = self.number(name, default)?;
        Duration::try_from_secs_f64(seconds).map_err(|_| usage(&format!("--{name} {seconds}: expected seconds")))
    }

    fn end(&mut self) -> Result<StopAfter> {
        Ok(match self.number("messages", 0)? {
            0 => StopAfter::Elapsed(self.seconds("seconds", 1.0)?),
            messages => StopAfter::Messages(messages),
        })
    }

    fn request(&mut self) -> Result<RequestTemplate> {
        let subject = self.take("subject").ok_or_else(|| usage("--subject is missing"))?;
        Ok(RequestTemplate { subject, body: self.take("body").unwrap_or_default() })
    }

    fn shape(&mut self) -> Result<Shape> {
        match self.take("shape").as_deref() {
            Some("pub") => Ok(Shape::Pub),
            Some("fan") => Ok(Shape::Fan),
            Some("pairs") => Ok(Shape::Pairs),
            Some("queue") => Ok(Shape::Queue),
            Some("subjects") => Ok(Shape::Subjects),
            other => Err(usage(&format!(
                "--shape {:?}: expected pub, fan, pairs, queue or subjects",
                other.unwrap_or_default()
            ))),
        }
    }

    fn stream(&mut self) -> Result<StreamPlan> {
        let storage = self.take("storage").unwrap_or_else(|| "file".into());
        if !matches!(storage.as_str(), "file" | "memory") {
            return Err(usage(&format!("--storage {storage:?}: expected file or memory")));
        }
        Ok(StreamPlan { replicas: self.positive("replicas", 1)?, storage })
    }

    fn consumer_type(&mut self) -> Result<ConsumerType> {
        match self.take("way").as_deref() {
            Some("pull") => Ok(ConsumerType::Pull),
            Some("push") => Ok(ConsumerType::Push),
            other => Err(usage(&format!("--way {:?}: expected pull or push", other.unwrap_or_default()))),
        }
    }

    fn pids(&mut self) -> Result<Vec<u32>> {
        let text = self.take("server-pids").unwrap_or_default();
        text.split(',')
            .filter(|pid| !pid.is_empty())
            .map(|pid| pid.parse().map_err(|_| usage(&format!("--server-pids {text:?}: expected process ids"))))
            .collect()
    }

    fn finish(self) -> Result<()> {
        match self.values.into_keys().next() {
            None => Ok(()),
            Some(name) => Err(usage(&format!("--{name} is not valid for this kind of run"))),
        }
    }
}

fn usage(text: &str) -> Failure {
    Failure::Usage(format!("{text}\n\n{USAGE}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Command> {
        parse(line.split_whitespace().map(str::to_string))
    }

    #[test]
    fn flow_has_defaults() {
        let Ok(Command::Run { load, pids, .. }) = parse_line("flow --shape fan --addr 127.0.0.1:1 --server-pids 3,4")
        else {
            panic!("not a run");
        };
        let Load::Flow(plan) = *load else { panic!("not a flow") };
        assert_eq!((plan.publishers, plan.subscribers, plan.size), (1, 1, 128));
        assert_eq!(plan.window, WINDOW_BYTES);
        assert_eq!(pids, [3, 4]);
    }

    #[test]
    fn far_addr_defaults_to_addr() {
        let ends = |line: &str| match parse_line(line) {
            Ok(Command::Run { endpoints, .. }) => (endpoints.near.address.port(), endpoints.far.address.port()),
            _ => panic!("not a run: {line:?}"),
        };
        assert_eq!(ends("request --addr 127.0.0.1:1"), (1, 1));
        assert_eq!(ends("request --addr 127.0.0.1:1 --far-addr 127.0.0.1:2"), (1, 2));
        assert_eq!(ends("interest --addr 127.0.0.1:1 --far-addr 127.0.0.1:2"), (1, 2));
    }

    #[test]
    fn invalid_arguments_are_reported() {
        for (line, part) in [
            ("", "no kind"),
            ("dance --addr 127.0.0.1:1", "\"dance\""),
            ("flow --shape round --addr 127.0.0.1:1", "\"round\""),
            ("flow --shape fan", "--addr"),
            ("flow --shape fan --addr 127.0.0.1:1 --size x", "\"x\""),
            ("flow --shape fan --addr 127.0.0.1:1 --publishers 0", "at least 1"),
            ("flow --shape fan --addr 127.0.0.1:1 --seconds -1", "expected seconds"),
            ("store --addr 127.0.0.1:1 --storage tape", "\"tape\""),
            ("deliver --addr 127.0.0.1:1 --way back", "\"back\""),
            ("storm --addr 127.0.0.1:1 --window 3", "--window"),
            ("storm --addr 127.0.0.1:1 --far-addr 127.0.0.1:2", "--far-addr"),
            ("interest --addr 127.0.0.1:1", "--far-addr is missing"),
            ("flow --shape fan --addr 127.0.0.1:1 --far-addr 2", "\"2\""),
            ("storm --addr 127.0.0.1:1 --addr 127.0.0.1:2", "twice"),
            ("storm --addr 127.0.0.1:1 --transport tls", "--ca"),
            ("storm --addr localhost:1", "IP address"),
            ("api --addr 127.0.0.1:1", "--subject is missing"),
            ("watch --addr 127.0.0.1:1", "--bucket is missing"),
            ("storm --addr", "needs a value"),
        ] {
            let Err(failure) = parse_line(line) else { panic!("{line:?} was accepted") };
            assert!(failure.to_string().contains(part), "{line:?}: {failure}");
        }
    }
}
