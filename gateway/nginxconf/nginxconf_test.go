package nginxconf

import (
	"bytes"
	"errors"
	"flag"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/goldenconf"
	"headgate/test/kit/seed"
)

var update = flag.Bool("update", false, "rewrite the golden files")

func testLayout() Layout {
	return Layout{
		Modules:       []string{"/usr/lib/nginx/modules/ngx_http_lua_module.so", "/usr/lib/nginx/modules/ndk_http_module.so"},
		PIDFile:       "/run/headgate/nginx.pid",
		TempDir:       "/run/headgate/temp",
		ControlSocket: "/run/headgate/proxy/control.sock",
		ErrorLog:      "stderr",
		LuaDir:        "/run/headgate/lua/0123456789abcdef", LuaBuild: "0123456789abcdef",
		DefaultCertificate: "/var/lib/headgate/default.crt", DefaultKey: "/var/lib/headgate/default.key",
	}
}

func testSettings() model.Settings {
	return model.Settings{
		WorkerConnections: 16384, StateMemoryBytes: 32 << 20, RedirectPort: 443,
		HSTS: model.HSTS{Enabled: true, MaxAge: 365 * 24 * time.Hour, IncludeSubdomains: true},
	}
}

func httpListener(s string) model.Listener {
	return model.Listener{Address: netip.MustParseAddrPort(s), Scheme: model.HTTP}
}

func httpsListener(s string) model.Listener {
	return model.Listener{Address: netip.MustParseAddrPort(s), Scheme: model.HTTPS, HTTP2: true}
}

func routeWithProfile(p model.Profile) *model.Route {
	return &model.Route{Match: model.Match{Path: model.PathMatch{Type: model.PathExact, Value: "/"}}, Profile: p}
}

type goldenCase struct {
	name         string // also names the golden file in testdata
	model        model.Model
	changeLayout func(*Layout)
}

// goldenCases returns the models whose nginx.conf is recorded in testdata. The values are arbitrary, and only serve to make many different
// directives appear. The golden files of the other cases are compared as differences from the first case, goldenconf.Base.
func goldenCases() []goldenCase {
	standard := []model.Listener{httpListener("0.0.0.0:80"), httpListener("[::]:80"), httpsListener("0.0.0.0:443"), httpsListener("[::]:443")}
	onlyHTTP := []model.Listener{httpListener("0.0.0.0:80")}
	onlyHTTPS := []model.Listener{httpsListener("0.0.0.0:443")}
	withTrustedProxies := testSettings()
	withTrustedProxies.UseForwardedHeaders = true
	withTrustedProxies.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.1.2.3/8"), netip.MustParsePrefix("2001:db8::/32")}
	tuned := testSettings()
	tuned.WorkerProcesses = 4
	tuned.HSTS = model.HSTS{Enabled: true, MaxAge: time.Hour, Preload: true}
	tuned.DefaultProfile = model.Profile{Buffering: true, BodyClass: model.Body16M}
	withoutHSTS := testSettings()
	withoutHSTS.HSTS.Enabled = false
	withMetrics := testSettings()
	withMetrics.RequestMetrics, withMetrics.StrictAnswers = true, true
	return []goldenCase{
		{name: goldenconf.Base, model: model.Model{Settings: testSettings(), Listeners: onlyHTTP}},
		{name: "protocols", model: protocolModel(testSettings()), changeLayout: func(l *Layout) { l.TLSDir = "/run/headgate/tls" }},
		{name: "protocols-forwarded", model: protocolModel(withTrustedProxies), changeLayout: func(l *Layout) { l.TLSDir = "/run/headgate/tls" }},
		{name: "buffers", model: bufferModel()},
		{name: "metrics-and-json-log", model: model.Model{Settings: withMetrics, Listeners: onlyHTTPS}, changeLayout: func(l *Layout) {
			l.AccessLog, l.AccessLogFormat = "/var/log/headgate/access.log", AccessLogJSON
		}},
		{name: "http-only", model: model.Model{Settings: withoutHSTS, Listeners: []model.Listener{httpListener("127.0.0.1:8080")}}},
		{name: "standard", model: model.Model{Settings: testSettings(), Listeners: standard}},
		{name: "http2-directive", model: model.Model{Settings: testSettings(), Listeners: onlyHTTPS}, changeLayout: func(l *Layout) {
			l.HTTP2Directive = true
			l.Modules = nil
		}},
		{
			name: "http3", model: model.Model{Settings: testSettings(), Listeners: http3Listeners("0.0.0.0:443", "[::]:8443")},
			changeLayout: func(l *Layout) {
				l.HTTP2Directive, l.HTTP3 = true, true
				l.Modules = nil
			},
		},
		{name: "forwarded", model: model.Model{Settings: withTrustedProxies, Listeners: onlyHTTP}},
		{
			name: "profiles",
			model: model.Model{Settings: tuned, Listeners: []model.Listener{httpListener("0.0.0.0:80")}, Hosts: []*model.Host{{
				Name: "a.test", Routes: []*model.Route{
					routeWithProfile(model.Profile{}), routeWithProfile(tuned.DefaultProfile),
					routeWithProfile(model.Profile{RequestUnbuffered: true, BodyClass: model.BodyUnlimited}),
					routeWithProfile(model.Profile{}), routeWithProfile(model.Profile{BodyClass: model.Body256M, RetryNonIdempotent: true}),
				},
			}}},
		},
		{
			name: "whole-layout", model: model.Model{Settings: testSettings(), Listeners: onlyHTTP},
			changeLayout: func(l *Layout) {
				l.User, l.Group = "www-data", "headgate"
				l.Daemon = true
				l.OpenFiles = 65536
				l.ErrorLog, l.AccessLog = "/var/log/headgate/error.log", "/var/log/headgate/access.log"
				l.StateLog = "/var/lib/headgate/state.log"
				l.LuaPath, l.LuaCPath = "/usr/share/lua/5.1/?.lua;/usr/share/lua/5.1/?/init.lua", "/usr/lib/x86_64-linux-gnu/lua/5.1/?.so"
				// For a moment after a reload, the old routes run with the new nginx.conf. KeepProfiles retains the profiles that they need.
				l.KeepProfiles = []model.Profile{{BodyClass: model.Body16M}}
			},
		},
	}
}

func http3Listeners(addresses ...string) []model.Listener {
	var listeners []model.Listener
	for _, a := range addresses {
		l := httpsListener(a)
		l.HTTP3 = true
		listeners = append(listeners, l)
	}
	return listeners
}

func protocolModel(s model.Settings) model.Model {
	pem := []byte("-----BEGIN CERTIFICATE-----")
	m := model.Model{
		Settings: s, Listeners: []model.Listener{httpsListener("0.0.0.0:443")},
		Identities: []*model.Identity{
			{ID: "0123456789ab", Verify: true, CA: pem, Name: "a.internal"},
			{
				ID: "abcdef012345", Certificate: pem, Key: model.Secret("key"), CA: pem, Verify: true, Depth: 3, Name: "b.internal", ServerName: true,
				Protocols: []string{"TLSv1.2"}, Ciphers: "HIGH:!aNULL",
			},
			{ID: "bcdef0123456", CA: pem, Name: "c.internal", ServerName: true}, // sends SNI without verifying the certificate
		},
		FastCGI: []*model.FastCGI{{ID: "cdef01234567", Index: "index.php", Params: []model.FastCGIParam{
			{Name: "EVIL", Value: `a"b\c';{}#`}, {Name: "SCRIPT_FILENAME", Value: "/var/www/index.php"}, {Name: "SERVER_NAME", Variable: "host"},
		}}},
	}
	h := &model.Host{Name: "a.test"}
	for _, p := range []model.Profile{
		{Protocol: model.ProtocolHTTP, HTTP10: true},
		{PeerHost: true, BodyBuffer: 1024},
		{Protocol: model.ProtocolGRPC, PeerHost: true, BodyBuffer: 16384},
		{Protocol: model.ProtocolFastCGI, PeerHost: true, BodyBuffer: 8},
		{Protocol: model.ProtocolHTTPS},
		{Protocol: model.ProtocolHTTPS, Identity: "0123456789ab"},
		{Protocol: model.ProtocolHTTPS, Identity: "0123456789ab", Buffering: true}, // shares the connection pool of the profile above
		{Protocol: model.ProtocolHTTPS, Identity: "bcdef0123456"},
		{Protocol: model.ProtocolGRPC, BufferSize: 64, RetryOn: model.RetryError | model.Retry502 | model.Retry504},
		{Protocol: model.ProtocolGRPCS},
		{Protocol: model.ProtocolGRPCS, Identity: "abcdef012345"},
		{Protocol: model.ProtocolHTTPS, Identity: "abcdef012345"},
		{Protocol: model.ProtocolFastCGI},
		{
			Protocol: model.ProtocolFastCGI, FastCGI: "cdef01234567", Buffering: true, RetryOn: model.RetryTimeout | model.Retry502 | model.Retry503,
		},
	} {
		h.Routes = append(h.Routes, routeWithProfile(p))
	}
	m.Hosts = []*model.Host{h}
	return m
}

// bufferModel has extreme buffer sizes and retry conditions. MaxTempFile is in MiB, where -1 means no file. The other sizes are in KiB.
func bufferModel() model.Model {
	h := &model.Host{Name: "a.test"}
	allConditions := model.RetryError | model.RetryTimeout | model.RetryInvalidHeader | model.Retry500 | model.Retry502 |
		model.Retry503 | model.Retry504 |
		model.Retry403 | model.Retry404 | model.Retry429
	for _, p := range []model.Profile{
		{Buffering: true, BufferSize: 8, Buffers: 4, BusyBuffers: 16, MaxTempFile: 64, RetryOn: allConditions, RetryNonIdempotent: true},
		{Buffering: true, BufferSize: 65535, Buffers: 1, MaxTempFile: 1, RetryOn: model.RetryNever | model.RetryError},
		{Buffering: true, BufferSize: 16, Buffers: 65535, BusyBuffers: 1, MaxTempFile: -1},
		{Protocol: model.ProtocolFastCGI, Buffering: true, BufferSize: 16, Buffers: 2, BusyBuffers: 65535, RetryOn: model.Retry502},
	} {
		h.Routes = append(h.Routes, routeWithProfile(p))
	}
	return model.Model{Settings: testSettings(), Listeners: []model.Listener{httpListener("0.0.0.0:80")}, Hosts: []*model.Host{h}}
}

func TestGolden(t *testing.T) {
	configs := map[string]string{}
	for _, c := range goldenCases() {
		t.Run(c.name, func(t *testing.T) {
			l := testLayout()
			if c.changeLayout != nil {
				c.changeLayout(&l)
			}
			config, err := Render(&c.model, l)
			if err != nil {
				t.Fatal(err)
			}
			// The order of the listeners must not affect the text.
			shuffled := c.model
			shuffled.Listeners = slices.Clone(shuffled.Listeners)
			seed.Rand(t).Shuffle(len(shuffled.Listeners), func(i, j int) {
				shuffled.Listeners[i], shuffled.Listeners[j] = shuffled.Listeners[j], shuffled.Listeners[i]
			})
			again, err := Render(&shuffled, l)
			if err != nil || !bytes.Equal(again.Text, config.Text) {
				t.Errorf("the order of the listeners changes the text (%v)", err)
			}
			if bytes.Count(config.Text, []byte(config.Generation)) != 1 {
				t.Errorf("the generation %s does not appear exactly once in the text", config.Generation)
			}
			configs[c.name] = string(config.Text)
		})
	}
	if *update {
		goldenconf.Write(t, "testdata", configs)
	}
	goldenconf.Compare(t, "testdata", configs)
}

// Strings from Kubernetes objects must never reach nginx.conf. Appending nginx syntax to each of them must leave the file unchanged.
func TestNothingFromObjectsIsWritten(t *testing.T) {
	build := func(taint func(string) string) *model.Model {
		r := routeWithProfile(model.Profile{Buffering: true})
		r.Match.Path.Value = taint("/")
		r.Unavailable = taint("reason")
		r.Backends = []model.Backend{{Upstream: model.UpstreamID(taint("d/a/80")), Weight: 1}}
		r.Inline = []model.Inline{model.RewritePath{Parts: []model.RewritePart{{Literal: taint("/")}}}}
		r.Source = model.Source{Kind: taint("Ingress"), Namespace: taint("d"), Name: taint("a"), Service: taint("a"), Port: taint("80")}
		s := testSettings()
		s.NoTLSRedirectPrefixes = []string{taint("/x")}
		s.DefaultCertificate = model.CertificateID(taint("d/c"))
		return &model.Model{
			Settings: s, Listeners: []model.Listener{httpListener("127.0.0.1:80")},
			Hosts: []*model.Host{
				{Name: model.HostName(taint("a.test")), Routes: []*model.Route{r}, Certificate: model.CertificateID(taint("d/c"))},
			},
			Upstreams:    sorted.Of(&model.Upstream{ID: model.UpstreamID(taint("d/a/80")), Algorithm: model.Algorithm(taint("round_robin"))}),
			Certificates: []*model.Certificate{{ID: model.CertificateID(taint("d/c")), Key: model.Secret(taint("key"))}},
		}
	}
	want, err := Render(build(func(s string) string { return s }), testLayout())
	if err != nil {
		t.Fatal(err)
	}
	for _, injection := range []string{
		"; } } server { listen 1; }", "\n}\nload_module /tmp/x.so;\n", "${host}$1", `"'\`, "#", "{{.}}", "\x00\x7f\xff", "*/", "`id`",
		"{ content_by_lua_block { } }",
	} {
		got, err := Render(build(func(s string) string { return s + injection }), testLayout())
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(got.Text, want.Text) || got.Globals != want.Globals || !cmp.Equal(got.Profiles, want.Profiles) {
			t.Errorf("%q changes the text", injection)
		}
	}
}

// The daemon decides whether to reload by comparing fields of the Config that Render returns.
func TestWhichConfigFieldsChange(t *testing.T) {
	base := func() (*model.Model, Layout) {
		return &model.Model{Settings: testSettings(), Listeners: []model.Listener{httpListener("0.0.0.0:80")}}, testLayout()
	}
	render := func(change func(*model.Model, *Layout)) Config {
		m, l := base()
		change(m, &l)
		c, err := Render(m, l)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	baseline := render(func(*model.Model, *Layout) {})
	for name, c := range map[string]struct {
		change                       func(*model.Model, *Layout)
		listeners, profiles, globals bool
		text                         bool
	}{
		// A host is pushed to Lua, so nothing in the Config changes.
		"a host": {change: func(m *model.Model, _ *Layout) {
			m.Hosts = []*model.Host{{Name: "a.test", Routes: []*model.Route{routeWithProfile(model.Profile{})}}}
		}},
		"a listener": {listeners: true, text: true, change: func(m *model.Model, _ *Layout) {
			m.Listeners = append(m.Listeners, httpsListener("0.0.0.0:443"))
		}},
		"a profile": {profiles: true, text: true, change: func(m *model.Model, _ *Layout) {
			m.Hosts = []*model.Host{{Routes: []*model.Route{routeWithProfile(model.Profile{Buffering: true})}}}
		}},
		// The daemon checks the Lua version, the size of the shared memory and the log phase separately, so they are not part of Globals.
		"other Lua files": {text: true, change: func(_ *model.Model, l *Layout) {
			l.LuaDir, l.LuaBuild = "/run/headgate/lua/f", "f"
		}},
		"a larger state": {text: true, change: func(m *model.Model, _ *Layout) { m.Settings.StateMemoryBytes *= 2 }},
		// By default, an upstream ejects failing endpoints, which needs Lua code in nginx's log phase.
		"an upstream that needs the log phase": {text: true, change: func(m *model.Model, _ *Layout) {
			m.Upstreams = sorted.Of(&model.Upstream{})
		}},
		"a log phase that is kept": {text: true, change: func(_ *model.Model, l *Layout) { l.KeepLogPhase = true }},
		"round robin without ejection": {change: func(m *model.Model, _ *Layout) {
			m.Upstreams = sorted.Of(&model.Upstream{Algorithm: model.RoundRobin, Ejection: model.Ejection{Off: true}})
		}},
		"request metrics": {text: true, globals: true, change: func(m *model.Model, _ *Layout) { m.Settings.RequestMetrics = true }},
		"HSTS": { // HSTS applies only to HTTPS, so this case must change the listener too
			text: true, globals: true, listeners: true,
			change: func(m *model.Model, _ *Layout) {
				m.Settings.HSTS.Preload = true
				m.Listeners[0].Scheme = model.HTTPS
			},
		},
		"more workers":    {text: true, globals: true, change: func(m *model.Model, _ *Layout) { m.Settings.WorkerProcesses = 7 }},
		"another log":     {text: true, globals: true, change: func(_ *model.Model, l *Layout) { l.AccessLog = "/var/log/a" }},
		"default profile": {text: true, globals: true, change: func(m *model.Model, _ *Layout) { m.Settings.DefaultProfile.Buffering = true }},
	} {
		got := render(c.change)
		for field, changed := range map[string]struct{ got, want bool }{
			"Listeners":  {!slices.Equal(got.Listeners, baseline.Listeners), c.listeners},
			"Profiles":   {!cmp.Equal(got.Profiles, baseline.Profiles), c.profiles},
			"Globals":    {got.Globals != baseline.Globals, c.globals},
			"Text":       {!bytes.Equal(got.Text, baseline.Text), c.text},
			"Generation": {got.Generation != baseline.Generation, c.text},
		} {
			if changed.got != changed.want {
				t.Errorf("%s: %s changed: %v, want %v", name, field, changed.got, changed.want)
			}
		}
	}
}

// Lua code in the log phase runs at the end of each request, so nginx.conf must have it only if something needs it. An upstream with the
// default settings does, in order to eject failing endpoints. If the running nginx has that code (KeepLogPhase), its old routes may need it
// too.
func TestLogPhase(t *testing.T) {
	withoutEjection := func(algorithm model.Algorithm, peers int) sorted.List[*model.Upstream] {
		return sorted.Of(&model.Upstream{Algorithm: algorithm, Ejection: model.Ejection{Off: true}, Peers: make([]model.Peer, peers)})
	}
	for name, c := range map[string]struct {
		upstreams    sorted.List[*model.Upstream]
		keepLogPhase bool
		want         bool
	}{
		"nobody needs it":          {want: false},
		"the running nginx has it": {keepLogPhase: true, want: true},
		"an upstream needs it":     {upstreams: sorted.Of(&model.Upstream{}), want: true},
		"round robin does not":     {upstreams: withoutEjection(model.RoundRobin, 2), want: false},
		// Scaling a Service must not reload nginx.
		"adaptive does without pods":  {upstreams: withoutEjection(model.Adaptive, 0), want: true},
		"adaptive does with one pod":  {upstreams: withoutEjection(model.Adaptive, 1), want: true},
		"adaptive does with two pods": {upstreams: withoutEjection(model.Adaptive, 2), want: true},
	} {
		m := &model.Model{Settings: testSettings(), Listeners: []model.Listener{httpListener("0.0.0.0:80")}, Upstreams: c.upstreams}
		l := testLayout()
		l.KeepLogPhase = c.keepLogPhase
		config, err := Render(m, l)
		if err != nil {
			t.Fatal(err)
		}
		if inText := bytes.Contains(config.Text, []byte("log_by_lua_block")); inText != c.want || config.LogPhase != c.want {
			t.Errorf("%s: in the text %v, in Config.LogPhase %v", name, inText, config.LogPhase)
		}
	}
}

func TestRefusedProfiles(t *testing.T) {
	good := &model.Identity{ID: "0123456789ab", Verify: true, CA: []byte("ca"), Name: "a.test"}
	goodExcept := func(change func(*model.Identity)) *model.Identity {
		i := *good
		change(&i)
		return &i
	}
	https := model.Profile{Protocol: model.ProtocolHTTPS, Identity: good.ID}
	fcgi := model.Profile{Protocol: model.ProtocolFastCGI, FastCGI: "0123456789ab"}
	for name, c := range map[string]struct {
		profile  model.Profile
		identity *model.Identity
		fastcgi  *model.FastCGI
		noDir    bool
		want     string
	}{
		"good":             {profile: https, identity: good},
		"missing identity": {profile: https, want: "is missing"},
		"no folder":        {profile: https, identity: good, noDir: true, want: "no folder"},
		"a wildcard name":  {profile: https, identity: goodExcept(func(i *model.Identity) { i.Name = "*.test" }), want: "name"},
		"an invalid name":  {profile: https, identity: goodExcept(func(i *model.Identity) { i.Name = "a b" }), want: "name"},
		"ciphers":          {profile: https, identity: goodExcept(func(i *model.Identity) { i.Ciphers = "A;B" }), want: "cipher"},
		"old TLS version":  {profile: https, identity: goodExcept(func(i *model.Identity) { i.Protocols = []string{"SSLv3"} }), want: "TLSv1.2"},
		"an ID that is not a hash": {
			profile: model.Profile{Protocol: model.ProtocolGRPCS, Identity: "../x"}, identity: goodExcept(func(i *model.Identity) { i.ID = "../x" }),
			want: "hash",
		},
		"missing parameters": {profile: fcgi, want: "are missing"},
		"an unknown variable in a parameter": {
			profile: fcgi, fastcgi: &model.FastCGI{ID: "0123456789ab", Params: []model.FastCGIParam{{Name: "A", Value: "$x"}}}, want: "variable",
		},
		"TCP":         {profile: model.Profile{Protocol: model.ProtocolTCP}, want: "tcp"},
		"no protocol": {profile: model.Profile{Protocol: "http; evil"}, want: "evil"},
	} {
		t.Run(name, func(t *testing.T) {
			m := &model.Model{Settings: testSettings(), Hosts: []*model.Host{{Name: "a.test", Routes: []*model.Route{routeWithProfile(c.profile)}}}}
			if c.identity != nil {
				m.Identities = []*model.Identity{c.identity}
			}
			if c.fastcgi != nil {
				m.FastCGI = []*model.FastCGI{c.fastcgi}
			}
			l := testLayout()
			if !c.noDir {
				l.TLSDir = "/run/headgate/tls"
			}
			config, err := Render(m, l)
			if err != nil {
				t.Fatal(err)
			}
			reason, refused := config.Refused[c.profile.Name()]
			wantRefused := c.want != ""
			if refused != wantRefused || !strings.Contains(reason, c.want) {
				t.Errorf("refused %v, want the reason %q", config.Refused, c.want)
			}
			if omitted := len(config.Profiles) == 0; omitted != wantRefused {
				t.Errorf("the profile is omitted: %t, want %t", omitted, wantRefused)
			}

			// Now no route uses the profile, and it is only kept from the running configuration. Render must drop an invalid one without a report.
			l.KeepProfiles = []model.Profile{c.profile}
			l.KeepIdentities = m.Identities
			l.KeepFastCGI = m.FastCGI
			m.Hosts, m.Identities, m.FastCGI = nil, nil, nil
			kept, err := Render(m, l)
			if err != nil {
				t.Fatal(err)
			}
			if len(kept.Refused) != 0 {
				t.Errorf("a kept profile must never be reported, got %v", kept.Refused)
			}
			if omitted := len(kept.Profiles) == 0; omitted != wantRefused {
				t.Errorf("the kept profile is omitted: %t, want %t", omitted, wantRefused)
			}
		})
	}
}

func TestFilesOfIdentities(t *testing.T) {
	m := protocolModel(testSettings())
	l := testLayout()
	l.TLSDir = "/run/headgate/tls"
	config, err := Render(&m, l)
	if err != nil {
		t.Fatal(err)
	}
	var paths []string
	for _, f := range config.Files {
		paths = append(paths, f.Path)
		if !bytes.Contains(config.Text, []byte(`"`+f.Path+`"`)) {
			t.Errorf("%s is written and not named", f.Path)
		}
	}
	// The third identity, bcdef0123456, does not verify the backend's certificate, so it needs no CA file.
	want := []string{"0123456789ab.ca", "abcdef012345.ca", "abcdef012345.key", "abcdef012345.pem"}
	for i := range want {
		want[i] = "/run/headgate/tls/" + want[i]
	}
	if !slices.Equal(paths, want) || bytes.Count(config.Text, []byte(`"/run/headgate/tls/`)) < len(want) {
		t.Errorf("files %v", paths)
	}
	if len(config.Identities) != 3 || len(config.FastCGI) != 1 {
		t.Errorf("%d identities, %d sets of parameters; want the 3 and 1 of protocolModel", len(config.Identities), len(config.FastCGI))
	}
}

func TestHSTSIsPartOfGlobalsWithHTTPS(t *testing.T) {
	m := &model.Model{Settings: testSettings(), Listeners: []model.Listener{httpsListener("0.0.0.0:443")}}
	a, err := Render(m, testLayout())
	if err != nil {
		t.Fatal(err)
	}
	m.Settings.HSTS.Preload = true
	b, err := Render(m, testLayout())
	if err != nil {
		t.Fatal(err)
	}
	if a.Globals == b.Globals || !slices.Equal(a.Listeners, b.Listeners) {
		t.Errorf("globals %s and %s, listeners %v and %v", a.Globals, b.Globals, a.Listeners, b.Listeners)
	}
}

func TestLayoutIsChecked(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Layout)
		want   string
	}{
		"relative":            {func(l *Layout) { l.PIDFile = "run/pid" }, "PIDFile"},
		"missing":             {func(l *Layout) { l.TempDir = "" }, "TempDir"},
		"a quote":             {func(l *Layout) { l.ErrorLog = `/a"b` }, "ErrorLog"},
		"a newline":           {func(l *Layout) { l.AccessLog = "/a\nb" }, "AccessLog"},
		"a variable":          {func(l *Layout) { l.StateLog = "/a$b" }, "StateLog"},
		"a semicolon":         {func(l *Layout) { l.LuaDir = "/a;b" }, "LuaDir"},
		"a brace":             {func(l *Layout) { l.Modules = []string{"/a{b"} }, "Modules"},
		"a backslash":         {func(l *Layout) { l.DefaultKey = `/a\b` }, "DefaultKey"},
		"a backtick":          {func(l *Layout) { l.DefaultCertificate = "/a`b" }, "DefaultCertificate"},
		"a long socket":       {func(l *Layout) { l.ControlSocket = "/" + strings.Repeat("a", 100) + "/c" }, "too long"},
		"a bad user":          {func(l *Layout) { l.User = "root; daemon" }, "User"},
		"a bad group":         {func(l *Layout) { l.User, l.Group = "a", "-b" }, "Group"},
		"a bad build":         {func(l *Layout) { l.LuaBuild = "a b" }, "LuaBuild"},
		"a pattern without ?": {func(l *Layout) { l.LuaPath = "/usr/share/lua" }, "LuaPath"},
		"a relative pattern":  {func(l *Layout) { l.LuaCPath = "./?.so" }, "LuaCPath"},
		"negative files":      {func(l *Layout) { l.OpenFiles = -1 }, "OpenFiles"},
	} {
		t.Run(name, func(t *testing.T) {
			l := testLayout()
			c.change(&l)
			_, err := Render(&model.Model{Settings: testSettings(), Listeners: []model.Listener{httpsListener("0.0.0.0:443")}}, l)
			if !errors.Is(err, ErrLayout) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want ErrLayout with %q", err, c.want)
			}
		})
	}
}

func TestSettingsAreChecked(t *testing.T) {
	for name, change := range map[string]func(*model.Model){
		"state":       func(m *model.Model) { m.Settings.StateMemoryBytes = 1 },
		"connections": func(m *model.Model) { m.Settings.WorkerConnections = 0 },
		"processes":   func(m *model.Model) { m.Settings.WorkerProcesses = -1 },
		"max-age":     func(m *model.Model) { m.Settings.HSTS.MaxAge = -time.Second },
		"proxies":     func(m *model.Model) { m.Settings.TrustedProxies = []netip.Prefix{{}} },
		"listener":    func(m *model.Model) { m.Listeners[0].Address = netip.AddrPort{} },
		"zone":        func(m *model.Model) { m.Listeners[0].Address = netip.MustParseAddrPort("[fe80::1%a;b]:80") },
		"scheme":      func(m *model.Model) { m.Listeners[0].Scheme = "http; evil" },
	} {
		m := &model.Model{Settings: testSettings(), Listeners: []model.Listener{httpListener("0.0.0.0:80")}}
		change(m)
		if _, err := Render(m, testLayout()); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

func FuzzLayoutPath(f *testing.F) {
	for _, s := range []string{"/run/headgate", "/a b", `/a"; daemon on; #`, "/a\\", "/é", "/a\x00"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		l := testLayout()
		l.PIDFile, l.StateLog = s, s
		c, err := Render(&model.Model{Settings: testSettings()}, l)
		if err != nil || s == "" { // both paths are optional
			return
		}
		// An accepted path must be quoted, and must have no character that could end the quotes.
		if !bytes.Contains(c.Text, []byte(`pid "`+s+`";`)) || strings.ContainsAny(s, "\"'\\;{}$`\n\r") {
			t.Errorf("%q was written", s)
		}
	})
}

// Features that the installed nginx lacks must appear neither in the file nor in Config.Listeners, which describes each listener by a name
// such as "https 0.0.0.0:443 http2".
func TestListenersOfOlderProxies(t *testing.T) {
	m := &model.Model{Settings: testSettings(), Listeners: append(http3Listeners("0.0.0.0:443"), model.Listener{
		Address: netip.MustParseAddrPort("0.0.0.0:80"), Scheme: model.HTTP, HTTP2: true,
	})}
	for _, c := range []struct {
		http2Directive bool // nginx has the directive "http2 on"; older versions enable HTTP/2 with a parameter of "listen"
		http3          bool
		want           []string
		directives     int // how often "http2 on" appears
	}{
		// A listener's name keeps "http2" even without the directive, because older versions of nginx support HTTP/2 too.
		{want: []string{"http 0.0.0.0:80 http2", "https 0.0.0.0:443 http2"}, directives: 0},
		{http2Directive: true, want: []string{"http 0.0.0.0:80 http2", "https 0.0.0.0:443 http2"}, directives: 2},
		{http2Directive: true, http3: true, want: []string{"http 0.0.0.0:80 http2", "https 0.0.0.0:443 http2 http3"}, directives: 2},
	} {
		l := testLayout()
		l.HTTP2Directive, l.HTTP3 = c.http2Directive, c.http3
		got, err := Render(m, l)
		if err != nil {
			t.Fatal(err)
		}
		text := string(got.Text)
		if !slices.Equal(got.Listeners, c.want) {
			t.Errorf("%+v: got the listeners %q", c, got.Listeners)
		}
		if count := strings.Count(text, "http2 on;"); count != c.directives {
			t.Errorf("%+v: http2 on appears %d times", c, count)
		}
		if hasQUIC := strings.Contains(text, " quic"); hasQUIC != c.http3 {
			t.Errorf("%+v: listens for QUIC: %t", c, hasQUIC)
		}
	}
}

// A profile whose field Steps is set runs Lua filters, which may hash passwords in a thread pool. So nginx.conf must declare that pool for
// such a profile, unless nginx was built without threads.
func TestThreadPoolOnlyWithThreadsAndSteps(t *testing.T) {
	for _, c := range []struct{ threads, steps bool }{{threads: true, steps: true}, {threads: true}, {steps: true}} {
		l := testLayout()
		l.NoThreads = !c.threads
		m := &model.Model{
			Settings: testSettings(), Listeners: http3Listeners("0.0.0.0:443"), Profiles: []model.Profile{{Buffering: true, Steps: c.steps}},
		}
		got, err := Render(m, l)
		if err != nil {
			t.Fatal(err)
		}
		want := c.threads && c.steps
		if has := strings.Contains(string(got.Text), "thread_pool"); has != want {
			t.Errorf("%+v: thread_pool: %t, want %t", c, has, want)
		}
	}
}
