package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"headgate/gateway/annotations"
	"headgate/internal/lazyregexp"
)

// These patterns validate names and paths. Values that are written into nginx.conf, such as paths and the user, may contain no
// characters that are special to nginx.
var (
	dnsLabel              = lazyregexp.New(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)
	dnsName               = lazyregexp.New(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$`)
	controllerNamePattern = lazyregexp.New(`^[a-z0-9]([-a-z0-9.]*[a-z0-9])?/[A-Za-z0-9/_.-]+$`)
	className             = lazyregexp.New(`^[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$`)
	safePath              = lazyregexp.New(`^/[A-Za-z0-9/._+-]*$`)
	userName              = lazyregexp.New(`^[a-z_][a-z0-9_-]{0,31}$`)
	luaSearchPathPattern  = lazyregexp.New(`^[A-Za-z0-9/._+?;-]+$`)
	responseHeader        = lazyregexp.New(`^[\w-]+$`)
	objectKeyPattern      = lazyregexp.New(`^[a-z0-9-]+/[a-z0-9.-]+$`)
	urlPath               = lazyregexp.New(`^/[!-~]*$`)
)

// A Unix socket's path may have 107 bytes (unix(7)), and the rest is needed for names such as "/proxy/control.sock" and their temporary
// variants.
const maxRuntimeDir = 80

type checker struct{ errs []*FieldError }

func (v *checker) fail(key, format string, args ...any) {
	v.errs = append(v.errs, &FieldError{Key: key, Message: fmt.Sprintf(format, args...)})
}

// want completes the message "<value> is not …".
func (v *checker) requireMatch(key, value string, pattern *lazyregexp.Regexp, want string) {
	if !pattern.MatchString(value) {
		v.fail(key, "%q is not %s", value, want)
	}
}

func (v *checker) requireEachMatches(key string, values []string, pattern *lazyregexp.Regexp, want string) {
	for i, value := range values {
		v.requireMatch(fmt.Sprintf("%s[%d]", key, i), value, pattern, want)
		if slices.Contains(values[:i], value) {
			v.fail(fmt.Sprintf("%s[%d]", key, i), "%q is listed twice: keep one", value)
		}
	}
}

const outOfRange = "%v is out of range: write a value from %v to %v"

func requireInRange[T int | Size | Duration](v *checker, key string, value, low, high T) {
	if value < low || value > high {
		v.fail(key, outOfRange, value, low, high)
	}
}

func requireOneOf[T ~string](v *checker, key string, value T, allowed ...T) {
	if !slices.Contains(allowed, value) {
		words := make([]string, len(allowed))
		for i, a := range allowed {
			words[i] = string(a)
		}
		v.fail(key, "%q is not known: write %s", value, strings.Join(words, " or "))
	}
}

// validate also normalises c.
func validate(c *Config) []*FieldError {
	v := &checker{}
	v.validateRangesAndEnums(c)
	v.validateSources(c)
	v.validateControllerIdentity(c)
	v.validateClusters(c)
	v.validateIngressClassList(c)
	v.validateCompat(&c.Compat.IngressNginx)
	v.validateListeners(&c.Listeners)
	v.validateProxy(&c.Proxy)
	v.validateRouteSettings(c)
	v.validateHTTPSettings(c)
	v.validateGlobalAuth(c)
	v.validatePublish(c.Publish)
	v.validateUpstreams(&c.Upstreams)
	v.validateStatus(&c.Status)
	addDNSPort(c.DNS.Servers)
	v.validateLossGuard(&c.LossGuard)
	v.validateMetrics(&c.Metrics)
	v.validateRemoteMetrics(c)
	v.validateDashboard(&c.Dashboard)
	v.validateWebhook(c)
	v.validateACME(c.ACME)
	v.validateAccessLog(&c.AccessLog)
	v.validateTracing(&c.Tracing)
	v.validateGossip(&c.Gossip)
	v.validateVIP(c)
	v.validateLoadBalancer(c)
	v.validateBGP(c)
	v.validateDirectories(c)
	requireInRange(v, "reconcile.maxDelay", c.Reconcile.MaxDelay, c.Reconcile.Window, Duration(10*time.Second))
	return v.errs
}

func (v *checker) validateRangesAndEnums(c *Config) {
	for _, k := range declaredKeys() {
		value := k.fieldIn(c)
		if k.enum != nil {
			requireOneOf(v, k.Name, fmt.Sprint(value), k.enum...)
		}
		hasRange := k.low.IsValid()
		if !hasRange {
			continue
		}
		if value.Int() < k.low.Int() || value.Int() > k.high.Int() {
			v.fail(k.Name, outOfRange, value, k.low, k.high)
		}
	}
}

// validateSources also makes the paths of the manifest folders absolute.
func (v *checker) validateSources(c *Config) {
	for i, dir := range c.Manifests {
		key := fmt.Sprintf("manifests[%d]", i)
		if dir == "" {
			v.fail(key, "the path is empty: write a folder")
			continue
		}
		abs, err := filepath.Abs(dir)
		if err != nil {
			v.fail(key, "%q cannot be made absolute (%v): write an absolute path", dir, err)
			continue
		}
		if slices.Contains(c.Manifests[:i], abs) { // the earlier entries have already been made absolute
			v.fail(key, "%q is listed twice: keep one", dir)
		}
		c.Manifests[i] = abs
	}
	v.requireEachMatches("namespaces", c.Namespaces, dnsLabel, "a namespace: write a DNS label such as shop")
}

func (v *checker) validateControllerIdentity(c *Config) {
	v.requireMatch("ingressClass", c.IngressClass, className, "a class name: write letters, digits, '-', '_' and '.', such as headgate")
	v.requireEachMatches("controllerNames", c.ControllerNames, controllerNamePattern,
		"a controller name: write domain/path, such as headgate.io/ingress")
	if len(c.ControllerNames) == 0 {
		v.fail("controllerNames", "the list is empty: write [headgate.io/ingress] or leave out the key")
	}
	v.requireMatch("annotationsPrefix", c.AnnotationsPrefix, dnsName,
		"a DNS name: write one without a slash, such as nginx.ingress.kubernetes.io")
}

func (v *checker) validateListeners(l *Listeners) {
	if len(l.HTTP)+len(l.HTTPS) == 0 {
		v.fail("listeners", "both lists are empty: write at least one address, such as http: [\"0.0.0.0:80\"]")
	}
	keyByAddress := map[netip.AddrPort]string{}
	check := func(key string, list []netip.AddrPort) {
		for i, a := range list {
			entryKey := fmt.Sprintf("%s[%d]", key, i)
			if a.Port() == 0 {
				v.fail(entryKey, "%s lacks a port from 1 to 65535: write %s", a.Addr(), netip.AddrPortFrom(a.Addr(), 8080))
			}
			if other, found := keyByAddress[a]; found {
				v.fail(entryKey, "%s is already in %s: keep one", a, other)
			}
			keyByAddress[a] = entryKey
		}
	}
	if l.HTTP3 && len(l.HTTPS) == 0 {
		v.fail("listeners.http3", "HTTP/3 uses the addresses of listeners.https, which is empty: add an address there, or set http3: false")
	}
	if l.H2C && len(l.HTTP) == 0 {
		v.fail("listeners.h2c", "h2c uses the addresses of listeners.http, which is empty: add an address there, or set h2c: false")
	}
	check("listeners.http", l.HTTP)
	check("listeners.https", l.HTTPS)
}

func (h Host) checkSupported(c *Config) []*FieldError {
	v := &checker{}
	check := func(key string, list []netip.AddrPort) {
		for i, a := range list {
			if h.NoIPv6 && a.Addr().Is6() {
				v.fail(fmt.Sprintf("%s[%d]", key, i),
					"%s is an IPv6 address, but IPv6 is disabled in this host's kernel: remove the address, or boot without ipv6.disable=1",
					a)
			}
		}
	}
	check("listeners.http", c.Listeners.HTTP)
	check("listeners.https", c.Listeners.HTTPS)
	return v.errs
}

func (v *checker) validateProxy(p *Proxy) {
	if p.StopWithDaemon && p.Mode == External {
		v.fail("proxy.stopWithDaemon",
			"this key works only with proxy.mode managed, because systemd stops an external proxy: remove the key, or change proxy.mode")
	}
	if p.Binary != "" {
		v.requireMatch("proxy.binary", p.Binary, safePath,
			"an absolute path of letters, digits and ._+-: write one such as /usr/sbin/nginx")
	}
	v.requireEachMatches("proxy.modules", p.Modules, safePath,
		"an absolute path of letters, digits and ._+-: write one such as /usr/lib/nginx/modules/ndk_http_module.so")
	const wantSearchPath = "a Lua search path: write patterns such as /usr/share/lua/5.1/?.lua, with ';' between them"
	if p.LuaPath != "" {
		v.requireMatch("proxy.luaPath", p.LuaPath, luaSearchPathPattern, wantSearchPath)
	}
	if p.LuaCPath != "" {
		v.requireMatch("proxy.luaCPath", p.LuaCPath, luaSearchPathPattern, wantSearchPath)
	}
	if p.User != "" {
		v.requireMatch("proxy.user", p.User, userName, "a user name: write one such as www-data")
	}
	v.requireMatch("proxy.includeDir", p.IncludeDir, safePath,
		"an absolute path of letters, digits and ._+-: write one such as /etc/headgate/nginx")
}

func (v *checker) validateRouteSettings(c *Config) {
	v.requireEachMatches("noTLSRedirectLocations", c.NoTLSRedirectLocations, urlPath,
		"a path prefix: write one that begins with '/' and has no spaces")
	const tenYears = 10 * 365 * 24 * time.Hour
	requireInRange(v, "hsts.maxAge", c.HSTS.MaxAge, 0, Duration(tenYears))
	if time.Duration(c.HSTS.MaxAge)%time.Second != 0 {
		v.fail("hsts.maxAge", "%s is not in whole seconds (RFC 6797): write one such as 31536000s", c.HSTS.MaxAge)
	}
	v.requireEachMatches("allowedResponseHeaders", c.AllowedResponseHeaders, responseHeader,
		"a header name: write letters, digits, '-' and '_'")
	v.requireEachMatches("sharedConfigMaps", c.SharedConfigMaps, objectKeyPattern, "the name of a ConfigMap: write namespace/name")
	v.validatePolicies(c.Policies)
	v.validatePolicyAttachments(c, "policies", c.Policies)
	v.validateGateways(c)
	if c.ErrorBackend != "" {
		v.requireMatch("errorBackend", c.ErrorBackend, objectKeyPattern, "the name of a Service: write namespace/name")
	}
	if c.DefaultCertificate != "" {
		namespace, name, found := strings.Cut(c.DefaultCertificate, "/")
		if !found || !dnsLabel.MatchString(namespace) || !dnsName.MatchString(name) {
			v.fail("defaultCertificate", "%q does not name a Secret: write namespace/name", c.DefaultCertificate)
		}
	}
	requireInRange(v, "clientBodyTimeout", c.ClientBodyTimeout, Duration(time.Second), Duration(time.Hour))
	if time.Duration(c.ClientBodyTimeout)%time.Second != 0 {
		v.fail("clientBodyTimeout", "%s is not in whole seconds: write one such as 60s", c.ClientBodyTimeout)
	}
}

func (v *checker) validateUpstreams(u *Upstreams) {
	if _, _, err := annotations.ParseNextUpstream(u.NextUpstream); err != nil {
		v.fail("upstreams.nextUpstream", "%v", err)
	}
	if _, err := annotations.ParseRetryBudget(u.RetryBudget); err != nil {
		v.fail("upstreams.retryBudget", "%v", err)
	}
	requireInRange(v, "upstreams.ejectMaxTime", u.EjectMaxTime, u.EjectTime, Duration(24*time.Hour))
}

func (v *checker) validateStatus(s *Status) {
	v.requireMatch("status.leaseNamespace", s.LeaseNamespace, dnsLabel, "a namespace: write a DNS label such as headgate-system")
	v.requireMatch("status.leaseName", s.LeaseName, dnsName, "a name of a Lease: write a DNS name such as edge-status")
}

func addDNSPort(servers []netip.AddrPort) {
	for i, a := range servers {
		if a.Port() == 0 {
			servers[i] = netip.AddrPortFrom(a.Addr(), dnsPort)
		}
	}
}

func (v *checker) validateLossGuard(g *LossGuard) {
	const year = 8760 * time.Hour
	if g.MaxAge != 0 { // 0 means no limit.
		requireInRange(v, "lossGuard.maxAge", g.MaxAge, Duration(time.Minute), Duration(year))
	}
}

func (v *checker) validateAccessLog(a *AccessLog) {
	if a.Path != "" {
		v.requireMatch("accessLog.path", a.Path, safePath,
			"an absolute path of letters, digits and ._+-: write one such as /var/log/headgate/access.log")
	}
}

func (v *checker) validateDirectories(c *Config) {
	v.requireMatch("pluginDir", c.PluginDir, safePath,
		"an absolute path of letters, digits and ._+-: write one such as /etc/headgate/plugins")
	if c.GeoIPDatabase != "" {
		v.requireMatch("geoipDatabase", c.GeoIPDatabase, safePath,
			"an absolute path of letters, digits and ._+-: write one such as /var/lib/GeoIP/GeoLite2-Country.mmdb")
	}
	for _, d := range []struct{ key, path string }{{"stateDir", c.StateDir}, {"runtimeDir", c.RuntimeDir}} {
		v.requireMatch(d.key, d.path, safePath, "an absolute path of letters, digits and ._+-: write one such as /var/lib/headgate")
	}
	c.StateDir, c.RuntimeDir = filepath.Clean(c.StateDir), filepath.Clean(c.RuntimeDir)
	if len(c.RuntimeDir) > maxRuntimeDir {
		v.fail("runtimeDir", "the path has %d bytes, but the socket paths in this folder allow at most %d: write a shorter path",
			len(c.RuntimeDir), maxRuntimeDir)
	}
	for _, d := range []struct{ key, path string }{{"stateDir", c.StateDir}, {"runtimeDir", c.RuntimeDir}} {
		if d.path == "/" {
			v.fail(d.key, "the root folder cannot be used: write a folder that only headgate uses")
		}
	}
	if c.StateDir == c.RuntimeDir {
		v.fail("runtimeDir",
			"this is the same folder as stateDir: write another folder, because stateDir must survive a reboot and runtimeDir must not")
	}
}
