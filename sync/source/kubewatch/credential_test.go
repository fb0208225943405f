package kubewatch

import (
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"k8s.io/client-go/rest"

	"headgate/test/kit/testcert"
)

func jwt(claims string) string {
	return "e30." + base64.RawURLEncoding.EncodeToString([]byte(claims)) + ".c2ln"
}

func TestTokenLifetime(t *testing.T) {
	for token, want := range map[string]int64{ // the expiry in Unix seconds, or 0 for none
		jwt(`{"exp":1795932000,"sub":"system:serviceaccount:a:b"}`): 1795932000,

		jwt(`{"exp":1795932000.5}`): 1795932000,
		jwt(`{"exp":"soon"}`):       0,
		jwt(`{"exp":-5}`):           0,
		jwt(`{"exp":1e300}`):        0,
		jwt(`{}`):                   0,
		jwt(`[`):                    0,
		"opaque":                    0,
		"a.b":                       0,
		"..":                        0,
		"a.!!.c":                    0,
	} {
		_, got := tokenLifetime(token)
		if want == 0 && !got.IsZero() {
			t.Errorf("%.60s expires at %v, want no expiry", token, got)
		}
		if want != 0 && got.Unix() != want {
			t.Errorf("%.60s expires at %v, want %d", token, got, want)
		}
	}
}

func FuzzTokenLifetime(f *testing.F) {
	f.Add(jwt(`{"exp":1795932000}`))
	f.Add(jwt(`{"exp":1e99}`))
	f.Add("a.b.c")
	f.Fuzz(func(t *testing.T, text string) {
		const maxPlausibleSeconds = 1 << 40
		_, end := tokenLifetime(text)
		if end.IsZero() {
			return
		}
		if end.Unix() < 0 || end.Unix() > maxPlausibleSeconds {
			t.Errorf("%s expires at %v", text, end)
		}
	})
}

// A kubeconfig's token or client certificate counts as expiring in its last 30 days. A token in a file, which another program may
// renew, must also be in the last tenth of its lifetime.
func TestWhichCredentialIsExpiring(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Unix(1795932000, 0)
	token := func(age, left time.Duration) string {
		return jwt(fmt.Sprintf(`{"iat":%d,"exp":%d}`, now.Add(-age).Unix(), now.Add(left).Unix()))
	}
	inFile := func(token string) rest.Config {
		path := filepath.Join(t.TempDir(), "token")
		if err := os.WriteFile(path, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return rest.Config{BearerTokenFile: path}
	}
	withCertificate := func(left time.Duration, token string) rest.Config {
		certificate := testcert.CertificatePEM(testcert.Sign(nil, nil, &x509.Certificate{NotAfter: now.Add(left)}))
		return rest.Config{BearerToken: token, TLSClientConfig: rest.TLSClientConfig{CertData: certificate}}
	}
	for name, c := range map[string]struct {
		config rest.Config
		want   string
	}{
		"31 days left":                   {rest.Config{BearerToken: token(day, 31*day)}, ""},
		"29 days left":                   {rest.Config{BearerToken: token(day, 29*day)}, "token"},
		"five minutes left":              {rest.Config{BearerToken: token(5*time.Minute, 5*time.Minute)}, "token"},
		"no expiry":                      {rest.Config{BearerToken: "opaque"}, ""},
		"a file that is renewed in time": {inFile(token(48*time.Minute, 12*time.Minute)), ""},
		"a file whose renewal is late":   {inFile(token(55*time.Minute, 5*time.Minute)), "token"},
		"a file that nobody renews":      {inFile(token(336*day, 29*day)), "token"},
		"a fresh certificate":            {withCertificate(31*day, ""), ""},
		"the certificate expires first":  {withCertificate(29*day, token(day, 90*day)), "client certificate"},
		"the token expires first":        {withCertificate(90*day, token(day, 29*day)), "token"},
	} {
		got := ""
		credential := credentialOf(&c.config)
		timeLeft := credential.Expires.Sub(now)
		if credential.Kind != "" && timeLeft <= credential.Notice {
			got = credential.Kind
		}
		if got != c.want {
			t.Errorf("%s: %q is expiring, want %q", name, got, c.want)
		}
	}
}
