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
	HTTP3     bool `json:"HTTP3"`
	NoThreads bool `json:"NoThreads"`
	// Modules are the .so files to load; none where nginx has Lua built in (OpenResty).
	Modules []string `json:"Modules"`
	// ModSecurity is the path of nginx's ModSecurity module, and CoreRules lists its rule files. They are loaded only if a route needs them.
	ModSecurity string `json:"ModSecurity"`
	CoreRules   string `json:"CoreRules"`
	// Brotli is the path of nginx's Brotli module. Without it, nothing is compressed with Brotli.
	Brotli string `json:"Brotli,omitempty"`
	// User and Group become nginx's "user" directive; empty leaves it out (nginx does not run as root).
	User  string `json:"User"`
	Group string `json:"Group"`
	// Daemon lets nginx detach itself. If it is false, nginx stays in the foreground, as a child of the process that has started it.
	Daemon bool `json:"Daemon"`
	// ExplicitRetries is set if headgate.yaml has the key upstreams.nextUpstream, even with its default value "error timeout". Gateway API
	// routes follow that setting only if it is written out. Without it, they never retry a request after a read timeout, unlike Ingresses.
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
	// ErrorQueue is an in-memory file that keeps query strings out of the error log. nginx logs to it, and Lua copies each message to
	// ErrorLog without the query. The daemon and the workers must both be able to write to it. With "", nginx logs directly to ErrorLog.
	ErrorQueue      string          `json:"ErrorQueue"`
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

	// DefaultCertificate and DefaultKey are the PEM files of the certificate that nginx uses if no other certificate matches a handshake. They
	// are required if there is an HTTPS listener.
	DefaultCertificate string `json:"DefaultCertificate"`
	DefaultKey         string `json:"DefaultKey"`
	// CAPaths is a colon-separated list of files and folders with CA certificates, which the daemon trusts in addition to the system's.
	CAPaths string `json:"CAPaths,omitzero"`

	// The fields whose names start with Keep carry parts of the running nginx.conf over into the new one. They are needed because the daemon
	// takes a moment to push the new routes after a reload. Until then, the old routes run with the new nginx.conf.
	//
	// KeepProfiles are rendered in addition to the model's profiles. Pass the ProfileList of the running configuration.
	KeepProfiles []model.Profile `json:"KeepProfiles"`
	// KeepIdentities and KeepFastCGI hold the settings that KeepProfiles reference. The model's entries take precedence.
	KeepIdentities []*model.Identity `json:"KeepIdentities"`
	KeepFastCGI    []*model.FastCGI  `json:"KeepFastCGI"`
	// TLSDir is the directory for the certificates and other files that nginx.conf references. Without it, a profile that has TLS
	// settings for its backend (an identity) is refused.
	TLSDir   string    `json:"TLSDir"`
	Includes []Include `json:"Includes,omitempty"`
	// KeepLogPhase writes the Lua hook for the log phase even if the model does not need it. Set it if the running configuration has that hook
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
	inSocketFolder := func(name string) string { return filepath.Join(filepath.Dir(l.ControlSocket), name) }
	return []string{
		l.ControlSocket, inSocketFolder(unavailableSocket), inSocketFolder(unavailableHTTP2Socket), inSocketFolder(unavailableTLSSocket),
		l.ExplainSocket(model.HTTP), l.ExplainSocket(model.HTTPS),
		inSocketFolder(fakeBackendSocket), inSocketFolder(retrySocket), inSocketFolder(callsSocket),
	}
}

// On these sockets, internal servers respond with 503, one server for each backend protocol. If a request's last endpoint disappears
// between routing and balancing, the request is sent there. The Lua balancer cannot respond with 503 itself; it can only fail with 500.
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

type conf struct {
	settings       model.Settings
	listeners      []model.Listener
	profiles       []profile
	defaultProfile profile // the settings of "location /"
	hostTLS        hostTLS
	http           *model.HTTPSettings
	includes       map[Context][]path
	includeFiles   []File

	includesSetChunkSize    bool
	includesSetStreamBuffer bool

	modules                                      []path
	user, group                                  name
	daemon                                       bool
	openFiles                                    int
	pidFile, tempDir                             path
	controlSocket, unavailableSocket             path
	unavailableHTTP2Socket, unavailableTLSSocket path
	explainHTTPSocket, explainHTTPSSocket        path
	fakeBackendSocket                            path
	retrySocket                                  path
	callsSocket                                  path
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
	usesBrotli                                   bool
	proxyProtocol                                bool // some listener expects the PROXY protocol
	private                                      bool
	logPhase                                     bool
	passthrough                                  bool
	hasConcurrencyLimits                         bool
	caPaths                                      string
	inGroup                                      bool
	explicitRetries                              bool
	hasHTTP2Directive, noThreads                 bool
	listener                                     *model.Listener // the listener whose server block is being written; otherwise nil
}

// layoutParser collects the errors, so that the administrator sees all mistakes at once.
type layoutParser struct {
	errs []error
}

func (p *layoutParser) addError(field string, err error) {
	if err != nil {
		p.errs = append(p.errs, fmt.Errorf("%w: %s: %w", ErrLayout, field, err))
	}
}

func (p *layoutParser) requiredPath(field, text string) path {
	parsed, err := parsePath(text)
	p.addError(field, err)
	return parsed
}

func (p *layoutParser) optionalPath(field, text string) (parsed path, isSet bool) {
	if text == "" {
		return path{}, false
	}
	return p.requiredPath(field, text), true
}

func (p *layoutParser) searchPath(field, text string) path {
	parsed, err := parseSearchPath(text)
	p.addError(field, err)
	return parsed
}

func (p *layoutParser) requiredName(field, text string) name {
	parsed, err := parseName(text)
	p.addError(field, err)
	return parsed
}

func (l Layout) toRenderInput(m *model.Model) (conf, error) {
	c := conf{
		daemon: l.Daemon, openFiles: l.OpenFiles, private: l.Private, inGroup: l.InGroup && !l.Private, hasHTTP2Directive: l.HTTP2Directive,
		noThreads: l.NoThreads, explicitRetries: l.ExplicitRetries, caPaths: l.CAPaths,
	}
	parser := &layoutParser{}
	c.pidFile, c.hasPIDFile = parser.optionalPath("PIDFile", l.PIDFile)
	c.tempDir = parser.requiredPath("TempDir", l.TempDir)
	c.luaDir = parser.requiredPath("LuaDir", l.LuaDir)
	c.setSocketPaths(l, parser)
	c.setLogPaths(l, parser)
	c.tlsDir, _ = parser.optionalPath("TLSDir", l.TLSDir)
	for _, module := range orderModules(l.Modules) {
		c.modules = append(c.modules, parser.requiredPath("Modules", module))
	}
	hasHTTPS := slices.ContainsFunc(m.Listeners, func(listener model.Listener) bool { return listener.Scheme == model.HTTPS })
	namesDefaultCertificate := l.DefaultCertificate != "" || l.DefaultKey != ""
	if hasHTTPS || namesDefaultCertificate {
		c.defaultCertificate = parser.requiredPath("DefaultCertificate", l.DefaultCertificate)
		c.defaultKey = parser.requiredPath("DefaultKey", l.DefaultKey)
	}
	// All sockets are in one folder, so it is enough to check the socket with the longest name.
	if longest := c.explainHTTPSSocket.text; len(longest) > maxSocketBytes {
		parser.addError("ControlSocket", fmt.Errorf("%q is too long for a unix socket; choose a runtime directory with a shorter name", longest))
	}
	c.proxyProtocol = slices.ContainsFunc(m.Listeners, func(listener model.Listener) bool { return listener.ProxyProtocol })
	parser.errs = append(parser.errs, c.setHTTPSettings(m.Settings.HTTP, l.Brotli))

	c.luaPath = parser.searchPath("LuaPath", l.LuaPath)
	c.luaCPath = parser.searchPath("LuaCPath", l.LuaCPath)
	c.luaBuild = parser.requiredName("LuaBuild", l.LuaBuild)
	if l.User != "" {
		c.user = parser.requiredName("User", l.User)
		if l.Group != "" {
			c.group = parser.requiredName("Group", l.Group)
		}
	}
	if l.OpenFiles < 0 {
		parser.addError("OpenFiles", fmt.Errorf("%d is negative; write 0 to inherit the limit", l.OpenFiles))
	}
	parser.errs = append(parser.errs, c.prepareIncludes(l), checkSettings(m))
	return c, errors.Join(parser.errs...)
}

func (c *conf) setSocketPaths(l Layout, parser *layoutParser) {
	// The paths of all sockets derive from ControlSocket, so their errors name that field.
	const field = "ControlSocket"
	folder := filepath.Dir(l.ControlSocket)
	c.controlSocket = parser.requiredPath(field, l.ControlSocket)
	c.unavailableSocket = parser.requiredPath(field, filepath.Join(folder, unavailableSocket))
	c.unavailableHTTP2Socket = parser.requiredPath(field, filepath.Join(folder, unavailableHTTP2Socket))
	c.unavailableTLSSocket = parser.requiredPath(field, filepath.Join(folder, unavailableTLSSocket))
	c.explainHTTPSocket = parser.requiredPath(field, l.ExplainSocket(model.HTTP))
	c.explainHTTPSSocket = parser.requiredPath(field, l.ExplainSocket(model.HTTPS))
	c.fakeBackendSocket = parser.requiredPath(field, filepath.Join(folder, fakeBackendSocket))
	c.retrySocket = parser.requiredPath(field, filepath.Join(folder, retrySocket))
	c.callsSocket = parser.requiredPath(field, filepath.Join(folder, callsSocket))
}

func (c *conf) setLogPaths(l Layout, parser *layoutParser) {
	c.logsToStderr = l.ErrorLog == "stderr"
	if !c.logsToStderr {
		c.errorLog = parser.requiredPath("ErrorLog", l.ErrorLog)
	}
	c.accessLog, c.hasAccessLog = parser.optionalPath("AccessLog", l.AccessLog)
	c.accessLogFormat = l.AccessLogFormat
	if c.accessLogFormat != AccessLogCombined && c.accessLogFormat != AccessLogJSON {
		parser.addError("AccessLogFormat", fmt.Errorf("%q; write json, or nothing for ingress-nginx's", l.AccessLogFormat))
	}
	c.stateLog, c.hasStateLog = parser.optionalPath("StateLog", l.StateLog)
	c.errorQueue, c.hasErrorQueue = parser.optionalPath("ErrorQueue", l.ErrorQueue)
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
