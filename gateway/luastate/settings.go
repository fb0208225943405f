package luastate

import "headgate/gateway/model"

// encodeSettings returns the global settings that the proxy's Lua code needs, as JSON. All other settings are in nginx.conf.
// Empty fields are left out, and so is redirectPort, the port for redirects to HTTPS, if it is 443. For example:
//
//	{"redirectPort": 8443, "noTLSRedirect": ["/.well-known/acme-challenge"], "loginHosts": ["shop.example.com"]}
func encodeSettings(s model.Settings, loginHostNames []model.HostName) []byte {
	var j jsonWriter
	j.object(func() {
		if s.RedirectPort != 443 && s.RedirectPort != 0 {
			j.field(fieldRedirectPort).number(int64(s.RedirectPort))
		}
		if len(s.NoTLSRedirectPrefixes) > 0 {
			j.field(fieldNoTLSRedirect).array(len(s.NoTLSRedirectPrefixes), func(i int) {
				j.text(s.NoTLSRedirectPrefixes[i])
			})
		}
		// On these hostnames, the proxy hides the session cookies of logins from backends.
		if len(loginHostNames) > 0 {
			j.field(fieldLoginHosts).array(len(loginHostNames), func(i int) { j.text(string(loginHostNames[i])) })
		}
		encodeGlobalRules(&j, s.Rules) // adds the fields for the rules that apply to all hosts
		if s.DefaultCertificate != "" {
			j.field(fieldDefaultCertificate).text(string(s.DefaultCertificate))
		}
	})
	return j.buf
}
