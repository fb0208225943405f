package kubewatch

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"os"
	"strings"
	"time"

	"k8s.io/client-go/rest"
)

// ExpiryNotice is how long before its expiry a credential causes a warning.
const ExpiryNotice = 30 * 24 * time.Hour

// Credential says when the token or the client certificate of a kubeconfig expires. The zero value means that no expiry is known.
type Credential struct {
	// Kind is "token" or "client certificate".
	Kind    string
	Expires time.Time
	// Notice is how long before Expires somebody must be warned.
	Notice time.Duration
}

// credentialOf returns the credential that needs attention first. Credentials from a plug-in renew themselves, and have no known expiry.
func credentialOf(config *rest.Config) Credential {
	token, _ := TokenOf(config) // the API server refuses a token that cannot be read, and Health reports that
	block, _ := pem.Decode(config.CertData)
	if block == nil {
		return token
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil || token.Kind != "" && token.Expires.Add(-token.Notice).Before(leaf.NotAfter.Add(-ExpiryNotice)) {
		return token
	}
	return Credential{Kind: "client certificate", Expires: leaf.NotAfter, Notice: ExpiryNotice}
}

// TokenOf returns the expiry of the kubeconfig's token. It fails only if the token file cannot be read.
//
// Another program may renew a token file, usually after 80% of the token's lifetime, as the kubelet does. So a token in a file causes a
// warning only in the last tenth of its lifetime: 6 minutes for a token of one hour, and the full 30 days for a token of one year.
func TokenOf(config *rest.Config) (Credential, error) {
	token, err := bearerToken(config)
	if err != nil {
		return Credential{}, err
	}
	issued, expires := tokenLifetime(token)
	if expires.IsZero() {
		return Credential{}, nil
	}
	credential := Credential{Kind: "token", Expires: expires, Notice: ExpiryNotice}
	switch {
	case config.BearerTokenFile == "":
	case issued.IsZero() || issued.After(expires):
		credential.Notice = 0
	default:
		credential.Notice = min(ExpiryNotice, expires.Sub(issued)/10)
	}
	return credential, nil
}

// bearerToken returns the kubeconfig's token, or the current content of its token file.
func bearerToken(config *rest.Config) (string, error) {
	if config.BearerTokenFile == "" {
		return config.BearerToken, nil
	}
	text, err := os.ReadFile(config.BearerTokenFile)
	return strings.TrimSpace(string(text)), err
}

// tokenLifetime reads the claims iat and exp of a JSON Web Token (RFC 7519 section 4.1), without checking its signature. A time is zero
// if its claim is missing, or if the token is of another kind.
func tokenLifetime(token string) (issued, expires time.Time) {
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return time.Time{}, time.Time{}
	}
	raw, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(parts[1], "="))
	var claims struct {
		Issued  *float64 `json:"iat"`
		Expires *float64 `json:"exp"`
	}
	if errors.Join(err, json.Unmarshal(raw, &claims)) != nil {
		return time.Time{}, time.Time{}
	}
	return claimedTime(claims.Issued), claimedTime(claims.Expires)
}

func claimedTime(seconds *float64) time.Time {
	if seconds == nil || *seconds < 0 || *seconds > 1<<40 {
		return time.Time{}
	}
	return time.Unix(int64(*seconds), 0)
}
