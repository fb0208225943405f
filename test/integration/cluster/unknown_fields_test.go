package cluster

import (
	"testing"

	"headgate/gateway/snapshot"
	"headgate/sync/status/programmed"
	"headgate/test/kit/apiserver"
)

// A listener may have fields from an older or newer Gateway API release that headgate does not know. headgate rejects the listener if
// the field could restrict access, like filters or frontendValidation. It accepts a listener with a harmless unknown field, and
// reports the field in an Event.
// The test's CRDs preserve unknown fields, so they stand in for both Gateway API 1.2 and 1.7.
func TestFieldsOfOtherGatewayAPIReleases(t *testing.T) {
	t.Parallel()
	g := &gatewayScene{Cluster: apiserver.Start(t), dir: t.TempDir(), version: "v1"}
	g.settings = configured(grant(t, g.Cluster, nil), nil, "")
	g.holder.Store(&programmed.Answer{})
	for _, name := range []string{"GatewayClass", "Gateway"} {
		kind, _ := snapshot.KindNamed(name)
		g.Install(t, kind)
	}
	g.Apply(t, g.object("GatewayClass/ours", ourClass)+g.object("Gateway/web", `gatewayClassName: ours, listeners: [
		{name: newer, port: 8001, protocol: HTTP, filters: {requests: [{type: ExternalAuth}]}},
		{name: older, port: 8002, protocol: HTTPS, tls: {frontendValidation: {caCertificateRefs: [{name: ca}]}}},
		{name: plain, port: 8003, protocol: HTTP, newDefault: Auto}]`))
	g.allow(t, "")
	g.startHost(t)
	g.await(t, "Gateway/web", `{.status.listeners[*].conditions[?(@.type=="Accepted")].reason}`, "UnsupportedValue UnsupportedValue Accepted")
	g.awaitEvent(t, "Gateway/web", "spec.listeners[0].filters")
	g.awaitEvent(t, "Gateway/web", "newDefault")
}
