package boot

import (
	"slices"
	"strings"
	"testing"
)

// breakTempFolderOwner has the same side effect as running `nginx -t` as root: nginx's temporary folders get the wrong owner.
const breakTempFolderOwner = "chown nobody /run/headgate/temp/*"

// nginxWrapper is a script that stands in for the nginx binary. It logs the calling user to /run/ran-nginx, and then runs the real nginx.
//
// Calls from the unit headgate-proxy are not logged, because the unit's sandbox forbids the write. The script keeps the original path in
// argv[0], because nginx uses that path to start a new master during an upgrade.
const nginxWrapper = `#!/bin/bash
{ id -un >>/run/ran-nginx; } 2>/dev/null
exec -a /usr/sbin/nginx /usr/sbin/nginx.real "$@"
`

// testRootCommandsDropPrivileges runs headgate's commands as root. They must run nginx only as an unprivileged user: either headgate, the
// daemon's user, or headgate-proxy, nginx's user. Large uploads need nginx's temporary folders, and must keep working afterwards. The test
// also checks that neither user can gain privileges by planting a binary or a symlink.
func (h *host) testRootCommandsDropPrivileges(t *testing.T) {
	t.Helper()
	assertLargeUploadWorks(t, h.address)
	h.write(t, "/root/recorder", nginxWrapper)
	h.write(t, "/root/site/shop.yaml", shopManifests)
	h.mustRun(t, "chmod 0700 /root /root/site && install -m 0666 /dev/null /run/ran-nginx && "+
		"mv /usr/sbin/nginx /usr/sbin/nginx.real && install -m 0755 /root/recorder /usr/sbin/nginx")
	// takeNginxUsers returns the users who have run nginx since the previous call.
	takeNginxUsers := func() []string {
		users := strings.Fields(h.mustRun(t, "cat /run/ran-nginx && : >/run/ran-nginx"))
		slices.Sort(users)
		return slices.Compact(users)
	}
	commands := map[string][]string{ // maps each command to the users as whom it must run nginx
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
		h.mustRun(t, command)
		if got := takeNginxUsers(); !slices.Equal(got, want) {
			t.Errorf("%s: nginx was run by %v, want %v", command, got, want)
		}
		assertLargeUploadWorks(t, h.address)
	}

	// A program that the daemon's user has planted must never run as root. While headgate.yaml is invalid, commands fall back to a copy of
	// the last valid configuration, which that user can write. So point proxy.binary in that fallback to a planted wrapper.
	validConfig, fallbackConfig := h.read(t, "/etc/headgate/headgate.yaml"), h.read(t, "/var/lib/headgate/headgate.yaml")
	h.write(t, "/var/lib/headgate/headgate.yaml", fallbackConfig+"\nproxy: {binary: /var/lib/headgate/nginx}\n")
	h.mustRun(t, "install -o headgate -m 0755 /root/recorder /var/lib/headgate/nginx")
	h.write(t, "/etc/headgate/headgate.yaml", validConfig+"\nmaxBodySize: plenty\n")
	for _, command := range []string{"headgate proxy upgrade", "headgate proxy reload"} {
		if out := h.mustFail(t, command+" 2>&1"); !strings.Contains(out, "/usr/sbin/nginx is running") {
			t.Errorf("%s with another proxy.binary than that of the running nginx says:\n%s", command, out)
		}
		if got := takeNginxUsers(); !slices.Equal(got, []string{"headgate-proxy"}) {
			t.Errorf("%s with a mistake in the configuration: nginx was run by %v", command, got)
		}
	}
	h.write(t, "/etc/headgate/headgate.yaml", validConfig)
	h.write(t, "/var/lib/headgate/headgate.yaml", fallbackConfig)
	h.mustRun(t, "mv /usr/sbin/nginx.real /usr/sbin/nginx && "+
		"rm -r /var/lib/headgate/nginx /run/ran-nginx /root/site /root/recorder /root/bundle && headgate proxy upgrade")

	h.mustRun(t, breakTempFolderOwner)
	if out := h.mustFail(t, "headgate doctor 2>&1"); !strings.Contains(out, "-> headgate proxy repair") {
		t.Errorf("doctor does not tell of folders that nginx cannot write to:\n%s", out)
	}
	h.mustRun(t, "headgate proxy repair && headgate doctor")
	assertLargeUploadWorks(t, h.address)

	// A reload must not follow a symlink that the proxy's user has created. Here the link replaces a file that the daemon opens, and points to
	// a file "marker", which must not be created.
	h.mustRun(t, "setpriv --reuid=headgate-proxy --regid=headgate-proxy --clear-groups "+
		"ln -sf /var/lib/headgate/marker /run/headgate/proxy/errors.queue")
	h.write(t, "/etc/headgate/headgate.yaml", validConfig+"\ngzip: {enabled: true}\n") // a change that makes nginx reload
	h.mustRun(t, "headgate reload && test ! -e /var/lib/headgate/marker && test ! -L /run/headgate/proxy/errors.queue")
	h.write(t, "/etc/headgate/headgate.yaml", validConfig)
	h.mustRun(t, "headgate reload")

	// If the proxy's runtime folder is replaced by a symlink, the start must fail without changing the owner of the link's target.
	h.mustRun(t, `install -d -m 0755 /root/kept && systemctl stop headgate-proxy && mv /run/headgate/proxy /run/headgate/aside &&
		ln -s /root/kept /run/headgate/proxy && chown -h headgate /run/headgate/proxy`)
	h.mustFail(t, "systemctl start headgate-proxy")
	if owner := strings.TrimSpace(h.mustRun(t, "stat -c %U:%a /root/kept")); owner != "root:755" {
		t.Errorf("a folder of root's that a link leads to is %s", owner)
	}
	if out := h.mustFail(t, "headgate doctor 2>&1"); !strings.Contains(out, "-> rm /run/headgate/proxy") {
		t.Errorf("doctor does not tell of the link:\n%s", out)
	}
	h.mustRun(t,
		"systemctl stop headgate-proxy; rm /run/headgate/proxy && mv /run/headgate/aside /run/headgate/proxy && systemctl start headgate-proxy")
	awaitServing(t, h.address, bootTimeout)
	assertLargeUploadWorks(t, h.address)
	h.awaitReady(t)
}
