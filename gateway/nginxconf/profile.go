package nginxconf

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"headgate/gateway/model"
)

type profile struct {
	model.Profile
	resolvedIdentity *identity // the TLS settings for backends; nil: no client certificate, and backends are not verified
	resolvedFastCGI  fastCGISettings
	resolvedFirewall *firewall // ModSecurity; nil: requests are not inspected
	// Some requests need a variant of the location, for example one that streams a large upload instead of buffering it. A variant is written
	// from a copy of the profile, in which the following fields are set. In the original profile, they are zero.
	forConcurrencyLimits bool
	uploadCopyKind       uploadCopy
	originalName         string // in a variant for uploads: the name of the original profile
}

func compareProfiles(a, b profile) int { return strings.Compare(a.Name(), b.Name()) }

type profileResolver struct {
	identitiesByID         map[model.IdentityID]*model.Identity
	fastCGIByID            map[model.FastCGIID]*model.FastCGI
	tlsDir                 path
	modSecurity, coreRules string
}

func newProfileResolver(m *model.Model, l Layout, tlsDir path) profileResolver {
	resolver := profileResolver{
		identitiesByID: map[model.IdentityID]*model.Identity{}, fastCGIByID: map[model.FastCGIID]*model.FastCGI{}, tlsDir: tlsDir,
	}
	resolver.modSecurity = l.ModSecurity
	resolver.coreRules = l.CoreRules
	for _, i := range slices.Concat(l.KeepIdentities, m.Identities) {
		resolver.identitiesByID[i.ID] = i
	}
	for _, f := range slices.Concat(l.KeepFastCGI, m.FastCGI) {
		resolver.fastCGIByID[f.ID] = f
	}
	return resolver
}

func (resolver profileResolver) resolve(p model.Profile) (profile, error) {
	firewall, err := newFirewall(p.Firewall, resolver.modSecurity, resolver.coreRules)
	if err != nil {
		return profile{}, err
	}
	resolved := profile{Profile: p, resolvedFirewall: firewall}
	switch p.Protocol {
	case "", model.ProtocolHTTP, model.ProtocolGRPC:
		return resolved, nil
	case model.ProtocolHTTPS, model.ProtocolGRPCS:
		if p.Identity == "" {
			return resolved, nil
		}
		i, ok := resolver.identitiesByID[p.Identity]
		if !ok {
			return resolved, fmt.Errorf("its TLS identity %q is missing", p.Identity)
		}
		resolved.resolvedIdentity, err = newIdentity(i, resolver.tlsDir)
		return resolved, err
	case model.ProtocolFastCGI:
		if p.FastCGI == "" {
			return resolved, nil
		}
		f, ok := resolver.fastCGIByID[p.FastCGI]
		if !ok {
			return resolved, fmt.Errorf("its FastCGI parameters %q are missing", p.FastCGI)
		}
		resolved.resolvedFastCGI, err = newFastCGI(f)
		return resolved, err
	case model.ProtocolTCP:
	}
	return resolved, fmt.Errorf("no request is proxied over %q", p.Protocol)
}

// running lists the profiles of the running configuration. They are kept, so that the old routes keep working until the new routes are
// pushed. If one of them has become invalid, it is dropped silently.
func collectProfiles(
	m *model.Model, running []model.Profile, resolver profileResolver,
) (profiles []profile, errorsByName map[string]string) {
	byName := map[string]profile{}
	errorsByName = map[string]string{}
	add := func(p model.Profile) error {
		if p == m.Settings.DefaultProfile { // it is written into "location /", and needs no named location
			return nil
		}
		resolved, err := resolver.resolve(p)
		if err == nil {
			byName[p.Name()] = resolved
		}
		return err
	}
	for _, p := range running {
		_ = add(p)
	}
	for _, p := range profilesOf(m) {
		if err := add(p); err != nil {
			errorsByName[p.Name()] = err.Error()
		}
	}
	profiles = make([]profile, 0, len(byName))
	for _, p := range byName {
		profiles = append(profiles, p)
	}
	slices.SortFunc(profiles, compareProfiles)
	return profiles, errorsByName
}

func profilesOf(m *model.Model) []model.Profile {
	if m.Profiles != nil {
		return m.Profiles
	}
	var all []model.Profile
	seen := map[model.Profile]struct{}{}
	for _, h := range m.Hosts {
		for _, r := range h.Routes {
			if _, done := seen[r.Profile]; !done {
				seen[r.Profile] = struct{}{}
				all = append(all, r.Profile)
			}
		}
	}
	return all
}

func (c conf) writeProfileLocation(w *writer, p profile) {
	if p.Calls {
		return
	}
	w.blockWithArgs("location", []value{p.location()}, func() {
		c.writeFilterPhases(w, p)
		c.writeFullDiskPage(w, p)
		c.enableFirewall(w, p)
		c.writeTuning(w, p)
		c.writeLocationBody(w, p)
	})
	c.writeRetryLocation(w, p)
}

func (c conf) writeLocationBody(w *writer, p profile) {
	switch p.Protocol {
	case model.ProtocolGRPC, model.ProtocolGRPCS:
		c.writeGRPCProxy(w, p)
	case model.ProtocolFastCGI:
		c.writeFastCGIProxy(w, p)
	case "", model.ProtocolHTTP, model.ProtocolHTTPS, model.ProtocolTCP:
		c.writeHTTPProxy(w, p)
	}
	c.writeLocationIncludes(w, p)
}

func (c conf) writeHTTPProxy(w *writer, p profile) {
	if p.HTTP10 {
		w.lines("proxy_http_version 1.0;")
	}
	if p.setsOwnHeaders() {
		writeRequestHeaders(w, c.backendRequestHeadersOf(p)) // a location that sets one header must repeat all of them
	}
	writeResponseBuffers(w, "proxy", p)
	c.writeResponseEndFilter(w, p)
	writeCacheDirectives(w, p)
	c.writeRequestBodyLimits(w, p)
	writeRetryConditions(w, "proxy", p)
	writeIgnoreClientAbort(w, "proxy", p)
	// The Lua router sets $hg_pool to the name of an upstream block. It may append the exact path and query, as in "00_http/a%2Fb?x=1", so
	// that nginx does not send the normalized path.
	if p.Protocol != model.ProtocolHTTPS {
		w.lines("proxy_pass http://$hg_pool;")
		return
	}
	p.writeBackendTLS(w, "proxy")
	if p.AutoHTTP {
		w.lines("proxy_pass $headgate_auto;")
		return
	}
	w.lines("proxy_pass https://$hg_pool;")
}

// If a location sets request headers itself, it inherits none from the server, and Lua must remove the headers that only trusted proxies
// may send.
func (p profile) setsOwnHeaders() bool {
	// gRPC and FastCGI have their own directives.
	if p.Protocol == model.ProtocolGRPC || p.Protocol == model.ProtocolGRPCS || p.Protocol == model.ProtocolFastCGI {
		return true
	}
	overridesHost := p.PeerHost
	hasLuaFilters := p.Steps
	return overridesHost || hasLuaFilters
}

// HTTP/2 has no Upgrade, and nginx always streams its bodies.
func (c conf) writeGRPCProxy(w *writer, p profile) {
	w.directive("grpc_buffer_size", join{number(p.BufferKiB()), literal("k")})
	w.lines("grpc_ignore_headers X-Accel-Redirect;")
	writeDefaultTimeouts(w, "grpc")
	c.writeRequestBodyLimits(w, p)
	writeRetryConditions(w, "grpc", p)
	for _, h := range c.backendRequestHeadersOf(p) {
		w.directive("grpc_set_header", h.name, h.value)
	}
	if p.Protocol == model.ProtocolGRPC {
		w.lines("grpc_pass grpc://$hg_pool;")
		return
	}
	p.writeBackendTLS(w, "grpc")
	w.lines("grpc_pass grpcs://$hg_pool;")
}

func writeDefaultTimeouts(w *writer, module literal) {
	w.lines(module+"_connect_timeout 5s;", module+"_send_timeout 60s;", module+"_read_timeout 60s;")
}

// These sizes apply if a profile sets none. A location omits a directive if it would only repeat the default of the http block or of nginx.
const (
	defaultBufferKiB = number(model.DefaultBufferKiB)
	defaultBuffers   = number(4)
	defaultTempMiB   = number(1024)
	defaultBodyKiB   = number(8)
	kibPerMiB        = 1024
)

// nginx refuses the whole file if the buffer sizes are inconsistent, so the user's values are adjusted to the rules of
// ngx_http_proxy_merge_loc_conf:
//
//   - There are at least two buffers.
//   - The busy size is at least one buffer, and leaves at least one buffer free. With 4 buffers of 8 KiB, it is 8 to 24 KiB.
//   - The temporary file is not smaller than a buffer. We make it at least two buffers.
func writeResponseBuffers(w *writer, module literal, p profile) {
	w.lines(onOff(module+"_buffering", p.Buffering), onOff(module+"_request_buffering", !p.RequestUnbuffered))
	sizeKiB := number(p.BufferKiB())
	bufferCount := max(2, cmp.Or(number(p.Buffers), defaultBuffers))
	// The http block sets the defaults only for the proxy module, so FastCGI always needs these directives.
	inheritsDefaults := module == "proxy"
	usesDefaultBuffers := sizeKiB == defaultBufferKiB && bufferCount == defaultBuffers
	if !usesDefaultBuffers || !inheritsDefaults {
		w.directive(module+"_buffer_size", join{sizeKiB, literal("k")})
		w.directive(module+"_buffers", bufferCount, join{sizeKiB, literal("k")})
	}
	defaultBusyKiB := 2 * sizeKiB // nginx's default
	busyKiB := cmp.Or(number(p.BusyBuffers), defaultBusyKiB)
	busyKiB = max(busyKiB, sizeKiB)
	busyKiB = min(busyKiB, (bufferCount-1)*sizeKiB)
	if busyKiB != defaultBusyKiB {
		w.directive(module+"_busy_buffers_size", join{busyKiB, literal("k")})
	}
	if p.buffersOnDisk() {
		twoBuffersMiB := (2*sizeKiB + kibPerMiB - 1) / kibPerMiB
		tempFileMiB := cmp.Or(number(p.MaxTempFile), defaultTempMiB)
		tempFileMiB = max(tempFileMiB, twoBuffersMiB)
		w.directive(module+"_max_temp_file_size", join{tempFileMiB, literal("m")})
	} else if p.MaxTempFile < 0 || !inheritsDefaults {
		// The http block disables temporary files only for the proxy module.
		w.lines(module + "_max_temp_file_size 0;")
	}
}

// The FastCGI module does not support http_502 and http_504.
func writeRetryConditions(w *writer, module literal, p profile) {
	retryOn := cmp.Or(p.RetryOn, model.RetryError|model.RetryTimeout)
	if retryOn&model.RetryNever != 0 {
		w.lines(module + "_next_upstream off;")
		return
	}
	var conditions []value
	addIfSet := func(flag model.RetryOn, keyword literal) {
		if retryOn&flag != 0 {
			conditions = append(conditions, keyword)
		}
	}
	addIfSet(model.RetryError, "error")
	addIfSet(model.RetryTimeout, "timeout")
	addIfSet(model.RetryInvalidHeader, "invalid_header")
	addIfSet(model.Retry500, "http_500")
	if module != "fastcgi" {
		addIfSet(model.Retry502, "http_502")
	}
	addIfSet(model.Retry503, "http_503")
	if module != "fastcgi" {
		addIfSet(model.Retry504, "http_504")
	}
	addIfSet(model.Retry403, "http_403")
	addIfSet(model.Retry404, "http_404")
	addIfSet(model.Retry429, "http_429")
	if len(conditions) == 0 {
		w.lines(module + "_next_upstream off;")
		return
	}
	if p.RetryNonIdempotent {
		conditions = append(conditions, literal("non_idempotent"))
		w.lines("set $headgate_repeats_writes 1;") // for the methods that only Lua regards as not idempotent
	}
	w.directive(module+"_next_upstream", conditions...)
}

func (c conf) limitedByBodySpace(p profile) bool {
	return p.BodyClass == model.BodyUnlimited && !p.StreamsRequestBody() && c.settings.BodySpaceBytes > 0
}

// In a named location, nginx applies the size limit only to bodies of unknown length. For all other bodies, the Lua router checks
// Content-Length itself.
func (c conf) writeRequestBodyLimits(w *writer, p profile) {
	if c.limitedByBodySpace(p) {
		w.directive("client_max_body_size", number(c.settings.BodySpaceBytes)) // nothing else stops a chunked body before the disk is full
	} else {
		writeMaxBodySize(w, p.BodyClass)
	}
	// A streamed body, such as a gRPC stream, may have long pauses. Allow a pause of p.BodyMinutes, but of at least one minute. The directive
	// is needed only if the global timeout is shorter. If the Ingress's nginx snippet sets its own timeout, that one wins.
	maxPause := max(time.Minute, time.Duration(p.BodyMinutes)*time.Minute)
	snippetSetsTimeout := p.Tuning.BodySeconds != 0
	needsLongerTimeout := p.StreamsRequestBody() && maxPause > c.bodyTimeout()
	if needsLongerTimeout && !snippetSetsTimeout {
		w.directive("client_body_timeout", join{seconds(maxPause), literal("s")})
	}
	if sizeKiB := cmp.Or(number(p.BodyBuffer), defaultBodyKiB); sizeKiB != defaultBodyKiB {
		w.directive("client_body_buffer_size", join{sizeKiB, literal("k")})
	}
}

func writeMaxBodySize(w *writer, limit model.BodyClass) {
	const mib = 1 << 20
	bytes := number(limit.Bytes())
	var size value
	switch {
	case limit == model.BodyUnlimited:
		size = number(0)
	case bytes%mib != 0:
		size = bytes
	case bytes <= 0: // The limit is invalid. Writing 0 would allow any size, so use nginx's default.
		size = literal("1m")
	default:
		size = join{bytes / mib, literal("m")}
	}
	w.directive("client_max_body_size", size)
}

func onOff(directive literal, on bool) literal { //nolint:revive // flag-parameter: a directive is on or off
	if on {
		return directive + " on;"
	}
	return directive + " off;"
}

type fastCGISettings struct {
	index  name
	params []fastCGIParam
}

type fastCGIParam struct {
	name  name
	value value
}

// newFastCGI validates the model again, because its values go into nginx.conf.
func newFastCGI(f *model.FastCGI) (fastCGISettings, error) {
	var out fastCGISettings
	if f.Index != "" {
		index, err := model.ParseFastCGIIndex(f.Index)
		if err != nil {
			return out, err
		}
		out.index = name(index)
	}
	for _, p := range f.Params {
		text := p.Value
		if p.Variable != "" {
			text = "$" + p.Variable
		}
		parsed, err := model.ParseFastCGIParam(p.Name, text)
		if err != nil {
			return out, err
		}
		var v value = quoted(parsed.Value)
		if parsed.Variable != "" {
			v = join{literal("$"), name(parsed.Variable)}
		}
		out.params = append(out.params, fastCGIParam{name(parsed.Name), v})
	}
	return out, nil
}

func (f fastCGISettings) hasParam(n name) bool {
	return slices.ContainsFunc(f.params, func(p fastCGIParam) bool { return p.name == n })
}

// fastCGIPool is the only FastCGI pool. As in ingress-nginx, it has no keepalive, because an idle connection would occupy one of PHP-FPM's
// few processes.
const fastCGIPool = literal("headgate_fastcgi")

// nginx passes each of the client's headers as the parameter HTTP_<NAME>, unless nginx.conf sets a parameter of that name. So this function
// sets parameters for the headers that clients must not forge, such as X-Real-IP and Proxy.
func (c conf) writeFastCGIProxy(w *writer, p profile) {
	writeResponseBuffers(w, "fastcgi", p)
	w.lines("fastcgi_ignore_headers X-Accel-Redirect;")
	writeDefaultTimeouts(w, "fastcgi")
	c.writeRequestBodyLimits(w, p)
	writeRetryConditions(w, "fastcgi", p)
	writeIgnoreClientAbort(w, "fastcgi", p)
	if p.resolvedFastCGI.index != "" {
		w.directive("fastcgi_index", p.resolvedFastCGI.index)
	}
	writeDefaultParam := func(n name, v value, flags ...value) {
		if !p.resolvedFastCGI.hasParam(n) {
			w.directive("fastcgi_param", append([]value{n, v}, flags...)...)
		}
	}
	scheme := literal("$scheme")
	https := literal("$https")
	if c.trustsProxies() {
		scheme = "$headgate_scheme"
		https = "$headgate_https"
	}
	for _, s := range []struct {
		name  name
		value literal
	}{
		{"QUERY_STRING", "$query_string"}, {"REQUEST_METHOD", "$request_method"}, {"CONTENT_TYPE", "$content_type"},
		{"CONTENT_LENGTH", "$content_length"}, {"SCRIPT_NAME", "$fastcgi_script_name"}, {"REQUEST_URI", "$request_uri"},
		{"DOCUMENT_URI", "$document_uri"}, {"DOCUMENT_ROOT", "$document_root"}, {"SERVER_PROTOCOL", "$server_protocol"},
		{"REQUEST_SCHEME", scheme}, {"GATEWAY_INTERFACE", "CGI/1.1"}, {"SERVER_SOFTWARE", "nginx"}, {"REMOTE_ADDR", "$remote_addr"},
		{"REMOTE_PORT", "$remote_port"}, {"SERVER_ADDR", "$server_addr"}, {"SERVER_NAME", "$host"},
		{"REDIRECT_STATUS", "200"}, // PHP asks for it when it was built with --enable-force-cgi-redirect
	} {
		writeDefaultParam(s.name, s.value)
	}
	writeDefaultParam("HTTPS", https, literal("if_not_empty"))
	for _, h := range c.backendRequestHeadersOf(p) {
		if h.name == "X-Forwarded-Port" {
			writeDefaultParam("SERVER_PORT", h.value)
		}
		suffix := strings.ReplaceAll(strings.ToUpper(string(h.name)), "-", "_")
		writeDefaultParam(name("HTTP_"+suffix), h.value, literal("if_not_empty"))
	}
	for _, userParam := range p.resolvedFastCGI.params {
		w.directive("fastcgi_param", userParam.name, userParam.value)
	}
	w.directive("fastcgi_pass", fastCGIPool)
}
