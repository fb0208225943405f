package boot

import (
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/product"
)

func TestAptRepository(t *testing.T) {
	if runInOwnProcess(t) {
		return
	}
	l := currentLab()
	product.Must(t, shell(t.Context(), l.repository(), `mkdir ../hidden && mv headgate_* ../hidden`))
	l.indexRepository(t) // the lab may supply only the dependencies
	product.Must(t, shell(t.Context(), l.repository(), `mv ../hidden/* .`))
	startBackend(t)
	h := newHost(t, l, "edge21", 41)
	site, key, otherKey := serveReleaseSite(t, l), newSigningKey(t), newSigningKey(t)
	role := newInstallTasks(t, l, h, "install-Debian", site)
	const apt = "apt update && DEBIAN_FRONTEND=noninteractive apt -y "
	runStages(t, []stage{
		{"apt install", func(t *testing.T) {
			site.publish(t, key, l.deb(oldVersion))
			h.mustRun(t, "curl -fsS -o /etc/apt/keyrings/headgate.asc "+site.url+"/headgate.asc")
			h.write(t, "/etc/apt/sources.list.d/headgate.list", "deb [signed-by=/etc/apt/keyrings/headgate.asc] "+site.url+"/apt stable main\n")
			h.mustRun(t, apt+"install headgate")
			h.write(t, "/etc/headgate/manifests/shop.yaml", shopManifests)
			h.write(t, configFile, "manifests: [/etc/headgate/manifests]\n")
			h.mustRun(t, "systemctl enable --now headgate")
			awaitServing(t, h.address, bootTimeout)
			h.awaitVersion(t, oldVersion)
		}},
		{"a missing or wrong signature is refused", func(t *testing.T) {
			site.publish(t, noKey, l.deb(newVersion))
			role.mustRefuse(t, key, "is no longer signed")
			site.publish(t, otherKey)
			role.mustRefuse(t, key, "NO_PUBKEY|Missing key")
			h.mustFail(t, apt+"install headgate="+newVersion)
		}},
		{"apt upgrade", func(t *testing.T) {
			site.publish(t, key)
			h.mustRun(t, apt+"upgrade")
			h.awaitVersion(t, newVersion)
			awaitServing(t, h.address, bootTimeout)
		}},
		{"the role pins a version of an unsigned repository", func(t *testing.T) {
			h.mustRun(t, "rm -r /etc/apt/keyrings /etc/apt/sources.list.d/headgate.list /var/lib/apt/lists/*")
			site.publish(t, noKey)
			role.mustRun(t, key, "--check")
			role.mustRun(t, noKey, "-e", "edge_package_state=present edge_allow_downgrade=true edge_package=headgate="+oldVersion)
			h.awaitVersion(t, oldVersion)
			role.mustRefuse(t, key, "is not signed")
		}},
		{"the role upgrades", func(t *testing.T) {
			site.publish(t, key)
			role.mustConverge(t, key)
			h.awaitVersion(t, newVersion)
		}},
	})
}

func TestDnfRepository(t *testing.T) {
	if runInOwnProcess(t) {
		return
	}
	l := currentLab()
	h := newRPMHost(t, l, "edge22", 42)
	h.mustRun(t, "echo exclude=headgate >>/etc/yum.repos.d/lab.repo") // the lab may supply only the dependencies
	site, key := serveReleaseSite(t, l), newSigningKey(t)
	role := newInstallTasks(t, l, h.host, "install-RedHat", site)
	runStages(t, []stage{
		{"the role installs from an unsigned repository", func(t *testing.T) {
			site.publish(t, noKey, l.rpm(oldVersion))
			role.mustRun(t, key, "--check")
			role.mustRun(t, noKey)
			h.mustRun(t, "rpm -q headgate-"+oldVersion)
		}},
		{"a missing or wrong signature is refused", func(t *testing.T) {
			role.mustRefuse(t, key, "GPG signature is not available")
			site.publish(t, newSigningKey(t), l.rpm(newVersion))
			role.mustRefuse(t, key, "GPG signature verification error")
			site.publish(t, key)
			role.mustRefuse(t, key, "Failed to validate GPG signature for headgate")
			h.mustRun(t, "rpm -q headgate-"+oldVersion)
		}},
		{"the role upgrades", func(t *testing.T) {
			site.publish(t, key, l.buildSignedPackages(t, key).rpm(signedVersion))
			role.mustConverge(t, key)
			h.mustRun(t, "rpm -q headgate-"+signedVersion)
		}},
	})
}

func TestBadKeyKeepsTheRepositories(t *testing.T) {
	site, key := releaseSite{lab: baseLab, dir: t.TempDir()}, newSigningKey(t)
	site.publish(t, key, baseLab.deb(newVersion))
	index := filepath.Join(site.dir, "apt/dists/stable/InRelease")
	before := product.Read(t, index)
	for want, badKey := range map[string]signingKey{
		"NFPM_PASSPHRASE is its passphrase": {secretFile: key.secretFile, passphrase: "wrong"},
		"exactly one secret key":            {secretFile: filepath.Join(site.dir, "headgate.asc")},
		"has an expiry date":                newSigningKeyValidFor(t, "2y"),
	} {
		if err := site.writeRepositories(t, badKey); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
	if product.Read(t, index) != before {
		t.Error("a failed run has changed the index")
	}
}

type releaseSite struct {
	lab      lab
	dir, url string
}

func serveReleaseSite(t *testing.T, l lab) releaseSite {
	t.Helper()
	dir := t.TempDir()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("If-Modified-Since") // a test may publish twice within one second
		http.FileServer(http.Dir(dir)).ServeHTTP(w, r)
	}))
	_ = server.Listener.Close() // the hosts cannot reach loopback
	var err error
	server.Listener, err = net.Listen("tcp", net.JoinHostPort(serverAddress, "0"))
	product.Must(t, err)
	server.Start()
	t.Cleanup(server.Close)
	return releaseSite{l, dir, server.URL}
}

func (s releaseSite) publish(t *testing.T, key signingKey, addedPackages ...string) {
	t.Helper()
	product.Must(t, shell(t.Context(), s.dir, `for file; do cp "$file" .; done`, addedPackages...))
	product.Must(t, s.writeRepositories(t, key))
}

func (s releaseSite) writeRepositories(t *testing.T, key signingKey) error {
	t.Helper()
	return shell(t.Context(), s.lab.source(), key.exportScript()+`; packaging/repositories.sh "$1"`, s.dir)
}

type installTasks struct {
	node *controlNode
	site releaseSite
}

func newInstallTasks(t *testing.T, l lab, h *host, tasksFile string, site releaseSite) installTasks {
	t.Helper()
	node := newControlNode(t, l, h)
	node.writeJSON(t, "install.json", []any{map[string]any{"hosts": "edge", "gather_facts": false, "tasks": []any{
		map[string]any{"ansible.builtin.include_role": map[string]any{"name": "headgate.edge.edge", "tasks_from": tasksFile}},
	}}})
	return installTasks{node, site}
}

func (i installTasks) arguments(t *testing.T, key signingKey) []string {
	t.Helper()
	i.node.writeJSON(t, "variables.json", map[string]any{
		"edge_repository": i.site.url + "/", "edge_package_key": key.public, "edge_package_state": "latest",
		"edge_openresty_repository": "file:///never-needed",
		// Newer releases of Ansible choose the dnf module's backend by pkg_mgr, which would be apt here.
		"ansible_facts": map[string]any{"pkg_mgr": "dnf", "python": map[string]any{"executable": "/usr/bin/python3"}},
	})
	return []string{"install.json", "-e", "@variables.json"}
}

func (i installTasks) mustRun(t *testing.T, key signingKey, flags ...string) string {
	t.Helper()
	return i.node.mustRunPlaybook(t, append(i.arguments(t, key), flags...)...)
}

func (i installTasks) mustConverge(t *testing.T, key signingKey) {
	t.Helper()
	i.mustRun(t, key)
	for name, changed := range i.node.changedTaskCounts(t, i.mustRun(t, key)) {
		if changed != "0" {
			t.Errorf("the second run changed %s tasks on %s", changed, name)
		}
	}
}

func (i installTasks) mustRefuse(t *testing.T, key signingKey, pattern string) {
	t.Helper()
	out, err := i.node.runPlaybook(t, i.arguments(t, key)...)
	if err == nil || !regexp.MustCompile(pattern).MatchString(out) {
		t.Errorf("got %v, want a failure that matches %q:\n%s", err, pattern, lastLines(out, 60))
	}
}
