package migration

import (
	"crypto/ecdsa"
	"crypto/tls"
	"encoding/json"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"headgate/migrate/framework"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// authorities maps the name of each test CA to its *tls.Certificate.
var authorities sync.Map

// authority returns the test CA with this name, and creates it on first use. The private keys of some CAs also sign JWTs.
func authority(t *testing.T, name string) *tls.Certificate {
	c, _ := authorities.LoadOrStore(name, testcert.Issue(nil, name))
	return c.(*tls.Certificate)
}

// certificateManifests generates the certificates that a test case lists, one per line:
//   - "[NAMESPACE/]NAME HOST..." becomes a TLS Secret for these hosts, issued by the CA "servers".
//   - "[NAMESPACE/]NAME" becomes a Secret and a ConfigMap that hold the CA of that name as ca.crt.
func certificateManifests(t *testing.T, lines string) (manifests string) {
	for line := range strings.Lines(lines) {
		fields := strings.Fields(line)
		name, metadata := fields[0], framework.Map{}
		if namespace, rest, found := strings.Cut(name, "/"); found {
			name = rest
			metadata["namespace"] = namespace
		}
		metadata["name"] = name
		secret := framework.Map{"apiVersion": "v1", "kind": "Secret", "metadata": metadata}
		if len(fields) > 1 {
			certificate := testcert.Issue(authority(t, "servers"), name, fields[1:]...)
			secret["type"] = "kubernetes.io/tls"
			secret["data"] = framework.Map{"tls.crt": testcert.CertificatePEM(certificate), "tls.key": testcert.KeyPEM(certificate)}
		} else {
			caPEM := testcert.CertificatePEM(authority(t, name))
			secret["data"] = framework.Map{"ca.crt": caPEM}
			manifests += yamlDocument(t, framework.Map{
				"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": framework.Map{"ca.crt": string(caPEM)},
			})
		}
		manifests += yamlDocument(t, secret)
	}
	return manifests
}

func keySet(t *testing.T) string {
	key := jose.JSONWebKey{Key: authority(t, "jwt").PrivateKey.(*ecdsa.PrivateKey).Public(), KeyID: "one", Algorithm: "ES256", Use: "sig"}
	text, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{key}})
	product.Must(t, err)
	return string(text)
}

var tokenPlaceholder = regexp.MustCompile(`\b(jwt|forged)(\{.*\})`)

// expandTokens replaces each placeholder such as jwt{"aud":"shop"} with a signed JWT that has these claims. forged{...} is signed with
// a key that is not in keySet. By default, a token has the subject "ann" and is valid for an hour.
func expandTokens(t *testing.T, text string) string {
	return tokenPlaceholder.ReplaceAllStringFunc(text, func(found string) string {
		parts := tokenPlaceholder.FindStringSubmatch(found)
		// The word "jwt" or "forged" is also the name of the CA whose key signs the token.
		signerName, claimsJSON := parts[1], parts[2]
		tokenClaims := framework.Map{"sub": "ann", "exp": time.Now().Add(time.Hour).Unix()}
		product.Must(t, json.Unmarshal([]byte(claimsJSON), &tokenClaims))
		payload, err := json.Marshal(tokenClaims)
		product.Must(t, err)
		signer, err := jose.NewSigner(
			jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: authority(t, signerName).PrivateKey, KeyID: "one"}}, nil)
		product.Must(t, err)
		signed, err := signer.Sign(payload)
		product.Must(t, err)
		compact, err := signed.CompactSerialize()
		product.Must(t, err)
		return compact
	})
}
