package plugins

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/call"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const (
	maxSecretBytes = 16 << 10
	maxURLBytes    = 2048
	maxEndpoints   = 16
)

var secretKey = regexp.MustCompile(`^[a-z0-9][-a-z0-9.]{0,252}/[-\w.]{1,253}$`)

// Use is what one policy gives to a plugin.
type Use struct {
	// Config is JSON, with the defaults, and with the values of Secrets in the place of their names.
	Config    filter.Secret `json:"config"`
	Endpoints []Endpoint    `json:"endpoints"`
}

// Endpoint is a URL of the configuration. The plugin can call no others.
type Endpoint struct {
	// URL and Target may hold a credential, as those of webhooks do.
	URL    filter.Secret `json:"url"`
	Target filter.Secret `json:"target"`
	Host   string        `json:"host" show:"plain"`
	To     call.Target   `json:"to"`
}

func (u Use) Describe() filter.Settings {
	s := filter.Settings{}.Secret("config", filter.HashPrefix+filter.Hash(filter.Encode(u)))
	for i, e := range u.Endpoints {
		s = s.Add(fmt.Sprintf("URL %d", i+1), filter.Either(e.To.TLS == "", "http://", "https://")+e.Host, "").
			Derived(fmt.Sprintf("URL %d is reached by", i+1), strings.TrimSpace(fmt.Sprint(e.To.Upstream, " ", e.To.Profile, " ", e.To.TLS)))
	}
	return s
}

// configuration is the work on one Use.
type configuration struct {
	env *filter.Env
	ca  []byte
	use Use
	// err is the first error that env has reported.
	err error
}

// configure checks the configuration of an entry. Mistakes in it are refused through b. schema may be nil.
func configure(env *filter.Env, b *filter.Block, schema *snapshot.PluginField, spec *Spec) (Use, error) {
	c := configuration{env: env}
	if c.ca, c.err = call.Authorities(env, b.Ref(spec.CA), b.Setting(".ca")); c.err != nil {
		return Use{}, c.err
	}
	config := spec.Config
	if schema != nil {
		config = fitter(c.lookUp).fitObject(b.At(".config"), schema.Fields, config)
	}
	text, _ := json.Marshal(config) // it was read from JSON
	if len(config) == 0 {
		text = []byte("{}")
	}
	if len(text) > maxConfigBytes {
		b.Refuse(".config", "it has %d bytes as JSON; write at most %d", len(text), maxConfigBytes)
	}
	c.use.Config = filter.Secret(text)
	return c.use, c.err
}

func (c *configuration) lookUp(b *filter.Block, kind, text string) string {
	if kind == "secret" {
		return c.secret(b, text)
	}
	if !slices.ContainsFunc(c.use.Endpoints, func(e Endpoint) bool { return string(e.URL) == text }) {
		c.addEndpoint(b, text)
	}
	return text
}

func (c *configuration) secret(b *filter.Block, text string) string {
	name, key, _ := strings.Cut(text, "/")
	if !secretKey.MatchString(text) { // it may be the secret itself
		b.Refuse("", "write the name of a Secret in the namespace of the policy and one of its keys, as NAME/KEY")
		return ""
	}
	secret, err := c.env.Secret(b.Ref(name), b.Setting(""), "the key "+key)
	if err == nil && (len(secret.Data[key]) == 0 || len(secret.Data[key]) > maxSecretBytes || !utf8.Valid(secret.Data[key])) {
		err = c.env.Refuse(b.Setting(""), problem.InvalidSecret,
			fmt.Sprintf("Secret %s has no valid key %s; write a text of 1 to %d bytes", secret.Key, key, maxSecretBytes))
	}
	if c.err = cmp.Or(c.err, err); err != nil {
		return ""
	}
	return string(secret.Data[key])
}

func (c *configuration) addEndpoint(b *filter.Block, text string) {
	if len(c.use.Endpoints) == maxEndpoints {
		b.Refuse("", "the configuration has too many URLs; write at most %d", maxEndpoints)
		return
	}
	written, server, err := parseURL(text)
	if err != nil {
		b.Refuse("", "%v", err)
		return
	}
	id, found := c.env.Server(server, b.Setting(""))
	for _, p := range found {
		p.Warning = p.Warning || p.Reason == problem.UnresolvedExternalName // calls fail meanwhile, and the plugin decides what that means
		if c.env.Report(p); !p.Warning {
			c.err = cmp.Or(c.err, errors.New(problem.Text(p.Field, p.Message)))
		}
	}
	to := call.Target{Upstream: id}
	if server.TLS {
		to = call.Verified(c.env, id, server.Host, c.ca)
	}
	c.use.Endpoints = append(c.use.Endpoints, Endpoint{URL: filter.Secret(text), Target: filter.Secret(written.RequestURI()), Host: written.Host, To: to})
}

func parseURL(text string) (*url.URL, *claim.URL, error) {
	written, err := url.Parse(text)
	if err != nil || len(text) > maxURLBytes || written.User != nil || written.Host == "" || strings.Contains(written.Host, "$") ||
		strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' || r == '#' }) {
		return nil, nil, errors.New("it is not a valid URL; write http:// or https://, a host, and optionally a port, a path and a query, without credentials")
	}
	server, err := annotations.ParseRemoteURL(written.Scheme + "://" + written.Host)
	return written, server, err
}
