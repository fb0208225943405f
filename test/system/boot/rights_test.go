package boot

import (
	"slices"
	"strings"
	"testing"
)

// takeTemporary is what an nginx -t of root does to nginx's folders of temporary files.
const takeTemporary = "chown nobody /run/headgate/temp/*"

// recorder takes nginx's place, notes who runs it, and runs it under its own name, by which it starts its successor. (Within the unit
// it cannot write there.)
const recorder = `#!/bin/bash
{ id -un >>/run/ran-nginx; } 2>/dev/null
exec -a /usr/sbin/nginx /usr/sbin/nginx.real "$@"
`

// rootsCommands: whatever root types, nginx is run by the users of the units, serves on, and can write its temporary files; and so it
// is where the daemon's user has left another program to run.
func (h *host) rootsCommands(t *testing.T) {
	t.Helper()
	uploads(t, h.address)
	h.write(t, "/root/recorder", recorder)
	h.write(t, "/root/site/shop.yaml", objects)
	h.must(t, "chmod 0700 /root /root/site && install -m 0666 /dev/null /run/ran-nginx && mv /usr/sbin/nginx /usr/sbin/nginx.real && install -m 0755 /root/recorder /usr/sbin/nginx")
	ranBy := func() []string {
		users := strings.Fields(h.must(t, "cat /run/ran-nginx && : >/run/ran-nginx"))
		slices.Sort(users)
		return slices.Compact(users)
	}
	commands := map[string][]string{ // and who must have run nginx
		"headgate check":  {"headgate"},
		"headgate doctor": {"headgate"},
		"headgate support-bundle --out /root/bundle":                       {"headgate"},
		"headgate render --manifests /root/site":                           {"headgate"},
		"headgate explain http://" + hostName + "/ --manifests /root/site": {"headgate"},
		"headgate proxy bootstrap":                                         {"headgate"},
		"headgate proxy reload":                                            {"headgate-proxy"},
		"headgate proxy repair":                                            {"headgate-proxy"},
		"headgate proxy upgrade":                                           {"headgate-proxy"},
	}
	for command, want := range commands {
		h.must(t, command)
		if got := ranBy(); !slices.Equal(got, want) {
			t.Errorf("%s: nginx was run by %v, want %v", command, got, want)
		}
		uploads(t, h.address)
	}

	// The copy of the configuration, which counts where there is a mistake in the file, is the daemon's to write.
	good, accepted := h.read(t, "/etc/headgate/headgate.yaml"), h.read(t, "/var/lib/headgate/headgate.yaml")
	h.write(t, "/var/lib/headgate/headgate.yaml", accepted+"\nproxy: {binary: /var/lib/headgate/nginx}\n")
	h.must(t, "install -o headgate -m 0755 /root/recorder /var/lib/headgate/nginx")
	h.write(t, "/etc/headgate/headgate.yaml", good+"\nmaxBodySize: plenty\n")
	for _, command := range []string{"headgate proxy upgrade", "headgate proxy reload"} {
		if out := h.fails(t, command+" 2>&1"); !strings.Contains(out, "/usr/sbin/nginx runs") {
			t.Errorf("%s with another proxy.binary than that of the running nginx says:\n%s", command, out)
		}
		if got := ranBy(); !slices.Equal(got, []string{"headgate-proxy"}) {
			t.Errorf("%s with a mistake in the configuration: nginx was run by %v", command, got)
		}
	}
	h.write(t, "/etc/headgate/headgate.yaml", good)
	h.write(t, "/var/lib/headgate/headgate.yaml", accepted)
	h.must(t, "mv /usr/sbin/nginx.real /usr/sbin/nginx && rm -r /var/lib/headgate/nginx /run/ran-nginx /root/site /root/recorder /root/bundle && headgate proxy upgrade")

	// An nginx -t that root has typed is noticed, and fixed.
	h.must(t, takeTemporary)
	if out := h.fails(t, "headgate doctor 2>&1"); !strings.Contains(out, "-> headgate proxy repair") {
		t.Errorf("doctor does not tell of folders that nginx cannot write to:\n%s", out)
	}
	h.must(t, "headgate proxy repair && headgate doctor")
	uploads(t, h.address)

	// A link that the proxy's user has made leads the daemon's reload nowhere.
	h.must(t, "setpriv --reuid=headgate-proxy --regid=headgate-proxy --clear-groups "+
		"ln -sf /var/lib/headgate/marker /run/headgate/proxy/errors.queue")
	h.write(t, "/etc/headgate/headgate.yaml", good+"\ngzip: {enabled: true}\n")
	h.must(t, "headgate reload && test ! -e /var/lib/headgate/marker && test ! -L /run/headgate/proxy/errors.queue")
	h.write(t, "/etc/headgate/headgate.yaml", good)
	h.must(t, "headgate reload")

	// A link in the place of a folder: what it leads to stays root's.
	h.must(t, `install -d -m 0755 /root/kept && systemctl stop headgate-proxy && mv /run/headgate/proxy /run/headgate/aside &&
		ln -s /root/kept /run/headgate/proxy && chown -h headgate /run/headgate/proxy`)
	h.fails(t, "systemctl start headgate-proxy")
	if owner := strings.TrimSpace(h.must(t, "stat -c %U:%a /root/kept")); owner != "root:755" {
		t.Errorf("a folder of root's that a link leads to is %s", owner)
	}
	if out := h.fails(t, "headgate doctor 2>&1"); !strings.Contains(out, "-> rm /run/headgate/proxy") {
		t.Errorf("doctor does not tell of the link:\n%s", out)
	}
	h.must(t, "systemctl stop headgate-proxy; rm /run/headgate/proxy && mv /run/headgate/aside /run/headgate/proxy && systemctl start headgate-proxy")
	serves(t, h.address, bootLimit)
	uploads(t, h.address)
	h.ready(t)
}
