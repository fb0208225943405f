package luastate

import (
	"headgate/gateway/model"
	"headgate/gateway/pki"
)

// encodeCertificate writes PEM, the form that every version of ngx.ssl parses; a worker parses a
// certificate once and keeps the result: {"chain", "key"}.
func encodeCertificate(c *model.Certificate) []byte {
	chain := pki.CertificatesPEM(c.Chain)
	key := pki.KeyPEM(c.Key)
	j := jsonWriter{buf: make([]byte, 0, (len(chain)+len(key))*5/4)} // with room for the escaped line ends
	j.object(func() {
		j.field(fieldChain).text(string(chain))
		j.field(fieldKey).text(string(key))
	})
	return j.buf
}
