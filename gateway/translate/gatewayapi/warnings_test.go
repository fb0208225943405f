package gatewayapi_test

import (
	"strings"
	"testing"
	"time"

	"headgate/gateway/compose/composetest"
)

func TestARuleWithoutWeightsGetsAWarning(t *testing.T) {
	s := newScene(t)
	s.putGateway(webListener + ", {name: tcp, port: 5432, protocol: TCP}")
	s.Spec("HTTPRoute a/web", toEdge, "rules: [{backendRefs: [{name: app, port: 80, weight: 0}]}]")
	s.Spec("TCPRoute a/db", toEdge, "rules: [{backendRefs: [{name: app, port: 80, weight: 0}]}]")
	s.Spec("HTTPRoute a/canary", toEdge, "rules: [{backendRefs: [{name: app, port: 80, weight: 0}, {name: app, port: 80}]}]")
	s.expect("web = ok", "web problems = spec.rules[0].backendRefs", "db problems = spec.rules[0].backendRefs", "canary problems =")
}

func (s scene) putIngress(path string, specFields ...string) {
	rule := "http: {paths: [{path: '" + path + "', pathType: ImplementationSpecific, backend: {service: {name: app, port: {number: 80}}}}]}"
	s.Spec("IngressClass headgate", "controller: headgate.io/ingress")
	s.Spec("Ingress a/shop",
		append(specFields, "ingressClassName: headgate", "rules: [{host: x.example, "+rule+"}, {host: y.example, "+rule+"}]")...)
}

func TestAPathThatLooksLikeAPatternGetsAWarning(t *testing.T) {
	for path, prefix := range map[string]string{"/api/*": "/api", "/*": "/", "/v1.0/(.*)": "/v1.0", "/odata/$batch": "", "/c++": ""} {
		s := newScene(t)
		s.putGateway(webListener)
		s.Spec("HTTPRoute a/web", toEdge, "rules: [{matches: [{path: {value: '"+path+"'}}], backendRefs: [{name: app, port: 80}]}]")
		s.putIngress(path)
		result := s.Build()
		problems := string(composetest.Problems(result))
		if got := strings.Count(problems, `write the prefix "`+prefix+`"`); got != len(result.Problems) || (prefix != "" && got != 3) {
			t.Errorf("%s has the problems:\n%s", path, problems)
		}
	}
}

func TestAnExpiredCertificateIsReportedOnItsUsers(t *testing.T) {
	s := newScene(t)
	s.Put("Secret a/old", certificateValidFor(time.Hour, "*.example"))
	s.putGateway("{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: old}]}}")
	s.putIngress("/", "tls: [{hosts: [x.example, y.example], secretName: old}]")
	s.expect("edge problems =", "shop problems =")
	s.ClockOffset = 2 * time.Hour
	s.expect("edge.https = 0 ok", "old problems =",
		"edge problems = spec.listeners[0].tls.certificateRefs", "shop problems = spec.tls[0].secretName")
}
