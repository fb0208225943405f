package assemble

import (
	"bytes"
	"crypto/x509"
	"slices"
	"sync"

	"headgate/api/admin"
	"headgate/gateway/model"
)

func tlsDependencies(m *model.Model) []admin.TLSDependency {
	var out []admin.TLSDependency
	for _, d := range m.TLSDependencies(newPublicRootTest()) {
		lifetime := d.NotAfter.Sub(d.NotBefore)
		notice := admin.ExpiryNotice(lifetime)
		if d.Kind == model.RevocationList {
			notice = lifetime / 20 // Some lists last a day, and are renewed only hours before their end.
		}
		out = append(out, admin.TLSDependency{
			Kind: string(d.Kind), Object: d.Object, Subject: d.Subject, NotAfter: d.NotAfter, WarnFrom: d.NotAfter.Add(-notice),
		})
	}
	return out
}

// newPublicRootTest takes this host's trust store for that of the clients. It loads the store only if it is asked, which is rare.
func newPublicRootTest() func(subject []byte) bool {
	subjects := sync.OnceValue(func() [][]byte {
		roots, err := x509.SystemCertPool()
		if err != nil {
			return nil
		}
		return roots.Subjects() //nolint:staticcheck // it is incomplete only on Windows and macOS
	})
	return func(subject []byte) bool {
		return slices.ContainsFunc(subjects(), func(root []byte) bool { return bytes.Equal(root, subject) })
	}
}
