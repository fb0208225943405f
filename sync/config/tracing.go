package config

import (
	"math"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/model"
)

// Tracing says which requests are traced, and where their spans go.
type Tracing struct {
	Endpoint      string   `mapstructure:"endpoint"`
	HeadersFile   string   `mapstructure:"headersFile"`
	CAFile        string   `mapstructure:"caFile"`
	ServiceName   string   `mapstructure:"serviceName"`
	OperationName string   `mapstructure:"operationName"`
	AllRoutes     bool     `mapstructure:"allRoutes"`
	TrustIncoming bool     `mapstructure:"trustIncoming"`
	ParentBased   bool     `mapstructure:"parentBased"`
	Share         string   `mapstructure:"share"`
	Errors        bool     `mapstructure:"errors"`
	Slow          Duration `mapstructure:"slow"`
	MaxPerSecond  int      `mapstructure:"maxPerSecond"`
	Exemplars     bool     `mapstructure:"exemplars"`
	QueueSize     int      `mapstructure:"queueSize"`
	BatchSize     int      `mapstructure:"batchSize"`
	Interval      Duration `mapstructure:"interval"`

	PropagateUnsampled bool `mapstructure:"propagateUnsampled"`
}

func defaultTracing() Tracing {
	return Tracing{
		ServiceName: "headgate", AllRoutes: true, TrustIncoming: true, ParentBased: true, Share: "1%", Errors: true, MaxPerSecond: 100,
		Exemplars: true, QueueSize: 16384, BatchSize: 512, Interval: Duration(time.Second),
	}
}

var (
	percentage = regexp.MustCompile(`^(100(\.0{1,4})?|[0-9]{1,2}(\.[0-9]{1,4})?)%$`)
	spanText   = regexp.MustCompile(`^(\PC{1,16}){1,16}$`) // 1 to 256; compiling {1,256} would take 10 MB at each start
)

// Sampling returns what the proxy needs to know; the zero value if tracing is off.
func (t Tracing) Sampling() model.Tracing {
	if t.Endpoint == "" {
		return model.Tracing{}
	}
	percent, _ := strconv.ParseFloat(strings.TrimSuffix(t.Share, "%"), 64) // validate has checked it
	return model.Tracing{
		Enabled: true, AllRoutes: t.AllRoutes, TrustIncoming: t.TrustIncoming, ParentBased: t.ParentBased, PropagateUnsampled: t.PropagateUnsampled,
		PerMillion: int(math.Round(percent * 1e4)), Errors: t.Errors, Slow: time.Duration(t.Slow), MaxPerSecond: t.MaxPerSecond,
	}
}

func (v *checker) tracing(t *Tracing) {
	if t.Endpoint != "" {
		v.collector(t.Endpoint)
	}
	for _, file := range [][2]string{{"tracing.headersFile", t.HeadersFile}, {"tracing.caFile", t.CAFile}} {
		if file[1] != "" {
			v.match(file[0], file[1], safePath, "an absolute path: write one of letters, digits and / . _ + -")
		}
	}
	v.match("tracing.serviceName", t.ServiceName, spanText, "a name: write one line of at most 256 characters")
	if t.OperationName != "" {
		v.match("tracing.operationName", t.OperationName, spanText, "a name: write one line of at most 256 characters")
	}
	v.match("tracing.share", t.Share, percentage, "a percentage: write 0% to 100% with at most four decimals, such as 0.5%")
	if t.Slow != 0 {
		within(v, "tracing.slow", t.Slow, Duration(time.Millisecond), Duration(time.Hour))
	}
	within(v, "tracing.maxPerSecond", t.MaxPerSecond, 1, 100000)
	within(v, "tracing.queueSize", t.QueueSize, 1, 262144)
	within(v, "tracing.batchSize", t.BatchSize, 1, 4096)
	within(v, "tracing.interval", t.Interval, Duration(10*time.Millisecond), Duration(time.Minute))
}

// collector never quotes the value, which may hold a password.
func (v *checker) collector(endpoint string) {
	const key = "tracing.endpoint"
	u, err := url.Parse(endpoint)
	switch {
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "":
		v.fail(key, "the value is not an http or https URL: write that of an OTLP/HTTP receiver, such as http://127.0.0.1:4318")
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		v.fail(key, "the URL has a user, a query or a fragment: remove it, and write credentials into tracing.headersFile")
	case u.Port() != "":
		if port, err := strconv.ParseUint(u.Port(), 10, 16); err != nil || port == 0 {
			v.fail(key, "%s is not a port: write 1 to 65535; that of OTLP/HTTP is 4318", u.Port())
		}
	}
}
