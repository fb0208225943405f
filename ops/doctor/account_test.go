package doctor

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"k8s.io/client-go/rest"

	"headgate/config"
	"headgate/sync/assemble"
	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/needs"
)

// packagePasswd and packageGroups are /etc/passwd and /etc/group of a host on which the headgate package is installed.
// The line "broken" is malformed on purpose.
const packagePasswd = "root:x:0:0:root:/root:/bin/sh\nbroken\nheadgate:x:4711:4712:headgate daemon:/var/lib/headgate:/usr/sbin/nologin\n" +
	"headgate-proxy:x:4714:4714::/:/usr/sbin/nologin\n"

const packageGroups = "root:x:0:\nheadgate:x:4712:\nheadgate-proxy:x:4714:ann,headgate\nwheel:x:10:ann\n"

// These are the IDs in the two files. The IDs of the package's accounts are unlikely to exist on the test machine.
const (
	rootID    = 0
	daemonUID = 4711
	daemonGID = 4712
	proxyID   = 4714 // nginx's user and group, headgate-proxy; the daemon's user is also in this group
	wheelGID  = 10
)

func newPackagedHostChecker(t *testing.T) *checker {
	t.Helper()
	needs.OrSkip(t, needs.Root()) // only root can test file access as another user
	return newTestChecker(t, writeFileTree(t, map[string]string{"etc/passwd": packagePasswd, "etc/group": packageGroups}))
}

func createOwnedFile(t *testing.T, name string, mode fs.FileMode, uid, gid int) string {
	t.Helper()
	dir := t.TempDir()
	for d := dir; d != os.TempDir() && d != "/"; d = filepath.Dir(d) {
		if err := os.Chmod(d, 0o755); err != nil { // other users must be able to reach the file
			t.Fatal(err)
		}
	}
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	setModeAndOwner(t, path, mode, uid, gid)
	return path
}

func setModeAndOwner(t *testing.T, path string, mode fs.FileMode, uid, gid int) {
	t.Helper()
	if err := os.Chown(path, uid, gid); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
}

// A secret file must be readable by the daemon's user, and not by other users. The check runs as root, which can read every file, so it
// must not go by what it can read itself. In the expected findings, FILE stands for the file's path.
func TestSecretFileMustBeReadableOnlyByDaemon(t *testing.T) {
	for name, c := range map[string]struct {
		mode     fs.FileMode
		uid, gid int
		want     string
	}{
		"as the package wants it": {0o640, rootID, daemonGID, ""},
		"the daemon's own":        {0o600, daemonUID, rootID, ""},
		"root's alone": {
			0o600, rootID, rootID, "fail the daemon (user headgate) cannot read FILE, credentials -> chgrp headgate FILE && chmod 0640 FILE",
		},
		"of a group of others": {0o640, rootID, wheelGID, "fail the daemon (user headgate) cannot read FILE, credentials -> "},
		"open to nginx's group": {
			0o640, rootID, proxyID, "warn FILE holds credentials and may be read by others (mode 0640) -> chgrp headgate FILE && chmod 0640 FILE",
		},
		"open to everybody": {
			0o644, rootID, daemonGID, "warn FILE holds credentials and may be read by others (mode 0644) -> chgrp headgate FILE && chmod 0640 FILE",
		},
		// The mode 0604 lets everybody read the file, except for its group, which is the daemon's.
		"open, but for the daemon": {0o604, rootID, daemonGID, "fail the daemon (user headgate) cannot read FILE"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newPackagedHostChecker(t)
			file := createOwnedFile(t, "kubeconfig", c.mode, c.uid, c.gid)
			r.checkSecretFile(file, "credentials")
			if c.want == "" {
				expectFindings(t, r)
				return
			}
			expectFindings(t, r, strings.ReplaceAll(c.want, "FILE", file))
		})
	}
}

func TestSecretFileInInaccessibleFolderFails(t *testing.T) {
	r := newPackagedHostChecker(t)
	file := createOwnedFile(t, "kubeconfig", 0o640, rootID, daemonGID)
	setModeAndOwner(t, filepath.Dir(file), 0o700, rootID, rootID)
	r.checkSecretFile(file, "credentials")
	expectFindings(t, r, "fail the daemon (user headgate) cannot read "+file+", credentials: "+
		"it has no permission to enter "+filepath.Dir(file)+
		" -> install -o root -g headgate -m 0640 "+file+" /etc/headgate/")
}

// File access is checked as the current user in two cases: if the host has no headgate account, and in managed mode, in which the
// daemon starts nginx itself.
func TestAccessCheckFallsBackToCurrentUser(t *testing.T) {
	file := createOwnedFile(t, "kubeconfig", 0o600, os.Geteuid(), os.Getegid())
	withoutAccount := newTestChecker(t, writeFileTree(t, map[string]string{"etc/passwd": "root:x:0:0::/:/bin/sh\n"}))
	withoutAccount.checkSecretFile(file, "credentials")
	expectFindings(t, withoutAccount)
	managed := newTestChecker(t, writeFileTree(t, map[string]string{"etc/passwd": packagePasswd, "etc/group": packageGroups}))
	managed.Config.Proxy.Mode = config.Managed
	managed.checkSecretFile(file, "credentials")
	expectFindings(t, managed)
	if err := os.Chmod(file, 0o644); err != nil { // the check must detect this mode
		t.Fatal(err)
	}
	withoutAccount.checkSecretFile(file, "credentials")
	expectFindings(t, withoutAccount, "warn "+file+" holds credentials and may be read by others (mode 0644) -> chmod 0600 "+file)
}

func TestManagedProxyIsAcceptedOnAHostWithThePackage(t *testing.T) {
	r := newPackagedHostChecker(t)
	r.Config.Proxy.Mode = config.Managed
	r.Config.Listeners.HTTP = []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:18089")} // nginx -t accepts a port that is in use
	nginx, err := nginxproc.Detect(t.Context(), assemble.NginxSearch(r.Config))
	needs.OrSkip(t, err)
	if err := r.testNginxConf(t.Context(), nginx); err != nil {
		t.Error(err)
	}
}

// The daemon must also be able to read the files that the kubeconfig's current context refers to. All four files belong to root, and only
// ca.crt is readable by others. The missing file of the unused cluster "other" must not be reported.
func TestFilesReferencedByKubeconfigMustBeReadable(t *testing.T) {
	r := newPackagedHostChecker(t)
	file := createOwnedFile(t, "kubeconfig", 0o644, rootID, rootID)
	dir := filepath.Dir(file)
	for name, mode := range map[string]fs.FileMode{"token": 0o600, "client.key": 0o640, "client.crt": 0o600, "ca.crt": 0o644} {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
		setModeAndOwner(t, path, mode, rootID, rootID)
	}
	text := `{apiVersion: v1, kind: Config, current-context: a, contexts: [{name: a, context: {cluster: c, user: u}}],
clusters: [{name: c, cluster: {server: "https://192.0.2.1", certificate-authority: ca.crt}},
    {name: other, cluster: {server: "https://192.0.2.2", certificate-authority: /none}}],
users: [{name: u, user: {tokenFile: token, client-key: client.key, client-certificate: client.crt}}]}`
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	setModeAndOwner(t, file, 0o644, rootID, rootID)
	r.checkKubeconfigFiles(file, &rest.Config{
		BearerTokenFile: filepath.Join(dir, "token"), TLSClientConfig: rest.TLSClientConfig{KeyData: []byte("x")},
	})
	expectFindings(t, r,
		"fail the daemon (user headgate) cannot read "+dir+"/token, the token -> chgrp headgate",
		"fail the daemon (user headgate) cannot read "+dir+"/client.key, the key of the client certificate -> chgrp headgate",
		"fail the daemon (user headgate) cannot read "+dir+"/client.crt, which the kubeconfig names -> chgrp headgate",
	)
}

// The commands that start nginx also read the configuration, and they run as headgate-proxy.
func TestConfigurationMustBeReadableByProxyUser(t *testing.T) {
	r := newPackagedHostChecker(t)
	r.ConfigFile = createOwnedFile(t, "headgate.yaml", 0o640, rootID, daemonGID)
	r.checkConfigReadable()
	expectFindings(t, r, "fail the service user headgate-proxy cannot read the configuration, because it has no access to "+r.ConfigFile+
		" -> chmod 0644 "+r.ConfigFile)
}

func TestADraftInAPrivateFolderDoesNotFailTheCheck(t *testing.T) {
	r := newPackagedHostChecker(t)
	r.ConfigFile = createOwnedFile(t, "new.yaml", 0o644, rootID, rootID)
	dir := filepath.Dir(r.ConfigFile)
	if err := os.Chmod(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	r.checkConfigReadable()
	expectFindings(t, r, "warn the services cannot read the configuration where it is, because they have no access to "+dir+
		" -> to use it, run: install -m 0644 "+r.ConfigFile+" /etc/headgate/headgate.yaml")
}

// The state folder is first missing, then owned by root, and then owned by the daemon.
func TestFoldersMustBeAccessibleToDaemon(t *testing.T) {
	r := newPackagedHostChecker(t)
	parent := filepath.Dir(createOwnedFile(t, "x", 0o600, rootID, rootID)) // Only the file's folder is needed.
	dir := filepath.Join(parent, "state")
	r.checkFolder(dir, privateMode)
	expectFindings(t, r, "fail "+dir+" does not exist, and the daemon cannot create it in "+filepath.Dir(dir)+
		": permission denied -> install -d -m 0750 -o headgate "+dir)
	if err := os.Mkdir(dir, 0o750); err != nil {
		t.Fatal(err)
	}
	r.lines = nil
	r.checkFolder(dir, privateMode)
	expectFindings(t, r, "fail "+dir+" cannot be written by the daemon (user headgate): permission denied -> chown headgate "+dir)
	setModeAndOwner(t, dir, 0o750, daemonUID, rootID)
	r.lines = nil
	r.checkFolder(dir, privateMode)
	expectFindings(t, r, "ok "+dir+" is writable, mode 0750")

	// For a symlink that the daemon's user has created, the fix must not be chown. That would give the user the link's target, here /etc.
	link := filepath.Join(dir, "proxy")
	if err := errors.Join(os.Symlink("/etc", link), os.Lchown(link, daemonUID, daemonGID)); err != nil {
		t.Fatal(err)
	}
	r.lines = nil
	r.checkFolder(link, privateMode)
	expectFindings(t, r, "fail "+link+" is a symbolic link that user 4711 owns, but should be a folder -> rm "+link)

	// A folder of manifests that only root may enter is reported, too.
	r.lines = nil
	r.Config.Manifests = []string{filepath.Join(dir, "site")}
	if err := os.Mkdir(r.Config.Manifests[0], 0o700); err != nil {
		t.Fatal(err)
	}
	r.checkManifests(t.Context())
	expectFindings(t, r, "fail the daemon (user headgate) may not enter "+dir+"/site -> chmod o+rx "+dir+"/site",
		"ok "+dir+"/site: 0 Ingresses")
}

// If an administrator runs "nginx -t" as root, nginx gives its temporary folders to the user "nobody". The running proxy then cannot
// write to them.
func TestFoldersThatNginxCannotWriteTo(t *testing.T) {
	r := newPackagedHostChecker(t)
	r.Config.RuntimeDir = filepath.Dir(createOwnedFile(t, "x", 0o644, rootID, rootID)) // Only the file's folder is needed.
	body := filepath.Join(r.Config.RuntimeDir, "temp", "client_body")
	for _, dir := range []string{filepath.Join(r.Config.RuntimeDir, "proxy"), body} {
		if err := os.MkdirAll(dir, 0o755); err != nil { // the daemon's user must be able to enter
			t.Fatal(err)
		}
	}
	// The check applies only while the proxy runs, so give the proxy a PID file.
	if err := os.WriteFile(filepath.Join(r.Config.RuntimeDir, "proxy", "nginx.pid"), []byte("700\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	setModeAndOwner(t, body, 0o700, proxyID, proxyID)
	r.checkTempFolders()
	expectFindings(t, r)
	const nobody = 65534
	setModeAndOwner(t, body, 0o700, nobody, proxyID)
	r.checkTempFolders()
	expectFindings(t, r, "fail client_body in "+filepath.Dir(body)+" belong to another user than nginx's (headgate-proxy)")
}
