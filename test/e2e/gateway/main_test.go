// Package gateway_test serves the kinds of Gateway API from a folder of manifests, with the real binary and nginx, in a network
// namespace. All tests share one daemon; each has a namespace and an address of its own.
package gateway_test

import (
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

// hostAddress stands for an address of the edge host. A Gateway that names none is served there, beside Ingresses.
const hostAddress = "127.0.0.1"

const sharedSettings = `
listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
`

const commonSettings = `
controllerNames: [headgate.io/test]
upstreamKeepAlive: {timeout: 60s} # tests of reused connections must also pass on a busy machine
loadBalancer: {pools: [{name: gateways, addresses: [10.244.128.0/20], autoAssign: false}]}
`

const classes = `
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/test}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: headgate}
spec: {controller: headgate.io/test}
`

var shared *daemon

func TestMain(m *testing.M) {
	os.Exit(product.Isolate(func() int {
		needs.OrSkipPackage(netns.Isolated())
		return product.Shared(m, func(tb testing.TB) {
			shared = newDaemon(tb, sharedSettings)
			shared.Start()
		})
	}, product.Headgate))
}

// daemon is `headgate run` with its proxy.
type daemon struct {
	*product.Gateway
	edits    atomic.Int32 // files that were applied
	settling sync.Mutex   // guards settled
	settled  int32        // edits that are known to be in force
}

func newDaemon(tb testing.TB, settings string) *daemon {
	d := &daemon{Gateway: product.NewGateway(tb, commonSettings+settings)}
	d.Write("classes.yaml", classes)
	return d
}

// settle waits until all files that were applied are in force, unless that is known.
func (s *site) settle() {
	s.t.Helper()
	s.settling.Lock()
	defer s.settling.Unlock()
	if edits := s.edits.Load(); edits != s.settled {
		s.Settle(s.t)
		s.settled = edits
	}
}
