package boot

import (
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"headgate/bench/load"
	"headgate/test/kit/product"
)

// assertProxyReplaced tests that headgate's daemon replaces the running nginx after its binary or libraries are updated.
// It calls update under client load, and waits until the unit's main process is a new nginx master. No request may fail.
func (h *host) replacesProxy(t *testing.T, what string, update func()) {
	t.Helper()
	before := h.mainPID(t, "headgate-proxy")
	during(t, h.address, what, func() {
		update()
		eventually(t, bootLimit, "another nginx after "+what, func() bool {
			now := h.mainPID(t, "headgate-proxy")
			return now != before && now != "0" && h.state(t, "headgate-proxy") == "active"
		})
	})
	// The new master must not run code from a deleted, and therefore outdated, file.
	h.must(t, "! grep 'r-xp.*(deleted)' /proc/"+h.mainPID(t, "headgate-proxy")+"/maps")
}

// checkUpdatePendingScript runs as a hook of apt or dnf, while the package manager holds its lock. The script checks that the daemon
// postpones the replacement of nginx: the status must mention the package manager, and still do so five seconds later.
// A daemon that ignored the lock would start the replacement after three seconds.
const stillPending = `timeout 60 sh -c "until headgate status -o json | grep -q package.manager; do sleep 0.5; done" && ` +
	`sleep 5 && headgate status -o json | grep -q package.manager`

// testProxyUpdates installs working and broken updates of nginx and its libraries. One WebSocket must stay open throughout.
func (h *host) proxyUpdates(t *testing.T) {
	webSocket, err := new(net.Dialer).DialContext(t.Context(), "tcp", net.JoinHostPort(h.address, "80"))
	product.Must(t, err)
	defer webSocket.Close()
	product.Must(t, errors.Join(webSocket.SetDeadline(time.Now().Add(5*bootLimit)), load.Upgrade(webSocket, hostName)))
	staysOpen := func() { product.Must(t, load.Echo(webSocket, []byte("hello"))) }

	if out := h.must(t, "headgate proxy upgrade 2>&1"); strings.Count(strings.TrimSpace(out), "\n") > 0 {
		t.Errorf("an upgrade beside an open connection prints more than its result:\n%s", out)
	}
	h.write(t, "/root/still-pending", stillPending)
	h.replacesProxy(t, "an update of nginx", func() {
		h.apt(t, "install --reinstall nginx -o 'DPkg::Post-Invoke::=sh /root/still-pending'")
	})
	staysOpen()

	// Simulate an update of OpenSSL together with a broken lua-resty-core. A new nginx cannot start, so the old one must keep running.
	master := h.mainPID(t, "headgate-proxy")
	const restyCore = "/usr/share/lua/5.1/resty/core/base.lua"
	h.must(t, `sed -i.good '1i error("needs another module")' `+restyCore+` &&
		for file in /usr/lib/*/libssl.so.3; do cp $file $file.new && mv $file.new $file; done`)
	eventually(t, bootLimit, "status to report the failed update", func() bool {
		out, _ := h.run(t.Context(), "headgate", "status", "-o", "json")
		return strings.Contains(out, "ProxyUpdateFailed") && strings.Contains(out, "needs another module")
	})
	if out := h.fails(t, "headgate doctor 2>&1"); !strings.Contains(out, "a reboot would start the new nginx") {
		t.Errorf("doctor does not warn of a reboot:\n%s", out)
	}
	if now := h.mainPID(t, "headgate-proxy"); now != master {
		t.Errorf("the master has changed from %s to %s", master, now)
	}
	staysOpen()

	// Once lua-resty-core is repaired, the daemon must apply the pending update of OpenSSL.
	h.replacesProxy(t, "an update of OpenSSL alone", func() { h.must(t, "mv "+restyCore+".good "+restyCore) })
	staysOpen()
	uploads(t, h.address)
	h.ready(t)
}
