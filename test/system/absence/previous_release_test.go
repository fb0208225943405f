package absence

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/samples"
	"headgate/test/kit/viplab"
)

func previousRelease(t *testing.T) string {
	t.Helper()
	target := "bin/headgate-" + string(samples.Previous)
	path, err := filepath.Abs("../../../" + target)
	product.Must(t, err)
	needs.OrSkip(t, needs.File(path, "make "+target))
	return path
}

// In a real group both hosts try to join, and one that succeeds would hide the other's failure. So the second host is passive here.
func TestEachReleaseJoinsTheOther(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "vip")
	proxy, previous := viplab.GenerateProxy(t, headgateBinary), previousRelease(t)
	for _, bgp := range []bool{false, true} {
		for previousHost, joiner := range []string{"the previous release", "this release"} {
			t.Run(fmt.Sprintf("%s joins, BGP %t", joiner, bgp), func(t *testing.T) {
				t.Parallel()
				l := newLab(t, proxy, scenario{bgp: bgp, hosts: 2})
				defer l.explainFailure()
				l.Hosts[previousHost].Binary = previous
				l.Hosts[1].Passive = true
				l.restartWith(func(*viplab.Host) {})
				if version := l.Hosts[previousHost].Status(t).Version; !strings.HasPrefix(version, string(samples.Previous)+".") {
					t.Fatalf("the host of the previous release runs %s", version)
				}
				flows := l.connectAll(0)
				l.awaitCopies(flows, l.Hosts)
				l.requireResponses("in the mixed group", flows)
			})
		}
	}
}
