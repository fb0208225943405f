package luastate

import (
	"strconv"
	"strings"

	"headgate/gateway/model"
)

// encodeClientCertificate writes {"authority", "verify", "subjects": [pattern], "errorPage", "pass", "cleartext"}.
func encodeClientCertificate(j *jsonWriter, c model.ClientCertificate) {
	j.field("authority").text(c.Authority)
	j.field("verify").text(string(c.Verify))
	j.field("subjects").array(len(c.Subjects), func(i int) { j.text(c.Subjects[i]) })
	j.nonEmpty("errorPage", c.ErrorPage)
	if c.Pass {
		j.yes("pass")
	}
	if c.Cleartext {
		j.yes("cleartext")
	}
}

func describeClientCertificate(f fields, _ References) settingList {
	return settingList{}.
		add("auth-tls-secret", "with name hash "+read[string](f, "authority"), "").
		add("auth-tls-verify-client", read[string](f, "verify"), "").
		add("auth-tls-match-cn", strings.Join(read[[]string](f, "subjects"), " and "), "").
		add("auth-tls-error-page", read[string](f, "errorPage"), "").
		add("auth-tls-pass-certificate-to-upstream", strconv.FormatBool(read[bool](f, "pass")), "false").
		add("http without a client certificate", onOff(read[bool](f, "cleartext")), "off")
}
