package config

import (
	"math"
	"net/url"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/model"
	"headgate/internal/lazyregexp"
)

// Tracing is the "tracing" section of headgate.yaml.
type Tracing struct {
	// OTLP/HTTP receiver of the spans; a URL without a path gets /v1/traces. Empty: nothing is traced.
	Endpoint string `mapstructure:"endpoint" values:"http or https URL" example:"http://127.0.0.1:4318" show:"url"`

	// File with headers for the receiver, such as credentials: one 'Name: value' per line. It is read for each export.
	HeadersFile string `mapstructure:"headersFile" values:"absolute path" example:"/etc/headgate/otlp-headers" show:"plain" path:"input"`

	// PEM file with the CA certificates that verify an https receiver. If empty, the system's CAs are used.
	CAFile string `mapstructure:"caFile" values:"absolute path" example:"/etc/headgate/otlp-ca.pem" show:"plain" path:"input"`

	// service.name of the spans.
	ServiceName string `mapstructure:"serviceName" default:"headgate" values:"one line of text" show:"plain"`

	// Name of the span of a request, as in the annotation opentelemetry-operation-name; empty: the method and the path of the rule.
	OperationName string `mapstructure:"operationName" values:"one line of text" example:"$request_method $service_name" show:"plain"`

	// Trace Ingresses without the annotation enable-opentelemetry, and requests that match no route.
	AllRoutes bool `mapstructure:"allRoutes" default:"true"`

	// Continue the trace in the client's traceparent. Otherwise every request begins a new one. An annotation can change it for an
	// Ingress.
	TrustIncoming bool `mapstructure:"trustIncoming" default:"true"`

	// Follow the sampled flag of a trusted traceparent instead of tracing.share.
	ParentBased bool `mapstructure:"parentBased" default:"true"`

	// Share of the requests that is sampled when they arrive.
	Share string `mapstructure:"share" default:"1%" values:"0%–100%"`

	// Also export requests that were not sampled and end with a status of 500 or above.
	Errors bool `mapstructure:"errors" default:"true"`

	// Also export requests that were not sampled and take at least this long, except tunnels such as WebSockets; 0s: none.
	Slow Duration `mapstructure:"slow" values:"0s, or 1ms–1h" example:"2s"`

	// Maximum number of requests per second that are exported in addition to tracing.share. The limit applies separately to each nginx
	// worker, namespace and reason: the client's sampled flag, an error, or a slow request.
	MaxPerSecond int `mapstructure:"maxPerSecond" default:"100" range:"1–100000"`

	// While tracing is on, offer /metrics as OpenMetrics, with trace IDs on the buckets of request durations.
	Exemplars bool `mapstructure:"exemplars" default:"true"`

	// Maximum number of requests whose spans are queued for export. Each uses about 1 KiB. When the queue is full, new spans are dropped
	// and counted.
	QueueSize int `mapstructure:"queueSize" default:"16384" range:"1–262144"`

	// Maximum number of requests whose spans are sent in one export.
	BatchSize int `mapstructure:"batchSize" default:"512" range:"1–4096"`

	// Time between two exports, unless a batch is full earlier.
	Interval Duration `mapstructure:"interval" default:"1s" range:"10ms–1m"`

	// Also add a traceparent header to unsampled requests that have none, so that backends do not sample them either. This adds overhead
	// to each request.
	PropagateUnsampled bool `mapstructure:"propagateUnsampled"`
}

var (
	percentage = lazyregexp.New(`^(100(\.0{1,4})?|[0-9]{1,2}(\.[0-9]{1,4})?)%$`)
	// spanText matches 1 to 256 printable characters: \PC is any character outside the Unicode category C (control and similar).
	// {1,16} repeated up to 16 times is the same as {1,256}, but compiling the latter would allocate 10 MB.
	spanText = lazyregexp.New(`^(\PC{1,16}){1,16}$`)
)

// Sampling returns the sampling settings for the proxy, or the zero value if tracing is off.
func (t Tracing) Sampling() model.Tracing {
	if t.Endpoint == "" {
		return model.Tracing{}
	}
	percent, _ := strconv.ParseFloat(strings.TrimSuffix(t.Share, "%"), 64) // validate has checked it
	perMillion := int(math.Round(percent * 10_000))                        // 1% is 10,000 per million
	return model.Tracing{
		Enabled: true, AllRoutes: t.AllRoutes, TrustIncoming: t.TrustIncoming, ParentBased: t.ParentBased,
		PropagateUnsampled: t.PropagateUnsampled, PerMillion: perMillion,
		Errors: t.Errors, Slow: time.Duration(t.Slow), MaxPerSecond: t.MaxPerSecond,
	}
}

func (v *checker) validateTracing(t *Tracing) {
	if t.Endpoint != "" {
		v.validateTracingEndpoint(t.Endpoint)
	}
	for _, file := range []struct{ key, path string }{{"tracing.headersFile", t.HeadersFile}, {"tracing.caFile", t.CAFile}} {
		if file.path != "" {
			v.requireMatch(file.key, file.path, safePath, "an absolute path: write one of letters, digits and / . _ + -")
		}
	}
	v.requireMatch("tracing.serviceName", t.ServiceName, spanText, "a name: write one line of at most 256 characters")
	if t.OperationName != "" {
		v.requireMatch("tracing.operationName", t.OperationName, spanText, "a name: write one line of at most 256 characters")
	}
	v.requireMatch("tracing.share", t.Share, percentage, "a percentage: write 0% to 100% with at most four decimals, such as 0.5%")
	if t.Slow != 0 {
		requireInRange(v, "tracing.slow", t.Slow, Duration(time.Millisecond), Duration(time.Hour))
	}
}

// validateTracingEndpoint never quotes the URL in an error, because the URL may contain a password.
func (v *checker) validateTracingEndpoint(endpoint string) {
	const key = "tracing.endpoint"
	u, err := url.Parse(endpoint)
	isHTTP := func(scheme string) bool { return scheme == "http" || scheme == "https" }
	switch {
	case err != nil || !isHTTP(u.Scheme) || u.Hostname() == "":
		v.fail(key, "the value is not an http or https URL: write the URL of an OTLP/HTTP receiver, such as http://127.0.0.1:4318")
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		v.fail(key, "the URL has a user, a query or a fragment: remove it, and write credentials into tracing.headersFile")
	case u.Port() != "":
		if port, err := strconv.ParseUint(u.Port(), 10, 16); err != nil || port == 0 {
			v.fail(key, "%s is not a port: write 1 to 65535; OTLP/HTTP normally uses 4318", u.Port())
		}
	}
}
