package boot

import (
	"crypto/sha256"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// signedVersion is the version of the signed package. It is higher than all others, so installing that package is an upgrade.
const signedVersion = "999.0.0"

// TestAnsibleInstallsTheRPM runs the Ansible role's installation tasks for RHEL-like systems on a booted host.
// It covers an unsigned package from a local file, and a signed package from a URL.
func TestAnsibleInstallsTheRPM(t *testing.T) {
	variantOf(t, "TestAnsibleSetsUpAndUpgradesTwoHosts")
	if runApart(t) {
		return
	}
	l := theLab()
	r := newRed(t, l, "edge11", 31)
	c := newControl(t, l, r.host)
	c.write(t, "install.json", []any{map[string]any{"hosts": "edge", "gather_facts": false, "tasks": []any{
		map[string]any{"ansible.builtin.include_role": map[string]any{"name": "headgate.edge.edge", "tasks_from": "install-RedHat"}},
	}}})
	with := func(t *testing.T, variables map[string]any) []string {
		c.write(t, "variables.json", variables)
		return []string{"install.json", "-e", "@variables.json"}
	}
	// installAndCheck runs the tasks, checks the installed version, and returns the number of tasks that changed something.
	installs := func(t *testing.T, version string, variables map[string]any) (changed string) {
		t.Helper()
		changed = c.changed(t, c.play(t, with(t, variables)...))[r.name]
		if got := r.must(t, "rpm -q --qf '%{VERSION}' headgate"); got != version {
			t.Errorf("%s is installed, want %s", got, version)
		}
		return changed
	}
	signed, key := l.sign(t)
	url := map[string]any{"edge_package_key": key}
	url["edge_package"], url["edge_package_checksum"] = r.offer(t, signed.rpm(signedVersion))
	runStages(t, []stage{
		{"an unsigned file", func(t *testing.T) { installs(t, newVersion, map[string]any{"edge_package": l.rpm(newVersion)}) }},
		{"an older file is left aside", func(t *testing.T) { installs(t, newVersion, map[string]any{"edge_package": l.rpm(oldVersion)}) }},
		{"with a key, an unsigned file is refused", func(t *testing.T) {
			out, err := c.try(t, with(t, map[string]any{"edge_package": l.rpm(oldVersion), "edge_allow_downgrade": true, "edge_package_key": key})...)
			if err == nil || !strings.Contains(out, "is not signed") {
				t.Errorf("%v\n%s", err, lastLines(out, 60))
			}
		}},
		{"a signed URL", func(t *testing.T) { installs(t, signedVersion, url) }},
		{"second run", func(t *testing.T) {
			if n := installs(t, signedVersion, url); n != "0" {
				t.Errorf("%s tasks changed something", n)
			}
		}},
	})
}

// buildSignedPackages builds the working tree and signs the packages with a new, passphrase-protected GPG key. It also verifies the
// signature of the deb. It returns a lab (a working folder) whose repository holds the packages, and the public key.
func (l lab) sign(t *testing.T) (signed lab, key string) {
	t.Helper()
	home := t.TempDir()
	err := shell(t.Context(), home, `export GNUPGHOME=$PWD; trap 'gpgconf --kill gpg-agent' EXIT
		gpg=(gpg --batch --pinentry-mode loopback --passphrase open-sesame --armor)
		"${gpg[@]}" --quick-generate-key packages@headgate.invalid rsa2048 sign
		"${gpg[@]}" --export-secret-keys >secret.asc
		"${gpg[@]}" --export >public.asc`)
	if err != nil {
		t.Fatal(err)
	}
	signed = l.rebuild(t, signedVersion, fmt.Sprintf("export SIGNING_KEY=%q NFPM_PASSPHRASE=open-sesame", filepath.Join(home, "secret.asc")))
	err = shell(t.Context(), home, `ar x "$1" && cat debian-binary control.tar.gz data.tar.gz | gpg --homedir . --no-autostart --verify _gpgorigin -`, signed.deb(signedVersion))
	if err != nil {
		t.Errorf("the signature of the deb: %v", err)
	}
	public, err := os.ReadFile(filepath.Join(home, "public.asc"))
	if err != nil {
		t.Fatal(err)
	}
	return signed, string(public)
}

// serveFileOverHTTPS starts an HTTPS server for a file, and makes the host resolve the server's name and trust its certificate.
func (h *host) offer(t *testing.T, file string) (url, checksum string) {
	t.Helper()
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(http.FileServer(http.Dir(filepath.Dir(file))))
	_ = s.Listener.Close() // the default listener is on loopback, which the host cannot reach
	if s.Listener, err = net.Listen("tcp", net.JoinHostPort(serverAddress, "443")); err != nil {
		t.Fatal(err)
	}
	s.StartTLS()
	t.Cleanup(s.Close)
	h.write(t, "/etc/hosts", "127.0.0.1 localhost\n"+serverAddress+" example.com\n") // httptest's certificate is for example.com
	h.write(t, "/etc/ssl/certs/ca-certificates.crt", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})))
	return "https://example.com/" + filepath.Base(file), fmt.Sprintf("sha256:%x", sha256.Sum256(content))
}
