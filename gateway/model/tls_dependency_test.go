package model_test

import (
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/pki"
)

// Chains of public CAs have long carried an expired, cross-signed copy of a root that all clients trust directly.
func TestACrossSignedPublicRootIsNoDependency(t *testing.T) {
	now := time.Now()
	intermediate := func(name string) pki.Intermediate {
		return pki.Intermediate{Validity: pki.Validity{Subject: name, NotAfter: now}, RawSubject: []byte(name)}
	}
	m := model.Model{Certificates: []*model.Certificate{{
		ID: "shop/tls", NotAfter: now.Add(time.Hour),
		Intermediates: []pki.Intermediate{intermediate("issuer"), intermediate("public root"), intermediate("older root")},
	}}}
	got := m.TLSDependencies(func(subject []byte) bool { return string(subject) == "public root" })
	if len(got) != 1 || got[0].Subject != "issuer" || got[0].Object != "Secret shop/tls" {
		t.Errorf("got %+v, want only the issuer", got)
	}
}
