package gatewayapi_test

import (
	"strings"
	"testing"
	"time"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

func brokenCertificate() *snapshot.Secret {
	return &snapshot.Secret{Type: "kubernetes.io/tls", Data: snapshot.SecretData{"tls.crt": []byte("x"), "tls.key": []byte("y")}}
}

// putTLSIngress adds an Ingress that is younger than those before it. Its path is its name.
func (s scene) putTLSIngress(key, host, secret string) {
	s.Spec("IngressClass headgate", "controller: headgate.io/ingress")
	s.Spec("Ingress "+key, "ingressClassName: headgate", "tls: [{hosts: ['"+host+"'], secretName: '"+secret+"'}]",
		"rules: [{host: '"+host+"', http: {paths: [{path: /"+key+", pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]")
}

func (s scene) expectIngressCertificate(want model.CertificateID, inProblems ...string) (problems string) {
	s.t.Helper()
	result := s.Build()
	problems = string(composetest.Problems(result))
	for _, host := range result.Model.Hosts {
		if host.Name == "x.example" && host.Certificate != want {
			s.t.Errorf("the host has the certificate %q, want %q\n%s", host.Certificate, want, problems)
		}
	}
	for _, text := range inProblems {
		if !strings.Contains(problems, text) {
			s.t.Errorf("the problems lack %q:\n%s", text, problems)
		}
	}
	return problems
}

func TestAUsableCertificateBeatsAnOlderOneOfItsNamespace(t *testing.T) {
	for reason, stale := range map[string]*snapshot.Secret{
		"CertificateExpired":  certificateValidFor(-time.Minute, "x.example"),
		"CertificateMismatch": certificateValidFor(time.Hour, "other.test"),
		"InvalidCertificate":  brokenCertificate(),
		"SecretNotFound":      nil,
	} {
		t.Run(reason, func(t *testing.T) {
			s := newScene(t)
			if stale != nil {
				s.Put("Secret a/stale", stale)
			}
			s.putTLSIngress("a/old", "x.example", "stale")
			s.putTLSIngress("b/foreign", "x.example", "cert")
			problems := s.expectIngressCertificate(map[string]model.CertificateID{
				"CertificateExpired": "a/stale", "InvalidCertificate": "a/stale",
			}[reason], "Ingress b/foreign spec.tls[0]: HostConflict")
			if strings.Contains(problems, "use its Secret") {
				t.Errorf("the advice leads to the broken Secret:\n%s", problems)
			}

			s.putTLSIngress("a/young", "x.example", "cert")
			problems = s.expectIngressCertificate("a/cert", "Ingress a/old spec.tls[0].secretName: "+reason, "configured by Ingress a/young")
			for _, wrong := range []string{"warning Ingress a/young", "still served", "default certificate", "last good"} {
				if strings.Contains(problems, wrong) {
					t.Errorf("the problems say %q:\n%s", wrong, problems)
				}
			}

			s.Put("Secret a/stale", certificateValidFor(time.Hour, "x.example"))
			s.expectIngressCertificate("a/stale", "Ingress a/young spec.tls[0]: HostConflict")
			s.ClockOffset = 2 * time.Hour
			s.expectIngressCertificate("a/cert")
		})
	}
}

func TestAUsableCertificateBeatsEarlierEntriesOfItsIngress(t *testing.T) {
	s := newScene(t)
	s.Put("Secret a/stale", certificateValidFor(-time.Minute, "x.example"))
	s.putIngress("/", "tls: [{hosts: [x.example], secretName: stale}, {hosts: [x.example], secretName: none}, "+
		"{hosts: [x.example], secretName: cert}]")
	s.expectIngressCertificate("a/cert", "CertificateExpired", "SecretNotFound")
}

func TestALastGoodCertificateStaysUsable(t *testing.T) {
	s := newScene(t)
	s.Put("Secret a/own", certificateValidFor(time.Hour, "x.example"))
	s.putTLSIngress("a/old", "x.example", "own")
	s.putTLSIngress("a/young", "x.example", "cert")
	s.expectIngressCertificate("a/own")
	s.Put("Secret a/own", brokenCertificate())
	s.expectIngressCertificate("a/own", "InvalidCertificate")
}

func TestAHostBorrowsTheUsableCertificateOfAWildcard(t *testing.T) {
	s := newScene(t)
	s.Put("Secret a/stale", certificateValidFor(-time.Minute, "*.example"))
	s.putTLSIngress("a/old", "*.example", "stale")
	s.putTLSIngress("a/young", "*.example", "cert")
	s.putIngress("/")
	s.expectIngressCertificate("a/cert")
}

func TestAListenerSaysWhetherAnExpiredCertificateIsServed(t *testing.T) {
	for listener, want := range map[string]string{"": "it is still served", "hostname: x.example, ": "a better certificate is served"} {
		s := newScene(t)
		s.Put("Secret a/old", certificateValidFor(-time.Minute, "x.example", "other.test"))
		s.putGateway("{name: https, port: 443, protocol: HTTPS, " + listener + "tls: {certificateRefs: [{name: old}, {name: cert}]}}")
		if got := string(composetest.Problems(s.Build())); !strings.Contains(got, want) {
			t.Errorf("with %q, the problems lack %q:\n%s", listener, want, got)
		}
	}
}
