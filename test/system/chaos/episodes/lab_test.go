package episodes

import (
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
}

func (k labKind) String() string {
	if k.usesBGP {
		return fmt.Sprint("BGP, hosts ", k.hosts)
	}
	return fmt.Sprint("ARP, hosts ", k.hosts)
}

// The last part of each address. The pool is small, so that its addresses are soon reused.
const (
	nodeNumber        = 50
	publicVIPNumber   = 100
	internalVIPNumber = 101
	firstPoolNumber   = 120
	poolSize          = 8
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

	network *viplab.Lab
	node    *netns.Namespace // runs the pods, and the front of the API server
	hosts   []*host
	cluster *apiserver.Cluster
	objects dynamic.Interface
	api     *apiFront
	pods    *pods
	model   *model

	faulty              map[string]bool // the parts that have a fault at the moment
	journal, violations []string
}

func newLab(t *testing.T, kind labKind, random *rand.Rand) *lab {
	needs.OrSkip(t, needs.Programs("nft", "bird"))
	l := &lab{labKind: kind, t: t, random: random, model: newModel(), faulty: map[string]bool{}}
	l.cluster = apiserver.Start(t, apiserver.WithDualStack())
	l.objects = dynamic.NewForConfigOrDie(l.cluster.Config())
	l.cluster.InstallGatewayAPI(t, apiserver.Experimental16, "gatewayclasses", "gateways", "httproutes", "backendtlspolicies")

	config := viplab.Config{Hosts: []string{"edge1", "edge2", "edge3"}[:kind.hosts]}
	if kind.usesBGP {
		config.Router = viplab.BIRD
	}
	l.network = viplab.New(t, config)
	if kind.usesBGP {
		l.network.Router.Start(t)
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
