//! Metrics of the limits on clients: evictions, rejections, timeouts and panics.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Labelled = Family<[(&'static str, &'static str); 1], Counter>;

#[derive(Debug, Clone)]
pub struct LimitMetrics {
    pub connections: Gauge,
    /// Reserved memory, over all budgets.
    pub reserved_bytes: Gauge,
    pub panics: Counter,
    evictions: Labelled,
    rejections: Labelled,
    timeouts: Labelled,
    throttled: Labelled,
}

/// What a client was evicted from or refused.
#[derive(Debug, Clone, Copy)]
pub enum Resource {
    Connection,
    Memory,
}

/// What the server was waiting for when a client timed out.
#[derive(Debug, Clone, Copy)]
pub enum Phase {
    /// The next request, including its head and the TLS handshake.
    Idle,
    /// The request body.
    RequestBody,
    /// The server was waiting for the client to read the response.
    Response,
}

impl Resource {
    fn label(self) -> [(&'static str, &'static str); 1] {
        let name = match self {
            Self::Connection => "connection",
            Self::Memory => "memory",
        };
        [("resource", name)]
    }
}

impl Default for LimitMetrics {
    /// Creates every series with the value zero, because Prometheus's `rate` misses the event that creates a series.
    fn default() -> Self {
        let (connections, reserved_bytes, panics, evictions, rejections, timeouts, throttled) = Default::default();
        let metrics = Self { connections, reserved_bytes, panics, evictions, rejections, timeouts, throttled };
        let _series = (
            [Resource::Connection, Resource::Memory].map(|resource| metrics.evictions(resource)),
            metrics.rejections(Resource::Connection),
            [Phase::Idle, Phase::RequestBody, Phase::Response].map(|phase| metrics.timeouts(phase)),
            ["caller", "account", "bucket"].map(|scope| metrics.throttled(scope)),
        );
        metrics
    }
}

impl LimitMetrics {
    /// Connections or requests that were ended because another client needed the resource.
    pub fn evictions(&self, resource: Resource) -> Counter {
        self.evictions.get_or_create(&resource.label()).clone()
    }

    pub fn rejections(&self, resource: Resource) -> Counter {
        self.rejections.get_or_create(&resource.label()).clone()
    }

    /// Clients that were idle or too slow.
    pub fn timeouts(&self, phase: Phase) -> Counter {
        let name = match phase {
            Phase::Idle => "idle",
            Phase::RequestBody => "request_body",
            Phase::Response => "response",
        };
        self.timeouts.get_or_create(&[("phase", name)]).clone()
    }

    /// Requests that exceeded the rate limit of a `caller` (user or role), an `account` or a `bucket`.
    pub fn throttled(&self, scope: &'static str) -> Counter {
        self.throttled.get_or_create(&[("scope", scope)]).clone()
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("connections", "Open client connections", self.connections.clone());
        registry.register("reserved_bytes", "Memory reserved by requests", self.reserved_bytes.clone());
        registry.register("handler_panics", "Panics while serving a client; each is a bug", self.panics.clone());
        let evictions = "Connections and requests ended because another client needed the resource";
        registry.register("evictions", evictions, self.evictions.clone());
        let rejections = "New connections refused at the limit";
        registry.register("rejections", rejections, self.rejections.clone());
        let timeouts = "Connections and requests ended because the client was idle or too slow";
        registry.register("timeouts", timeouts, self.timeouts.clone());
        registry.register("throttled_requests", "Requests refused by a rate limit", self.throttled.clone());
    }
}
