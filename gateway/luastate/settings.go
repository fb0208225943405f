package luastate

import (
	"cmp"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// globalSettings has the part of model.Settings that Lua needs. The rest is in nginx.conf.
type globalSettings struct {
	RedirectPort  uint16         `json:"redirectPort,omitzero" setting:"publish.httpsPort" default:"443" rank:"1"`
	NoTLSRedirect []string       `json:"noTLSRedirect,omitzero" show:"plain" setting:"noTLSRedirectLocations" separator:" "`
	LoginHosts    loginHostNames `json:"loginHosts,omitzero" show:"plain" setting:",inline"`
	HealthPath    bool           `json:"healthPath,omitzero" setting:"publish.hosts,computed" default:"false"`
	globalRules
	DefaultCertificate model.CertificateID `json:"defaultCertificate,omitzero" show:"plain" setting:"defaultCertificate"`
}

func encodeSettings(s model.Settings, logins loginHostNames) []byte {
	body := &globalSettings{NoTLSRedirect: s.NoTLSRedirectPrefixes, LoginHosts: logins, DefaultCertificate: s.DefaultCertificate}
	body.HealthPath = s.HealthPath
	if s.RedirectPort != 443 {
		body.RedirectPort = s.RedirectPort
	}
	if s.Rules != nil {
		body.globalRules = newGlobalRules(s.Rules)
	}
	return filter.Encode(body)
}

type globalRules struct {
	Admitted      *admittedClients    `json:"admitted,omitzero" setting:"block.cidrs" rank:"2"`
	UserAgents    []model.TextPattern `json:"userAgents,omitzero" show:"plain" setting:"block.userAgents" rank:"2"`
	Referers      []model.TextPattern `json:"referers,omitzero" show:"plain" setting:"block.referers" rank:"2"`
	Unlogged      []model.TextPattern `json:"unlogged,omitzero" show:"plain" setting:"accessLog.skip" rank:"2"`
	HiddenHeaders []string            `json:"hiddenHeaders,omitzero" show:"plain" setting:"headers.hide" rank:"3"`
	SetHeaders    []string            `json:"setHeaders,omitzero" show:"headerLines" setting:"headers.response" rank:"2"`
	RejectUnknown bool                `json:"rejectUnknown,omitzero" setting:"tls.rejectUnknownNames" default:"false" rank:"3"`
}

func newGlobalRules(r *model.GlobalRules) globalRules {
	body := globalRules{
		UserAgents: r.UserAgents, Referers: r.Referers, Unlogged: r.Unlogged, HiddenHeaders: r.HiddenHeaders,
		RejectUnknown: r.RejectUnknownNames,
	}
	if r.Clients != nil {
		body.Admitted = &admittedClients{*newAllowList(r.Clients)}
	}
	for _, h := range r.ResponseHeaders {
		body.SetHeaders = append(body.SetHeaders, h.Name+": "+string(h.Value))
	}
	return body
}

type admittedClients struct{ allowList }

// String names the blocked addresses, as block.cidrs does.
func (c *admittedClients) String() string {
	ranges, denied := c.summarize(Hash(filter.Encode(c)))
	return filter.IfElse(denied, ranges, "all but "+ranges)
}

type loginHostNames []model.HostName

func (names loginHostNames) Describe() (settings filter.Settings) {
	for _, name := range names {
		settings = settings.Add("login cookies on "+cmp.Or(string(name), "all hostnames"), "withheld from pods")
	}
	return settings
}
