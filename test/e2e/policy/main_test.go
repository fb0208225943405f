// Package policy_test serves EdgePolicies from a folder of manifests, with the real binary and nginx. Tests share one daemon unless they
// stop it or need another configuration; each has a namespace and host names of its own.
package policy_test

import (
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"headgate/test/kit/product"
)

const classes = `
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate}, spec: {controllerName: headgate.io/ingress}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: headgate}, spec: {controller: headgate.io/ingress}}
`

var shared *daemon

func TestMain(m *testing.M) {
	os.Exit(product.Isolate(func() int {
		return product.Shared(m, func(tb testing.TB) {
			shared = newDaemon(tb, "")
			shared.Start()
		})
	}, product.Headgate))
}

// daemon is `headgate run` with its proxy.
type daemon struct {
	*product.Gateway
	edits    atomic.Int32 // files that were written
	settling sync.Mutex   // guards settled
	settled  int32        // edits that are known to be in force
}

// newDaemon takes top-level keys of the configuration. Nothing runs before Start.
func newDaemon(tb testing.TB, settings string) *daemon {
	d := &daemon{Gateway: product.NewGateway(tb, settings)}
	d.Write("classes.yaml", classes)
	return d
}

// settle waits until all files that were written are in force, unless that is known.
func (s *site) settle() {
	s.t.Helper()
	s.settling.Lock()
	defer s.settling.Unlock()
	if edits := s.edits.Load(); edits != s.settled {
		s.Settle(s.t)
		s.settled = edits
	}
}
