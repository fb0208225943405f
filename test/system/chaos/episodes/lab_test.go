package episodes

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os/exec"
	"testing"

	"k8s.io/client-go/dynamic"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

type labKind struct {
	usesBGP bool
	hosts   int
	// isLarge makes the hosts list their objects in pages, as from a large cluster whose API server does not stream lists.
	isLarge bool
}

func (k labKind) String() string {
	text := fmt.Sprint("ARP, hosts ", k.hosts)
	if k.usesBGP {
		text = fmt.Sprint("BGP, hosts ", k.hosts)
	}
	if k.isLarge {
		text += ", paged lists"
	}
	return text
}

// The last part of each address. The pool is small, so that its addresses are soon reused.
const (
	nodeNumber        = 50
	publicVIPNumber   = 100
	internalVIPNumber = 101
	firstPoolNumber   = 120
	poolSize          = 8
	busyNumber        = 140
)

// shared returns the IPv4 and the IPv6 address with that number. With BGP, they lie outside the hosts' subnet.
func (k labKind) shared(number int) []netip.Addr {
	if k.usesBGP {
		return []netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, byte(number)}), netip.MustParseAddr(fmt.Sprintf("2001:db8:f::%x", number))}
	}
	return []netip.Addr{viplab.Address4(number), viplab.Address6(number)}
}

// lab is one group with its cluster. Only the goroutine of its test uses it.
type lab struct {
	labKind
	t      *testing.T
	random *rand.Rand

	interrupted context.Context //nolint:containedctx // It belongs to the whole test, as t does.
	network     *viplab.Lab
	node        *netns.Namespace // runs the pods, and the front of the API server
	hosts       []*host
	cluster     *apiserver.Cluster
	objects     dynamic.Interface
	api         *apiFront
	pods        *pods
	model       *model
	moves       *viplab.AddressWatcher
	// oldUDPFlows have one socket for each address of the steady Service, which stays open across rollouts and episodes.
	oldUDPFlows map[netip.Addr]*connection

	faulty              map[string]bool // the parts that have a fault at the moment
	journal, violations []string
}

func newLab(interrupted context.Context, t *testing.T, kind labKind, random *rand.Rand) *lab {
	needs.OrSkip(t, needs.Programs("nft", "bird"))
	l := &lab{labKind: kind, t: t, random: random, model: newModel(), faulty: map[string]bool{}}
	l.interrupted, l.oldUDPFlows = interrupted, map[netip.Addr]*connection{}
	l.sleep(0)
	options := []apiserver.Option{apiserver.WithDualStack()}
	if kind.isLarge {
		options = append(options, apiserver.WithoutStreamingLists())
	}
	l.cluster = apiserver.Start(t, options...)
	l.objects = dynamic.NewForConfigOrDie(l.cluster.Config())
	l.cluster.InstallGatewayAPI(t, apiserver.Experimental16, "gatewayclasses", "gateways", "httproutes", "backendtlspolicies")

	config := viplab.Config{Hosts: []string{"edge1", "edge2", "edge3"}[:kind.hosts]}
	if kind.usesBGP {
		config.Router = viplab.BIRD
	}
	l.network = viplab.New(t, config)
	if kind.usesBGP {
		l.network.Router.Start(t)
	} else {
		shell(t, l.network.Client, "ip link set lo up; ip route add local %s dev lo", clientNetwork)
		l.moves = l.network.Watch(t)
	}
	l.node = l.network.Join(t, nodeNumber)
	l.pods = startPods(t, l.node)
	l.api = startAPIFront(t, l.cluster, l.node)
	for _, machine := range l.network.Hosts {
		l.hosts = append(l.hosts, newHost(l, machine))
	}

	roles, err := exec.CommandContext(t.Context(), product.Binary(), "bootstrap", "--print", "--config", l.hosts[0].configPath()).Output()
	product.Must(t, err)
	l.cluster.Apply(t, string(roles))
	kubeconfig := l.api.kubeconfig(t, l.cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate"))
	l.createFirstObjects()
	if kind.isLarge {
		l.cluster.FillPagesOfRoutesAndPods(t, "default")
	}
	for _, h := range l.hosts {
		product.Replace(t, h.path("kubeconfig"), kubeconfig)
		h.boot()
	}
	return l
}

func shell(t *testing.T, n *netns.Namespace, format string, args ...any) {
	t.Helper()
	_, err := n.Shell(fmt.Sprintf(format, args...))
	product.Must(t, err)
}
