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

func TestSteeringVIPs(t *testing.T) {
	netns.Require(t)
	l := viplab.New(t, viplab.Config{
		Binary: product.Binary(), Proxy: viplab.Assemble(t, product.Binary()), Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true"),
	})
	for _, edge := range l.Hosts {
		edge.Settings = append(edge.Settings, "proxyTimeout: 2s") // a busy machine's nginx is not a hung one
	}
	h := newHost(t, standalone).start(t)
	l.Start(t)
	other := l.Settled(t)
	own := l.Other(other)
	product.Must(t, os.Symlink(filepath.Dir(own.Socket()), filepath.Join(h.Dir, "run", "vip")))

	// On a busy machine a host may be unable to take the VIP for a moment.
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
