package configmap

import (
	"errors"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"headgate/config"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

type data = map[string]string

var configMapMeta = snapshot.Meta{Namespace: "edge", Name: "nginx"}

func baseConfig() config.Config {
	c := config.Default()
	c.Compat.IngressNginx.ConfigMap = configMapMeta.String()
	return c
}

func snapshotOf(all ...*snapshot.ConfigMap) *snapshot.Snapshot {
	return &snapshot.Snapshot{ConfigMaps: all}
}

func applyData(values data, lastGood Kept) Result {
	return Apply(baseConfig(), snapshotOf(&snapshot.ConfigMap{Meta: configMapMeta, Data: values}), lastGood, nil)
}

func expectProblem(t *testing.T, result Result, text string) {
	t.Helper()
	if !slices.ContainsFunc(result.Problems, func(p problem.Problem) bool { return strings.Contains(p.Message, text) }) {
		t.Errorf("%q is not reported: %v", text, result.Problems)
	}
}

func TestKeysReachTheirSettings(t *testing.T) {
	// Each key must change exactly one setting. A row of the table has one of two forms:
	//
	//	ConfigMap key|value|setting in headgate.yaml                  the setting gets the value unchanged
	//	ConfigMap key|value|setting in headgate.yaml|converted value  the setting gets the converted value
	//
	// The row of log-format-upstream tests three conversions:
	//   - $status' 'ok becomes ${status}ok, because the quotes only join two nginx strings.
	//   - \t becomes a real tab character.
	//   - $geoip2_city becomes "-", because headgate does not have that variable.
	const table = `global-auth-request-redirect|$request_uri|globalAuth.requestRedirect
		global-auth-signin|https://a.test/start|globalAuth.signin
		global-auth-signin-redirect-param|next|globalAuth.signinRedirectParam
		global-auth-cache-key|$http_authorization|globalAuth.cacheKey
		global-auth-cache-duration|200 1m|globalAuth.cacheDuration
		global-auth-always-set-cookie|true|globalAuth.alwaysSetCookie
		strict-validate-path-type|false|webhook.strictPathTypes
		limit-req-status-code|429|limitReqStatusCode
		limit-conn-status-code|429|limitConnStatusCode
		enable-modsecurity|true|ingressDefaults.enableModSecurity
		enable-owasp-modsecurity-crs|true|ingressDefaults.enableOWASPCoreRules
		modsecurity-snippet|SecRuleEngine On|modsecurity.block|true
		allow-snippet-annotations|false|snippets|ignore
		http-snippet|map $host $a { default 1; }|globalSnippets.http
		server-snippet|deny 192.0.2.1;|globalSnippets.server
		location-snippet|add_header A b;|globalSnippets.location
		use-http2|false|listeners.http2
		worker-processes|3|proxy.workerProcesses
		ssl-session-cache|false|tls.sessionCache
		hsts|False|hsts.enabled|false
		ssl-redirect|0|sslRedirect|false
		force-ssl-redirect|true|ingressDefaults.forceSSLRedirect
		no-tls-redirect-locations|/a, /b,/a|noTLSRedirectLocations|[/a /b]
		no-auth-locations||noAuthLocations|[]
		preserve-trailing-slash|true|ingressDefaults.preserveTrailingSlash
		use-port-in-redirects|true|ingressDefaults.usePortInRedirects
		relative-redirects|true|ingressDefaults.relativeRedirects
		proxy-body-size|0|maxBodySize
		proxy-body-size|2G|maxBodySize|2GiB
		proxy-connect-timeout|7|upstreams.connectTimeout|7s
		proxy-read-timeout|3600s|upstreams.readTimeout
		proxy-send-timeout|2m|upstreams.sendTimeout|120s
		proxy-next-upstream-timeout|9|upstreams.nextUpstreamTimeout|9s
		proxy-next-upstream-tries|0|upstreams.nextUpstreamTries
		proxy-cookie-domain|a.test b.test|ingressDefaults.proxyCookieDomain
		proxy-redirect-from|http://a.test/|ingressDefaults.proxyRedirectFrom
		proxy-redirect-to|https://b.test/|ingressDefaults.proxyRedirectTo
		disable-proxy-intercept-errors|true|ingressDefaults.disableProxyInterceptErrors
		load-balance|ewma|upstreams.loadBalance
		service-upstream|true|upstreams.serviceUpstream
		upstream-hash-by|$request_uri|ingressDefaults.upstreamHashBy
		upstream-hash-by-subset|true|ingressDefaults.upstreamHashBySubset
		upstream-hash-by-subset-size|5|ingressDefaults.upstreamHashBySubsetSize
		limit-rate|10|ingressDefaults.limitRate
		limit-rate-after|20|ingressDefaults.limitRateAfter
		log-format-upstream|$status' 'ok\t$geoip2_city|accessLog.template|${status}ok	-
		log-format-escape-none|true|accessLog.escape|none
		disable-access-log|true|accessLog.disabled
		disable-http-access-log|true|accessLog.disabled
		enable-opentelemetry|true|tracing.allRoutes
		opentelemetry-trust-incoming-span|false|tracing.trustIncoming
		opentelemetry-operation-name|edge|tracing.operationName
		otlp-collector-host|2001:db8::1|tracing.endpoint|http://[2001:db8::1]:4318
		otlp-collector-port|80|tracing.endpoint|http://otel.test:80
		otel-service-name|edge|tracing.serviceName
		otel-sampler|AlwaysOn|tracing.share|100%
		otel-sampler|AlwaysOff|tracing.share|0%
		otel-sampler-ratio|0.125|tracing.share|12.5%
		otel-sampler-parent-based|false|tracing.parentBased
		otel-max-queuesize|99|tracing.queueSize
		otel-max-export-batch-size|9|tracing.batchSize
		otel-schedule-delay-millis|5000|tracing.interval|5s`
	for line := range strings.Lines(table) {
		row := strings.Split(strings.TrimSpace(line), "|")
		key, value, setting := row[0], row[1], row[2]
		want := value
		if len(row) > 3 {
			want = row[3]
		}
		values := data{collectorHost: "otel.test", otelSampler: "TraceIdRatioBased"} // some tracing keys have no effect without these two
		before := applyData(values, Kept{}).Config
		values[key] = value
		result := applyData(values, Kept{})
		if changes := before.Changes(result.Config); len(changes) != 1 || changes[0].Name != setting {
			t.Errorf("%s: want only %s to change, got %v; problems: %v", key, setting, changes, result.Problems)
		}
		if got := result.Config.Text(setting); got != want {
			t.Errorf("%s: %s is %q, want %q; problems: %v", key, setting, got, want, result.Problems)
		}
	}
}

// A key that headgate ignores is reported with a reason. Its value, here "hidden", must be neither stored nor shown.
func TestKeysWithoutEffectAreReported(t *testing.T) {
	for _, k := range ignoredKeys() {
		result := applyData(data{k.Name: "hidden"}, Kept{})
		expectProblem(t, result, k.Name+" has no effect because "+k.Note)
		if len(result.Kept.Values) > 0 || strings.Contains(result.Problems[0].Message, "hidden") {
			t.Errorf("%s: the value is kept or shown", k.Name)
		}
	}
	expectProblem(t, applyData(data{"use-gzipp": "true"}, Kept{}), "did you mean use-gzip?")
	expectProblem(t, applyData(data{"main-snippet": "load_module a.so; env A;"}, Kept{}), `"load_module", "env"`)
}

// Keys must list 210 distinct ConfigMap keys: ingress-nginx accepts 196, and still documents 14 that it has dropped. Each key controls some
// settings of headgate.yaml, and all of those must be changeable without a restart.
func TestKeyTableIsCompleteAndReloadable(t *testing.T) {
	if len(Keys()) != 210 || len(keysByName()) != 210 {
		t.Errorf("%d keys with %d names", len(Keys()), len(keysByName()))
	}
	for _, k := range Keys() {
		for _, setting := range k.Settings {
			if !slices.ContainsFunc(config.Keys(), func(c config.Key) bool { return c.Name == setting && c.Change == config.ByReload }) {
				t.Errorf("%s: a running daemon cannot change %s", k.Name, setting)
			}
		}
	}
}

// The test sets all keys to the same odd value. The configuration must stay valid, and must be the same after a restart.
func TestWrongValuesGiveAValidConfiguration(t *testing.T) {
	for _, value := range []string{"-1", "0", "true", ",", "99999999999999999999", "a b", "a\";\n}", "${", "~(", "NaN"} {
		values := data{}
		for _, k := range Keys() {
			values[k.Name] = value
		}
		result := applyData(values, Kept{})
		if err := result.Config.Check(); err != nil {
			t.Errorf("%q: %v", value, err)
		}
		if !reflect.DeepEqual(Restore(baseConfig(), result.Kept).Config, result.Config) {
			t.Errorf("%q: a restart changes the settings", value)
		}
	}
}

// An invalid access restriction must not be ignored. The valid entries of a list still apply. An allow-list without any valid entry becomes
// 0.0.0.0/32, which matches no client.
func TestInvalidRestrictionWithoutLastGoodValueFailsClosed(t *testing.T) {
	// Each case passes its last good values on to the next. That checks that 0.0.0.0/32 is not saved as a last good value. If the first case
	// saved it, it would replace the partly invalid list of the second case.
	var lastGood Kept
	for _, c := range []struct{ key, value, setting, want string }{
		{"whitelist-source-range", "10.0.0.0/33", "ingressDefaults.allowlistSourceRange", "[0.0.0.0/32]"},
		{"whitelist-source-range", "x, 10.0.0.1/8", "ingressDefaults.allowlistSourceRange", "[10.0.0.0/8]"}, // the host bits are cleared
		{"block-cidrs", "192.0.2.1,x,::1", "block.cidrs", "[192.0.2.1/32 ::1/128]"},
		{"block-user-agents", "~(,bot", "block.userAgents", "[bot]"}, // "~(" is an invalid regular expression
		{proxyRealIPCIDR, "x", "trustedProxies", "[0.0.0.0/32]"},
	} {
		// proxy-real-ip-cidr, the key of the last case, needs use-forwarded-headers.
		result := applyData(data{c.key: c.value, "use-forwarded-headers": "true"}, lastGood)
		if got := result.Config.Text(c.setting); got != c.want {
			t.Errorf("%s: %q gives %s, want %s", c.key, c.value, got, c.want)
		}
		lastGood = result.Kept
	}
	// An invalid key of the global authentication makes that authentication fail closed. Here, the snippet is not supported.
	result := applyData(data{globalAuthURL: "http://a.test/", "global-auth-snippet": "deny all;"}, Kept{})
	if !result.Config.GlobalAuth.Closed {
		t.Error("global authentication does not fail closed although its snippet is invalid")
	}
}

// headgate reads two ConfigMaps of ingress-nginx: one with settings, and one with TCP services. The test reads both once, and saves their
// values. After a restart both are unreadable, so the saved values must apply.
func TestUnreadableConfigMapsKeepTheirSavedValues(t *testing.T) {
	c := baseConfig()
	c.StateDir = t.TempDir()
	c.Compat.IngressNginx.TCPServices = "edge/tcp"
	tcp := snapshot.Meta{Namespace: "edge", Name: "tcp"}
	unreadable := snapshotOf(&snapshot.ConfigMap{Meta: configMapMeta, Unreadable: "forbidden"},
		&snapshot.ConfigMap{Meta: tcp, Unreadable: "forbidden"})
	// If a ConfigMap is unreadable and has no saved values, its settings are unknown. Result.Unknown then holds the reason.
	if Apply(c, unreadable, Kept{}, nil).Unknown == "" {
		t.Error("a ConfigMap that was never read counts as known")
	}
	readable := snapshotOf(&snapshot.ConfigMap{Meta: configMapMeta, Data: data{"block-cidrs": "::1"}},
		&snapshot.ConfigMap{Meta: tcp, Data: data{"25": "a/b:25"}})
	first := Apply(c, readable, Kept{}, nil)
	if _, err := Load(c); !errors.Is(err, ErrNotStored) {
		t.Errorf("a missing file gives %v", err)
	}
	if err := first.Kept.Save(c.StateDir); err != nil {
		t.Fatal(err)
	}
	kept, err := Load(c)
	if err != nil {
		t.Fatal(err)
	}
	restored := Restore(c, kept)
	result := Apply(c, unreadable, restored.Kept, nil)
	if result.Unknown != "" {
		t.Errorf("the saved ConfigMap counts as unknown: %s", result.Unknown)
	}
	if len(result.Config.Block.CIDRs) != 1 {
		t.Errorf("want the saved value of block-cidrs, got %v", result.Config.Block.CIDRs)
	}
	withSavedPorts := result.Kept.ReplaceUnreadablePorts(unreadable)
	if withSavedPorts.ConfigMap(tcp.Key).Data["25"] == "" {
		t.Errorf("the saved TCP port 25 is missing: %+v", result.Kept)
	}
	expectProblem(t, result, "its last values apply")
	expectProblem(t, result, "its last ports are served")
	if err := os.WriteFile(File(c.StateDir), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(c); err == nil {
		t.Error("a damaged file is not reported")
	}
}

func TestInvalidLogFormatAndHeaderValuesAreReported(t *testing.T) {
	expectProblem(t, applyData(data{logFormatUpstream: "$status $nothing"}, Kept{}), "is not a supported variable")
	// proxy-set-headers names a second ConfigMap with request headers. Each key of this table is an unsafe header value, and maps to a part of
	// the message that must report it.
	for value, wantMessage := range map[string]string{
		"$uri": "line breaks", "a\nB: c": "control character", "$ssl_client_s_dn": "another host",
	} {
		headers := &snapshot.ConfigMap{Namespace: "edge", Name: "headers", Data: data{"A": value}}
		settings := &snapshot.ConfigMap{Meta: configMapMeta, Data: data{proxySetHeaders: "edge/headers"}}
		result := Apply(baseConfig(), snapshotOf(headers, settings), Kept{}, nil)
		expectProblem(t, result, wantMessage)
	}
}

// An unknown directive in a snippet is only reported. A snippet with a broken access rule is replaced by its last good version.
// If there is none, the broken snippet stays in the configuration, where it makes all paths fail closed.
func TestGlobalSnippets(t *testing.T) {
	unknownDirective := data{"server-snippet": "deny 192.0.2.1; no_such thing;"}
	brokenDeny := data{"server-snippet": "deny nobody;"}
	first := applyData(unknownDirective, Kept{})
	expectProblem(t, first, "no_such")
	expectProblem(t, applyData(brokenDeny, Kept{}), "deny")
	if got := applyData(brokenDeny, Kept{}).Config.GlobalSnippets.Server; got != brokenDeny["server-snippet"] {
		t.Errorf("the snippet that must close the paths became %q", got)
	}
	lastGood := applyData(data{"server-snippet": "deny 192.0.2.1;"}, Kept{}).Kept
	expectProblem(t, applyData(brokenDeny, lastGood), "its last good value applies")
}

// As in TestGlobalSnippets, a broken snippet is replaced by its last good version. Here, only nginx can detect the mistake, an invalid
// regular expression. verify stands in for nginx.
func TestGlobalSnippetThatTheProxyRefuses(t *testing.T) {
	const good, bad = "deny 192.0.2.1;", `if ($uri ~ "(") { return 403; }`
	verify := func(c config.Config) error {
		if c.GlobalSnippets.Server == bad {
			return os.ErrInvalid
		}
		return nil
	}
	for _, c := range []struct {
		lastGood Kept
		want     string
	}{
		{lastGood: applyData(data{"server-snippet": good}, Kept{}).Kept, want: good},
		{lastGood: Kept{}, want: bad}, // without a last good version, the bad snippet stays
	} {
		withBadSnippet := snapshotOf(&snapshot.ConfigMap{Meta: configMapMeta, Data: data{"server-snippet": bad}})
		result := Apply(baseConfig(), withBadSnippet, c.lastGood, verify)
		expectProblem(t, result, "the proxy does not accept it")
		if got := result.Config.GlobalSnippets.Server; got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

// As in ingress-nginx, "use-forwarded-headers: true" alone also makes every IPv4 client a trusted proxy. If headgate.yaml sets
// useForwardedHeaders to false, that wins, and the ConfigMap must not change the trusted proxies either.
func TestOverriddenKeyDoesNotTrustAllClients(t *testing.T) {
	values := data{"use-forwarded-headers": "true"}
	c := baseConfig()
	expectProblem(t, applyData(values, Kept{}), "lets every IPv4 client choose")
	c.Written = []string{"useForwardedHeaders"} // as if headgate.yaml set it explicitly
	result := Apply(c, snapshotOf(&snapshot.ConfigMap{Meta: configMapMeta, Data: values}), Kept{}, nil)
	expectProblem(t, result, `useForwardedHeaders in headgate.yaml is "false" and wins`)
	if changes := c.Changes(result.Config); len(changes) > 0 {
		t.Errorf("changed: %v", changes)
	}
}
