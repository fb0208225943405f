package luastate

import "headgate/gateway/model"

// encodeSettings returns the global settings that the proxy's Lua code needs, as JSON. All other settings are in nginx.conf.
//
//	{"redirectPort" (left out for 443), "noTLSRedirect": [path prefix], "defaultCertificate": id, "loginHosts": [name]}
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
		encodeGlobalRules(&j, s.Rules)
		if s.DefaultCertificate != "" {
			j.field(fieldDefaultCertificate).text(string(s.DefaultCertificate))
		}
	})
	return j.buf
}
