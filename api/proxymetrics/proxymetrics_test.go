package proxymetrics

import (
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// expandSamples converts the proxy's compact metrics response to the Prometheus format. It returns the sample lines, without the common
// prefix of their names. The response has these kinds of lines, in which "|" stands for a tab:
//
//	#route/2|received bytes|sent bytes|request durations|upstream durations|requests|failures|host|ingress|service|port|kind
//	#upstream|endpoints|ejected|down|panic|requests in flight|ID
//
// Durations are the sum in milliseconds, followed by the count of each bucket. For example, "27 2 0 1" means a total of 27 ms, with two
// requests in the first bucket and one in the third. Requests are counted by method and status, as in "GET/200=3". Labels at the end
// of a route's line may be left out. panic is 1 while so many endpoints are down or ejected that the proxy uses all of them.
func expandSamples(t *testing.T, response string) string {
	t.Helper()
	report, err := Parse([]byte(strings.ReplaceAll(response, "|", "\t")))
	if err != nil {
		t.Fatal(err)
	}
	var all, kept strings.Builder
	w := NewWriter(&all)
	report.Expand(w)
	w.Flush()
	for line := range strings.Lines(all.String()) {
		if sample, found := strings.CutPrefix(line, Prefix); found {
			kept.WriteString(sample)
		}
	}
	return kept.String()
}

func TestExpand(t *testing.T) {
	for name, c := range map[string]struct{ response, want string }{
		"a route": {
			// Four requests took 12027 ms in total: two up to 5 ms, one up to 25 ms, and one up to 30 s. Prometheus buckets are cumulative.
			"#route/2|300|1.5e+15|12027 2 0 1 0 0 0 0 0 0 0 0 1|0|POST/403=1 GET/200=3 |forbidden=1|a.test|shop/web|cart|80\n",
			// "…" stands for the labels host, ingress and kind, which are the same in every line.
			strings.ReplaceAll(`requests_total{…,method="GET",namespace="shop",port="80",service="cart",status="200"} 3
requests_total{…,method="POST",namespace="shop",port="80",service="cart",status="403"} 1
failures_total{…,namespace="shop",port="80",reason="forbidden",service="cart"} 1
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="0.005"} 2
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="0.01"} 2
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="0.025"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="0.05"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="0.1"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="0.25"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="0.5"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="1"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="2.5"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="5"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="10"} 3
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="30"} 4
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="120"} 4
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="600"} 4
request_duration_seconds_bucket{…,namespace="shop",port="80",service="cart",le="+Inf"} 4
request_duration_seconds_sum{…,namespace="shop",port="80",service="cart"} 12.027
request_duration_seconds_count{…,namespace="shop",port="80",service="cart"} 4
received_bytes_total{…,namespace="shop",port="80",service="cart"} 300
sent_bytes_total{…,namespace="shop",port="80",service="cart"} 1500000000000000
`, "…", `host="a.test",ingress="shop/web",kind="Ingress"`),
		},
		"labels are escaped": {
			"#route/2|1|0|0|0|||a\"\\b\xff|shop/web|||HTTPRoute\n",
			`received_bytes_total{host="a\"\\b` + "\uFFFD" + `",ingress="shop/web",kind="HTTPRoute",namespace="shop",port="",service=""} 1` + "\n",
		},
		"equal labels are added up": {
			// The first line leaves its labels out, and the second has empty labels. That is the same, so 1 + 2 requests give one sample.
			"#route/2|0|0|0|0|GET/404=1||\n#route/2|0|0|0|0|GET/404=2|||||\n",
			`requests_total{host="",ingress="",kind="",method="GET",namespace="",port="",service="",status="404"} 3` + "\n",
		},
		"upstreams": {
			// The upstream "a" has empty fields for the requests in flight and in the queue, so it gets neither sample.
			"#upstream|5|3|1|1|0|b|7\n#upstream|2|0|0|0||a|\n",
			`upstream_peers{state="all",upstream="a"} 2
upstream_peers{state="down",upstream="a"} 0
upstream_peers{state="ejected",upstream="a"} 0
upstream_peers{state="all",upstream="b"} 5
upstream_peers{state="down",upstream="b"} 1
upstream_peers{state="ejected",upstream="b"} 3
upstream_requests{upstream="b"} 0
upstream_queued_requests{upstream="b"} 7
upstream_panic{upstream="a"} 0
upstream_panic{upstream="b"} 1
`,
		},
	} {
		if diff := cmp.Diff(c.want, expandSamples(t, c.response)); diff != "" {
			t.Errorf("%s:\n%s", name, diff)
		}
	}
}

func TestLongBuckets(t *testing.T) {
	// Each line has one quick request, and nine that took over 10 s. The two lines have the same labels, and so are added up.
	const route = "#route/2|0|0|0 1 0 0 0 0 0 0 0 0 0 0 4 2 1 2|0 0 0 0 0 0 0 0 0 0 0 0 0 1|||a\n"
	got := expandSamples(t, route+route)
	for name, counts := range map[string]map[string]string{
		"request":  {"10": "2", "30": "10", "120": "14", "600": "16", "+Inf": "20"},
		"upstream": {"10": "0", "30": "0", "120": "2", "600": "2", "+Inf": "2"},
	} {
		for bound, count := range counts {
			const labels = `host="a",ingress="",kind="",namespace="",port="",service=""`
			if want := name + "_duration_seconds_bucket{" + labels + `,le="` + bound + `"} ` + count + "\n"; !strings.Contains(got, want) {
				t.Errorf("no %sin:\n%s", want, got)
			}
		}
	}
}

// The last bucket of these lines, which release 1.2 sends, has all requests above 10 s.
func TestRoutesOfAnotherFormatAreLeftOut(t *testing.T) {
	const response = "#has-long-buckets\n#route|0|0|0 1 0 0 0 0 0 0 0 0 0 0 9|0|GET/200=10||a\n#long|4 2 1|0 0 0\n#upstream|2|0|0|0||b|\n"
	if got := expandSamples(t, response); strings.Contains(got, `host="a"`) || !strings.Contains(got, `upstream="b"`) {
		t.Errorf("want only the upstream, got:\n%s", got)
	}
}

func TestMalformedLinesAreRefused(t *testing.T) {
	for _, response := range []string{
		"#route/2\n",                    // no fields
		"#route/2|x|0|0|0|||a\n",        // not a number
		"#route/2|0|0|0|0|GET/200||a\n", // no request count
		"#route/2|0|0|0|0|||cut.of",     // no final newline
		"#upstream|1|0\n",               // too few fields
		"#route/2|0|0|0" + strings.Repeat(" 1", bucketCount+1) + "|0|||a\n", // too many buckets
	} {
		if _, err := Parse([]byte(strings.ReplaceAll(response, "|", "\t"))); err == nil {
			t.Errorf("%q was accepted", response)
		}
	}
}

func TestBucketBoundsMatchLua(t *testing.T) {
	source, err := os.ReadFile("../../lua/headgate/telemetry/series_store.lua")
	bounds := bucketBounds() // the last bound is +Inf, which the Lua code does not list
	if want := ".BOUNDS = { " + strings.Join(bounds[:unboundedBucket], ", ") + " }"; !strings.Contains(string(source), want) {
		t.Errorf("series_store.lua has no %s (%v)", want, err)
	}
}
