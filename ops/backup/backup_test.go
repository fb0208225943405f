package backup

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"io"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/config"
	"headgate/ops/setup"
)

// These tests back up a fake host, usually edge2, and restore the archive on another fake host.

// otherUser stands for the daemon's unprivileged user.
const otherUser = 65534

// edge2Config is the configuration of edge2. It names many files, all of which the backup must find. bgp.routerID is a YAML alias for the
// host's own address in gossip.members.
const edge2Config = `# All features at once.
kubeconfig: /etc/headgate/kubeconfig
clusters: [{name: blue, home: true}, {name: green, kubeconfig: /srv/secrets/green, namespaces: [shop]}]
gossip: {members: [192.0.2.11, &me 192.0.2.12]}
vip: {interface: eth0, addresses: [192.0.2.10], priority: 150, notify: [/usr/bin/python3, /opt/notify.py]}
bgp:
  asn: 64512
  routerID: *me
  peers: [{address: 192.0.2.1, asn: 64500, passwordFile: /srv/secrets/bgp.password}]
  advertisements: [{from: all}]
acme: {email: ops@example.test, caFile: /etc/ssl/certs/bundle.crt, dns: {hook: /usr/local/bin/dns-hook}}
geoipDatabase: /var/lib/GeoIP/country.mmdb
webhook: {listen: "192.0.2.10:9443"}
metrics: {remote: {<<: {listen: "192.0.2.12:9789"}, allow: [192.0.2.0/24]}}
accessLog: {path: /var/log/headgate/access.log}
`

const kubeconfig = `apiVersion: v1
kind: Config
current-context: edge
contexts: [{name: edge, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://192.0.2.2:6443", certificate-authority: ../kubernetes/ca.crt}}]
users: [{name: u, user: {tokenFile: /srv/secrets/token}}]
`

const greenKubeconfig = `apiVersion: v1
kind: Config
current-context: edge
contexts: [{name: edge, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://192.0.2.2:6443", certificate-authority: /etc/kubernetes/ca.crt}}]
users: [{name: u, user: {tokenFile: /srv/secrets/green.token}}]
`

// restoredEverywhere are the files of the host edge2 that must be restored on any host.
var restoredEverywhere = map[string]string{
	"/etc/headgate/kubeconfig":             kubeconfig,
	"/etc/headgate/gossip.key":             "key",
	"/etc/headgate/hook.env":               "TOKEN=1",
	"/etc/headgate/plugins/tenant.lua":     "return {}",
	"/etc/headgate/nginx/server/site.conf": "access_log /var/log/headgate/own.log;\ndeny 192.0.2.31;\n",
	"/etc/headgate/nginx/http/own.conf": "server { listen 192.0.2.12:8443 ssl; ssl_certificate /srv/secrets/own.crt;\n" +
		"  location /etc/passwd { deny all; } }\n",
	"/etc/kubernetes/ca.crt":                               "ca",
	"/etc/ssl/certs/bundle.crt":                            "bundle",
	"/etc/systemd/system/headgate.service.d/override.conf": "[Service]",
	"/opt/notify.py":                                       "print()",
	"/srv/secrets/bgp.password":                            "password",
	"/srv/secrets/green":                                   greenKubeconfig,
	"/srv/secrets/green.token":                             "token",
	"/srv/secrets/own.crt":                                 "certificate",
	"/srv/secrets/token":                                   "token",
	"/usr/local/bin/dns-hook":                              "#!/usr/bin/perl\n",
	"/var/lib/GeoIP/country.mmdb":                          "countries",
	"/var/lib/headgate/acme/account.json":                  "account",
	"/var/lib/headgate/clusters/record.json":               "{}",
	"/var/lib/headgate/gossip.keyring":                     "keyring",
	"/var/lib/headgate/file-of-a-later-release.json":       "{}",
	"/var/lib/headgate/applied-manifests/shop/1.json":      "{}",
	"/var/lib/headgate/applied-manifests/audit.lua/1.json": "{}",
}

// hostOnly are the credentials that must be restored on edge2 itself, but not on a partner (another host of its group).
var hostOnly = map[string]string{"/var/lib/headgate/credentials.json": "[]", "/var/lib/headgate/default.key": "key"}

// neverBackedUp are files of edge2 that must stay out of the archive: system files, programs, and the daemon's caches and copies.
var neverBackedUp = map[string]string{
	"/etc/passwd":                        "root",
	"/usr/bin/python3":                   "\x7fELF",
	"/var/lib/headgate/state.log":        "old pod addresses",
	"/var/lib/headgate/state.log.lock":   "",
	"/var/lib/headgate/bodies/cache00/0": "a response",
	"/var/lib/headgate/headgate.yaml":    "vip: {notify: [/tmp/of-the-daemons-user]}",
	"/var/lib/headgate/includes.json":    "[]",
	"/var/lib/headgate/plugins.json":     `{"tenant": "return {}"}`,

	"/var/lib/headgate/clusters/endpoints/green/objects.json": "old pod addresses",

	"/etc/headgate/.headgate.yaml.accepted": "gossip: {bind: 192.0.2.12}",
}

// logs must be restored as empty files.
var logs = map[string]string{"/var/log/headgate/access.log": "a request", "/var/log/headgate/own.log": "a request"}

func newHost(t *testing.T, name, iface string, addresses ...string) Host {
	t.Helper()
	i := setup.Interface{Name: iface}
	for _, address := range addresses {
		i.Addresses = append(i.Addresses, netip.MustParsePrefix(address))
	}
	h := Host{Root: t.TempDir(), Hostname: name, Interfaces: []setup.Interface{i}}
	writeFiles(t, h, map[string]string{config.DefaultFile: "# the packaged file\n", "/var/lib/headgate/": ""})
	return h
}

// newEdge2 returns a host that uses every kind of file. Besides its own address .12, it currently has the virtual IP .10 and the load
// balancer address .20.
func newEdge2(t *testing.T) Host {
	t.Helper()
	h := newHost(t, "edge2", "eth0", "192.0.2.12/24", "192.0.2.10/24", "192.0.2.20/32")
	for _, files := range []map[string]string{restoredEverywhere, hostOnly, neverBackedUp, logs, {config.DefaultFile: edge2Config}} {
		writeFiles(t, h, files)
	}
	return h
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeFiles(t *testing.T, h Host, files map[string]string) {
	t.Helper()
	for path, content := range files {
		must(t, os.MkdirAll(filepath.Dir(h.Root+path), 0o755))
		if !strings.HasSuffix(path, "/") {
			must(t, os.WriteFile(h.Root+path, []byte(content), 0o640))
		}
	}
}

func filesOf(t *testing.T, h Host) map[string]string {
	t.Helper()
	files := map[string]string{}
	must(t, filepath.WalkDir(h.Root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		files[strings.TrimPrefix(path, h.Root)] = string(content)
		return err
	}))
	return files
}

func encode(t *testing.T, archive *Archive) []byte {
	t.Helper()
	var b bytes.Buffer
	must(t, archive.Write(&b))
	return b.Bytes()
}

func backUp(t *testing.T, h Host) *Archive {
	t.Helper()
	c, err := config.Load(h.Root+config.DefaultFile, nil, config.SourceOptional)
	must(t, err)
	archive, err := h.Collect(Subject{ConfigFile: config.DefaultFile, Config: c, Version: "0.4.0", Now: time.Now()})
	must(t, err)
	archive, err = Read(bytes.NewReader(encode(t, archive)))
	must(t, err)
	return archive
}

func restore(t *testing.T, h Host, archive *Archive, o Options) (plan *Plan, saved string) {
	t.Helper()
	plan, err := h.Plan(archive, o)
	must(t, err)
	saved, err = plan.Apply(time.Now())
	must(t, err)
	return plan, saved
}

func wantLines(t *testing.T, lines []string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if text := strings.Join(lines, "\n"); !strings.Contains(text, part) {
			t.Errorf("%q is missing in:\n%s", part, text)
		}
	}
}

func wantError(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Errorf("got the error %v, want one with %q", err, part)
	}
}

func needRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can give files to another user")
	}
}

func TestRestoreOnAFreshHostBringsEverything(t *testing.T) {
	archive := backUp(t, newEdge2(t))
	if len(archive.Warnings) > 0 {
		t.Errorf("warnings: %q", archive.Warnings)
	}
	fresh := newHost(t, "edge2", "eth0", "192.0.2.12/24")
	plan, saved := restore(t, fresh, archive, Options{})
	if plan.FromPartner {
		t.Error("want the backup to be recognized as this host's own")
	}
	if len(plan.Conflicts) > 0 || len(plan.Changes) > 0 {
		t.Errorf("want no conflicts and no changes, got %q and %q", plan.Conflicts, plan.Changes)
	}
	want := map[string]string{config.DefaultFile: edge2Config, "/var/log/headgate/access.log": "", "/var/log/headgate/own.log": ""}
	maps.Copy(want, restoredEverywhere)
	maps.Copy(want, hostOnly)
	got := filesOf(t, fresh)
	delete(got, saved) // the archive of the replaced files is not a restored file
	if !maps.Equal(got, want) {
		t.Errorf("restored %q\nwant %q", got, want)
	}
	wantLines(t, plan.Todo, "install /usr/bin/python3, which vip.notify needs", "install /usr/bin/perl", "systemctl daemon-reload")

	again, savedAgain := restore(t, fresh, archive, Options{})
	if len(again.Steps) > 0 || savedAgain != "" {
		t.Errorf("a second restore must do nothing, but it has the steps %v, and saved %q", again.Steps, savedAgain)
	}
	if slices.ContainsFunc(backUp(t, fresh).Entries, func(e Entry) bool { return e.Path == saved }) {
		t.Errorf("the next backup contains %s", saved)
	}
}

func TestRestoreKeepsOwnersAndModes(t *testing.T) {
	needRoot(t)
	old := newEdge2(t)
	modes := map[string]fs.FileMode{
		"/var/lib/headgate": fs.ModeDir | fs.ModeSetgid | 0o750, "/var/lib/headgate/gossip.keyring": 0o600,
		"/var/log/headgate/own.log": 0o660, "/srv/secrets": fs.ModeDir | 0o710, "/usr/local/bin/dns-hook": 0o750,
	}
	for path, mode := range modes {
		must(t, os.Chown(old.Root+path, otherUser, otherUser))
		must(t, os.Chmod(old.Root+path, mode))
	}
	must(t, os.Chmod(old.Root+"/usr/local/bin/dns-hook", fs.ModeSetuid|0o750)) // must not be restored
	archive := backUp(t, old)
	for i, e := range archive.Entries {
		if e.Owner.User != "" {
			archive.Entries[i].Owner.UID = 4711 // The restore must go by user name, because IDs differ between hosts.
		}
	}
	fresh := newHost(t, "edge2", "eth0", "192.0.2.12/24")
	restore(t, fresh, archive, Options{})
	for path, mode := range modes {
		info, err := os.Stat(fresh.Root + path)
		must(t, err)
		if info.Mode() != mode {
			t.Errorf("%s has the mode %s, want %s", path, info.Mode(), mode)
		}
		stat := info.Sys().(*syscall.Stat_t)
		if stat.Uid != otherUser || stat.Gid != otherUser {
			t.Errorf("%s has the owner %d:%d, want %d for both", path, stat.Uid, stat.Gid, otherUser)
		}
	}
}

// The backup of edge2 is restored on its partner edge1. Settings that hold edge2's own address or interface must be adapted to edge1. The
// VIP and the list of members must stay as they are.
func TestAPartnersBackupSetsUpAReplacement(t *testing.T) {
	edge1 := newHost(t, "edge1", "ens3", "192.0.2.11/24")
	plan, _ := restore(t, edge1, backUp(t, newEdge2(t)), Options{})
	c, err := config.Load(edge1.Root+config.DefaultFile, nil, config.SourceRequired)
	must(t, err)
	for key, want := range map[string]string{
		"metrics.remote.listen": "192.0.2.11:9789",
		"bgp.routerID":          "192.0.2.11",
		"vip.interface":         "ens3",
		"gossip.host":           "",                // stays unset, because the hostname serves as the name in the group
		"webhook.listen":        "192.0.2.10:9443", // the VIP
		"gossip.members":        "[192.0.2.11 192.0.2.12]",
	} {
		if got := c.Text(key); got != want {
			t.Errorf("%s is %s, want %s", key, got, want)
		}
	}
	wantLines(t, plan.Changes, `metrics.remote.listen: "192.0.2.12:9789" is now "192.0.2.11:9789"`, "vip.interface", "bgp.routerID")
	wantLines(t, plan.Todo, "check vip.priority", "check /etc/headgate/nginx/http/own.conf", "API tokens", `applied plugin "audit.lua"`)
	got := filesOf(t, edge1)
	wantLines(t, []string{got[config.DefaultFile]}, "# All features at once.")
	for path, want := range restoredEverywhere {
		if got[path] != want {
			t.Errorf("%s has %q, want %q", path, got[path], want)
		}
	}
	for path := range hostOnly {
		if _, copied := got[path]; copied {
			t.Errorf("%s was copied from the partner", path)
		}
	}
}

func TestHostSpecificValues(t *testing.T) {
	// In this configuration, edge2 has the name "left" within its group.
	const namedLeft = "standalone: true\ngossip: {host: left, listen: '192.0.2.12:7946', members: [192.0.2.12, 192.0.2.13]}\n" +
		"vip: {interface: eth0, addresses: [192.0.2.10]}\n"
	const sameSubnet = "192.0.2.11/24"
	const otherSubnet = "198.51.100.5/24"
	addressesInOtherSubnet := []netip.Addr{netip.MustParseAddr("198.51.100.5")}
	for name, test := range map[string]struct {
		config, hostname, iface, address string
		options                          Options
		wantError, wantLine              string
	}{
		"the partner's name is replaced": {
			config: namedLeft, hostname: "edge1", iface: "eth0", address: sameSubnet,
			wantLine: `gossip.host: "left" is now "edge1"`,
		},
		"a written key beats a merged one": {
			config:   strings.Replace(namedLeft, "host: left,", "host: left, <<: {host: merged},", 1),
			hostname: "edge1", iface: "eth0", address: sameSubnet, wantLine: `gossip.host: "left" is now "edge1"`,
		},
		"a new address is no member yet": {
			config: namedLeft, hostname: "edge1", iface: "eth0", address: sameSubnet,
			wantLine: "gossip.members has no address",
		},
		"equal host names prove nothing": {
			config: namedLeft, hostname: "edge2", iface: "eth0", address: sameSubnet,
			wantError: "give --same-host",
		},
		"--same-host": {
			config: namedLeft, hostname: "edge2", iface: "eth0", address: sameSubnet, options: Options{SameHost: true},
			wantLine: `now "192.0.2.11:7946"`,
		},
		"--name adds the key": {
			config: "standalone: true", hostname: "edge2", iface: "eth0", address: sameSubnet, options: Options{Name: "right"},
			wantLine: `now "right"`,
		},
		"an invalid --name": {
			config: namedLeft, hostname: "edge1", iface: "eth0", address: sameSubnet, options: Options{Name: "a: b"},
			wantError: "check --name",
		},
		"another subnet": {
			config: namedLeft, hostname: "edge1", iface: "eth0", address: otherSubnet,
			wantError: "with --address",
		},
		"--address": {
			config: namedLeft, hostname: "edge1", iface: "eth0", address: otherSubnet, options: Options{Addresses: addressesInOtherSubnet},
			wantLine: "198.51.100.5:7946",
		},
		"no such interface": {
			config: namedLeft, hostname: "edge1", iface: "ens3", address: otherSubnet, options: Options{Addresses: addressesInOtherSubnet},
			wantError: "with --interface",
		},
		"--interface": {
			config: namedLeft, hostname: "edge1", iface: "ens3", address: sameSubnet, options: Options{Interface: "bond0"},
			wantLine: `now "bond0"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			old := newHost(t, "edge2", "eth0", "192.0.2.12/24")
			writeFiles(t, old, map[string]string{config.DefaultFile: test.config})
			plan, err := newHost(t, test.hostname, test.iface, test.address).Plan(backUp(t, old), test.options)
			if test.wantError != "" {
				wantError(t, err, test.wantError)
				return
			}
			must(t, err)
			wantLines(t, slices.Concat(plan.Changes, plan.Todo), test.wantLine)
		})
	}
}

// A restore on a host in use must save every file that it replaces or removes, and must leave extra plugins, system files and logs alone.
func TestRestoreLosesNoExistingFile(t *testing.T) {
	archive := backUp(t, newEdge2(t))
	used := newHost(t, "edge2", "eth0", "192.0.2.12/24")
	displaced := map[string]string{
		config.DefaultFile: "standalone: true", "/etc/headgate/plugins/tenant.lua": "newer",
		"/var/lib/headgate/gossip.keyring": "newer", "/var/lib/headgate/applied-manifests/blog/00000001.json": "newer",
	}
	kept := map[string]string{"/etc/headgate/plugins/extra.lua": "x", "/etc/ssl/certs/bundle.crt": "x", "/var/log/headgate/own.log": "x"}
	writeFiles(t, used, displaced)
	writeFiles(t, used, kept)
	plan, saved := restore(t, used, archive, Options{})
	// Only the two files below /etc are the administrator's. The daemon's state files are replaced or removed without a conflict.
	if want := []string{config.DefaultFile, "/etc/headgate/plugins/tenant.lua"}; !slices.Equal(plan.Conflicts, want) {
		t.Errorf("conflicts: %q, want %q", plan.Conflicts, want)
	}
	wantLines(t, plan.Todo, "check /etc/headgate/plugins/extra.lua", "check /etc/ssl/certs/bundle.crt")
	got := filesOf(t, used)
	for path, content := range kept {
		if got[path] != content {
			t.Errorf("%s was changed to %q", path, got[path])
		}
	}
	for path, content := range displaced {
		if got[path] == content {
			t.Errorf("%s still has its old content", path)
		}
	}
	compressed, err := gzip.NewReader(strings.NewReader(got[saved]))
	must(t, err)
	inSaved := map[string]string{}
	members := tar.NewReader(compressed)
	for header, err := members.Next(); err == nil; header, err = members.Next() {
		content, _ := io.ReadAll(members)
		inSaved["/"+header.Name] = string(content)
	}
	if !maps.Equal(inSaved, displaced) {
		t.Errorf("saved %q, want %q", inSaved, displaced)
	}
	if info, err := os.Stat(used.Root + saved); err != nil || info.Mode() != 0o600 {
		t.Errorf("%s: %v, %v; want the mode 0600", saved, info, err)
	}
}

func TestReadRefusesAnInvalidArchive(t *testing.T) {
	host := newEdge2(t)
	withFile := func(path string, mode fs.FileMode) func(*Archive) {
		return func(archive *Archive) {
			archive.Entries = append(archive.Entries, Entry{Path: path, Kind: File, Mode: mode, SHA256: checksum(nil)})
		}
	}
	for want, edit := range map[string]func(*Archive){
		`"/etc/../x" is not allowed`: withFile("/etc/../x", 0o600),
		`"x" is not allowed`:         withFile("x", 0o600),
		"listed twice":               withFile(config.DefaultFile, 0o600),
		"is not listed":              withFile(config.DefaultFile+"/x", 0o600),
		"has the mode":               withFile("/etc/x", fs.ModeSetuid|0o755),
		"wrong checksum":             func(archive *Archive) { archive.Entries[len(archive.Entries)-1].Content = []byte("x") },
		"install headgate":           func(archive *Archive) { archive.Format++ },
		"configuration file":         func(archive *Archive) { archive.ConfigFile = "/etc/x" },
	} {
		archive := backUp(t, host)
		edit(archive)
		_, err := Read(bytes.NewReader(encode(t, archive)))
		wantError(t, err, want)
	}
	whole := encode(t, backUp(t, host))
	for _, length := range []int{0, 20, len(whole) / 2, len(whole) - 1} {
		if _, err := Read(bytes.NewReader(whole[:length])); err == nil {
			t.Errorf("the first %d of %d bytes were accepted", length, len(whole))
		}
	}
	// A tar archive of plain files, like the one in which a restore saves replaced files, is not a backup.
	var plainTar bytes.Buffer
	must(t, writeTar(&plainTar, backUp(t, host).Entries))
	_, err := Read(&plainTar)
	wantError(t, err, "extract it with tar")
}

func TestPlanRejectsUnknownOwnerTypeConflictAndInvalidConfig(t *testing.T) {
	archive := backUp(t, newEdge2(t))
	configIndex := slices.IndexFunc(archive.Entries, func(e Entry) bool { return e.Path == config.DefaultFile })
	fresh := newHost(t, "edge2", "eth0", "192.0.2.12/24")
	writeFiles(t, fresh, map[string]string{"/opt/notify.py/": ""}) // a folder, where the archive has a file
	archive.Entries[configIndex].Owner.User = "no-such-user"
	_, err := fresh.Plan(archive, Options{})
	wantError(t, err, `"no-such-user" is not a user of this host`)
	wantError(t, err, "/opt/notify.py is a folder")

	archive.Entries[configIndex].Content = []byte("keyOfALaterRelease: true")
	_, err = fresh.Plan(archive, Options{})
	wantError(t, err, config.DefaultFile+":1")
}

func plantLink(t *testing.T, h Host, path, target string) {
	t.Helper()
	must(t, os.Symlink(target, h.Root+path))
	must(t, os.Lchown(h.Root+path, otherUser, otherUser))
}

func TestRestoreFollowsNoLinkOfAnotherUser(t *testing.T) {
	needRoot(t)
	archive := backUp(t, newEdge2(t))
	// The daemon's user plants a link from the state folder into /private, which only root may change. The link takes the place of the folder
	// acme, or of the file gossip.keyring. A plan that is made afterwards must fail.
	for link, target := range map[string]string{"acme": "../../../private", "gossip.keyring": "../../../private/file"} {
		fresh := newHost(t, "edge2", "eth0", "192.0.2.12/24")
		writeFiles(t, fresh, map[string]string{"/private/file": "of root"})
		before := filesOf(t, fresh)
		plan, err := fresh.Plan(archive, Options{})
		must(t, err)
		plantLink(t, fresh, "/var/lib/headgate/"+link, target)
		_, err = fresh.Plan(archive, Options{})
		wantError(t, err, "is a symbolic link of the user")

		// Apply the first plan, which was made before the link existed. A link in place of a file is replaced. A link in place of a folder makes
		// the restore fail.
		_, err = plan.Apply(time.Now())
		after := filesOf(t, fresh)
		if entries, _ := os.ReadDir(fresh.Root + "/private"); len(entries) != 1 || after["/private/file"] != "of root" {
			t.Errorf("the restore has written through the link %s", link)
		}
		if linkReplacesFolder := link == "acme"; !linkReplacesFolder {
			continue
		}
		if err == nil || !maps.Equal(before, after) {
			t.Errorf("the restore returned %v and left %q; want an error and no new file", err, slices.Sorted(maps.Keys(after)))
		}
	}
}

func TestBackupFollowsOnlyTrustedLinks(t *testing.T) {
	needRoot(t)
	h := newEdge2(t)
	writeFiles(t, h, map[string]string{"/private/file": "of root", "/srv/shared.lua": "shared"})
	must(t, os.Symlink("/srv/shared.lua", h.Root+"/etc/headgate/plugins/shared.lua"))
	plantLink(t, h, "/var/lib/headgate/acme/stolen", "../../../../private/file")
	must(t, syscall.Mkfifo(h.Root+"/var/lib/headgate/pipe", 0o600))
	archive := backUp(t, h)
	contents := map[string]string{}
	for _, e := range archive.Entries {
		contents[e.Path] = string(e.Content)
	}
	for path, content := range contents {
		if content == "of root" {
			t.Errorf("the backup has followed the unprivileged user's link to root's file: %s", path)
		}
	}
	if got := contents["/etc/headgate/plugins/shared.lua"]; got != "shared" {
		t.Errorf("want the content behind root's own link, got %q", got)
	}
	wantLines(t, archive.Warnings, "acme/stolen is a symbolic link", "pipe: it is neither")
}

func TestBackupWarnsAboutFilesThatItCannotInclude(t *testing.T) {
	h := newEdge2(t)
	must(t, os.Remove(h.Root+"/var/lib/GeoIP/country.mmdb"))
	must(t, os.Remove(h.Root+"/var/log/headgate/own.log"))
	writeFiles(t, h, map[string]string{
		"/etc/headgate/plugins/tenant.lua":  "a mistake", // differs from the version in use, which the daemon has saved in plugins.json
		"/etc/headgate/caf\xe9":             "a name in Latin-1",
		"/etc/headgate/nginx/http/own.conf": "server { root /var/www; }",
		// The daemon's saved version of site.conf is "deny all;", in base64. That too differs from the file on disk.
		"/var/lib/headgate/includes.json": `[{"context": "server", "name": "site.conf", "text": "ZGVueSBhbGw7"}]`,
	})
	plan, err := newHost(t, "edge2", "eth0", "192.0.2.12/24").Plan(backUp(t, h), Options{})
	must(t, err)
	wantLines(t, plan.Todo, "geoipDatabase names /var/lib/GeoIP/country.mmdb, which does not exist", "install /var/log/headgate/own.log",
		`tenant.lua" differs from the version`, `site.conf" differs from the version`, "/var/www, which is not in the backup", "not UTF-8")
}

// The credentials file of acme.sh can refer to other files, which the backup must include. A password that merely looks like a path
// must not be reported as a missing file, because that would reveal it.
func TestBackupHasTheFilesOfAcmeSh(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // hides any installed acme.sh
	h := newHost(t, "edge2", "eth0", "192.0.2.12/24")
	files := map[string]string{
		"/srv/secrets/dns.env":    "NSUPDATE_KEY=/srv/secrets/update.key\nPASSWORD=/begins-with-a-slash\n",
		"/srv/secrets/update.key": "key",
	}
	writeFiles(t, h, files)
	writeFiles(t, h, map[string]string{
		config.DefaultFile: "acme: {dns: {acmeSh: {provider: dns_nsupdate, credentialsFile: /srv/secrets/dns.env}}}",
	})
	fresh := newHost(t, "edge2", "eth0", "192.0.2.12/24")
	plan, _ := restore(t, fresh, backUp(t, h), Options{})
	for path, want := range files {
		if got := filesOf(t, fresh)[path]; got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
	wantLines(t, plan.Todo, "install acme.sh, which acme.dns.acmeSh.provider needs")
	if todo := strings.Join(plan.Todo, "\n"); strings.Contains(todo, "begins-with-a-slash") {
		t.Errorf("the plan shows a password:\n%s", todo)
	}
}
