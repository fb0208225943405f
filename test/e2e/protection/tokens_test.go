package protection_test

import (
	"fmt"

	"github.com/go-jose/go-jose/v4"
)

const tokenKey = "a-key-of-the-test-with-over-32-bytes"

// tokenOf returns a valid token, one for another audience, or an expired one. Bad signatures would get the office a 429.
func tokenOf(c credential) string {
	return sign(fmt.Sprintf(`{"iss": "app", "sub": "ann", "aud": %q, "exp": %s}`, either(c == wrong, "other", "shop"), either(c == revoked, "1", "4102444800")))
}

// bareTokenOf has no claim beside iss, except the one that makes it invalid: a claim that may be missing still counts if it is there.
func bareTokenOf(c credential) string {
	return sign(`{"iss": "app"` + either(c == wrong, `, "aud": "other"`, "") + either(c == revoked, `, "exp": 1`, "") + "}")
}

// unverifiedTokenOf has an unverified email address. A wrong token is for the method without trustEmail, and a revoked one has the
// address of another user.
func unverifiedTokenOf(c credential) string {
	return sign(fmt.Sprintf(`{"iss": "app", "sub": "ann", "aud": %q, "exp": 4102444800, "email": "%s@shop.test", "email_verified": false}`,
		either(c == wrong, "shop", "staff"), either(c == revoked, "eve", "ann")))
}

func sign(claims string) string {
	signer, _ := jose.NewSigner(jose.SigningKey{Algorithm: jose.HS256, Key: []byte(tokenKey)}, nil) // none of this fails with such a key
	signed, _ := signer.Sign([]byte(claims))
	token, _ := signed.CompactSerialize()
	return token
}
