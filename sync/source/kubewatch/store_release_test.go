package kubewatch

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/snapshot"
)

// The sample was written by the binary of release 0.2, from a real API server, and must never be regenerated.
func TestTheStoreOfRelease02IsRead(t *testing.T) {
	st := &store{dir: "../../../test/upgrade/testdata/0.2/gateway-api", log: slog.New(slog.DiscardHandler)}
	k := st.load("https://127.0.0.1:44413", func(string) bool { return true })
	for name := range strings.FieldsSeq("GatewayClass Gateway ListenerSet HTTPRoute GRPCRoute TLSRoute TCPRoute UDPRoute ReferenceGrant BackendTLSPolicy Namespace") {
		kind, _ := snapshot.KindNamed(name)
		if objects := slices.Collect(kind.All(k.lists)); !k.known[name] || len(objects) == 0 || objects[0].Metadata().Name == "" {
			t.Fatalf("%s: known %t, objects %+v", name, k.known[name], objects)
		}
	}
	if rules := k.lists.HTTPRoutes[0].Spec.Rules; len(rules) != 1 || len(rules[0].Filters) != 1 {
		t.Errorf("the HTTPRoute has lost its rule or its filter: %+v", rules)
	}
}
