package luastate

import (
	"headgate/gateway/model"
	"headgate/gateway/pki"
)

// encodeCertificate writes PEM, the form that every version of ngx.ssl parses; a worker parses a
// certificate once and keeps the result: {"chain", "key"}.
func encodeCertificate(c *model.Certificate) []byte {
	var j jsonWriter
	j.object(func() {
		j.field(fieldChain).text(string(pki.CertificatesPEM(c.Chain)))
		j.field(fieldKey).text(string(pki.KeyPEM(c.Key)))
	})
	return j.buf
}
