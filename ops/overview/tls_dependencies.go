package overview

import (
	"fmt"
	"strings"

	"headgate/api/admin"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/internal/shell"
)

func expiringTLSDependencies(status admin.Status) (items []Attention) {
	for _, d := range status.TLSDependencies {
		if status.Time.Before(d.WarnFrom) {
			continue
		}
		what, effect, remedy := describeTLSDependency(d)
		item := Attention{Severity: Warning, Topic: "certificate", Subject: d.Object, Cause: "TLSDependencyExpiring"}
		verb, when := "expires", "then"
		if d.NotAfter.Before(status.Time) {
			item.Severity, item.Cause, verb, when = Critical, "TLSDependencyExpired", "expired", "now"
		}
		item.Sentence = admin.OneLine(fmt.Sprintf("%s: %s %s on %s (%s); %s %s",
			d.Object, what, verb, d.NotAfter.UTC().Format(expiryLayout), d.Subject, when, effect))
		item.Remedy = admin.OneLine(remedy)
		items = append(items, item)
	}
	return items
}

func describeTLSDependency(d admin.TLSDependency) (what, effect, remedy string) {
	switch model.TLSDependencyKind(d.Kind) {
	case model.ClientCA:
		return "the CA for client certificates", "its clients are refused", "add a new CA to ca.crt, and give the clients certificates from it"
	case model.RevocationList:
		return "the revocation list", "all clients of that CA are refused",
			"write the CA's current list into ca.crl, or remove the list if that CA is no longer in use"
	case model.BackendCA:
		return "the CA that verifies backends", "requests to them fail", "add a new CA to ca.crt, and give the backends certificates from it"
	case model.BackendClientCertificate:
		return "the certificate that headgate shows to backends", "they may refuse requests", "write a new certificate into tls.crt and tls.key"
	case model.IntermediateCA:
		remedy = "get the current chain from the CA, and write it into tls.crt; if clients trust this intermediate directly, remove it"
		if hostname, isFromACME := strings.CutPrefix(d.Object, "Secret "+claim.IssuedNamespace+"/"); isFromACME {
			remedy = "headgate certificates renew " + shell.Quote(hostname)
		}
		return "an intermediate CA of the chain", "clients reject the certificate", remedy
	}
	return d.Kind, "requests may fail", "renew it"
}
