package docs

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/config"
	"headgate/ops/setup"
	"headgate/test/kit/product"
)

func TestCommandsThatAddAndRemoveAHostFitEachFormOfTheFile(t *testing.T) {
	product.DependOnSources(t, "docs")
	edits := regexp.MustCompile(`ssh root@\$host ("sed .*")`).FindAllStringSubmatch(product.Read(t, "../../../docs/operations/hosts.md"), -1)
	if len(edits) != 2 {
		t.Fatalf("want one command that adds a host and one that removes it, got %q", edits)
	}
	cfg, err := setup.Answers{
		Standalone: true, Interface: "eth0", VIPs: []string{"192.0.2.10"}, Peers: []string{"192.0.2.11", "192.0.2.12"}, KeyFile: "/key",
	}.BuildConfig()
	product.Must(t, err)
	const router = "bgp:\n  asn: 64512\n  peers: [{address: 192.0.2.1, asn: 64500}]\n  advertisements: [{from: all}]\n"
	byInit := string(setup.RenderConfig(cfg))
	for _, original := range []string{
		byInit + router,
		strings.Replace(byInit, "  members: ", "  peers: ", 1) + router,
		"standalone: true\ngossip: {members: [192.0.2.11, 192.0.2.12]}\nvip: {interface: eth0, addresses: [192.0.2.10]}\n",
	} {
		file := filepath.Join(t.TempDir(), "headgate.yaml")
		product.Replace(t, file, original)
		edit := func(quoted string) {
			command := "sh -c " + strings.Replace(quoted, "/etc/headgate/headgate.yaml", file, 1)
			if out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", command, err, out)
			}
		}
		edit(edits[0][1])
		got, err := config.Load(file, nil, config.SourceOptional)
		if err != nil || !slices.Equal(got.Gossip.Peers, []string{"192.0.2.11", "192.0.2.12", "192.0.2.13"}) {
			t.Errorf("got the members %v and the error %v from:\n%s", got.Gossip.Peers, err, product.Read(t, file))
		}
		edit(edits[1][1])
		if got := product.Read(t, file); got != original {
			t.Errorf("removing the host has not restored the file:\n%s", got)
		}
	}
}
