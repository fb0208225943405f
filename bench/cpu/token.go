package main

import (
	"crypto/ed25519"
	"fmt"
	"strings"

	"github.com/go-jose/go-jose/v4"
)

// signedToken returns a JWK Set and a token of the usual length, about 800 bytes. Once a token is remembered, its algorithm costs nothing,
// and Ed25519 gives the same one in each run.
func signedToken() (keys, token string) {
	key := jose.JSONWebKey{Key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), KeyID: "bench"}
	public := must(key.Public().MarshalJSON())
	claims := fmt.Appendf(nil, `{"iss":"https://id.example.com","aud":"shop","sub":"ann","exp":4102444800,"scope":%q}`, strings.Repeat("orders:read ", 34))
	signer := must(jose.NewSigner(jose.SigningKey{Algorithm: jose.EdDSA, Key: key}, nil))
	return `{"keys": [` + string(public) + `]}`, must(must(signer.Sign(claims)).CompactSerialize())
}

// must is for calls whose arguments are constant.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
