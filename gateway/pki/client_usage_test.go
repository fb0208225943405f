package pki

import (
	"crypto/x509"
	"testing"
)

func TestClientUsageWarningFollowsOpenSSL(t *testing.T) {
	for name, c := range map[string]struct {
		usages []x509.ExtKeyUsage
		warns  bool
	}{
		"no extension":        {nil, false},
		"both usages":         {[]x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, false},
		"serverAuth":          {[]x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, true},
		"anyExtendedKeyUsage": {[]x509.ExtKeyUsage{x509.ExtKeyUsageAny}, true},
	} {
		if warning := (Pair{Leaf: &x509.Certificate{ExtKeyUsage: c.usages}}).ClientUsageWarning(); (warning != "") != c.warns {
			t.Errorf("%s: the warning is %q, want one: %t", name, warning, c.warns)
		}
	}
}
