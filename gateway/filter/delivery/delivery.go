// Package delivery is the filter that controls how a request reaches its backend: TLS, timeouts, retries and session persistence.
// Gateway API rules and policies supply these settings as a model.Delivery.
package delivery

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// Kind returns the filter's registration: its Go type, the Lua module that runs it, and the type of value that its routes share.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype: Filter{},
		Access:    filter.NeverRestricts,
		Module:    "delivery.handler",
		// The name of the TLS settings reveals no secret, so it may be shown.
		Shared: []filter.Shared{{Prefix: TLSPrefix, Prototype: TLS{}, ShowName: true}},
	}
}

// Filter holds a route's settings as they are pushed (sent) to the proxy. It only works in an nginx location that lets Lua code control
// each try (Profile.Supervised). A try is one attempt to get the response from an endpoint. RequestMs is the timeout of the whole request,
// and TryMs the timeout of each try.
type Filter struct {
	// TLS is the name under which the backend's TLS settings are pushed.
	TLS       string `json:"tls,omitzero" show:"plain"`
	RequestMs int64  `json:"requestMs,omitzero"`
	TryMs     int64  `json:"tryMs,omitzero"`
	// Attempts is nil if the route does not configure retries.
	Attempts  *int     `json:"attempts,omitzero"`
	BackoffMs int64    `json:"backoffMs,omitzero"`
	Codes     []uint16 `json:"codes,omitzero"` // the statuses that cause a retry
	Session   Session  `json:"session,omitzero"`
}

// Session is the pushed form of model.Session, the settings for session persistence.
type Session struct {
	Name       string        `json:"name" show:"plain"`
	Key        filter.Secret `json:"sessionKey" show:"hash"`
	LifetimeMs int64         `json:"lifetimeMs,omitzero"`
	Header     bool          `json:"header,omitzero"`    // the session is in a header instead of a cookie
	Permanent  bool          `json:"permanent,omitzero"` // the cookie outlives the browser session
}

// New makes the filter of a route.
func New(env *filter.Env, d *model.Delivery) Filter {
	f := Filter{TLS: ShareTLS(env, d.TLS), RequestMs: d.Request.Milliseconds(), TryMs: d.Try.Milliseconds()}
	if r := d.Retries; r != nil {
		f.Attempts = &r.Attempts
		f.BackoffMs = r.Backoff.Milliseconds()
		f.Codes = r.Codes
	}
	if s := d.Session; s != nil {
		f.Session = Session{
			Name: s.Name, Key: filter.Secret(s.Key), LifetimeMs: s.Lifetime.Milliseconds(), Header: s.Header, Permanent: s.Permanent,
		}
	}
	return f
}

func (Filter) Kind() string { return "delivery" }

func (f Filter) Describe() filter.Settings {
	attempts := ""
	if f.Attempts != nil {
		attempts = strconv.Itoa(*f.Attempts)
	}
	return filter.Settings{}.
		Add("TLS to the pod", f.TLS).
		AddWithDefault("timeouts.request", filter.Milliseconds(f.RequestMs), "0s").
		AddWithDefault("timeouts.backendRequest", filter.Milliseconds(f.TryMs), "0s").
		Add("retry.attempts", attempts).
		AddWithDefault("retry.backoff", filter.Milliseconds(f.BackoffMs), "0s").
		Add("retry.codes", strings.Trim(fmt.Sprint(f.Codes), "[]")).
		Add("sessionPersistence.sessionName", f.Session.Name).
		AddWithDefault("sessionPersistence.type", filter.IfElse(f.Session.Header, "Header", "Cookie"), "Cookie").
		AddWithDefault("sessionPersistence.absoluteTimeout", filter.Milliseconds(f.Session.LifetimeMs), "0s").
		AddWithDefault("sessionPersistence.cookieConfig.lifetimeType", filter.IfElse(f.Session.Permanent, "Permanent", "Session"), "Session").
		AddSecret("key of the sessions", string(f.Session.Key))
}

// TLSPrefix begins the names of shared values of the type TLS.
const TLSPrefix = "backend-tls-"

// TLS is the pushed form of model.BackendTLS, the settings for TLS connections to a backend.
type TLS struct {
	ServerName model.HostName `json:"serverName,omitzero" show:"plain"`
	Unverified bool           `json:"unverified,omitzero"`
	SystemCA   bool           `json:"systemCA,omitzero"`
	CA         string         `json:"ca,omitzero" show:"plain"`
	// Names lists the accepted subject alternative names, separated by spaces. An IP address is written in hex. For example, "DNS:api.test
	// IP:7f000001" accepts api.test and 127.0.0.1.
	Names string        `json:"names,omitzero" show:"plain"`
	Chain string        `json:"chain,omitzero" show:"plain"` // the gateway's client certificate, as PEM
	Key   filter.Secret `json:"key,omitzero" show:"hash"`
}

// ShareTLS pushes t to the proxy once for all routes, and returns its name. It returns "" for nil.
func ShareTLS(env *filter.Env, t *model.BackendTLS) string {
	if t == nil {
		return ""
	}
	env.DependOn(t.Dependencies...)
	name := TLSPrefix + string(t.ID)
	env.Share(name, func() any {
		var names []string
		for _, host := range t.DNSNames {
			if address, err := netip.ParseAddr(host); err == nil {
				names = append(names, fmt.Sprintf("IP:%x", address.AsSlice()))
			} else {
				names = append(names, "DNS:"+host)
			}
		}
		for _, uri := range t.URIs {
			names = append(names, "URI:"+uri)
		}
		return TLS{
			ServerName: t.ServerName, Unverified: t.Unverified, SystemCA: t.SystemCA, CA: string(t.CA),
			Names: strings.Join(names, " "), Chain: string(t.Certificate), Key: filter.Secret(t.Key),
		}
	})
	return name
}

func (t TLS) Describe() filter.Settings {
	const shownDigits = 16
	digest := func(pem string) string {
		if pem == "" {
			return ""
		}
		return "with SHA-256 " + filter.Hash([]byte(pem))[:shownDigits] + "…"
	}
	return filter.Settings{}.
		AddWithDefault("validation", filter.OnOff(!t.Unverified), "on").
		Add("validation.hostname", string(t.ServerName)).
		Add("validation.subjectAltNames", t.Names).
		AddWithDefault("validation.wellKnownCACertificates", filter.OnOff(t.SystemCA), "off").
		Add("validation.caCertificateRefs", digest(t.CA)).
		Add("clientCertificateRef", digest(t.Chain)).
		AddSecret("private key", string(t.Key))
}
