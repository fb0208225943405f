package annotations_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter/all"
	"headgate/gateway/model"
)

func TestValidAndInvalidValues(t *testing.T) {
	known := map[string]annotations.Annotation{}
	for _, a := range all.Annotations() {
		known[a.Name] = a
	}
	for _, a := range annotations.ServiceAnnotations() {
		known["headgate.io/"+a.Name] = a
	}
	for name, test := range map[string]struct {
		valid   []string
		invalid map[string]string // maps each value to a text that its error must contain
	}{
		"allowlist-source-range": {
			[]string{
				"10.0.0.0/8", "0.0.0.0/0,::/0", " 10.1.2.3/8 , 192.0.2.7,\n::1, ::ffff:10.0.0.0/104", strings.Repeat("10.0.0.1,", 4999) + "10.0.0.1",
			},
			map[string]string{
				// "neither" is from the message that an entry is neither an address nor a network.
				"10.0.0.0/8,": "comma", ",": "comma", " ": "10.0.0.0/8", "10.0.0.0/33": "neither", "10.0.0.0/8 11.0.0.0/8": "commas",
				"10.0.0/8": "neither", "fe80::1%eth0": "neither",
				"10.0.0.0/8,example.com": "example.com", "all": "neither", "10.0.0.0/-1": "neither", "010.0.0.1": "neither",
				strings.Repeat("10.0.0.1,", 5000) + "10.0.0.1": "at most 5000",
			},
		},
		"whitelist-source-range": {[]string{"10.0.0.0/8"}, map[string]string{"10.0.0.0/8;": "neither"}},
		"denylist-source-range":  {[]string{"10.0.0.0/8"}, map[string]string{"*": "neither"}},
		"affinity":               {[]string{"cookie"}, map[string]string{"Cookie": `"cookie"`, "ip": `"cookie"`}},
		"affinity-mode":          {[]string{"balanced", "persistent"}, map[string]string{"sticky": "persistent"}},
		"backend-protocol": {
			[]string{"HTTP", "https", "Grpc", "GRPCS", "FCGI", "auto_http"}, map[string]string{"AJP": `"FCGI"`},
		},
		"client-body-buffer-size": {
			[]string{"1k", "8192", "16m"}, map[string]string{"1023": "1k", "17m": "16m", "8": "1k", "8b": "whole number", "0": "1k"},
		},
		"upstream-vhost": {
			[]string{
				"a", "Shop.Internal:8080", "my_app", "10.0.0.1", "$service_name.$namespace.svc", "${service_name}-x:$service_port", "$ingress_name",
				"$host", "${host}:8080", "$http_host",
			},
			map[string]string{
				"$remote_addr": "$service_name", "$hosts": "$host", "$host:$server_port": "$service_port", "$": "$service_name",
				"${namespace": "$service_name", "$namespaces": "$service_name", "a b": "letters", "http://a": "1 to 65535", "a:": "1 to 65535",
				"a.": "dot", "a\r\nb": "letters", "$service_port:x": "1 to 65535",
			},
		},
		"rewrite-target": {
			[]string{
				"/", "/$2", "$1", "https://new.example", "https://new.example/$1?from=$2", "http://10.0.0.1:8080/x", "https://a/$host", "$scheme://a/",
			},
			map[string]string{
				"https://": "names no host", "https://$1/x": "names no host", "https://a$1/": "names no host", "https://a b/": "names no host",
				"https://a:x/":    "names no host",
				"https://user@a/": "names no host", "https://a?b": "names no host", "https://a/$nothing": "supported variable",
				"https://$host$1": "names no host", "HTTPS://a/": "begin it with", "$scheme://$arg_to/": "capture group",
				"ftp://a/": "begin it with", "//a/\r\n": "control byte", "https://a/\nx": "control byte",
			},
		},
		"enable-access-log": {[]string{"true", "false", "0"}, map[string]string{"on": "true"}},
		"fastcgi-index":     {[]string{"index.php", "a-b_c.d"}, map[string]string{"a/b": "index.php", "a b": "index.php", "$x": "index.php"}},
		"load-balance":      {[]string{"round_robin", "least_conn", "p2c", "ewma", "random"}, map[string]string{"chash": "ewma", "EWMA": "ewma"}},
		"proxy-body-size": {
			[]string{"0", "1", "1k", "8M", "1g", "1024g"},
			map[string]string{
				"1t": "8m", "-1": "8m", "1025g": "1024g", "9223372036854775807k": "1024g", "9223372036854775808": "1024g", "-0": "8m", "+1": "8m",
				"١k": "8m", "1.5m": "8m",
			},
		},
		"proxy-buffer-size": {[]string{"1k", "4096", "1m"}, map[string]string{"1023": "1k", "1025k": "1m", "k": "whole number"}},
		"proxy-buffering":   {[]string{"on", "off"}, map[string]string{"true": `"on"`}},

		"proxy-buffers-number":        {[]string{"2", "256"}, map[string]string{"1": "2", "257": "256", "4 8k": "whole number"}},
		"proxy-busy-buffers-size":     {[]string{"8k"}, map[string]string{"8x": "8m"}},
		"proxy-connect-timeout":       {[]string{"1", "1ms", "1h"}, map[string]string{"0": "1ms", "61m": "1h", "5 s": "seconds", "1us": "1ms"}},
		"proxy-http-version":          {[]string{"1.0", "1.1"}, map[string]string{"2": "1.1", "1": "1.1"}},
		"proxy-max-temp-file-size":    {[]string{"0", "1", "1024g"}, map[string]string{"x": "8m", "1025g": "1024g"}},
		"proxy-next-upstream-timeout": {[]string{"0", "1h"}, map[string]string{"-1": "seconds", "3601": "1h"}},
		"proxy-next-upstream-tries": {
			[]string{"0", "100"},
			map[string]string{"-1": "0", "101": "100", "-0": "0", "+1": "0", "99999999999999999999": "out of range", "1\n": "0", "1\x00": "0"},
		},
		"proxy-read-timeout": {
			[]string{"2073600", "576h", "5000000000ns"},
			map[string]string{
				"2073601": "576h", "99999999999": "576h", "-0": "seconds", "+5": "seconds", "-0s": "seconds", "9223372036854775807s": "seconds",
				"1e9": "seconds", "NaN": "seconds", "٥": "seconds",
			},
		},
		"proxy-send-timeout":      {[]string{"60", "1m30s"}, map[string]string{"never": "seconds"}},
		"proxy-request-buffering": {[]string{"on", "off"}, map[string]string{"no": `"off"`}},
		"proxy-ssl-ciphers": {
			[]string{"DEFAULT", "HIGH:!aNULL", "DEFAULT:@SECLEVEL=0"}, map[string]string{"a b": "HIGH", "a;b": "HIGH"},
		},
		"proxy-ssl-name": {
			[]string{"a.example", "A"}, map[string]string{"*.a": "one host", "10.0.0.1": "DNS name", "$host": "letters"},
		},
		"proxy-ssl-protocols": {
			[]string{"TLSv1.2", "TLSv1.3 TLSv1"}, map[string]string{"SSLv3": "TLSv1.2", "TLSv1.2,TLSv1.3": "TLSv1.2", " ": "TLSv1.2"},
		},
		"proxy-ssl-secret": {
			[]string{"a/b.c", "b", "1-2"},
			map[string]string{
				"a/b/c": "namespace/name", "A/b": "namespace/name", "/b": "namespace/name", "-b": "namespace/name",
				strings.Repeat("a", 254): "namespace/name",
			},
		},
		"proxy-ssl-server-name":  {[]string{"on"}, map[string]string{"true": `"on"`}},
		"proxy-ssl-verify":       {[]string{"on", "off"}, map[string]string{"optional": `"on"`}},
		"proxy-ssl-verify-depth": {[]string{"1", "100"}, map[string]string{"0": "1", "101": "100"}},
		"service-upstream":       {[]string{"true"}, map[string]string{"ClusterIP": "true"}},

		"session-cookie-change-on-failure":         {[]string{"true"}, map[string]string{"on": "true"}},
		"session-cookie-conditional-samesite-none": {[]string{"true"}, map[string]string{"on": "true"}},
		"session-cookie-domain": {
			[]string{"example.com", ".Example.com"}, map[string]string{"*.a": "one host", "a;b": "letters", ".": "empty"},
		},
		"session-cookie-expires": {
			[]string{"1", "315360000"}, map[string]string{"0": "1", "-1": "1", "315360001": "315360000", "1h": "whole number"},
		},
		"session-cookie-max-age": {[]string{"1"}, map[string]string{"0": "1"}},
		"session-cookie-name": {
			[]string{"a", "A_-.~!#%&'*+^`0", strings.Repeat("n", 128)},
			map[string]string{"a;": "letters", "a=b": "letters", "ä": "letters", "a\n": "letters", strings.Repeat("n", 129): "128"},
		},
		"session-cookie-path": {
			[]string{"/", "/a/b%20"},
			map[string]string{"a": `"/"`, "/a;b": "percent", "/a\r\nb": "percent", "/é": "percent", "/" + strings.Repeat("p", 1024): "1024"},
		},
		"session-cookie-samesite":      {[]string{"None", "lax", "STRICT"}, map[string]string{"no": "Lax"}},
		"session-cookie-secure":        {[]string{"true", "false"}, map[string]string{"auto": "true"}},
		"upstream-hash-by-subset":      {[]string{"true"}, map[string]string{"3": "true"}},
		"upstream-hash-by-subset-size": {[]string{"1", "1000"}, map[string]string{"0": "1", "1001": "1000"}},

		"headgate.io/eject":          {[]string{"on", "off"}, map[string]string{"false": `"off"`}},
		"headgate.io/eject-failures": {[]string{"1", "1000"}, map[string]string{"0": "1", "1001": "1000"}},
		"headgate.io/eject-max-time": {[]string{"100ms", "24h"}, map[string]string{"25h": "24h"}},
		"headgate.io/eject-statuses": {
			[]string{"400", "502,503 599"}, map[string]string{"399": "400", "600": "599", ",": "empty", "5xx": "400"},
		},
		"headgate.io/eject-time":            {[]string{"100ms", "1h"}, map[string]string{"99ms": "100ms"}},
		"headgate.io/health-check":          {[]string{"http", "https", "tcp"}, map[string]string{"grpc": "tcp"}},
		"headgate.io/health-check-fall":     {[]string{"1", "100"}, map[string]string{"0": "1"}},
		"headgate.io/health-check-host":     {[]string{"a.example"}, map[string]string{"*.a": "one host", "a\r\nb": "letters"}},
		"headgate.io/health-check-interval": {[]string{"1", "1h"}, map[string]string{"999ms": "1s"}},
		"headgate.io/health-check-path": {
			[]string{"/", "/a?b=c"},
			map[string]string{"a": `"/"`, "/a b": "percent", "/a#b": "percent", "/\r\n": "percent", "/" + strings.Repeat("p", 1024): "1024"},
		},
		"headgate.io/health-check-rise": {[]string{"1", "100"}, map[string]string{"101": "100"}},
		"headgate.io/health-check-status": {
			[]string{"200", "100-599", "200-299, 404"},
			map[string]string{
				"99": "100", "300-200": "100", "600": "599", ", ": "empty", strings.Repeat("200,", 17): "at most 16", "2xx": "200-299",
			},
		},
		"headgate.io/health-check-timeout":  {[]string{"50ms", "1m"}, map[string]string{"49ms": "50ms"}},
		"headgate.io/load-balance":          {[]string{"p2c"}, map[string]string{"sticky": "ewma"}},
		"headgate.io/max-requests":          {[]string{"1", "10000000"}, map[string]string{"0": "1"}},
		"headgate.io/max-requests-per-peer": {[]string{"1", "1000000"}, map[string]string{"0": "1"}},
		"headgate.io/queue":                 {[]string{"0", "100000"}, map[string]string{"-1": "0"}},
		"headgate.io/queue-timeout":         {[]string{"10ms", "600", "10m"}, map[string]string{"601": "10m"}},
		"headgate.io/slow-start":            {[]string{"0", "1h"}, map[string]string{"2h": "1h"}},
	} {
		a, ok := known[name]
		if !ok {
			t.Errorf("there is no annotation %s", name)
			continue
		}
		for _, value := range test.valid {
			if err := a.Parse(value, &annotations.Values{}); err != nil {
				t.Errorf("%s: %q: %v", name, value, err)
			}
		}
		for value, hint := range test.invalid {
			var v annotations.Values
			err := a.Parse(value, &v)
			if err == nil || !strings.Contains(err.Error(), hint) {
				t.Errorf("%s: %q: error %v, want one with %q", name, value, err, hint)
			}
			if diff := cmp.Diff(annotations.Values{}, v); diff != "" {
				t.Errorf("%s: %q is refused and changes the values:\n%s", name, value, diff)
			}
		}
	}
}

// $the_real_ip and $best_http_host are ingress-nginx's own names for the client IP and the Host header.
func TestParseHashBy(t *testing.T) {
	part := func(kind model.HashKind, name string) model.HashPart { return model.HashPart{Kind: kind, Name: name} }
	for in, want := range map[string][]model.HashPart{
		"$request_uri":           {part(model.HashVariable, "request_uri")},
		"$Request_URI":           {part(model.HashVariable, "request_uri")},
		"$request_uri$host":      {part(model.HashVariable, "request_uri"), part(model.HashVariable, "host")},
		"a-${host}b":             {part(model.HashLiteral, "a-"), part(model.HashVariable, "host"), part(model.HashLiteral, "b")},
		"$http_X_User_Id":        {part(model.HashHeader, "x-user-id")},
		"$cookie_Session":        {part(model.HashCookie, "Session")},
		"$arg_q:$arg_Q":          {part(model.HashArgument, "q"), part(model.HashLiteral, ":"), part(model.HashArgument, "Q")},
		"$binary_remote_addr":    {part(model.HashVariable, "binary_remote_addr")},
		"$the_real_ip":           {part(model.HashVariable, "remote_addr")},
		"$best_http_host":        {part(model.HashHeader, "host")},
		"$host;}{\"'\\ location": {part(model.HashVariable, "host"), part(model.HashLiteral, ";}{\"'\\ location")},
	} {
		got, err := annotations.ParseHashBy(in)
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("%q: error %v, parts (-want +got):\n%s", in, err, diff)
		}
	}
	for in, hint := range map[string]string{
		"": "empty", "text": "no variable", "$": "cannot be hashed", "$$host": "cannot be hashed", "$no_such_thing": "$request_uri",
		"$hostname": "cannot be hashed", "${host": "brace", "${ho st}": "letters", "${}": "cannot be hashed", "$http_": "cannot be hashed",
		"$host\n": "control byte", strings.Repeat("x", 512) + "$host": "at most 512", strings.Repeat("$host", 9): "at most 8",
	} {
		if _, err := annotations.ParseHashBy(in); err == nil || !strings.Contains(err.Error(), hint) {
			t.Errorf("%.20q: error %v, want one with %q", in, err, hint)
		}
	}
}

// An accepted value must consist of well-formed parts, and have at least one variable.
func FuzzParseHashBy(f *testing.F) {
	for _, s := range []string{"$request_uri", "a-${host}b$", "$http_x_y", "$cookie_C$arg_q", "$$", "${", "$host\n", "\xff$uri"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		parts, err := annotations.ParseHashBy(s)
		if err != nil {
			return
		}
		hasVariable := false
		for i, p := range parts {
			if p.Name == "" {
				t.Errorf("%q: part %d is empty", s, i)
			}
			if p.Kind == model.HashLiteral {
				if i > 0 && parts[i-1].Kind == model.HashLiteral {
					t.Errorf("%q: the literal %q follows another literal", s, p.Name)
				}
				if strings.ContainsAny(p.Name, "$\n") {
					t.Errorf("%q: the literal %q contains a dollar sign or a newline", s, p.Name)
				}
				continue
			}
			hasVariable = true
			if strings.Trim(strings.ToLower(p.Name), "abcdefghijklmnopqrstuvwxyz0123456789_-") != "" {
				t.Errorf("%q: the variable name %q has an invalid character", s, p.Name)
			}
		}
		if !hasVariable {
			t.Errorf("%q hashes nothing", s)
		}
	})
}

func TestParseNextUpstream(t *testing.T) {
	for in, want := range map[string]model.RetryOn{
		"error": model.RetryError, "error timeout": model.RetryError | model.RetryTimeout,
		" http_429  http_404 http_403 ": model.Retry429 | model.Retry404 | model.Retry403,
		"off":                           model.RetryNever,
		"invalid_header http_500 http_502 http_503 http_504": model.RetryInvalidHeader | model.Retry500 | model.Retry502 |
			model.Retry503 | model.Retry504,
	} {
		if got, nonIdempotent, err := annotations.ParseNextUpstream(in); got != want || nonIdempotent || err != nil {
			t.Errorf("%q: %b, %v, %v; want %b", in, got, nonIdempotent, err, want)
		}
	}
	on, nonIdempotent, err := annotations.ParseNextUpstream("non_idempotent error")
	if on != model.RetryError || !nonIdempotent || err != nil {
		t.Errorf("non_idempotent: %b, %v, %v", on, nonIdempotent, err)
	}
	for in, hint := range map[string]string{
		"": "empty", "off off": "alone", "error off": "alone", "http_200": "not a valid condition", "non_idempotent": "when",
	} {
		if _, _, err := annotations.ParseNextUpstream(in); err == nil || !strings.Contains(err.Error(), hint) {
			t.Errorf("%q: error %v, want one with %q", in, err, hint)
		}
	}
}

func TestParseRetryBudget(t *testing.T) {
	for in, want := range map[string]model.RetryBudget{"1%": {Percent: 1}, "100": {Percent: 100}, "off": {Unlimited: true}} {
		if got, err := annotations.ParseRetryBudget(in); got != want || err != nil {
			t.Errorf("%q: %+v, %v", in, got, err)
		}
	}
	for _, in := range []string{"", "0%", "101%", "20%%", "-5%", "on", "300"} {
		if _, err := annotations.ParseRetryBudget(in); err == nil || !strings.Contains(err.Error(), `"off"`) {
			t.Errorf("%q: error %v", in, err)
		}
	}
}

func TestCombinationsOfAnnotations(t *testing.T) {
	type set map[string]string
	for name, test := range map[string]struct {
		in     set
		faults map[string]annotations.FaultKind
		hint   string // a text that each fault's message must contain
	}{
		"busy size with default buffers": {in: set{"proxy-busy-buffers-size": "12k"}},
		// nginx requires one buffer to stay free, so the busy size is limited to the total size of the other buffers. With the default of four
		// buffers of 32k, that is 96k. The message also suggests one buffer as the minimum, but a smaller value causes no fault.
		"busy size too large": {
			in:     set{"proxy-busy-buffers-size": "97k"},
			faults: map[string]annotations.FaultKind{"proxy-busy-buffers-size": annotations.Invalid}, hint: "from 32k to 96k",
		},
		"busy size smaller than one buffer": {in: set{"proxy-buffer-size": "8k", "proxy-busy-buffers-size": "4k"}},
		"too many buffers": {
			in:     set{"proxy-buffer-size": "64k", "proxy-buffers-number": "257"},
			faults: map[string]annotations.FaultKind{"proxy-buffers-number": annotations.Defaulted}, hint: "256",
		},
		"maximum number of buffers": {in: set{"proxy-buffer-size": "64k", "proxy-buffers-number": "256"}},
		"cookie without affinity": {
			in:     set{"session-cookie-name": "x"},
			faults: map[string]annotations.FaultKind{"session-cookie-name": annotations.NoEffect}, hint: "affinity",
		},
		"cookie with affinity": {in: set{"session-cookie-name": "x", "affinity": "cookie"}},
		"conditional-samesite-none without SameSite=None": {
			in:     set{"affinity": "cookie", "session-cookie-conditional-samesite-none": "true"},
			faults: map[string]annotations.FaultKind{"session-cookie-conditional-samesite-none": annotations.NoEffect}, hint: "None",
		},
		"conditional-samesite-none is off": {in: set{"affinity": "cookie", "session-cookie-conditional-samesite-none": "false"}},
		"HTTP version for a gRPC backend": {
			in:     set{"backend-protocol": "GRPC", "proxy-http-version": "1.0"},
			faults: map[string]annotations.FaultKind{"proxy-http-version": annotations.NoEffect}, hint: "HTTP",
		},
		"verify without secret": {
			in:     set{"backend-protocol": "HTTPS", "proxy-ssl-verify": "on"},
			faults: map[string]annotations.FaultKind{"proxy-ssl-verify": annotations.NoEffect}, hint: "proxy-ssl-secret",
		},
		"secret without TLS": {
			in:     set{"backend-protocol": "GRPC", "proxy-ssl-secret": "x"},
			faults: map[string]annotations.FaultKind{"proxy-ssl-secret": annotations.NoEffect}, hint: "GRPCS",
		},
		"secret with TLS": {in: set{"backend-protocol": "GRPCS", "proxy-ssl-secret": "x", "proxy-ssl-name": "y"}},
		// An invalid affinity falls back to the default, which is no affinity. So the cookie's name has no effect.
		"cookie with an invalid affinity": {
			in:     set{"session-cookie-name": "x", "affinity": "ip"},
			faults: map[string]annotations.FaultKind{"affinity": annotations.Defaulted, "session-cookie-name": annotations.NoEffect},
			hint:   "cookie",
		},
	} {
		in := map[string]string{}
		for k, v := range test.in {
			in[annotations.DefaultPrefix+"/"+k] = v
		}
		_, faults := all.NewReader("").Read(in)
		got := map[string]annotations.FaultKind{}
		for _, f := range faults {
			got[strings.TrimPrefix(f.Name, annotations.DefaultPrefix+"/")] = f.Kind
			if !strings.Contains(f.Message, test.hint) {
				t.Errorf("%s: %q does not say %q", name, f.Message, test.hint)
			}
		}
		if len(got) == 0 {
			got = nil // cmp.Diff tells an empty map from the nil map of a case without faults
		}
		if diff := cmp.Diff(test.faults, got); diff != "" {
			t.Errorf("%s: faults (-want +got):\n%s", name, diff)
		}
	}
}

func TestServiceReader(t *testing.T) {
	values, faults := annotations.NewServiceReader().Read(map[string]string{
		"headgate.io/load-balance": "p2c", "headgate.io/eject": "off", "headgate.io/slow-start": "30s", "headgate.io/nonsense-of-mine": "x",
		"nginx.ingress.kubernetes.io/load-balance": "wrong",
	})
	off := false
	want := annotations.Values{
		Settings: claim.Settings{Balancing: &claim.Balancing{
			Algorithm: model.PowerOfTwo, Eject: &off, UpstreamOptions: model.UpstreamOptions{SlowStart: 30 * time.Second},
		}},
	}
	if diff := cmp.Diff(want, values); diff != "" {
		t.Errorf("values (-want +got):\n%s", diff)
	}
	if len(faults) != 1 || faults[0].Kind != annotations.Unknown || !strings.Contains(faults[0].Message, "the Service is served without it") {
		t.Errorf("faults %+v, want one about the unknown annotation", faults)
	}
}

// A Service annotation has no effect on an Ingress. That must be reported, or nobody would notice until endpoints fail.
// headgate.io/deny-paths has the same prefix, but belongs on an Ingress, so it must cause no fault.
func TestServiceAnnotationOnAnIngress(t *testing.T) {
	in := map[string]string{"headgate.io/eject": "nonsense", "headgate.io/deny-paths": "/a"}
	values, faults := all.NewReader("").Read(in)
	if diff := cmp.Diff(annotations.Values{}, values); diff != "" {
		t.Errorf("values (-want +got):\n%s", diff)
	}
	if len(faults) != 1 || faults[0].Name != "headgate.io/eject" {
		t.Fatalf("faults %+v, want one about headgate.io/eject", faults)
	}
	if faults[0].Kind != annotations.NoEffect || !strings.Contains(faults[0].Message, "on the Service") {
		t.Errorf("fault %+v, want NoEffect and the advice to annotate the Service", faults[0])
	}
	// If the administrator configures headgate.io as the prefix for Ingresses, the same names are valid Ingress annotations.
	in = map[string]string{"headgate.io/load-balance": "ewma", "headgate.io/deny-paths": "/a"}
	_, faults = all.NewReader("headgate.io").Read(in)
	if len(faults) > 0 {
		t.Errorf("under a prefix of Ingresses: %+v", faults)
	}
}

// valueParses reports whether a value parses by itself. The Reader may still reject it for a conflict with other annotations.
func valueParses(list []annotations.Annotation, name, value string) bool {
	for _, a := range list {
		if a.Name == name {
			return a.Parse(a.Trim(value), &annotations.Values{}) == nil
		}
	}
	return false
}

func FuzzServiceReader(f *testing.F) {
	for _, a := range annotations.ServiceAnnotations() {
		f.Add(a.Name, a.Example)
	}
	f.Fuzz(func(t *testing.T, name, value string) {
		values, faults := annotations.NewServiceReader().Read(map[string]string{annotations.ServicePrefix + "/" + name: value})
		if len(faults) > 1 {
			t.Errorf("%q: %d faults for one annotation", name, len(faults))
		}
		if len(faults) == 1 && !valueParses(annotations.ServiceAnnotations(), name, value) {
			if diff := cmp.Diff(annotations.Values{}, values); diff != "" {
				t.Errorf("a refused annotation changed the values:\n%s", diff)
			}
		}
	})
}
