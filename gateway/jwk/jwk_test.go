package jwk

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"headgate/test/kit/testcert"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// The key is fake: the parser does not check that the modulus is genuine.
func rsaKey(bits uint) *rsa.PublicKey {
	modulus := new(big.Int).SetBit(big.NewInt(1), int(bits-1), 1) // 2^(bits-1) + 1, the smallest odd number with that many bits
	return &rsa.PublicKey{N: modulus, E: 65537}
}

func jwkSet(keys ...any) []byte { return must(json.Marshal(map[string]any{"keys": keys})) }

func describeKeys(keys []Key) (all []string) {
	for _, k := range keys {
		all = append(all, k.ID+":"+k.Type+k.Curve)
	}
	return all
}

// Only the keys a, b and c are usable, and they must be returned in sorted order. Key a has two flaws that must be tolerated: base64
// padding, and a malformed certificate thumbprint (x5t).
func TestProviderSetSkipsUnusableKeys(t *testing.T) {
	ecKey := must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))
	// x is the public key: 32 arbitrary bytes in base64, with the padding "=" that a JWK should not have.
	padded := map[string]any{"kty": "OKP", "crv": "Ed25519", "kid": "a", "x": strings.Repeat("Zm9v", 10) + "Zm8=", "x5t": "not a hash"}
	keys, _, err := FromProviderSet(jwkSet(
		jose.JSONWebKey{KeyID: "c", Key: rsaKey(2048), Algorithm: "PS256"},
		jose.JSONWebKey{KeyID: "b", Key: ecKey.Public(), Use: "sig"},
		padded,
		// These keys must not verify signatures.
		jose.JSONWebKey{KeyID: "short", Key: rsaKey(1024)},
		jose.JSONWebKey{KeyID: "encrypts", Key: rsaKey(2048), Use: "enc"},
		jose.JSONWebKey{KeyID: "confused", Key: rsaKey(2048), Algorithm: "HS256"}, // an RSA key with an HMAC algorithm
		jose.JSONWebKey{KeyID: "private", Key: ecKey},
		jose.JSONWebKey{KeyID: "secret", Key: make([]byte, 32)}, // an HMAC secret, which a provider must not publish
		// These entries are not keys of any known type.
		map[string]any{"kty": "future"}, 7, nil,
	))
	if want := []string{"a:OKPEd25519", "b:ECP-384", "c:RSA"}; err != nil || !slices.Equal(describeKeys(keys), want) {
		t.Errorf("got %q, %v; want %q", describeKeys(keys), err, want)
	}
	if keys, excess, _ := FromProviderSet(jwkSet(slices.Repeat([]any{padded}, 100)...)); len(keys) != MaxKeys || excess != 100-MaxKeys {
		t.Errorf("of 100 keys, %d are kept and %d are counted as excess", len(keys), excess)
	}
}

func TestFromPEMReadsPublicKeysAndCertificates(t *testing.T) {
	_, private, _ := ed25519.GenerateKey(nil)
	keys, err := FromPEM(slices.Concat(
		pemBlock("PUBLIC KEY", must(x509.MarshalPKIXPublicKey(rsaKey(2048)))),
		pemBlock("RSA PUBLIC KEY", x509.MarshalPKCS1PublicKey(rsaKey(4096))),
		testcert.CertificatePEM(testcert.Sign(nil, private, &x509.Certificate{})),
	))
	// A key from PEM has no ID, so nothing precedes the colon.
	if want := []string{":RSA", ":RSA", ":OKPEd25519"}; err != nil || !slices.Equal(describeKeys(keys), want) {
		t.Errorf("got %q, %v; want %q", describeKeys(keys), err, want)
	}
}

func pemBlock(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func TestInvalidKeysAreRejected(t *testing.T) {
	fromSecret := func(value []byte) ([]Key, error) {
		_, err := FromSecret(value)
		return nil, err
	}
	fromProviderSet := func(text []byte) ([]Key, error) {
		keys, _, err := FromProviderSet(text)
		return keys, err
	}
	p224Key := must(ecdsa.GenerateKey(elliptic.P224(), rand.Reader)).Public()
	for want, c := range map[string]struct {
		read func([]byte) ([]Key, error)
		text []byte
	}{
		"not a JWK Set":           {fromProviderSet, []byte("<html>")},
		"it has no keys":          {fromProviderSet, []byte(`{"keys": []}`)},
		"published HMAC secret":   {fromProviderSet, jwkSet(jose.JSONWebKey{Key: make([]byte, 32)})},
		"key 2: it has 1024 bits": {FromSet, jwkSet(jose.JSONWebKey{Key: rsaKey(2048)}, jose.JSONWebKey{Key: rsaKey(1024)})},
		"its alg does not fit":    {FromSet, jwkSet(jose.JSONWebKey{Key: rsaKey(2048), Algorithm: "none"})},
		`write {"keys"`:           {FromSet, []byte(`{"kty": "RSA"}`)},
		"it is a private key":     {FromPEM, pemBlock("PRIVATE KEY", nil)},
		"it is not PEM":           {FromPEM, []byte("secret")},
		"type is not supported":   {FromPEM, pemBlock("PUBLIC KEY", must(x509.MarshalPKIXPublicKey(p224Key)))},
		"it has 6 bytes":          {fromSecret, []byte("secret")},
		"it is PEM":               {fromSecret, pemBlock("PUBLIC KEY", make([]byte, 40))},
	} {
		if _, err := c.read(c.text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestASecretIsNotPrinted(t *testing.T) {
	key := must(FromSecret(make([]byte, 32)))
	// In base64, 32 zero bytes are 43 times "A".
	if string(key.K) != strings.Repeat("A", 43) {
		t.Error("the key does not hold the secret in base64")
	}
	if printed := fmt.Sprintf("%v %+v %#v", key, key, key); strings.Contains(printed, "AAAA") {
		t.Errorf("the key is printed as %s", printed)
	}
}
