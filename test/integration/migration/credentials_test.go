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
)

var authorities sync.Map

// authority returns the same one for the same name.
func authority(t *testing.T, name string) *tls.Certificate {
	c, _ := authorities.LoadOrStore(name, product.Issue(t, nil, name))
	return c.(*tls.Certificate)
}

// certificates returns the manifests for that part of a case.
func certificates(t *testing.T, lines string) (manifests string) {
	for line := range strings.Lines(lines) {
		w := strings.Fields(line)
		name, metadata := w[0], framework.Map{}
		if namespace, rest, found := strings.Cut(name, "/"); found {
			name, metadata["namespace"] = rest, namespace
		}
		metadata["name"] = name
		secret := framework.Map{"apiVersion": "v1", "kind": "Secret", "metadata": metadata}
		if len(w) > 1 {
			c := product.Issue(t, authority(t, "servers"), name, w[1:]...)
			secret["type"], secret["data"] = "kubernetes.io/tls", framework.Map{"tls.crt": product.CertificatePEM(c), "tls.key": product.KeyPEM(c)}
		} else {
			text := product.CertificatePEM(authority(t, name))
			secret["data"] = framework.Map{"ca.crt": text}
			manifests += document(t, framework.Map{"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": framework.Map{"ca.crt": string(text)}})
		}
		manifests += document(t, secret)
	}
	return manifests
}

// keySet returns the public key of the tokens, as a JWK Set.
func keySet(t *testing.T) string {
	key := jose.JSONWebKey{Key: authority(t, "jwt").PrivateKey.(*ecdsa.PrivateKey).Public(), KeyID: "one", Algorithm: "ES256", Use: "sig"}
	text, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{key}})
	product.Must(t, err)
	return string(text)
}

var claims = regexp.MustCompile(`\b(jwt|forged)(\{.*\})`)

// withTokens signs the claims in a text. Unless they say otherwise, a token is for ann, and valid for an hour.
func withTokens(t *testing.T, text string) string {
	return claims.ReplaceAllStringFunc(text, func(found string) string {
		parts, all := claims.FindStringSubmatch(found), framework.Map{"sub": "ann", "exp": time.Now().Add(time.Hour).Unix()}
		product.Must(t, json.Unmarshal([]byte(parts[2]), &all))
		payload, err := json.Marshal(all)
		product.Must(t, err)
		signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: authority(t, parts[1]).PrivateKey, KeyID: "one"}}, nil)
		product.Must(t, err)
		signed, err := signer.Sign(payload)
		product.Must(t, err)
		compact, err := signed.CompactSerialize()
		product.Must(t, err)
		return compact
	})
}
