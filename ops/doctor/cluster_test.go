package doctor

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/rest"
)

func fakeJWT(claims string) string {
	encode := base64.RawURLEncoding.EncodeToString
	return encode([]byte(`{"alg":"RS256"}`)) + "." + encode([]byte(claims)) + "." + encode([]byte("signature"))
}

func TestKubeconfigCredentials(t *testing.T) {
	tokenExpiringIn := func(d time.Duration) string { return fakeJWT(fmt.Sprintf(`{"exp":%d}`, testNow.Add(d).Unix())) }
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(tokenExpiringIn(time.Hour)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		config rest.Config
		want   string
	}{
		"good": {rest.Config{BearerToken: tokenExpiringIn(90 * 24 * time.Hour)}, "ok the token is valid until 2027-02-27T06:00:00Z"},
		"expires soon": {
			rest.Config{BearerToken: tokenExpiringIn(48 * time.Hour)},
			"warn the token expires on 2026-12-01T06:00:00Z, in 48h0m0s -> headgate bootstrap…install -m 0640 ",
		},
		"expired": {rest.Config{BearerToken: tokenExpiringIn(-time.Hour)}, "fail the token expired on 2026-11-29T05:00:00Z -> "},
		// A token file is renewed automatically, so its short lifetime causes no warning.
		"renewed":   {rest.Config{BearerTokenFile: file}, "ok the token is valid until 2026-11-29T07:00:00Z"},
		"no file":   {rest.Config{BearerTokenFile: file + "x"}, "fail the token file cannot be read"},
		"opaque":    {rest.Config{BearerToken: "opaque"}, "ok the token has no expiry date"},
		"anonymous": {rest.Config{}, "warn the kubeconfig holds no credentials… -> headgate bootstrap…install -m 0640 "},
		"no key": {
			rest.Config{TLSClientConfig: rest.TLSClientConfig{CertData: []byte("x"), KeyData: []byte("secret-key")}},
			"fail the client certificate cannot be used",
		},
		"basic auth": {rest.Config{Username: "u", Password: "p"}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestChecker(t, "")
			r.checkCredentials(&c.config)
			if c.want == "" {
				expectFindings(t, r)
				return
			}
			expectFindings(t, r, c.want)
			for _, l := range r.lines {
				text := l.Message + l.Fix
				showsToken := c.config.BearerToken != "" && strings.Contains(text, c.config.BearerToken)
				if showsToken || strings.Contains(text, "secret-key") {
					t.Errorf("a secret is shown: %+v", l)
				}
			}
		})
	}
}

// skew is how far this host's clock is ahead of the API server's clock.
func TestClockSkew(t *testing.T) {
	for skew, want := range map[time.Duration]string{
		0:                 "ok the clock agrees",
		4 * time.Second:   "ok the clock agrees",
		20 * time.Second:  "warn the clocks differ: this host is 20s ahead relative to the API server -> timedatectl",
		-20 * time.Second: "warn the clocks differ: this host is 20s behind",
		5 * time.Minute:   "fail the clocks differ: this host is 5m0s ahead",
	} {
		r := newTestChecker(t, "")
		r.checkClockSkew(testNow.Add(-skew).Format(http.TimeFormat), testNow, testNow.Add(time.Second))
		expectFindings(t, r, want)
	}
	r := newTestChecker(t, "")
	r.checkClockSkew("yesterday", testNow, testNow)
	expectFindings(t, r)
}

func TestKubernetesVersion(t *testing.T) {
	for body, want := range map[string]string{
		`{"major":"1","minor":"36","gitVersion":"v1.36.3"}`:  "ok the API server answers: Kubernetes v1.36.3",
		`{"major":"1","minor":"20+","gitVersion":"v1.20.1"}`: "fail Kubernetes v1.20.1 does not serve discovery.k8s.io/v1 -> upgrade",
		`<html>`: "warn the server does not report its version",
	} {
		r := newTestChecker(t, "")
		r.checkKubernetesVersion([]byte(body))
		expectFindings(t, r, want)
	}
}

func TestUnsupportedKubernetes(t *testing.T) {
	for version, warnings := range map[string][]string{
		"v1.24.17":     {"warn Kubernetes v1.24.17 is not supported…upgrade Kubernetes to 1.25"},
		"v1.25.0+k3s1": nil,
		"v1.38.9":      nil,
		"v1.39.0-rc.1": {"warn Kubernetes v1.39.0-rc.1 is not tested…try it on a test cluster"},
	} {
		r := newTestChecker(t, "")
		r.checkKubernetesVersion([]byte(`{"gitVersion":"` + version + `"}`))
		expectFindings(t, r, append([]string{"ok the API server answers"}, warnings...)...)
	}
}
