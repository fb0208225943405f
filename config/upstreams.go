package config

import "net/netip"

// Upstreams is the "upstreams" section of headgate.yaml. It restricts the addresses to which requests may be proxied, and sets the
// defaults for timeouts, retries and load balancing. A name in parentheses is the annotation that overrides the default.
type Upstreams struct {
	// Allow endpoint addresses in 127.0.0.0/8 and ::1. Only for development.
	AllowLoopback bool `mapstructure:"allowLoopback"`

	// Endpoint addresses that are allowed even if a built-in rule or upstreams.deny refuses them.
	Allow []netip.Prefix `mapstructure:"allow" values:"list of CIDRs" example:"[169.254.10.0/24]" show:"plain"`

	// Endpoint addresses to refuse, in addition to loopback, link-local and multicast addresses, the VIPs, the addresses of this host
	// and of the API server, and the gateway's ports on other edge hosts.
	Deny []netip.Prefix `mapstructure:"deny" values:"list of CIDRs" example:"[10.96.0.0/12]" show:"plain"`

	// Require a ReferenceGrant when an ExternalName Service, or a URL such as auth-url, names a Service of another namespace.
	// Run headgate bootstrap before you turn this on.
	RequireReferenceGrants bool `mapstructure:"requireReferenceGrants" example:"true" change:"restart"`

	// How an endpoint is picked. The annotation load-balance of a Service or Ingress takes precedence.
	LoadBalance string `mapstructure:"loadBalance" default:"adaptive" enum:"adaptive, round_robin, least_conn, p2c, ewma, random" show:"plain"`

	// Send requests to the addresses of Services instead of their endpoints (service-upstream).
	ServiceUpstream bool `mapstructure:"serviceUpstream"`

	// Longest time to connect to an endpoint (proxy-connect-timeout).
	ConnectTimeout Duration `mapstructure:"connectTimeout" default:"5s" range:"1ms–1h"`

	// Longest pause between two writes of a request to an endpoint (proxy-send-timeout).
	SendTimeout Duration `mapstructure:"sendTimeout" default:"60s" range:"1ms–576h"`

	// Longest pause between two reads of a response from an endpoint (proxy-read-timeout).
	ReadTimeout Duration `mapstructure:"readTimeout" default:"60s" range:"1ms–576h"`

	// Reject pod responses that nginx would forward without HTTP framing. An unexpected status below 200 becomes 502, and a response
	// that is not HTTP closes the connection. Without this key, the check is on if trustedProxies is set with useForwardedHeaders or
	// headers.realIP, because a proxy in front may share its connections among clients. It uses about 2 % more CPU.
	StrictAnswers bool `mapstructure:"strictAnswers"`

	// When a request is sent to another endpoint (proxy-next-upstream); off means never.
	NextUpstream string `mapstructure:"nextUpstream" default:"error timeout" values:"conditions of proxy_next_upstream" example:"error timeout http_502" show:"plain"`

	// Maximum number of endpoints that a request is sent to; 0 means all (proxy-next-upstream-tries).
	NextUpstreamTries int `mapstructure:"nextUpstreamTries" default:"3" range:"0–100"`

	// How long after its start a request may still be sent to another endpoint; 0s means no limit (proxy-next-upstream-timeout).
	NextUpstreamTimeout Duration `mapstructure:"nextUpstreamTimeout" range:"0s–1h"`

	// Maximum number of retries per hundred requests to a Service port; a few per second are always allowed. A Service can override it
	// (headgate.io/retry-budget).
	RetryBudget string `mapstructure:"retryBudget" default:"20%" values:"1%–100%, or off"`

	// Add non_idempotent to upstreams.nextUpstream: POST, LOCK, PATCH and unknown methods may reach two endpoints.
	RetryNonIdempotent bool `mapstructure:"retryNonIdempotent"`

	// Passive health checks: an endpoint that fails several times in a row gets no requests for a while. A Service can override this
	// (headgate.io/eject) and the next three keys.
	Eject bool `mapstructure:"eject" default:"true"`

	// Number of failures in a row after which an endpoint is ejected.
	EjectFailures int `mapstructure:"ejectFailures" default:"3" range:"1–1000"`

	// Length of the first ejection of an endpoint; each further one is twice as long.
	EjectTime Duration `mapstructure:"ejectTime" default:"5s" range:"100ms–1h"`

	// Longest ejection of an endpoint.
	EjectMaxTime Duration `mapstructure:"ejectMaxTime" default:"300s" values:"ejectTime–24h"`
}

// DNS configures how the names of ExternalName Services are resolved.
type DNS struct {
	// DNS servers that resolve ExternalName Services. If empty, headgate uses the servers in /etc/resolv.conf.
	Servers []netip.AddrPort `mapstructure:"servers" values:"list of address or address:port" example:"[10.0.0.53]" change:"restart" show:"plain"`
}

// HealthChecks has the global limits of active health checks. The checks themselves are configured by annotations.
type HealthChecks struct {
	// Maximum number of active health checks that run at the same time for one namespace; all namespaces together can have twice as
	// many. If all of them wait for time-outs, further checks are late (headgate_health_late_seconds).
	Concurrency int `mapstructure:"concurrency" default:"512" range:"1–65536" change:"restart"`
}
