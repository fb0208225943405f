package api

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// Two hosts in network namespaces share a virtual IP address (VIP). The test moves the VIP between them through the REST API, and
// checks that the VIP process, which manages the address, logs who requested each action.
func TestSteeringVIPs(t *testing.T) {
	netns.Require(t)
	l := viplab.New(t, viplab.Config{
		Binary: product.Binary(), Proxy: viplab.Assemble(t, product.Binary()), Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true"),
	})
	for _, edge := range l.Hosts {
		edge.Settings = append(edge.Settings, "proxyTimeout: 2s") // so that a slow nginx on a busy machine is not considered hung
	}
	h := newHost(t, standalone).start(t)
	l.Start(t)
	other := l.Settled(t)
	own := l.Other(other)
	// Connect the daemon under test to the VIP process of the host that does not own the VIP yet.
	product.Must(t, os.Symlink(filepath.Dir(own.Socket()), filepath.Join(h.Dir, "run", "vip")))

	// Repeat the API call, because on a busy machine a host may briefly be unable to take the VIP.
	steer := func(route, body string, owner *viplab.Host) {
		t.Helper()
		product.Until(t, route+" brings the VIP to "+owner.Name, func() bool {
			h.call(t, anyStatus, route, body)
			return own.Owner() == owner.Name
		})
	}
	steer("POST /vips/192.0.2.100/move", `{"host": "`+own.Name+`"}`, own)
	steer("POST /drain", "", other)
	has(t, h.call(t, 200, "GET /vips", "").Body, `"draining":true`)
	h.readAll(t)
	h.call(t, 200, "POST /undrain", "")
	h.call(t, 409, "POST /vips/web/move", `{"host": "nobody"}`)
	h.call(t, 200, "PUT /log-level?process=vip", `{"level": "error"}`)
	h.run(t, 0, "undrain")
	for _, line := range []string{`for token ci" action=moveVIP`, `for token ci" action=drain`, `for alice" action=undrain`} {
		product.Until(t, "the VIP process logs "+line, func() bool { return strings.Contains(own.Log(), line) })
	}
}
