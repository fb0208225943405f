package assemble

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/config"
	"headgate/gateway/annotations"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/sync/assemble/routing"
	"headgate/sync/nginx/defaultcert"
)

func newTestConfig(t *testing.T) config.Config {
	t.Helper()
	c := config.Default()
	c.StateDir = filepath.Join(t.TempDir(), "state")
	c.RuntimeDir = filepath.Join(t.TempDir(), "run")
	c.Proxy.Mode = config.Managed
	return c
}

func TestEveryPathLiesInOneOfTheFolders(t *testing.T) {
	c := newTestConfig(t)
	p := PathsOf(c)
	for _, path := range []string{p.StateLog, p.AppliedConf, p.LastGood} {
		if filepath.Dir(path) != c.StateDir {
			t.Errorf("%s does not lie in %s", path, c.StateDir)
		}
	}
	for _, path := range []string{p.Conf, p.PID, p.Temp, p.ProxyDir, p.ControlSocket, p.ErrorLog, p.Output, p.Lua} {
		if !strings.HasPrefix(path, c.RuntimeDir+"/") {
			t.Errorf("%s does not lie below %s", path, c.RuntimeDir)
		}
	}
	c.Proxy.Mode = config.External
	if got := PathsOf(c).ErrorLog; got != "stderr" {
		t.Errorf("the error log of an external proxy is %s, want stderr", got)
	}
}

func TestDefaultsRender(t *testing.T) {
	c := newTestConfig(t)
	m := &model.Model{Settings: routing.Settings(c), Listeners: routing.Listeners(c)}
	layout := Layout(c, PathsOf(c), Machine{
		LuaDir: "/lua", LuaBuild: "abc", Worker: Account{User: "www-data", Group: "www-data"},
		Certificate: defaultcert.Files{Certificate: "/c", Key: "/k"},
	})
	rendered, err := nginxconf.Render(m, layout)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"listen 0.0.0.0:80", "listen [::]:443 ", "user www-data www-data;"} {
		if !strings.Contains(string(rendered.Text), want) {
			t.Errorf("nginx.conf does not hold %q", want)
		}
	}
}

// TestTheLongestRuntimeDirRenders checks that, with the longest allowed runtimeDir (80 bytes), every Unix socket path stays within the
// kernel's limit of 107 bytes.
func TestTheLongestRuntimeDirRenders(t *testing.T) {
	c := newTestConfig(t)
	c.RuntimeDir = "/" + strings.Repeat("r", 79)
	layout := Layout(c, PathsOf(c), Machine{LuaDir: "/lua", LuaBuild: "abc", Certificate: defaultcert.Files{Certificate: "/c", Key: "/k"}})
	if _, err := nginxconf.Render(&model.Model{Settings: routing.Settings(c), Listeners: routing.Listeners(c)}, layout); err != nil {
		t.Error(err)
	}
	for _, socket := range layout.Sockets() {
		if len(socket) > 107 {
			t.Errorf("%s has %d bytes", socket, len(socket))
		}
	}
}

func TestBuildOptions(t *testing.T) {
	c := newTestConfig(t)
	c.TakeOverIngressNginx = true
	c.WatchIngressWithoutClass = true
	c.SSLRedirect = false
	c.Upstreams.AllowLoopback = true
	c.MaxBodySize = 8 * config.MiB
	options := routing.BuildOptions(c)
	source := options.Sources[0].(ingress.Source)
	if !source.TakeOver || !source.WatchWithoutClass || source.SSLRedirect {
		t.Errorf("source %+v, want TakeOver and WatchWithoutClass, but no SSLRedirect", source)
	}
	if source.IngressClass != "headgate" || !slices.Equal(source.ControllerNames, []string{"headgate.io/ingress"}) {
		t.Errorf("source %+v, want the default class and controller name", source)
	}
	if !options.AllowLoopback || options.DefaultMaxBodyBytes != 8<<20 {
		t.Errorf("options %+v, want AllowLoopback and a body limit of 8 MiB", options)
	}
	if options.ProfileName == nil {
		t.Error("ProfileName is not set")
	}
	// By default there are two HTTP and then two HTTPS listeners, for IPv4 and IPv6. Only HTTPS has HTTP/2.
	if len(options.Listeners) != 4 || options.Listeners[0].HTTP2 || !options.Listeners[3].HTTP2 {
		t.Errorf("listeners %+v", options.Listeners)
	}
}

// TestSecrets checks the list of Secrets that the daemon reads even if they are outside the watched namespaces.
func TestSecrets(t *testing.T) {
	c := newTestConfig(t)
	if got := Secrets(c); got != nil {
		t.Errorf("without a default certificate, got %v, want no Secrets", got)
	}
	c.DefaultCertificate = "edge/tls"
	if got := Secrets(c); !slices.Equal(got, []snapshot.Key{{Namespace: "edge", Name: "tls"}}) {
		t.Errorf("got %v, want the Secret of the default certificate", got)
	}
}

func TestLookupWorkerAccount(t *testing.T) {
	c := newTestConfig(t)
	c.Proxy.Mode = config.External
	if os.Geteuid() != 0 {
		// Only root detects the distribution's account. An ordinary user must name the account in proxy.user.
		if worker, err := LookupWorkerAccount(c); err != nil || worker != (Account{}) {
			t.Errorf("without root and without proxy.user: %+v, %v", worker, err)
		}
		c.Proxy.User = "nobody"
	}
	worker, err := LookupWorkerAccount(c)
	if err != nil {
		t.Fatal(err)
	}
	if worker.User == "" || worker.Group == "" || worker.UID == 0 {
		t.Errorf("detected %+v, want a user other than root, and a group", worker)
	}
	c.Proxy.User = "no-such-user"
	if _, err := LookupWorkerAccount(c); err == nil || !strings.Contains(err.Error(), `no user "no-such-user"`) {
		t.Errorf("a user that does not exist: %v", err)
	}
	if os.Geteuid() != 0 {
		// An nginx that an ordinary user starts cannot switch to another user, so proxy.user is ignored.
		c.Proxy.Mode = config.Managed
		if worker, err := LookupWorkerAccount(c); err != nil || worker != (Account{}) {
			t.Errorf("without root: %+v, %v", worker, err)
		}
	}
}

func TestMakeFolders(t *testing.T) {
	c := newTestConfig(t)
	p := PathsOf(c)
	worker, err := LookupWorkerAccount(c)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second call finds existing folders
		if err := MakeFolders(c, p, worker); err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]os.FileMode{c.StateDir: 0o750, c.RuntimeDir: 0o755, p.ProxyDir: 0o750, p.Temp: 0o700, p.Lua: 0o755} {
		info, err := os.Stat(path)
		if err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %v, %v; want %v", path, info.Mode(), err, want)
		}
	}

	// A folder cannot be created if its parent is a regular file, here nginx.conf.
	c.StateDir = filepath.Join(p.Conf, "below-a-file")
	if err := os.WriteFile(p.Conf, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	var pathError *os.PathError
	if err := MakeFolders(c, p, worker); !errors.As(err, &pathError) {
		t.Errorf("a folder below a file: %v", err)
	}
}

// TestMakeGroupWritable checks that only a folder with the set-group-ID bit becomes writable for its group.
func TestMakeGroupWritable(t *testing.T) {
	dir := t.TempDir()
	for mode, want := range map[os.FileMode]os.FileMode{
		0o750:                 0o750,
		os.ModeSetgid | 0o750: os.ModeSetgid | 0o770,
		os.ModeSetgid | 0o770: os.ModeSetgid | 0o770,
	} {
		if err := os.Chmod(dir, mode); err != nil {
			t.Fatal(err)
		}
		if err := makeGroupWritable(dir); err != nil {
			t.Fatal(err)
		}
		if info, err := os.Stat(dir); err != nil || info.Mode() != want|os.ModeDir {
			t.Errorf("%v became %v, %v; want %v", mode, info.Mode(), err, want)
		}
	}
}

func TestMakeFoldersNamesTheKeyInErrors(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ stateDir, runtimeDir, want string }{
		{stateDir: file, runtimeDir: t.TempDir(), want: "stateDir: the folder " + file + " cannot be created"},
		{stateDir: t.TempDir(), runtimeDir: file + "/run", want: "runtimeDir: the folder " + file + "/run cannot be created"},
	} {
		conf := config.Default()
		conf.StateDir, conf.RuntimeDir = c.stateDir, c.runtimeDir
		err := MakeFolders(conf, PathsOf(conf), Account{})
		if err == nil || !strings.HasPrefix(err.Error(), c.want) || !strings.Contains(err.Error(), "choose a folder") {
			t.Errorf("error %v, want %s", err, c.want)
		}
	}
}

func TestCheckBinary(t *testing.T) {
	dir := t.TempDir()
	for name, mode := range map[string]os.FileMode{"program": 0o700, "text": 0o600} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, mode); err != nil {
			t.Fatal(err)
		}
	}
	const noError = ""
	for path, want := range map[string]string{
		"":                               noError,
		filepath.Join(dir, "program"):    noError,
		filepath.Join(dir, "text"):       "is not a program that this user may run",
		dir:                              "is not a program that this user may run",
		filepath.Join(dir, "none"):       "does not exist",
		filepath.Join(dir, "text/nginx"): "does not exist",
	} {
		err := CheckBinary(path)
		if want == noError && err == nil {
			continue
		}
		if err == nil || !strings.HasPrefix(err.Error(), "proxy.binary: "+path+" "+want) || !strings.Contains(err.Error(), "remove the setting") {
			t.Errorf("%q: %v, want %q", path, err, want)
		}
	}
}

func TestOwnAddresses(t *testing.T) {
	own, err := OwnAddresses()
	if err != nil || slices.Contains(own, netip.MustParseAddr("127.0.0.1")) {
		t.Errorf("own addresses %v, %v; want no loopback address", own, err)
	}
}

// A worker needs two file descriptors per connection (client and upstream), plus spareFiles. The limit may be lower, because it is capped
// at the test's own hard limit. For an external proxy the value is 0, because the systemd unit sets the limit.
func TestOpenFiles(t *testing.T) {
	c := newTestConfig(t)
	if n := OpenFilesLimit(c); n <= 0 || n > 2*c.Proxy.WorkerConnections+spareFiles {
		t.Errorf("the limit is %d, want a positive value no higher than a worker needs", n)
	}
	c.Proxy.Mode = config.External
	if n := OpenFilesLimit(c); n != 0 {
		t.Errorf("the limit of an external proxy is %d, want 0", n)
	}
}

func TestUpstreamDefaults(t *testing.T) {
	c := newTestConfig(t)
	// The retry budget and the settings for ejecting failing endpoints stay zero while they have their built-in values. That keeps the state
	// that is pushed to nginx small.
	wantDefaults := compose.Defaults{
		Algorithm: model.Adaptive,
		Timeouts:  model.Timeouts{Connect: 5 * time.Second, Send: time.Minute, Read: time.Minute}, Retry: model.Retry{Tries: 3},
	}
	if diff := cmp.Diff(wantDefaults, routing.BuildOptions(c).Defaults); diff != "" {
		t.Errorf("default configuration (-want +got):\n%s", diff)
	}
	// The retry conditions are part of the default profile, because they must be written into nginx.conf. By default, they are zero too.
	if p := routing.BuildOptions(c).Settings.DefaultProfile; p != (model.Profile{}) {
		t.Errorf("default profile %+v", p)
	}
	upstreams := &c.Upstreams
	upstreams.LoadBalance = "p2c"
	upstreams.ServiceUpstream = true
	upstreams.RetryBudget = "5%"
	upstreams.EjectFailures = 9
	upstreams.EjectTime = config.Duration(time.Second)
	upstreams.NextUpstream = "error http_503 non_idempotent"
	upstreams.NextUpstreamTries = 0 // no limit, as in nginx
	upstreams.NextUpstreamTimeout = config.Duration(4 * time.Second)
	upstreams.ReadTimeout = config.Duration(time.Hour)
	want := compose.Defaults{
		Algorithm: model.PowerOfTwo, ServiceUpstream: true, RetryBudget: model.RetryBudget{Percent: 5},
		Ejection: model.Ejection{Failures: 9, Base: time.Second, Max: 5 * time.Minute}, // Max keeps its default
		Timeouts: model.Timeouts{Connect: 5 * time.Second, Send: time.Minute, Read: time.Hour},
		Retry:    model.Retry{Tries: annotations.UnlimitedTries, Total: 4 * time.Second},
	}
	if diff := cmp.Diff(want, routing.BuildOptions(c).Defaults); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
	wantProfile := model.Profile{RetryOn: model.RetryError | model.Retry503, RetryNonIdempotent: true}
	if got := routing.BuildOptions(c).Settings.DefaultProfile; got != wantProfile {
		t.Errorf("profile %+v, want %+v", got, wantProfile)
	}
	if routing.BuildOptions(c).Settings.StrictAnswers {
		t.Error("strict validation of responses is on by default")
	}
	behindProxy := c
	behindProxy.UseForwardedHeaders, behindProxy.TrustedProxies = true, []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
	if !routing.BuildOptions(behindProxy).Settings.StrictAnswers {
		t.Error("strict validation of responses is off behind a trusted proxy")
	}
	behindProxy.UseForwardedHeaders = false
	if routing.BuildOptions(behindProxy).Settings.StrictAnswers {
		t.Error("strict validation of responses is on behind a proxy that sends only a PROXY header")
	}
	behindProxy.Headers.RealIP = true
	if !routing.BuildOptions(behindProxy).Settings.StrictAnswers {
		t.Error("strict validation of responses is off behind a proxy that is trusted with headers.realIP")
	}
	behindProxy.MarkExplicit(config.StrictAnswersKey)
	if routing.BuildOptions(behindProxy).Settings.StrictAnswers {
		t.Error("strictAnswers: false has no effect behind a trusted proxy")
	}
	upstreams.StrictAnswers = true
	if !routing.BuildOptions(c).Settings.StrictAnswers {
		t.Error("strict validation of responses is off although it is configured")
	}
	upstreams.Eject = false
	if e := routing.BuildOptions(c).Defaults.Ejection; !cmp.Equal(e, model.Ejection{Off: true}) {
		t.Errorf("ejection %+v although it is off", e)
	}
}
