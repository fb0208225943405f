package kubewatch

import (
	"encoding/base64"
	"encoding/json"
	"os"
	"strings"
	"time"

	"k8s.io/client-go/rest"

	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

// ExpiryNotice is how long before its expiry a credential causes a warning.
const ExpiryNotice = 30 * 24 * time.Hour

// Credential says when the token or the client certificate of a kubeconfig expires. The zero value means that no expiry is known.
type Credential struct {
	// Kind is "token" or "client certificate".
	Kind    string
	Expires time.Time
	// Notice is how long before Expires the administrator should be warned.
	Notice time.Duration
}

// credentialOf returns the token or the client certificate, whichever is due for a warning first. A credential from an exec plugin renews
// itself and has no known expiry, so the result for it is the zero value.
func credentialOf(config *rest.Config) Credential {
	token, _ := TokenOf(config) // If the token file is unreadable, requests to the API server fail, and Source.Health reports that.
	leaf := pki.FirstCertificate(config.CertData)
	if leaf == nil {
		return token
	}
	tokenHasExpiry := token.Kind != ""
	tokenWarningAt := token.Expires.Add(-token.Notice)
	certificateWarningAt := leaf.NotAfter.Add(-ExpiryNotice)
	if tokenHasExpiry && tokenWarningAt.Before(certificateWarningAt) {
		return token
	}
	return Credential{Kind: "client certificate", Expires: leaf.NotAfter, Notice: ExpiryNotice}
}

// TokenOf returns the expiry of the kubeconfig's token. It fails only if the token file cannot be read.
//
// Another program may renew a token file, usually after 80% of the token's lifetime, as the kubelet does. So a token in a file causes a
// warning only in the last tenth of its lifetime, and at most ExpiryNotice ahead. That is 6 minutes for a token of one hour, and 30 days
// for a token of one year.
func TokenOf(config *rest.Config) (Credential, error) {
	token, err := bearerToken(config)
	if err != nil {
		return Credential{}, err
	}
	issued, expires := tokenLifetime(token)
	if expires.IsZero() {
		return Credential{}, nil
	}
	credential := Credential{Kind: "token", Expires: expires}
	switch {
	case config.BearerTokenFile == "": // Nothing renews a token that is written in the kubeconfig.
		credential.Notice = ExpiryNotice
	case issued.IsZero() || issued.After(expires): // The lifetime is unknown, so warn only after the expiry.
		credential.Notice = 0
	default:
		credential.Notice = min(ExpiryNotice, expires.Sub(issued)/10)
	}
	return credential, nil
}

func bearerToken(config *rest.Config) (string, error) {
	if config.BearerTokenFile == "" {
		return config.BearerToken, nil
	}
	text, err := os.ReadFile(config.BearerTokenFile)
	return strings.TrimSpace(string(text)), err
}

// AccountOf returns the ServiceAccount of the kubeconfig's token. For other credentials, it returns the default account.
func AccountOf(config *rest.Config) snapshot.Key {
	token, _ := bearerToken(config) // an unreadable token names no account
	account, isAccount := strings.CutPrefix(claimsOf(token).Subject, "system:serviceaccount:")
	if namespace, name, found := strings.Cut(account, ":"); isAccount && found {
		return snapshot.Key{Namespace: namespace, Name: name}
	}
	return snapshot.Key{Namespace: "headgate-system", Name: "headgate"}
}

// BoundSecret returns the Secret whose deletion revokes the kubeconfig's token, if there is one.
func BoundSecret(config *rest.Config) (secret snapshot.Key, bound bool) {
	token, _ := bearerToken(config) // an unreadable token names no Secret
	claims := claimsOf(token).Kubernetes
	return snapshot.Key{Namespace: claims.Namespace, Name: claims.Secret.Name}, claims.Secret.Name != ""
}

// tokenClaims holds standard claims of a JSON Web Token (RFC 7519 section 4.1), and the claims that Kubernetes adds.
type tokenClaims struct {
	Issued     *float64 `json:"iat"`
	Expires    *float64 `json:"exp"`
	Subject    string   `json:"sub"`
	Kubernetes struct {
		Namespace string `json:"namespace"`
		Secret    struct {
			Name string `json:"name"`
		} `json:"secret"`
	} `json:"kubernetes.io"`
}

// claimsOf decodes a JWT without verifying its signature.
func claimsOf(token string) tokenClaims {
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return tokenClaims{}
	}
	raw, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(parts[1], "="))
	if err != nil {
		return tokenClaims{}
	}
	var claims tokenClaims
	if err := json.Unmarshal(raw, &claims); err != nil {
		return tokenClaims{}
	}
	return claims
}

func tokenLifetime(token string) (issued, expires time.Time) {
	claims := claimsOf(token)
	return claimedTime(claims.Issued), claimedTime(claims.Expires)
}

func claimedTime(seconds *float64) time.Time {
	const maxSeconds = 1 << 40 // about 35,000 years
	if seconds == nil || *seconds < 0 || *seconds > maxSeconds {
		return time.Time{}
	}
	return time.Unix(int64(*seconds), 0)
}
