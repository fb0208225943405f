package nginxconf

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// ErrLayout is wrapped by every error about a field of Layout.
var ErrLayout = errors.New("layout")

// Layout describes the host for which nginx.conf is rendered: its paths, and the features of its nginx. The values come from the
// administrator or from detection, never from Kubernetes objects. Render rejects a path that is relative, or that has a control
// character or one of "'\;{}$`.
type Layout struct {
	// HTTP2Directive is set if this nginx enables HTTP/2 with the directive "http2 on", instead of with a parameter of "listen".
	HTTP2Directive bool `json:"HTTP2Directive"`
	// HTTP3 is set if this nginx supports QUIC. Otherwise, a listener's request for HTTP/3 is ignored.
	HTTP3 bool `json:"HTTP3"`
	// NoThreads is set if nginx does not know thread_pool.
	NoThreads bool `json:"NoThreads"`
	// NginxVersion exists only for the `headgate diff` command of the first release, which needs it. Render does not read it.
	NginxVersion string `json:"NginxVersion"`
	// Modules are the .so files to load; none where nginx has Lua built in (OpenResty).
	Modules []string `json:"Modules"`
	// ModSecurity is the path of that module, and CoreRules lists its rule files. They are loaded only if a route needs them.
	ModSecurity string `json:"ModSecurity"`
	CoreRules   string `json:"CoreRules"`
	// Brotli is the file of that module. Without it, nothing is compressed with Brotli.
	Brotli string `json:"Brotli,omitempty"`
	// User and Group become nginx's "user" directive; empty leaves it out (nginx does not run as root).
	User  string `json:"User"`
	Group string `json:"Group"`
	// Daemon lets nginx detach itself. False: the supervisor keeps it in the foreground.
	Daemon bool `json:"Daemon"`
	// ExplicitRetries is true if the administrator has written upstreams.nextUpstream as "error timeout" explicitly, although that is
	// also its default. Gateway API routes then repeat a request after a read timeout, as Ingresses do.
	ExplicitRetries bool `json:"ExplicitRetries,omitzero"`
	// OpenFiles is worker_rlimit_nofile; 0 leaves the limit that nginx inherits.
	OpenFiles int `json:"OpenFiles"`

	// PIDFile and TempDir (for bodies that are too large for memory) are in the runtime directory. nginx creates the
	// subdirectories of TempDir. PIDFile is "" if nginx gets it on its command line.
	PIDFile string `json:"PIDFile"`
	TempDir string `json:"TempDir"`
	// ControlSocket is in a directory of mode 0750, because nginx makes its sockets world-writable. The other sockets are in the
	// same directory; see Sockets.
	ControlSocket string `json:"ControlSocket"`
	// ErrorLog is a file or "stderr". AccessLog is a file; "" turns it off.
	ErrorLog  string `json:"ErrorLog"`
	AccessLog string `json:"AccessLog"`
	// ErrorQueue is a file in memory that receives nginx's messages about requests, which contain their queries. Lua copies them
	// to the error log without the queries (error_log.lua). The daemon and the workers must both be able to write to it. With "",
	// the messages go to the error log unchanged.
	ErrorQueue string `json:"ErrorQueue"`
	// AccessLogFormat says how lines of AccessLog look.
	AccessLogFormat AccessLogFormat `json:"AccessLogFormat"`
	// StateLog is the file with the saved routes, which nginx loads when it starts with empty shared memory. "" loads nothing.
	StateLog string `json:"StateLog"`

	// LuaDir is the folder with headgate's Lua modules, and LuaBuild identifies their version.
	LuaDir   string `json:"LuaDir"`
	LuaBuild string `json:"LuaBuild"`
	// LuaPath and LuaCPath find lua-resty-core, lua-resty-lrucache and cjson, as in lua_package_path:
	// absolute patterns with a "?", joined by ";". Empty means what nginx was built with.
	LuaPath  string `json:"LuaPath"`
	LuaCPath string `json:"LuaCPath"`

	// DefaultCertificate and DefaultKey are PEM files that nginx reads at start: the certificate of
	// handshakes for which no other one is found. Required with a listener of scheme https.
	DefaultCertificate string `json:"DefaultCertificate"`
	DefaultKey         string `json:"DefaultKey"`
	// CAPaths are files and folders, separated by colons, with authorities that the daemon trusts besides those of the distribution.
	CAPaths string `json:"CAPaths,omitzero"`

	// KeepProfiles are rendered in addition to the model's profiles (named locations). Pass the ProfileList of the running configuration,
	// so that the old routes keep working between a reload and the arrival of the new routes.
	KeepProfiles []model.Profile `json:"KeepProfiles"`
	// KeepIdentities and KeepFastCGI hold the settings that KeepProfiles reference. The model's entries take precedence.
	KeepIdentities []*model.Identity `json:"KeepIdentities"`
	KeepFastCGI    []*model.FastCGI  `json:"KeepFastCGI"`
	// TLSDir is the directory for the certificates and other files that nginx.conf references. Without it, a profile that has TLS
	// settings for its backend (an identity) is refused.
	TLSDir string `json:"TLSDir"`
	// Includes are files with the administrator's own nginx directives. They are copied into TLSDir.
	Includes []Include `json:"Includes,omitempty"`
	// KeepLogPhase writes the log phase even if the model does not need it, because the running configuration has it
	// (Config.LogPhase).
	KeepLogPhase bool `json:"KeepLogPhase"`
	// KeepPassthrough likewise keeps the support for TLS passthrough (Config.Passthrough).
	KeepPassthrough bool `json:"KeepPassthrough"`
	// KeepLimited likewise keeps the locations for Services with concurrency limits (Config.Limited).
	KeepLimited bool `json:"KeepLimited,omitzero"`
	// InGroup is set if the host is one of several gateway hosts. The workers then get a queue for updates to the other hosts.
	InGroup bool `json:"InGroup,omitzero"`
	// Private omits the model's listeners, so that this nginx is only reachable through its unix sockets. It is for `headgate
	// explain --manifests`.
	Private bool `json:"Private"`
}

// AccessLogFormat is how a line of the access log looks.
type AccessLogFormat string

// The formats. The zero value is ingress-nginx's.
const (
	AccessLogCombined AccessLogFormat = ""
	AccessLogJSON     AccessLogFormat = "json" // one object a line
)

// Sockets lists the unix sockets that nginx creates. A killed nginx leaves them behind, and they must be removed before the next
// start.
func (l Layout) Sockets() []string {
	beside := func(name string) string { return filepath.Join(filepath.Dir(l.ControlSocket), name) }
	return []string{
		l.ControlSocket, beside(unavailableSocket), beside(unavailableHTTP2Socket), beside(unavailableTLSSocket),
		l.ExplainSocket(model.HTTP), l.ExplainSocket(model.HTTPS), beside(fakeBackendSocket), beside(retrySocket), beside(callsSocket),
	}
}

// On these sockets, internal servers respond with 503, one per backend protocol. They get a request whose last endpoint disappeared
// between routing and balancing, because the Lua balancer itself can only fail with 500.
const (
	unavailableSocket      = "unavailable.sock"
	unavailableHTTP2Socket = "unavail-h2.sock"
	unavailableTLSSocket   = "unavail-tls.sock"
)

const (
	// minStateBytes and maxStateBytes limit the size of the shared dict that holds the routes. The minimum fits an empty configuration.
	minStateBytes = 1 << 20
	maxStateBytes = 1 << 40
	// maxSocketBytes is the longest path of a unix socket on Linux: the size of sun_path without its final zero.
	maxSocketBytes = 107
)

// conf is the input of the renderer: a validated Layout, and the parts of the model that affect nginx.conf.
// The types path and name hold strings that have been validated, so that they cannot break out of a directive.
type conf struct {
	settings       model.Settings
	listeners      []model.Listener
	profiles       []profile // sets of proxy settings, each of which becomes a named location
	defaultProfile profile   // the settings of "location /"
	hostTLS        hostTLS   // hosts with their own TLS settings
	http           *model.HTTPSettings
	includes       map[Context][]path // by level of nginx.conf, such as "server"
	includeFiles   []File

	includesSetChunkSize    bool // an include sets http2_chunk_size, which replaces headgate's default
	includesSetStreamBuffer bool // an include sets http3_stream_buffer_size, which replaces headgate's default

	// Most of the remaining fields are the validated forms of the Layout fields with similar names.
	modules                                      []path
	user, group                                  name
	daemon                                       bool
	openFiles                                    int
	pidFile, tempDir                             path
	controlSocket, unavailableSocket             path
	unavailableHTTP2Socket, unavailableTLSSocket path
	explainHTTPSocket, explainHTTPSSocket        path // accept the simulated requests of `headgate explain`
	explainedSocket                              path // the stand-in backend for those simulated requests
	retrySocket                                  path // serves a self-test of how this nginx retries requests
	callsSocket                                  path // proxies the outgoing requests of Lua filters
	errorLog, accessLog, stateLog                path
	errorQueue                                   path
	luaDir, tlsDir                               path
	luaBuild                                     name
	luaPath, luaCPath                            path
	defaultCertificate, defaultKey               path
	accessLogFormat                              AccessLogFormat
	logsToStderr, hasAccessLog, hasStateLog      bool
	hasErrorQueue                                bool
	hasPIDFile                                   bool
	brotli, proxyProtocol                        bool
	private, logPhase, passthrough               bool
	hasConcurrencyLimits                         bool
	caPaths                                      string
	inGroup                                      bool
	explicitRetries                              bool
	hasHTTP2Directive, noThreads                 bool
	listener                                     *model.Listener // the listener whose server block is being written; otherwise nil
}

// toRenderInput validates the layout, and converts it into values that are safe to write into nginx.conf.
func (l Layout) toRenderInput(m *model.Model) (conf, error) {
	c := conf{
		daemon: l.Daemon, openFiles: l.OpenFiles, private: l.Private, inGroup: l.InGroup && !l.Private, hasHTTP2Directive: l.HTTP2Directive,
		noThreads: l.NoThreads, explicitRetries: l.ExplicitRetries, caPaths: l.CAPaths,
	}
	var errs []error
	setPath := func(field, value string, to *path) {
		p, err := parsePath(value)
		if err != nil {
			errs = append(errs, fmt.Errorf("%w: %s: %w", ErrLayout, field, err))
		}
		*to = p
	}
	setOptionalPath := func(field, value string, to *path) (isSet bool) {
		if value != "" {
			setPath(field, value, to)
		}
		return value != ""
	}

	c.hasPIDFile = setOptionalPath("PIDFile", l.PIDFile, &c.pidFile)
	setPath("TempDir", l.TempDir, &c.tempDir)
	setPath("LuaDir", l.LuaDir, &c.luaDir)
	setPath("ControlSocket", l.ControlSocket, &c.controlSocket)
	// The paths of the other sockets derive from ControlSocket, so their errors name that field.
	setSocket := func(fileName string, to *path) {
		setPath("ControlSocket", filepath.Join(filepath.Dir(l.ControlSocket), fileName), to)
	}
	setSocket(unavailableSocket, &c.unavailableSocket)
	setSocket(unavailableHTTP2Socket, &c.unavailableHTTP2Socket)
	setSocket(unavailableTLSSocket, &c.unavailableTLSSocket)
	setPath("ControlSocket", l.ExplainSocket(model.HTTP), &c.explainHTTPSocket)
	setPath("ControlSocket", l.ExplainSocket(model.HTTPS), &c.explainHTTPSSocket)
	setSocket(fakeBackendSocket, &c.explainedSocket)
	setSocket(retrySocket, &c.retrySocket)
	setSocket(callsSocket, &c.callsSocket)
	c.logsToStderr = l.ErrorLog == "stderr"
	if !c.logsToStderr {
		setPath("ErrorLog", l.ErrorLog, &c.errorLog)
	}
	c.hasAccessLog = setOptionalPath("AccessLog", l.AccessLog, &c.accessLog)
	c.accessLogFormat = l.AccessLogFormat
	if c.accessLogFormat != AccessLogCombined && c.accessLogFormat != AccessLogJSON {
		errs = append(errs, fmt.Errorf("%w: AccessLogFormat: %q; write json, or nothing for ingress-nginx's", ErrLayout, l.AccessLogFormat))
	}
	c.hasStateLog = setOptionalPath("StateLog", l.StateLog, &c.stateLog)
	c.hasErrorQueue = setOptionalPath("ErrorQueue", l.ErrorQueue, &c.errorQueue)
	setOptionalPath("TLSDir", l.TLSDir, &c.tlsDir)
	for i, module := range orderModules(l.Modules) {
		c.modules = append(c.modules, path{})
		setPath("Modules", module, &c.modules[i])
	}
	hasHTTPS := slices.ContainsFunc(m.Listeners, func(li model.Listener) bool { return li.Scheme == model.HTTPS })
	if hasHTTPS || l.DefaultCertificate != "" || l.DefaultKey != "" {
		setPath("DefaultCertificate", l.DefaultCertificate, &c.defaultCertificate)
		setPath("DefaultKey", l.DefaultKey, &c.defaultKey)
	}
	// All sockets are in one folder, so it is enough to check the socket with the longest name.
	if longest := c.explainHTTPSSocket.text; len(longest) > maxSocketBytes {
		errs = append(errs, fmt.Errorf("%w: ControlSocket: %q is too long for a unix socket; choose a runtime directory with a shorter name",
			ErrLayout, longest))
	}
	c.proxyProtocol = slices.ContainsFunc(m.Listeners, func(li model.Listener) bool { return li.ProxyProtocol })
	errs = append(errs, c.checkHTTP(m.Settings.HTTP, l.Brotli), c.checkLua(l), c.checkNames(l), c.prepareIncludes(l), checkSettings(m))
	return c, errors.Join(errs...)
}

func (c *conf) checkLua(l Layout) error {
	var err, cPathErr error
	c.luaPath, err = parseSearchPath(l.LuaPath)
	c.luaCPath, cPathErr = parseSearchPath(l.LuaCPath)
	if err != nil {
		err = fmt.Errorf("%w: LuaPath: %w", ErrLayout, err)
	}
	if cPathErr != nil {
		cPathErr = fmt.Errorf("%w: LuaCPath: %w", ErrLayout, cPathErr)
	}
	return errors.Join(err, cPathErr)
}

func (c *conf) checkNames(l Layout) error {
	var errs []error
	set := func(field, value string, to *name) {
		n, err := parseName(value)
		if err != nil {
			errs = append(errs, fmt.Errorf("%w: %s: %w", ErrLayout, field, err))
		}
		*to = n
	}
	set("LuaBuild", l.LuaBuild, &c.luaBuild)
	if l.User != "" {
		set("User", l.User, &c.user)
		if l.Group != "" {
			set("Group", l.Group, &c.group)
		}
	}
	if l.OpenFiles < 0 {
		errs = append(errs, fmt.Errorf("%w: OpenFiles: %d is negative; write 0 to inherit the limit", ErrLayout, l.OpenFiles))
	}
	return errors.Join(errs...)
}

func checkSettings(m *model.Model) error {
	s := m.Settings
	var errs []error
	if s.StateMemoryBytes < minStateBytes || s.StateMemoryBytes > maxStateBytes {
		errs = append(errs, fmt.Errorf("state memory of %d bytes: write %d to %d", s.StateMemoryBytes, minStateBytes, int64(maxStateBytes)))
	}
	if s.WorkerConnections < 16 {
		errs = append(errs, fmt.Errorf("%d worker connections: write 16 or more", s.WorkerConnections))
	}
	if s.WorkerProcesses < 0 {
		errs = append(errs, fmt.Errorf("%d worker processes: write 1 or more, or 0 for one a core", s.WorkerProcesses))
	}
	if s.HSTS.Enabled && s.HSTS.MaxAge < 0 {
		errs = append(errs, fmt.Errorf("HSTS max-age %s: write 0s or more", s.HSTS.MaxAge))
	}
	for _, p := range s.TrustedProxies {
		if !p.IsValid() {
			errs = append(errs, errors.New("trusted proxies: an invalid network; write a CIDR such as 10.0.0.0/8"))
		}
	}
	for _, l := range m.Listeners {
		if !l.Address.IsValid() || l.Address.Port() == 0 || l.Address.Addr().Zone() != "" {
			errs = append(errs, fmt.Errorf("listener %s: write an address with a port, without a zone", l.Address))
		}
		if l.Scheme != model.HTTP && l.Scheme != model.HTTPS {
			errs = append(errs, fmt.Errorf("listener %s: scheme %q; write http or https", l.Address, l.Scheme))
		}
	}
	return errors.Join(errs...)
}

// orderModules puts the Nginx Development Kit first: the Lua module needs its symbols.
func orderModules(modules []string) []string {
	ordered := slices.Clone(modules)
	rank := func(m string) int {
		if strings.HasPrefix(filepath.Base(m), "ndk_") {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(ordered, func(a, b string) int { return rank(a) - rank(b) })
	return ordered
}
