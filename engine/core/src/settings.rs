//! Global settings.

/// The control line limit for servers, as a multiple of the client limit.
const CONTROL_LINE_FACTOR: usize = 16;

/// Global settings, which can be reloaded at run time.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Maximum length of a control line's arguments.
    pub control_line_max: usize,
    /// Maximum length of the argument of CONNECT; 0 uses the limit of other lines.
    pub connect_line_max: usize,
    /// Maximum pending bytes per connection.
    pub pending_max: usize,
    /// Maximum pending bytes across all connections.
    pub pending_total_max: usize,
    /// Time allowed to write one batch of pending output.
    pub write_deadline_ns: u64,
    /// The write deadline, formatted for log lines.
    pub write_deadline: Box<str>,
    /// Keep a client that misses the write deadline if the write made progress.
    pub write_retry: bool,
    /// Maximum number of outstanding pings.
    pub ping_max: u32,
    /// Maximum tokens in a subscription subject; 0 means unlimited.
    pub sub_tokens_max: u32,
    /// Emit protocol trace events.
    pub trace: bool,
    /// Trace message headers instead of payloads.
    pub trace_headers: bool,
    /// Maximum traced payload length; 0 uses the built-in limit.
    pub trace_body_max: usize,
    /// Drop client messages for a subscriber near its pending limit instead of stalling the publisher.
    pub no_stall: bool,
    /// Enable the sublist match cache.
    pub match_cache: bool,
    /// Emit events that only the debug log uses: accepted connections and auto-unsubscribes.
    pub debug_events: bool,
    /// Maximum number of concurrent client connections.
    pub conns_max: u64,
    /// Propagate interest to routes. Must be set before the first subscription.
    pub routes: bool,
    /// Propagate interest to gateways. Requires `routes`.
    pub gateways: bool,
    /// Accounts are loaded on demand, so the control plane needs to know those that other servers use.
    pub resolves_accounts: bool,
    /// Propagate interest to this node's other routers. Requires `routes`.
    pub siblings: bool,
    /// The percentage of the messages with a sampled `traceparent` that are traced without changing their headers.
    pub trace_export: u32,
    /// How much an enrolled site may have in each of this hub's MQTT streams; 0 means unlimited.
    pub site_mqtt_bytes_max: u64,
}

impl Settings {
    /// Maximum length of a control line's arguments between servers. Peers are assumed to have the same limit.
    #[inline]
    pub(crate) fn peer_control_line_max(&self) -> usize {
        self.control_line_max.saturating_mul(CONTROL_LINE_FACTOR)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            control_line_max: 4096,
            connect_line_max: 0,
            pending_max: 64 << 20,
            pending_total_max: 1 << 30,
            write_deadline_ns: 10_000_000_000,
            write_deadline: "10s".into(),
            write_retry: false,
            ping_max: 2,
            sub_tokens_max: 0,
            trace: false,
            trace_headers: false,
            trace_body_max: 0,
            no_stall: false,
            match_cache: true,
            debug_events: false,
            conns_max: 65_536,
            routes: false,
            gateways: false,
            resolves_accounts: false,
            siblings: false,
            trace_export: 0,
            site_mqtt_bytes_max: 0,
        }
    }
}
