// Package external reads the method "external". Package forwardauth does the work, as it does for the annotation auth-url. It is pure.
package external

import (
	"strings"
	"time"

	"headgate/gateway/annotations"
	"headgate/gateway/filter"
	"headgate/gateway/filter/claims"
	"headgate/gateway/filter/forwardauth"
)

// Spec is the method as users write it.
type Spec struct {
	URL     string            `json:"url" required:"true" doc:"The server gets the headers of each request, without the body. 2xx admits it, 401 and 403 refuse it, and anything else ends in 500. The host NAME.NAMESPACE.svc means the endpoints of that Service."`
	SignIn  string            `json:"signIn" doc:"Redirects clients to this URL instead of answering 401. The URL that they asked for is added as the parameter rd."`
	Claims  map[string]string `json:"claims" default:"{\"sub\":\"X-Auth-Request-User\"}" doc:"For each claim, the header of the server's answer that holds it. The claim groups is split at commas."`
	Timeout string            `json:"timeout" default:"10s" doc:"How long to wait for the server, at most 1m."`
}

// Conf is what is pushed.
type Conf struct {
	Server *forwardauth.Server `json:"server"`
	// Issuer is the host of the server.
	Issuer string `json:"issuer" show:"plain"`
	// Claims has a name for each of Server.Copied.
	Claims []string `json:"claims" show:"plain"`
}

// Read checks the method.
func Read(b *filter.Block, spec *Spec) *Conf {
	url, err := annotations.ParseRemoteURL(spec.URL)
	if err != nil {
		b.Refuse(".url", "%v", err)
		return nil
	}
	server, err := forwardauth.NewServer(url, spec.SignIn)
	if err != nil {
		b.Refuse(".signIn", "%v", err)
	}
	server.URLSetting = b.Setting(".url")
	server.TimeoutMs = b.Duration(".timeout", spec.Timeout, time.Millisecond, time.Minute).Milliseconds()
	c := &Conf{Server: server, Issuer: url.Host, Claims: claims.Names(b, ".claims", spec.Claims)}
	for _, name := range c.Claims {
		if name == "iss" {
			b.Refuse(".claims.iss", "iss is always the host of the server; write another name")
		}
		b.Token(".claims."+name, spec.Claims[name])
		server.Copied = append(server.Copied, spec.Claims[name])
	}
	return c
}

// Resolve finds the server.
func (c Conf) Resolve(env *filter.Env) (_ *Conf, err error) {
	c.Server, err = c.Server.Resolve(env)
	return &c, err
}

// Describe has the words of the annotations for what follows from the fields.
func (c Conf) Describe() filter.Settings {
	fields := strings.NewReplacer("time-out of auth-url", "timeout", "auth-url", "url", "auth-signin", "signIn", "auth-response-headers", "headers of claims", "auth-", "")
	list := c.Server.Describe()
	for i := range list {
		list[i].Name = fields.Replace(list[i].Name)
	}
	return list.Add("claims", strings.Join(c.Claims, ", "), "").Derived("iss", c.Issuer)
}
