package policy_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

type jwtClaims map[string]any

// changes overrides claims, and a nil value removes a claim. The random claim jti makes each token unique.
func signJWT(t *testing.T, algorithm jose.SignatureAlgorithm, key any, changes jwtClaims, header map[jose.HeaderKey]any) string {
	t.Helper()
	claims := jwtClaims{"iss": "app", "aud": "shop", "sub": "ann", "exp": time.Now().Add(time.Hour).Unix(), "jti": rand.Text()}
	maps.Copy(claims, changes)
	maps.DeleteFunc(claims, func(_ string, value any) bool { return value == nil })
	payload, err := json.Marshal(claims)
	product.Must(t, err)
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: algorithm, Key: key}, &jose.SignerOptions{ExtraHeaders: header})
	product.Must(t, err)
	signed, err := signer.Sign(payload)
	product.Must(t, err)
	token, err := signed.CompactSerialize()
	product.Must(t, err)
	return token
}

func withJWT(url, token string) httpclient.Request { return get(url, "Authorization: Bearer "+token) }

func forgedJWT(token, other string) string {
	return token[:strings.LastIndex(token, ".")] + other[strings.LastIndex(other, "."):]
}

func (s *site) expectJWTRejected(r httpclient.Request, description string) {
	s.t.Helper()
	want := `Bearer realm="headgate", error="invalid_token", error_description="` + description + `"`
	if got := s.expectResponse(r, "401").Header.Values("WWW-Authenticate"); len(got) != 1 || got[0] != want {
		s.t.Errorf("%s %q: the challenge is %q, want %s", r.URL, r.Header, got, want)
	}
}

func keySet(keys ...jose.JSONWebKey) string {
	text, _ := json.Marshal(jose.JSONWebKeySet{Keys: keys}) // the keys are valid
	return string(text)
}

func TestJWTAlgorithms(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	product.Must(t, err)
	_, edKey, _ := ed25519.GenerateKey(nil)
	hmacSecret := strings.Repeat(rand.Text(), 3) // HS512 needs at least 64 bytes
	signingKeys := map[jose.SignatureAlgorithm]any{
		jose.RS256: rsaKey, jose.RS384: rsaKey, jose.RS512: rsaKey, jose.PS256: rsaKey, jose.PS384: rsaKey, jose.PS512: rsaKey,
		jose.HS256: []byte(hmacSecret), jose.HS384: []byte(hmacSecret), jose.HS512: []byte(hmacSecret), jose.EdDSA: edKey,
	}
	publicKeys := []jose.JSONWebKey{{Key: edKey.Public()}}
	for algorithm, curve := range map[jose.SignatureAlgorithm]elliptic.Curve{
		jose.ES256: elliptic.P256(), jose.ES384: elliptic.P384(), jose.ES512: elliptic.P521(),
	} {
		key, err := ecdsa.GenerateKey(curve, rand.Reader)
		product.Must(t, err)
		signingKeys[algorithm] = jose.JSONWebKey{Key: key, KeyID: string(algorithm)}
		publicKeys = append(publicKeys, jose.JSONWebKey{Key: key.Public(), KeyID: string(algorithm)})
	}
	der, err := x509.MarshalPKIXPublicKey(rsaKey.Public())
	product.Must(t, err)
	rsaPublicPEM := testcert.PEM("PUBLIC KEY", der)
	s.applySecret("all", "rsa.pem", string(rsaPublicPEM), "keys.json", keySet(publicKeys...), "shared.hmac", hmacSecret)
	s.applySecret("one", "keys.json", keySet(jose.JSONWebKey{Key: rsaKey.Public(), Algorithm: "RS256"}))
	for _, name := range []string{"all", "one"} {
		s.applyPolicy(name, "authenticate: [{jwt: {issuer: app, audiences: [shop], secret: "+name+"}}]")
		s.applyIngress(name, "/"+name, name, "ssl-redirect", "false")
	}

	// Reuse one TLS connection. If a failed verification left an entry in OpenSSL's error queue, nginx would log an alert for it.
	connection := s.transport("")
	defer connection.CloseIdleConnections()
	for algorithm, key := range signingKeys {
		token := signJWT(t, algorithm, key, nil, nil)
		otherToken := signJWT(t, algorithm, key, nil, nil)
		good := withJWT("https://"+s.host+"/all", token)
		bad := withJWT("https://"+s.host+"/all", forgedJWT(otherToken, token))
		good.Via, bad.Via = connection, connection
		if got := s.awaitResponse(good, "web").Echo.Header.Get("Authorization"); got != "Bearer "+token {
			t.Errorf("%s: the backend gets %q", algorithm, got)
		}
		// The forged token has the signature of the good token, which the worker has just verified and cached. It must still be rejected.
		s.expectJWTRejected(bad, "the signature of the token is invalid")
	}

	// In about one of 128 ECDSA signatures, one of the two integers starts with a zero byte, which is an edge case of their encoding. 200
	// signatures are likely to include that case.
	for range 200 {
		r := withJWT("/all", signJWT(t, jose.ES256, signingKeys[jose.ES256], nil, nil))
		r.Via = connection
		s.expectResponse(r, "web")
	}

	// A key may be used only with its own algorithm. In particular, a public key must never work as an HMAC secret.
	s.expectResponse(withJWT("/one", signJWT(t, jose.RS256, rsaKey, nil, nil)), "web")
	s.expectJWTRejected(withJWT("/one", signJWT(t, jose.PS256, rsaKey, nil, nil)), "the key of the token is unknown")
	s.expectJWTRejected(withJWT("/one", signJWT(t, jose.HS256, rsaPublicPEM, nil, nil)), "the key of the token is unknown")
	s.expectJWTRejected(withJWT("/all", signJWT(t, jose.HS256, rsaPublicPEM, nil, nil)), "the signature of the token is invalid")
	// A key that is embedded in the token's header is not trusted.
	_, untrustedKey, _ := ed25519.GenerateKey(nil)
	embedded := map[jose.HeaderKey]any{"jwk": jose.JSONWebKey{Key: crypto.Signer(untrustedKey).Public()}}
	s.expectJWTRejected(withJWT("/all", signJWT(t, jose.EdDSA, untrustedKey, nil, embedded)), "the signature of the token is invalid")
}

func TestJWTClaimValidationAndTokenSources(t *testing.T) {
	t.Parallel()
	s, key := newSite(t), []byte(rand.Text()+rand.Text())
	s.applySecret("keys", "a.hmac", string(key))
	for name, methods := range map[string]string{
		"shop":   "{jwt: {issuer: other, audiences: [shop], secret: keys}}, {jwt: {issuer: app, audiences: [shop, store], secret: keys}}",
		"admin":  "{jwt: {issuer: app, audiences: [admin], secret: keys}}",
		"any":    "{jwt: {issuer: app, optionalClaims: [aud, exp, sub], secret: keys}}",
		"lax":    "{jwt: {issuer: app, audiences: [shop], optionalClaims: [aud], secret: keys}}",
		"header": "{jwt: {issuer: app, audiences: [shop], secret: keys, from: X-Token}}",
		"cookie": `{jwt: {issuer: app, audiences: [shop], secret: keys, from: "cookie:token"}}`,
	} {
		s.applyPolicy(name, "authenticate: ["+methods+"]")
		s.applyIngress(name, "/"+name, name)
	}
	sign := func(changes jwtClaims) string { return signJWT(t, jose.HS256, key, changes, nil) }
	token := sign(nil)
	s.awaitResponse(withJWT("/shop", token), "web")
	// The policy also accepts its second audience, its second issuer, and an nbf (not before) within the 60 s allowed for clock skew.
	for _, changes := range []jwtClaims{{"aud": []string{"a", "store"}}, {"iss": "other"}, {"nbf": time.Now().Unix() + 20}} {
		s.expectResponse(withJWT("/shop", sign(changes)), "web")
	}
	s.expectResponse(get("/shop", "Authorization: bearer  "+token), "web") // the scheme's case and extra spaces do not matter

	// A request without a token in the expected place gets a challenge without an error code. /header reads only X-Token.
	for _, r := range []httpclient.Request{
		get("/shop"), get("/shop", "Authorization: Basic YTpi"), get("/shop", "Authorization: "+token), withJWT("/header", token),
	} {
		if got := s.expectResponse(r, "401").Header.Values("WWW-Authenticate"); fmt.Sprint(got) != `[Bearer realm="headgate"]` {
			t.Errorf("%s %q: the challenge is %q", r.URL, r.Header, got)
		}
	}
	payload := strings.Split(token, ".")[1]
	unsigned := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + payload + "."
	for invalidToken, why := range map[string]string{
		sign(jwtClaims{"iss": "app/"}):                   "the token is from another issuer",
		sign(jwtClaims{"aud": []string{"a", "b"}}):       "the token is for another audience",
		sign(jwtClaims{"aud": nil}):                      "the token is for another audience",
		sign(jwtClaims{"exp": nil}):                      "the token has no expiry",
		sign(jwtClaims{"exp": json.RawMessage("1e999")}): "the token has no expiry",
		sign(jwtClaims{"exp": time.Now().Unix() - 5}):    "the token has expired",
		sign(jwtClaims{"nbf": time.Now().Unix() + 1800}): "the token is not valid yet",
		sign(jwtClaims{"sub": json.RawMessage("null")}):  "the token has no subject",
		token + "=": "the token is not a signed JWT",
		token + ".": "the token is not a signed JWT",
		signJWT(t, jose.HS256, key, nil, map[jose.HeaderKey]any{"crit": []string{"a"}}): "the token has a critical header",
		unsigned: "the algorithm of the token is not supported",
	} {
		s.expectJWTRejected(withJWT("/shop", invalidToken), why)
	}

	// optionalClaims allows claims to be absent. If present, exp is still checked, and so is aud if the policy lists audiences.
	bare := sign(jwtClaims{"aud": nil, "exp": nil, "sub": nil})
	s.awaitResponse(withJWT("/any", bare), "web")
	s.expectResponse(withJWT("/any", sign(jwtClaims{"aud": "other"})), "web")
	for _, sub := range []any{"", 4711} {
		s.expectResponse(withJWT("/any", sign(jwtClaims{"sub": sub})), "web")
		s.expectJWTRejected(withJWT("/shop", sign(jwtClaims{"sub": sub})), "the token has no subject")
	}
	s.expectJWTRejected(withJWT("/any", sign(jwtClaims{"exp": time.Now().Unix() - 5})), "the token has expired")
	s.expectJWTRejected(withJWT("/any", sign(jwtClaims{"exp": "never"})), "the token has no expiry")
	s.expectJWTRejected(withJWT("/any", sign(jwtClaims{"iss": nil})), "the token is from another issuer")
	s.awaitResponse(withJWT("/lax", sign(jwtClaims{"aud": nil})), "web")
	s.expectJWTRejected(withJWT("/lax", sign(jwtClaims{"aud": "other"})), "the token is for another audience")
	s.expectJWTRejected(withJWT("/lax", bare), "the token has no expiry")

	s.expectResponse(get("/header", "X-Token: "+token), "web")
	s.expectJWTRejected(get("/header", "X-Token: "+token, "X-Token: other"), "the request has more than one token")
	s.expectResponse(get("/cookie", "Cookie: a=b; token="+token+"; my-token=c"), "web")
	s.expectResponse(get("/cookie", "Cookie: Token="+token), "401")
	s.expectJWTRejected(get("/cookie", "Cookie: token="+token+"; token=other"), "the request has more than one token")

	// Each nginx worker caches verified tokens, so use one connection to stay on one worker. The cache must not let a token pass in three
	// cases: after the token has expired, at another policy, and after its key has been replaced.
	connection := s.transport("")
	defer connection.CloseIdleConnections()
	send := func(path, token string) httpclient.Response {
		r := withJWT(path, token)
		r.Via = connection
		return s.send(r)
	}
	expiry := time.Now().Add(2 * time.Second).Truncate(time.Second)
	shortLivedToken := sign(jwtClaims{"exp": expiry.Unix()})
	// Repeat the request until the token is rejected. If it is still accepted more than half a second after its expiry, the test fails.
	s.eventually(func() error {
		late := time.Since(expiry) > time.Second/2
		got := send("/shop", shortLivedToken)
		if got.Status == 401 {
			return nil
		}
		if late {
			t.Errorf("an expired token gets %s", got)
			return nil // ends the polling
		}
		return fmt.Errorf("the token still gets %s", got)
	})
	// The first request puts the token into the cache. The policy of /admin wants another audience, and must still reject it.
	if got := fmt.Sprint(send("/shop", token), send("/admin", token)); got != "web 401" {
		t.Errorf("a token for the shop gets %s", got)
	}
	s.applySecret("keys", "a.hmac", rand.Text()+rand.Text())
	if got := send("/shop", token); got.Status != 401 {
		t.Errorf("a token of a replaced key gets %s", got)
	}
	s.remove("secret-keys")
	s.expectResponse(withJWT("/shop", token), "503")
}

// The email claim normally counts only if email_verified is true. trustEmail lifts that requirement.
func TestJWTTrustEmailAppliesOnlyToItsOwnPolicy(t *testing.T) {
	t.Parallel()
	s, key := newSite(t), []byte(rand.Text()+rand.Text())
	s.applySecret("keys", "a.hmac", string(key))
	for name, trust := range map[string]bool{"trusting": true, "strict": false} {
		s.applyPolicy(name, fmt.Sprintf(`authenticate: [{jwt: {issuer: app, audiences: [shop], secret: keys, trustEmail: %t}}], `+
			`allow: [{claims: {email: ["*@shop.test"]}}]`, trust))
		s.applyIngress(name, "/"+name, name)
	}
	// Stay on one nginx worker, so that the strict policy is tested with a token that this worker has already cached.
	connection := s.transport("")
	defer connection.CloseIdleConnections()
	for _, verified := range []any{false, nil} {
		token := signJWT(t, jose.HS256, key, jwtClaims{"email": "ann@shop.test", "email_verified": verified}, nil)
		trusting, strict := withJWT("/trusting", token), withJWT("/strict", token)
		trusting.Via, strict.Via = connection, connection
		s.awaitResponse(trusting, "web")
		s.awaitResponse(strict, "403")
	}
}

func TestJWTFailuresAreRateLimitedPerClientIP(t *testing.T) {
	t.Parallel()
	s, key := newSite(t), []byte(rand.Text()+rand.Text())
	s.applySecret("keys", "a.hmac", string(key))
	s.applyPolicy("api", "authenticate: [{jwt: {issuer: app, audiences: [shop], secret: keys}}]")
	s.applyIngress("api", "/", "api")
	s.awaitResponse(get("/"), "401")
	bad := withJWT("/", signJWT(t, jose.HS256, []byte(rand.Text()+rand.Text()), nil, nil))
	connection := s.transport("127.0.0.2")
	defer connection.CloseIdleConnections()
	bad.Via = connection
	got := s.expectResponse(bad, "401")
	for deadline := time.Now().Add(product.WaitTimeout); got.Status == 401 && time.Now().Before(deadline); {
		got = s.send(bad)
	}
	if got.Status != 429 || got.Header.Get("Retry-After") != "1" {
		t.Errorf("a flood of bad signatures ends with %s and %v", got, got.Header)
	}
	s.expectResponse(withJWT("/", signJWT(t, jose.HS256, key, nil, nil)), "web")
}
