package luastate

import (
	"headgate/gateway/model"
	"headgate/gateway/pki"
)

// encodeCertificate returns the JSON {"chain": ..., "key": ...} for the proxy's Lua code. Both values are PEM, because every version of
// ngx.ssl can parse that. Parsing speed does not matter, since a worker parses each certificate only once.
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
