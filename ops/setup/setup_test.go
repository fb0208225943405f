package setup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"headgate/config"
	"headgate/group/gossip"
)

func writeAndLoad(t *testing.T, c config.Config) config.Config {
	t.Helper()
	path := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(path, RenderConfig(c), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := config.Load(path, nil, config.SourceRequired)
	if err != nil {
		t.Fatalf("%v\n%s", err, RenderConfig(c))
	}
	return got
}

func TestGeneratedConfigLoadsUnchanged(t *testing.T) {
	for name, answers := range map[string]Answers{
		"one host":  {Kubeconfig: "/etc/headgate/kubeconfig", KeyFile: "/etc/headgate/gossip.key"},
		"manifests": {Manifests: []string{"/srv/a b", `/srv/"odd": {`}, KeyFile: "/etc/headgate/gossip.key"},
		"two hosts": {
			Kubeconfig: "/etc/headgate/kubeconfig", KeyFile: "/srv/gossip.key", Interface: "eth0", VIPs: []string{"192.0.2.10", "2001:db8::1/64"},
			OwnAddress: "10.0.0.11", Peers: []string{"10.0.0.12", "edge3.example.com"}, GroupName: "edge",
		},
	} {
		c, err := answers.BuildConfig()
		if err != nil {
			t.Fatal(name, err)
		}
		diff := cmp.Diff(c, writeAndLoad(t, c), cmpopts.EquateEmpty(), cmpopts.EquateComparable(netip.AddrPort{}, netip.Prefix{}))
		if diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestAGroupWithoutVIPsIsPassedOnByTheJoinString(t *testing.T) {
	key := filepath.Join(t.TempDir(), "gossip.key")
	secret, _, err := LoadOrCreateSecret(key)
	if err != nil {
		t.Fatal(err)
	}
	first, err := Answers{
		Manifests: []string{"/m"}, KeyFile: key, OwnAddress: "10.99.0.1", Peers: []string{"10.99.0.2"}, MTU: 1420, OnHosts: true,
		Published: []string{"e1=198.51.100.10", "e2=192.0.2.20"},
	}.BuildConfig()
	if err != nil {
		t.Fatal(err)
	}
	invitation, err := ParseJoin(JoinFromConfig(first, secret).Reveal())
	if err != nil {
		t.Fatal(err)
	}
	second, err := Answers{Manifests: []string{"/m"}, KeyFile: key, OwnAddress: "10.99.0.2"}.BuildJoinConfig(invitation)
	if err != nil {
		t.Fatal(err)
	}
	loaded := writeAndLoad(t, second)
	if diff := cmp.Diff(first, loaded, cmpopts.EquateEmpty(), cmpopts.EquateComparable(netip.AddrPort{}, netip.Prefix{})); diff != "" {
		t.Error(diff)
	}
	if !loaded.InGroup() {
		t.Error("the second host is in no group")
	}
}

// The configuration of a joining host must load unchanged too, here with ports and an MTU that differ from the defaults. The host adds its
// own address to the two peers that exampleJoin lists.
func TestGeneratedJoinConfigLoadsUnchanged(t *testing.T) {
	j := exampleJoin(t)
	j.GossipPort = 7000
	j.VIPPort = 7001
	j.MTU = 1400
	c, err := Answers{Kubeconfig: "/k", KeyFile: "/srv/gossip.key", Interface: "eth1", OwnAddress: "10.0.0.12"}.BuildJoinConfig(j)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(c, writeAndLoad(t, c), cmpopts.EquateEmpty(), cmpopts.EquateComparable(netip.AddrPort{}, netip.Prefix{})); diff != "" {
		t.Error(diff)
	}
	if want := []string{"10.0.0.11", "edge2.example.com:7946", "10.0.0.12"}; !cmp.Equal(c.Gossip.Peers, want) {
		t.Errorf("peers %v, want %v", c.Gossip.Peers, want)
	}
}

// The second host is in another subnet and names its own router. It must inherit the BGP hold time from the first host, but not the source
// address. Its VIP is announced only by BGP, so OnLinkVIPs, the list of VIPs for ARP, must be empty.
func TestJoiningHostInheritsBGPSettings(t *testing.T) {
	bgp, err := Routers{Addresses: []string{"10.0.0.1"}, ASN: 64512, PeerASN: 64500}.ApplyTo(config.BGP{})
	if err != nil {
		t.Fatal(err)
	}
	bgp.Peers[0].HoldTime = config.Duration(30 * time.Second)
	bgp.Peers[0].Source = "10.0.0.11"
	first, err := Answers{Standalone: true, KeyFile: "/g", VIPs: []string{"198.51.100.1"}, OwnAddress: "10.0.0.11", BGP: bgp}.BuildConfig()
	if err != nil {
		t.Fatal(err)
	}
	first = writeAndLoad(t, first)
	joinString := JoinFromConfig(first, exampleJoin(t).Secret).Reveal()
	j, err := ParseJoin(joinString)
	if err != nil {
		t.Fatal(err)
	}
	j.BGP, err = Routers{Addresses: []string{"10.0.1.1"}, PeerASN: 64501}.ApplyTo(j.BGP)
	if err != nil {
		t.Fatal(err)
	}
	second, err := Answers{Standalone: true, KeyFile: "/g", OwnAddress: "10.0.1.11"}.BuildJoinConfig(j)
	if err != nil {
		t.Fatal(err)
	}
	second = writeAndLoad(t, second)
	want := []config.BGPPeer{{Address: "10.0.1.1", ASN: 64501, HoldTime: bgp.Peers[0].HoldTime}}
	if diff := cmp.Diff(want, second.BGP.Peers, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("BGP peers (-want +got):\n%s", diff)
	}
	if len(second.OnLinkVIPs().All()) > 0 {
		t.Errorf("a VIP is announced by ARP:\n%s", RenderConfig(second))
	}
	if _, err := (Routers{Addresses: []string{"10.0.0.1"}}).ApplyTo(config.BGP{}); err == nil {
		t.Error("a router without AS numbers is accepted")
	}
}

func TestInvalidAnswersAreRejected(t *testing.T) {
	for wantError, answers := range map[string]Answers{
		"no source of objects: give --kubeconfig":    {},
		"vip.interface: no interface is set for":     {Kubeconfig: "/k", KeyFile: "/g", VIPs: []string{"192.0.2.10"}},
		"is not HOST=ADDRESS":                        {Kubeconfig: "/k", KeyFile: "/g", Published: []string{"=192.0.2.1"}},
		`vip.addresses[0]: "edge" is not an address`: {Kubeconfig: "/k", KeyFile: "/g", Interface: "eth0", VIPs: []string{"edge"}},
		`gossip.group: "two words"`:                  {Kubeconfig: "/k", KeyFile: "/g", GroupName: "two words"},
		`gossip.members[0]: "a b" is neither an addr`: {
			Kubeconfig: "/k", KeyFile: "/g", Interface: "eth0", VIPs: []string{"192.0.2.10"}, Peers: []string{"a b"},
		},
	} {
		if _, err := answers.BuildConfig(); err == nil || !strings.Contains(err.Error(), wantError) {
			t.Errorf("%v, want %q", err, wantError)
		}
	}
}

func TestExistingConfigIsProtectedAndBackedUp(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "etc", "headgate.yaml")
	write := func(text string) string {
		t.Helper()
		backup, err := WriteConfig(path, []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		return backup
	}
	if err := CheckOverwrite(path, KeepExisting); err != nil {
		t.Error("no file:", err)
	}
	if backup := write("# nothing yet\n"); backup != "" {
		t.Errorf("got a backup although no file existed: %s", backup)
	}
	if err := CheckOverwrite(path, KeepExisting); err != nil {
		t.Error("a file without keys:", err)
	}
	if backup := write("manifests: [/a]\n"); backup != path+".bak" {
		t.Errorf("the backup is %q", backup)
	}
	if err := CheckOverwrite(path, KeepExisting); !errors.Is(err, ErrExists) || !strings.Contains(err.Error(), "--force") {
		t.Error("a file with keys:", err)
	}
	if err := CheckOverwrite(path, Replace); err != nil {
		t.Error(err)
	}
	if backup := write("manifests: [/b]\n"); backup != path+".bak.1" {
		t.Errorf("the second backup is %q", backup)
	}
	if backup := write("manifests: [/b]\n"); backup != "" {
		t.Errorf("got a backup although the content is unchanged: %q", backup)
	}
	for name, want := range map[string]string{
		"headgate.yaml": "manifests: [/b]\n", "headgate.yaml.bak": "# nothing yet\n", "headgate.yaml.bak.1": "manifests: [/a]\n",
	} {
		if got, err := os.ReadFile(filepath.Join(dir, "etc", name)); err != nil || string(got) != want {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
	if err := os.WriteFile(path, []byte("no: [yaml"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := CheckOverwrite(path, KeepExisting); !errors.Is(err, ErrExists) {
		t.Error("a file with invalid YAML:", err)
	}
}

func TestGossipSecretIsReusedUnlessReplacementIsForced(t *testing.T) {
	path := filepath.Join(t.TempDir(), "etc", "gossip.key")
	first, created, err := LoadOrCreateSecret(path)
	if err != nil || !created {
		t.Fatal(created, err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("the file is %v, %v; want the mode 0640", info, err)
	}
	again, created, err := LoadOrCreateSecret(path)
	if err != nil || created || again.ID() != first.ID() {
		t.Errorf("got the secret %v (created: %v), %v; want the first secret again", again.ID(), created, err)
	}
	if err := InstallSecret(path, first, KeepExisting); err != nil {
		t.Error("the same secret:", err)
	}
	other := gossip.NewSecret()
	if err := InstallSecret(path, other, KeepExisting); !errors.Is(err, ErrExists) {
		t.Error("another secret:", err)
	}
	if err := InstallSecret(path, other, Replace); err != nil {
		t.Error(err)
	}
	for name, want := range map[string]string{path: other.ID(), path + ".bak": first.ID()} {
		if got, err := gossip.ReadSecretFile(name); err != nil || got[0].ID() != want {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := os.WriteFile(path, []byte("no secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := LoadOrCreateSecret(path); err == nil {
		t.Error("a file without a valid secret was accepted")
	}
}

func TestInterfaceAndOwnAddressAreDerivedFromTheVIP(t *testing.T) {
	interfaces := []Interface{
		{Name: "eth0", Addresses: []netip.Prefix{netip.MustParsePrefix("10.0.0.11/24"), netip.MustParsePrefix("2001:db8::11/64")}},
		{Name: "eth1", Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.10/24"), netip.MustParsePrefix("192.0.2.2/24")}},
		{Name: "eth2", Addresses: []netip.Prefix{netip.MustParsePrefix("10.0.0.9/8")}},
	}
	for vip, want := range map[string]string{
		"192.0.2.10": "eth1", "2001:db8::10": "eth0", "10.0.0.10": "in the network of eth0 and eth2: give --interface",
		"198.51.100.1": "no interface is in the network of 198.51.100.1", "none": "is not an address",
	} {
		got, err := InterfaceOf(interfaces, vip)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", vip, got, want)
		}
	}
	for _, c := range []struct {
		iface, want string
		vips        []string
	}{
		{"eth1", "192.0.2.2", []string{"192.0.2.10"}}, // the VIP is already on eth1, and must not be chosen as the host's address
		{"eth0", "10.0.0.11", []string{"10.0.0.10"}},
		{"eth0", "2001:db8::11", []string{"2001:db8::10", "10.0.0.10"}},    // the first VIP decides the IP family
		{"eth2", "eth2 has no address at which", []string{"2001:db8::10"}}, // eth2 has no IPv6 address
		{"eth2", "if 10.0.0.9 is this host's own address, choose an unused address as the VIP", []string{"10.0.0.9"}},
		{"eth9", "eth9 has no address at which", []string{"10.0.0.10"}},
	} {
		got, err := OwnAddress(interfaces, c.iface, c.vips, nil)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s %v: %q, want %q", c.iface, c.vips, got, c.want)
		}
	}
}

func TestOwnAddressPrefersListedAndStableAddresses(t *testing.T) {
	temporary := netip.MustParsePrefix("2001:db8::abcd/64")
	interfaces := []Interface{
		{
			Name:      "eth0",
			Addresses: []netip.Prefix{temporary, netip.MustParsePrefix("2001:db8::99/64"), netip.MustParsePrefix("2001:db8::12/64")},
			Transient: []netip.Addr{temporary.Addr()},
		},
		{Name: "eth1", Addresses: []netip.Prefix{netip.MustParsePrefix("10.0.0.12/24")}},
	}
	for member, want := range map[string]string{
		"2001:db8::12": "2001:db8::12", "2001:DB8:0::12": "2001:DB8:0::12", "[2001:db8::12]:7000": "[2001:db8::12]:7000",
		"10.0.0.12": "10.0.0.12", "edge3.example.com": "2001:db8::99",
	} {
		if got, err := OwnAddress(interfaces, "eth0", []string{"2001:db8::10"}, []string{"2001:db8::11", member}); got != want {
			t.Errorf("with the member %s: got %q, %v, want %q", member, got, err, want)
		}
	}
	interfaces[0].Addresses = []netip.Prefix{temporary}
	if got, err := OwnAddress(interfaces, "eth0", []string{"2001:db8::10"}, nil); got != "2001:db8::abcd" {
		t.Errorf("got %q, %v, want the only address", got, err)
	}
}

func TestExistingCredentialsAreProtectedAndBackedUp(t *testing.T) {
	path := filepath.Join(t.TempDir(), "etc", "kubeconfig")
	// The rows write to the same file, one after the other.
	for _, c := range []struct {
		text        string
		policy      OverwritePolicy
		wantBackup  string // the path of the backup, "" for none, or "refused" for ErrExists
		wantContent string
	}{
		{text: "one", policy: KeepExisting, wantContent: "one"}, // creates the file
		{text: "one", policy: KeepExisting, wantContent: "one"}, // the same content is no conflict
		{text: "two", policy: KeepExisting, wantBackup: "refused", wantContent: "one"},
		{text: "two", policy: Replace, wantBackup: path + ".bak", wantContent: "two"},
		{text: "two", policy: Replace, wantContent: "two"}, // the same content needs no backup
	} {
		backup, err := WriteCredentials(path, []byte(c.text), c.policy)
		if errors.Is(err, ErrExists) {
			backup, err = "refused", nil
		}
		got, readErr := os.ReadFile(path)
		if err := errors.Join(err, readErr); err != nil {
			t.Fatal(err)
		}
		if backup != c.wantBackup || string(got) != c.wantContent {
			t.Errorf("%s: backup %q, want %q; content %q, want %q", c.text, backup, c.wantBackup, got, c.wantContent)
		}
	}
	for suffix, want := range map[string]string{"": "two", ".bak": "one"} {
		got, err := os.ReadFile(path + suffix)
		info, statErr := os.Stat(path + suffix)
		if errors.Join(err, statErr) != nil || string(got) != want || info.Mode().Perm() != 0o640 {
			t.Errorf("%s%s: %q, %v", path, suffix, got, err)
		}
	}
}

func TestExpandHome(t *testing.T) {
	t.Setenv("HOME", "/srv/ann")
	for answer, want := range map[string]string{
		"~/.kube/config": "/srv/ann/.kube/config", "/etc/k": "/etc/k", "a b": "a b", "~": "~", "~bob/x": "~bob/x",
	} {
		if got := ExpandHome(answer); got != want {
			t.Errorf("%q means %q, want %q", answer, got, want)
		}
	}
}

func TestAskReturnsWhenTheContextIsCanceled(t *testing.T) {
	in, writer := io.Pipe()
	defer func() { _ = writer.Close() }()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var out bytes.Buffer
	if _, err := NewTerminal(in, &out).Ask(ctx, "Which", "usual", func(string) error { return nil }); !errors.Is(err, ErrNoAnswer) {
		t.Errorf("got %v, want ErrNoAnswer", err)
	}
}

// The user types an invalid answer, an empty line (which selects the default, "usual"), an answer with spaces around it, and an answer
// without a final newline. Then the input ends.
func TestAskRepeatsUntilTheAnswerIsValid(t *testing.T) {
	var out bytes.Buffer
	terminal := NewTerminal(strings.NewReader("wrong\n\n  right \nlast"), &out)
	check := func(answer string) error {
		if answer == "wrong" {
			return errors.New("write something else")
		}
		return nil
	}
	for _, want := range []string{"usual", "right", "last"} {
		if got, err := terminal.Ask(t.Context(), "Which", "usual", check); err != nil || got != want {
			t.Errorf("%q, %v; want %q", got, err, want)
		}
	}
	if _, err := terminal.Ask(t.Context(), "Which", "", check); !errors.Is(err, ErrNoAnswer) {
		t.Error(err)
	}
	// There are five prompts. They share lines, because no terminal echoes the user's input here.
	want := "Which [usual]:   write something else\nWhich [usual]: Which [usual]: Which [usual]: Which: "
	if out.String() != want {
		t.Errorf("%q", out.String())
	}
	if IsTerminal(strings.NewReader("")) {
		t.Error("a strings.Reader was reported as a terminal")
	}
}

const truncatedCertificate = `-----BEGIN CERTIFICATE-----
MIIBdDCCARqgAwIBAgIBATAKBggqhkjOPQQDAjANMQswCQYDVQQDEwJjYTAeFw0y
-----END CERTIFICATE-----
`

func TestInvalidClusterCredentialsAreRejected(t *testing.T) {
	dir := t.TempDir()
	createFile := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	token := createFile("token", "abc\n")
	empty := createFile("empty", "\n")
	broken := createFile("broken.crt", truncatedCertificate)
	for wantError, access := range map[string]ClusterAccess{
		`--api-server "http://10.0.0.1"`:                {Server: "http://10.0.0.1"},
		`--api-server "https://admin:xxxxx@10.0.0.1"`:   {Server: "https://admin:hunter2@10.0.0.1"},
		"--ca: open /nowhere":                           {Server: "https://10.0.0.1:6443", CA: "/nowhere"},
		"broken.crt holds no certificate in PEM":        {Server: "https://10.0.0.1:6443", CA: broken, TokenFile: token},
		"empty holds no certificate in PEM: write the ": {Server: "https://10.0.0.1:6443", CA: empty},
	} {
		_, err := access.Kubeconfig()
		if err == nil || !strings.Contains(err.Error(), wantError) {
			t.Errorf("%v, want %q", err, wantError)
		}
		if strings.Contains(fmt.Sprint(err), "hunter2") {
			t.Errorf("the error reveals the password: %v", err)
		}
	}
	if _, err := ReadPortableKubeconfig(token); err == nil {
		t.Error("a token file was accepted as a kubeconfig")
	}
	withoutContext := createFile("kubeconfig", "apiVersion: v1\nkind: Config\n")
	if _, err := ReadPortableKubeconfig(withoutContext); err == nil || !strings.Contains(err.Error(), "no current-context") {
		t.Error(err)
	}
}
