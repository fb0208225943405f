package forwardauth

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// maxTimeout is the longest time that the auth-url of an Ingress may take to respond. ingress-nginx waits just as long.
const maxTimeout = time.Minute

// Server describes an external authentication server, as configured by the annotation auth-url. The proxy calls it for each
// request. A 2xx response admits the request, 401 and 403 deny it, and any other response results in 500.
type Server struct {
	// Upstream is the server's upstream. It is "" if the URL leads back to this gateway, where one of its own routes serves it.
	Upstream model.UpstreamID `json:"upstream,omitzero" show:"plain"`
	// Class is the Ingress class in which to look for that route.
	Class     *model.ClassName `json:"class,omitzero" show:"plain"`
	TLS       bool             `json:"tls"`
	Host      string           `json:"host,omitzero" show:"plain"`
	Target    model.Template   `json:"target" show:"url"`
	Method    string           `json:"method" show:"plain"`
	TimeoutMs int64            `json:"timeoutMs"`
	// Headers lists [name, template] pairs for the request to the server. A later pair overrides an earlier one with the same name,
	// and an empty template removes the header.
	Headers []headerPair `json:"headers" show:"headers"`
	// CopiedResponseHeaders lists the headers that are copied from the server's response to the backend request.
	// The client's own headers of these names are removed.
	CopiedResponseHeaders []string `json:"copied" show:"plain"`
	// SnippetHeaders lists the headers of the server's response that the Ingress's nginx snippets read with the directive auth_request_set.
	// The names are in lower case, with "_" instead of "-".
	SnippetHeaders []string `json:"kept,omitzero" show:"plain"`
	// SignIn is where clients are redirected instead of getting 401.
	SignIn model.Template `json:"signIn,omitzero" show:"url"`
	// AlwaysSetCookie passes the server's cookies to the client with error responses too, not only with successes and redirects.
	AlwaysSetCookie bool `json:"alwaysCookie"`
	// RelaysDenials passes the server's responses with a status from 300 to 499 to the client unchanged. Only a policy can set it.
	RelaysDenials bool `json:"relays,omitzero"`
	// Keepalive limits the reuse of connections to the server. The zero value keeps no connection.
	Keepalive keepaliveLimits `json:"keepalive,omitzero"`
	Cache     Cache           `json:"cache,omitzero"`

	// The remaining fields are the input of Resolve, and are not sent to the proxy.
	URL                        *claim.URL    `json:"-"`
	HeadersConfigMap           claim.Ref     `json:"-"`
	URLSetting, HeadersSetting claim.Setting `json:"-"`
}

// These types are arrays, because the proxy reads them as JSON lists.
type (
	headerPair      = [2]string // the name and the template of the value
	statusAndTTL    = [2]int64  // an HTTP status, and for how many milliseconds it is cached
	keepaliveLimits = [3]int64  // indexed by the constants below
)

const (
	idleConnections = iota // per worker and endpoint
	requestsPerConnection
	idleTimeoutMs
)

// Cache configures the caching of the server's responses. The zero value disables it.
type Cache struct {
	Key model.Template `json:"key" show:"value"`
	// Scope is a hash of the Ingress, the path and the settings. Responses are never shared between scopes.
	Scope string `json:"scope"`
	// TTLs lists [status, TTL in milliseconds] pairs. The first match applies, and the status 0 matches any response.
	TTLs []statusAndTTL `json:"times"`
}

func defaultServer() Server {
	return Server{Method: "GET", Keepalive: keepaliveLimits{idleConnections: 128, requestsPerConnection: 1000, idleTimeoutMs: 60_000}}
}

// NewServer creates the Server for an EdgePolicy. It only fails if signIn is invalid. signIn may be "".
func NewServer(url *claim.URL, signIn string) (_ *Server, err error) {
	s := defaultServer()
	s.URL = url
	s.TLS = url.TLS
	s.Target = url.Target
	if signIn != "" {
		s.SignIn, err = parseSignIn(signIn)
		s.SignIn = withReturnAddress(s.SignIn, defaultRedirectParam)
	}
	return &s, err
}

func (s Server) Resolve(env *filter.Env) (*Server, error) {
	remote, problems, err := env.ResolveRemoteURL(s.URL, s.URLSetting)
	for _, p := range problems {
		p.Message = s.URLSetting.Title + ": " + p.Message
		if err != nil && env.Path != nil {
			p = p.WithOutcome(problem.PathsClosed)
		}
		env.Report(p)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.URLSetting.Title, err)
	}
	s.Upstream = remote.Upstream
	s.Class = remote.Class
	s.Host = remote.Host
	// An Ingress uses its read timeout. A policy has set its own timeout already.
	if env.Route != nil {
		readTimeout := cmp.Or(env.Route.Timeouts.Read, maxTimeout)
		s.TimeoutMs = min(readTimeout, maxTimeout).Milliseconds()
	}
	if s.HeadersConfigMap.Name != "" {
		if s.Headers, err = s.allHeaders(env); err != nil {
			return nil, err
		}
	}
	if s.Cache.Key != "" {
		// Only an Ingress can set a cache key, so env.Path is not nil.
		match := &env.Path.Match
		s.Cache.Scope = filter.Hash(fmt.Appendf(nil, "%s %q %t %t %q %s",
			env.Claim.Key(), match.Value, match.Exact, match.Regex, match.When, filter.Encode(s)))
	}
	return &s, nil
}

// allHeaders returns the headers from the ConfigMap, followed by s.Headers, which therefore take precedence.
func (s Server) allHeaders(env *filter.Env) ([]headerPair, error) {
	configMap, err := env.ConfigMap(s.HeadersConfigMap, s.HeadersSetting)
	if err != nil {
		return nil, err
	}
	// Many paths need the same list, so ParseOnce caches it. The list depends on the ConfigMap and on s.Headers, but a slice cannot be part of
	// a cache key. The pointer s.URL identifies s.Headers instead, because both are allocated anew whenever an Ingress is parsed.
	ownHeadersIdentity := s.URL
	headers, err := filter.ParseOnce(env, configMap, ownHeadersIdentity, func() ([]headerPair, error) {
		var headers []headerPair
		for _, name := range slices.Sorted(maps.Keys(configMap.Data)) {
			header, err := model.ParseTemplateHeader(name, configMap.Data[name])
			if err != nil {
				return nil, err
			}
			headers = append(headers, headerPair{header.Name, string(header.Value)})
		}
		return append(headers, s.Headers...), nil
	})
	if err != nil {
		return nil, env.RefuseConfigMap(configMap.Key, s.HeadersSetting, err.Error())
	}
	return headers, nil
}

func (s Server) Describe() filter.Settings {
	var times []string
	for _, t := range s.Cache.TTLs {
		status, ttlMs := t[0], t[1]
		times = append(times, filter.Number(status, "any")+" "+filter.Milliseconds(ttlMs))
	}
	scheme := filter.IfElse(s.TLS, "https://", "http://")
	url := scheme + cmp.Or(s.Host, model.HostOfRequest) + string(s.Target)
	return filter.Settings{}.
		Add("auth-url", url).
		AddComputed("server of auth-url", cmp.Or(string(s.Upstream), "this gateway")+s.describeClass()).
		AddComputed("time-out of auth-url", filter.Milliseconds(s.TimeoutMs)).
		AddWithDefault("style of the server", filter.IfElse(s.RelaysDenials, "forward-auth", "auth-request"), "auth-request").
		AddWithDefault("auth-method", s.Method, "GET").
		AddSecret("headers for auth-url", filter.HashPrefix+filter.Hash(filter.Encode(s.Headers))). // they may hold a token
		Add("auth-response-headers", strings.Join(s.CopiedResponseHeaders, ", ")).
		AddComputed("headers for auth_request_set", strings.Join(s.SnippetHeaders, ", ")).
		Add("auth-signin", string(s.SignIn)).
		AddWithDefault("auth-always-set-cookie", filter.IfElse(s.AlwaysSetCookie, "true", "false"), "false").
		AddWithDefault("auth-keepalive", filter.Number(s.Keepalive[idleConnections], "0"), "128").
		AddWithDefault("auth-keepalive-requests", filter.Number(s.Keepalive[requestsPerConnection], "1000"), "1000").
		AddWithDefault("auth-keepalive-timeout", filter.Milliseconds(cmp.Or(s.Keepalive[idleTimeoutMs], 60_000)), "60s").
		Add("auth-cache-key", string(s.Cache.Key)).
		Add("auth-cache-duration", strings.Join(times, ", ")).
		AddComputed("cache of auth-url", s.Cache.Scope)
}

func (s *Server) describeClass() string {
	switch {
	case s.Class == nil:
		return ""
	case *s.Class == "": // stands for all classes that have no addresses of their own
		return ", on the shared addresses"
	}
	return ", in class " + string(*s.Class)
}
